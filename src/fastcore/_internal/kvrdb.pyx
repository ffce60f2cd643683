"""Reads Redis's RDB files, for `fastcore kv import`.

    with open("dump.rdb", "rb") as file:
        for record in RdbReader(file, memory_max):
            ...

One value is in memory at a time.
"""

import os
from collections import namedtuple

from libc.stddef cimport size_t
from libc.stdint cimport uint64_t

cimport cython

__all__ = ["Key", "Library", "ModuleData", "RdbError", "RdbReader"]


cdef extern from "fc/kv/rdb.h" nogil:
    ctypedef struct fc_slice:
        const char *p
        size_t n
    ctypedef struct fc_rdb_parser:
        pass
    ctypedef enum fc_rdb_status:
        FC_RDB_KEY, FC_RDB_LIBRARY, FC_RDB_MODULE_DATA, FC_RDB_END, FC_RDB_MORE, FC_RDB_CORRUPT, FC_RDB_UNSUPPORTED
    ctypedef struct fc_rdb_record:
        size_t used
        uint64_t offset, db, expires_ms, checksum
        const char *error
        fc_slice key, data
    fc_rdb_parser *fc_rdb_parser_new(uint64_t memory_max, const uint64_t *seed)
    void fc_rdb_parser_free(fc_rdb_parser *p)
    fc_rdb_status fc_rdb_parse(fc_rdb_parser *p, fc_slice input, fc_rdb_record *record)


cdef size_t READ_BYTES = 1 << 20

Key = namedtuple("Key", "offset db name expires_ms checksum payload")
Library = namedtuple("Library", "offset code")
ModuleData = namedtuple("ModuleData", "offset name")


class RdbError(Exception):
    """The file is corrupt, or has something that the store cannot hold."""

    def __init__(self, reason, offset, db=0, key=None, unsupported=False):
        super().__init__(reason)
        self.offset, self.db, self.key, self.unsupported = offset, db, key, unsupported


@cython.final
cdef class RdbReader:
    """Iterates over the records of a binary file, from its current position. Raises RdbError and OSError.

    Args:
        memory_max: Maximum size of one value in bytes, in the file and when decoded.
    """

    cdef fc_rdb_parser *parser
    cdef object file
    cdef bytes buffer
    cdef size_t at
    cdef uint64_t memory_max
    cdef readonly uint64_t position
    """The number of bytes parsed so far."""

    def __cinit__(self, file, uint64_t memory_max):
        cdef uint64_t seed[2]
        seed[0], seed[1] = int.from_bytes(os.urandom(8)), int.from_bytes(os.urandom(8))
        self.parser = fc_rdb_parser_new(memory_max, seed)
        self.file, self.buffer, self.memory_max = file, b"", memory_max

    def __dealloc__(self):
        fc_rdb_parser_free(self.parser)

    def __iter__(self):
        return self

    def __next__(self):
        cdef fc_rdb_record record
        cdef fc_rdb_status status = FC_RDB_MORE
        if self.parser == NULL:
            raise StopIteration
        while status == FC_RDB_MORE:
            status = fc_rdb_parse(
                self.parser, fc_slice(<const char *>self.buffer + self.at, len(self.buffer) - self.at), &record
            )
            self.at += record.used
            self.position += record.used
            key = record.key.p[:record.key.n] if record.key.p != NULL else None
            if status == FC_RDB_MORE and not self.read_more(record.db, key):
                break
        if status == FC_RDB_KEY:
            payload = record.data.p[:record.data.n]
            return Key(record.offset, record.db, key, record.expires_ms, record.checksum, payload)
        if status == FC_RDB_LIBRARY:
            return Library(record.offset, record.data.p[:record.data.n])
        if status == FC_RDB_MODULE_DATA:
            return ModuleData(record.offset, record.data.p[:record.data.n].decode())
        fc_rdb_parser_free(self.parser)
        self.parser = NULL
        if status != FC_RDB_END:
            raise RdbError(record.error.decode(), record.offset, record.db, key, status == FC_RDB_UNSUPPORTED)
        if self.at < <size_t>len(self.buffer) or self.file.read(1):
            raise RdbError("there is data after the end mark, as in an append-only file", self.position)
        raise StopIteration

    cdef bint read_more(self, uint64_t db, bytes key) except -1:
        """Extend the buffer, and return False at the end of the file.

        An incomplete record is parsed again from its start. The buffer doubles, so that the total work stays linear.
        """
        cdef size_t rest = len(self.buffer) - self.at
        if rest > self.memory_max:
            raise RdbError("the value does not fit in memory", self.position, db, key, True)
        data = self.file.read(max(READ_BYTES, rest))
        self.buffer, self.at = self.buffer[self.at:] + data, 0
        return len(data) > 0
