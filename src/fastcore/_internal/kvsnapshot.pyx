"""Reads the snapshot files of the key-value store as Redis commands, for restoring backups.

    with SnapshotReader("backup/3.copy") as snapshot:
        while (commands := snapshot.read()) is not None:
            for db, slot, key, request in commands:
                ...                                  # Send the request to the node that serves the slot.

One block is in memory at a time, except that a large collection is loaded completely.
"""

import errno
import os

from libc.stddef cimport size_t
from libc.stdint cimport uint8_t, uint32_t, uint64_t

from fastcore.disk import Disk as open_disk

cimport cython
from fastcore.disk cimport Disk, fc_disk
from fastcore._internal.kvserver cimport fc_slice

__all__ = ["SnapshotReader"]


cdef extern from "fc/base/crc16.h" nogil:
    uint32_t fc_crc16_slot(const char *key, size_t n)


cdef extern from "fc/kv/kvserver.h" nogil:
    ctypedef struct fc_kv_snapshot:
        pass
    ctypedef void (*fc_keyspace_command_fn)(void *owner, uint8_t db, fc_slice key, uint32_t argc, fc_slice args) noexcept
    int fc_kv_snapshot_open(fc_disk *disk, const char *name, fc_kv_snapshot **out)
    int fc_kv_snapshot_next(fc_kv_snapshot *c, fc_keyspace_command_fn command, void *owner)
    uint64_t fc_kv_snapshot_offset(const fc_kv_snapshot *c)
    void fc_kv_snapshot_close(fc_kv_snapshot *c)


cdef void on_command(void *owner, uint8_t db, fc_slice key, uint32_t argc, fc_slice args) noexcept with gil:
    cdef list commands = <list>owner
    try:
        request = b"*%d\r\n%b" % (argc, args.p[:args.n])
        commands.append((db, fc_crc16_slot(key.p, key.n), key.p[:key.n], request))
    except MemoryError:
        commands[0] = False


@cython.final
@cython.no_gc_clear  # __dealloc__ calls self.disk.unpin(), so the garbage collector must not clear self.disk first.
cdef class SnapshotReader:
    """Reads the snapshot file `path`. Its methods raise OSError, with EBADMSG if the file is damaged."""

    cdef fc_kv_snapshot *c
    cdef Disk disk
    cdef object path

    def __init__(self, path):
        directory, name = os.path.split(os.fspath(path))
        cdef bytes name_bytes = os.fsencode(name)
        if self.c != NULL:
            raise RuntimeError("the snapshot is already open")
        self.path = os.fspath(path)
        self.disk = open_disk(directory or ".", create=False)
        self.disk.pin()
        self.check(fc_kv_snapshot_open(self.disk.handle(), name_bytes, &self.c))

    def read(self):
        """Convert the next block to commands, or return None at the end of an intact file.

        Returns:
            The database, the hash slot, the key and the encoded request of each command. A block has all commands of
            its keys, and the first command for a key overwrites or deletes it.
        """
        cdef list commands = [True]  # The first item becomes False if memory is exhausted.
        cdef int more = self.check(fc_kv_snapshot_next(self.use(), on_command, <void *>commands))
        if not commands.pop(0):
            raise MemoryError("out of memory while reading a snapshot block")
        return commands if more else None

    def verify(self):
        """Check the next block of the snapshot for damage. Return True, or False at the end of an intact file."""
        cdef fc_kv_snapshot *c = self.use()
        cdef int more
        with nogil:
            more = fc_kv_snapshot_next(c, NULL, NULL)
        return self.check(more) == 1

    @property
    def position(self):
        """The number of bytes read so far."""
        return fc_kv_snapshot_offset(self.use())

    def close(self):
        """Close the file. Further calls have no effect."""
        if self.c != NULL:
            fc_kv_snapshot_close(self.c)
            self.c = NULL
            self.disk.unpin()
            self.disk.close()

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.close()

    def __dealloc__(self):
        if self.c != NULL:
            fc_kv_snapshot_close(self.c)
            self.disk.unpin()

    cdef fc_kv_snapshot *use(self) except NULL:
        if self.c == NULL:
            raise ValueError("the snapshot is closed")
        return self.c

    cdef int check(self, int error) except -1:
        if error == -errno.EILSEQ:
            raise OSError(errno.EBADMSG, "the snapshot is damaged", self.path)
        if error < 0:
            raise OSError(-error, os.strerror(-error) if error > -10000 else "the snapshot is truncated", self.path)
        return error
