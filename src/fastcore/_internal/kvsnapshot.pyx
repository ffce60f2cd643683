"""Files with all keys of a node of the key-value store, or of one of its groups, as backups have them.

    with Copy("backup/3.copy") as copy:
        while (parts := copy.read(node_of_slot)) is not None:
            for node, (requests, count) in enumerate(parts):
                ...                                  # send them there, and await so many replies

A piece is in memory at a time, and of a large collection all of it.
"""

import errno
import os

from libc.stddef cimport size_t
from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memset

from fastcore.disk import Disk as open_disk

cimport cython
from fastcore.disk cimport Disk, fc_disk
from fastcore._internal.kvserver cimport fc_slice

__all__ = ["Copy"]


cdef extern from "fc/base/grow.h" nogil:
    ctypedef struct fc_grow:
        char *p
        size_t len
    void fc_grow_init(fc_grow *g, size_t max)
    bint fc_grow_add(fc_grow *g, const char *p, size_t n)


cdef extern from "fc/base/crc16.h" nogil:
    enum:
        FC_CRC16_SLOTS
    uint32_t fc_crc16_slot(const char *key, size_t n)


cdef extern from "fc/kv/kvserver.h" nogil:
    ctypedef struct fc_kv_snapshot:
        pass
    ctypedef void (*fc_keyspace_command_fn)(void *owner, fc_slice key, uint32_t argc, fc_slice args) noexcept
    int fc_kv_snapshot_open(fc_disk *disk, const char *name, fc_kv_snapshot **out)
    int fc_kv_snapshot_next(fc_kv_snapshot *c, fc_keyspace_command_fn command, void *owner)
    uint64_t fc_kv_snapshot_offset(const fc_kv_snapshot *c)
    void fc_kv_snapshot_close(fc_kv_snapshot *c)


cdef extern from "stdio.h" nogil:
    int snprintf(char *to, size_t n, const char *format, ...)


ctypedef struct Part:  # of what was read, for one node
    fc_grow requests
    uint64_t count


ctypedef struct Parts:
    const uint8_t *node_of_slot
    Part all[256]
    bint failed


cdef void on_command(void *owner, fc_slice key, uint32_t argc, fc_slice args) noexcept nogil:
    cdef Parts *parts = <Parts *>owner
    cdef Part *part = &parts.all[parts.node_of_slot[fc_crc16_slot(key.p, key.n)]]
    cdef char head[16]
    cdef int n = snprintf(head, sizeof(head), b"*%u\r\n", argc)
    if not fc_grow_add(&part.requests, head, n) or not fc_grow_add(&part.requests, args.p, args.n):
        parts.failed = True
    part.count += 1


@cython.final
cdef class Copy:
    """The file `path`. Raises OSError; EBADMSG: it is damaged."""

    cdef fc_kv_snapshot *c
    cdef Disk disk
    cdef object path

    def __init__(self, path):
        folder, name = os.path.split(os.fspath(path))
        cdef bytes name_bytes = os.fsencode(name)
        if self.c != NULL:
            raise RuntimeError("the copy is open already")
        self.path = os.fspath(path)
        self.disk = open_disk(folder or ".", create=False)
        self.disk.pin()
        self.check(fc_kv_snapshot_open(self.disk.handle(), name_bytes, &self.c))

    def read(self, bytes node_of_slot not None):
        """The next piece, as (requests, how many) for each node: a list with one more item than the greatest number in
        `node_of_slot`, which has a byte for each slot. None: that was all, and all was sound."""
        if len(node_of_slot) != FC_CRC16_SLOTS:
            raise ValueError(f"there are {FC_CRC16_SLOTS} slots")
        cdef fc_kv_snapshot *c = self.use()
        cdef Parts *parts = <Parts *>malloc(sizeof(Parts))
        cdef int more, i, count = max(node_of_slot) + 1
        if parts == NULL:
            raise MemoryError
        memset(parts, 0, sizeof(Parts))
        parts.node_of_slot = node_of_slot
        for i in range(count):
            fc_grow_init(&parts.all[i].requests, <size_t>1 << 40)
        try:
            with nogil:
                more = fc_kv_snapshot_next(c, on_command, parts)
            self.check(more)
            if parts.failed:
                raise MemoryError("no memory for a piece of the copy")
            if not more:
                return None
            return [(parts.all[i].requests.p[:parts.all[i].requests.len] if parts.all[i].count else b"",
                     parts.all[i].count) for i in range(count)]
        finally:
            for i in range(count):
                free(parts.all[i].requests.p)
            free(parts)

    def verify(self):
        """Looks at the next piece. False: that was all, and all was sound."""
        cdef fc_kv_snapshot *c = self.use()
        cdef int more
        with nogil:
            more = fc_kv_snapshot_next(c, NULL, NULL)
        return self.check(more) == 1

    @property
    def position(self):
        """How many bytes have been read."""
        return fc_kv_snapshot_offset(self.use())

    def close(self):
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
            raise ValueError("the copy is closed")
        return self.c

    cdef int check(self, int error) except -1:
        if error == -errno.EILSEQ:
            raise OSError(errno.EBADMSG, "the copy is damaged", self.path)
        if error < 0:
            raise OSError(-error, os.strerror(-error) if error > -10000 else "the file ends too soon", self.path)
        return error
