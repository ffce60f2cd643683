"""Reads the snapshot files of the key-value store as Redis commands, for restoring backups.

    with SnapshotReader("backup/3.copy") as snapshot:
        while (parts := snapshot.read(node_of_slot)) is not None:
            for node, (requests, count) in enumerate(parts):
                ...                                  # Send the requests to the node and read `count` replies.

One block is in memory at a time, except that a large collection is loaded completely.
"""

import errno
import os

from libc.stddef cimport size_t
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdio cimport snprintf
from libc.stdlib cimport calloc, free

from fastcore.disk import Disk as open_disk

cimport cython
from fastcore.disk cimport Disk, fc_disk
from fastcore._internal.kvserver cimport fc_slice
from fastcore._internal.cbase cimport fc_grow, fc_grow_add, fc_grow_init

__all__ = ["SnapshotReader"]


cdef extern from "fc/base/crc16.h" nogil:
    enum:
        FC_CRC16_SLOTS
    uint32_t fc_crc16_slot(const char *key, size_t n)


cdef extern from "fc/kv/kvserver.h" nogil:
    ctypedef struct fc_kv_snapshot:
        pass
    ctypedef void (*fc_keyspace_command_fn)(void *owner, uint8_t db, fc_slice key, uint32_t argc, fc_slice args) noexcept
    int fc_kv_snapshot_open(fc_disk *disk, const char *name, fc_kv_snapshot **out)
    int fc_kv_snapshot_next(fc_kv_snapshot *c, fc_keyspace_command_fn command, void *owner)
    uint64_t fc_kv_snapshot_offset(const fc_kv_snapshot *c)
    void fc_kv_snapshot_close(fc_kv_snapshot *c)


ctypedef struct Part:  # The commands that recreate the snapshot's keys on one destination node.
    fc_grow requests
    uint64_t count


ctypedef struct Parts:
    const uint8_t *node_of_slot
    Part all[256]
    bint failed


cdef void on_command(void *owner, uint8_t db, fc_slice key, uint32_t argc, fc_slice args) noexcept nogil:
    cdef Parts *parts = <Parts *>owner
    cdef Part *part = &parts.all[parts.node_of_slot[fc_crc16_slot(key.p, key.n)]]
    cdef char head[16]
    cdef int n = snprintf(head, sizeof(head), b"*%u\r\n", argc)
    if not fc_grow_add(&part.requests, head, n) or not fc_grow_add(&part.requests, args.p, args.n):
        parts.failed = True
    part.count += 1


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

    def read(self, bytes node_of_slot not None):
        """Convert the next block to commands, or return None at the end of an intact file.

        Args:
            node_of_slot: One byte per hash slot, with the index of the node that owns it.

        Returns:
            For each node index, the encoded requests and their number.
        """
        if len(node_of_slot) != FC_CRC16_SLOTS:
            raise ValueError(
                f"node_of_slot must have {FC_CRC16_SLOTS} bytes (one node index per hash slot), not "
                f"{len(node_of_slot)}"
            )
        cdef fc_kv_snapshot *c = self.use()
        cdef Parts *parts = <Parts *>calloc(1, sizeof(Parts))
        cdef int more, i, count = max(node_of_slot) + 1
        if parts == NULL:
            raise MemoryError
        parts.node_of_slot = node_of_slot
        for i in range(count):
            fc_grow_init(&parts.all[i].requests, <size_t>1 << 40)
        try:
            with nogil:
                more = fc_kv_snapshot_next(c, on_command, parts)
            self.check(more)
            if parts.failed:
                raise MemoryError("out of memory while reading a snapshot block")
            if not more:
                return None
            return [(parts.all[i].requests.p[:parts.all[i].requests.len] if parts.all[i].count else b"",
                     parts.all[i].count) for i in range(count)]
        finally:
            for i in range(count):
                free(parts.all[i].requests.p)
            free(parts)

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
