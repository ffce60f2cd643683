"""Turns Redis's RDB files and the store's snapshot files into batches of RESTORE requests.

    batcher = Batcher(1 << 20, 1 << 28)
    with SnapshotReader("backup/3.copy") as snapshot:     # or RdbReader(file, memory_max)
        while snapshot.read(batcher):
            for batch in batcher.take():
                ...

No Python object is created per key. About a megabyte is in memory at a time, or one value if that is larger.
"""

import errno
import os
from collections import namedtuple

from libc.stdint cimport int64_t, uint64_t

from fastcore.disk import Disk as open_disk

cimport cython
from fastcore.disk cimport Disk, fc_disk
from fastcore._internal.cbase cimport fc_slice
from fastcore.resp._resp cimport (fc_resp_format_integer, fc_resp_out, fc_resp_out_free, fc_resp_out_growing,
                                  fc_resp_put_aggregate, fc_resp_put_blob, fc_resp_put_raw)

__all__ = ["MARKER", "Batch", "Batcher", "LargeValue", "RdbError", "RdbReader", "SnapshotReader"]


cdef extern from "fc/kv/kvserver.h" nogil:
    enum: FC_SYSTEM_DB
    ctypedef struct fc_kv_snapshot:
        pass
    ctypedef void (*fc_kv_key_fn)(void *owner, uint64_t db, fc_slice key, uint64_t expires_ms, fc_slice data) noexcept
    int fc_kv_snapshot_open(fc_disk *disk, const char *name, fc_kv_snapshot **out)
    int fc_kv_snapshot_next(fc_kv_snapshot *c, fc_kv_key_fn each, void *owner)
    uint64_t fc_kv_snapshot_offset(const fc_kv_snapshot *c)
    void fc_kv_snapshot_close(fc_kv_snapshot *c)


cdef extern from "fc/kv/rdb.h" nogil:
    ctypedef struct fc_rdb_parser:
        pass
    ctypedef enum fc_rdb_status:
        FC_RDB_KEY, FC_RDB_LIBRARY, FC_RDB_MODULE_DATA, FC_RDB_END, FC_RDB_MORE, FC_RDB_CORRUPT, FC_RDB_UNSUPPORTED
    ctypedef struct fc_rdb_record:
        size_t used
        uint64_t offset, db, expires_ms
        const char *error
        fc_slice key, data
    fc_rdb_parser *fc_rdb_parser_new(uint64_t memory_max, const uint64_t *seed)
    void fc_rdb_parser_free(fc_rdb_parser *p)
    fc_rdb_status fc_rdb_parse(fc_rdb_parser *p, fc_slice input, fc_rdb_record *record)


cdef size_t READ_BYTES = 1 << 20

MARKER = b"fastcore:restore"  # Exists while a transfer is incomplete. A backup that was taken then has it too.

Batch = namedtuple("Batch", "db size requests")
LargeValue = namedtuple("LargeValue", "db key expires_ms payload")


@cython.final
cdef class Batcher:
    """Collects what a reader finds. Keys become a Batch of `size` encoded requests for one database, or a LargeValue.

    Args:
        batch_bytes: The size at which a batch ends. With 0, keys are only counted.
        value_bytes: The size of a key and its payload above which they become a LargeValue.
        databases: The target's database for each database to keep. If empty, all keep their numbers.
        replace: Whether the requests overwrite existing keys.
    """

    cdef fc_resp_out out
    cdef size_t batch_bytes, value_bytes, count
    cdef uint64_t db
    cdef object mapping, target, error
    cdef bint replace
    cdef list ready
    cdef readonly uint64_t keys
    cdef readonly set databases, modules
    cdef readonly list libraries
    cdef readonly dict system

    def __cinit__(self, size_t batch_bytes=0, size_t value_bytes=0, databases=None, bint replace=True):
        self.batch_bytes = batch_bytes
        self.value_bytes = value_bytes
        self.mapping = databases  # It maps the source's database numbers to the target's.
        self.replace = replace
        cdef size_t no_limit = <size_t>-1 // 2  # `add` bounds the size, by ending a batch at `batch_bytes`.
        self.out = fc_resp_out_growing(no_limit, protocol=2)
        self.ready = []
        self.databases = set()
        self.modules = set()
        self.libraries = []
        self.system = {}
        self.select(0)  # Keys belong to database 0 until the file selects another.

    def __dealloc__(self):
        fc_resp_out_free(&self.out)

    def take(self, bint is_last=False):
        """Remove and return the complete batches and large values. With `is_last`, complete the open batch first."""
        if is_last:
            self.end_batch()
        ready = self.ready
        self.ready = []
        return ready

    cdef int end_batch(self) except -1:
        if self.out.failed:
            raise MemoryError("out of memory while encoding a batch of keys")
        if self.count:
            self.ready.append(Batch(self.target, self.count, self.out.p[:self.out.n]))
        self.count = 0
        self.out.n = 0

    cdef int select(self, uint64_t db) except -1:
        self.end_batch()
        self.db = db
        self.target = self.mapping.get(db) if self.mapping else db

    cdef int add(self, uint64_t db, fc_slice key, uint64_t expires_ms, fc_slice payload) except -1:
        """Count a key and encode its RESTORE request. Keys of unselected databases, and MARKER, are skipped."""
        cdef char digits[24]
        if db != self.db:
            self.select(db)
        # `target` is None for an unselected database. MARKER has 16 bytes and begins with "f". Testing that first
        # avoids creating a bytes object for almost every key.
        if self.target is None or (key.n == 16 and key.p[0] == b"f" and key.p[:16] == MARKER):
            return 0
        self.keys += 1
        self.databases.add(self.target)
        if not self.batch_bytes:  # The keys are only counted.
            return 0
        if key.n + payload.n > self.value_bytes:
            self.end_batch()  # This keeps the keys in order: a snapshot may repeat a key, and its last value must win.
            self.ready.append(LargeValue(self.target, key.p[:key.n], expires_ms, payload.p[:payload.n]))
            return 0
        cdef size_t arguments = 4  # RESTORE, the key, the expiry time and the payload.
        if expires_ms:
            arguments += 1
        if self.replace:
            arguments += 1
        fc_resp_put_aggregate(&self.out, b"*", arguments)
        fc_resp_put_raw(&self.out, b"$7\r\nRESTORE\r\n", 13)
        fc_resp_put_blob(&self.out, key.p, key.n)
        fc_resp_put_blob(&self.out, digits, fc_resp_format_integer(digits, <int64_t>expires_ms))
        fc_resp_put_blob(&self.out, payload.p, payload.n)
        if expires_ms:
            fc_resp_put_raw(&self.out, b"$6\r\nABSTTL\r\n", 12)
        if self.replace:
            fc_resp_put_raw(&self.out, b"$7\r\nREPLACE\r\n", 13)
        self.count += 1
        if self.out.n >= self.batch_bytes:
            self.end_batch()


class RdbError(Exception):
    """The file is corrupt, or has something that the store cannot hold."""

    def __init__(self, reason, offset, db=0, key=None, unsupported=False):
        super().__init__(reason)
        self.offset = offset
        self.db = db
        self.key = key
        self.unsupported = unsupported


@cython.final
cdef class RdbReader:
    """Reads a binary RDB file, from its current position. Raises RdbError and OSError.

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
        cdef uint64_t seed[2]  # The secret key of the parser's hash tables.
        seed[0] = int.from_bytes(os.urandom(8))
        seed[1] = int.from_bytes(os.urandom(8))
        self.parser = fc_rdb_parser_new(memory_max, seed)
        self.file = file
        self.buffer = b""
        self.memory_max = memory_max

    def __dealloc__(self):
        fc_rdb_parser_free(self.parser)

    def read(self, Batcher batcher not None):
        """Validate the next megabyte and pass its contents to `batcher`. Return False at the end of an intact file."""
        cdef fc_rdb_record record
        cdef fc_rdb_status status
        cdef fc_slice rest
        cdef uint64_t stop_position = self.position + READ_BYTES
        while self.parser != NULL and self.position < stop_position:
            rest = fc_slice(<const char *>self.buffer + self.at, len(self.buffer) - self.at)
            with nogil:  # Another thread must keep reading the source's writes.
                status = fc_rdb_parse(self.parser, rest, &record)
            self.at += record.used
            self.position += record.used
            if status == FC_RDB_KEY:
                batcher.add(record.db, record.key, record.expires_ms, record.data)
            elif status == FC_RDB_LIBRARY:
                batcher.libraries.append(record.data.p[:record.data.n])
            elif status == FC_RDB_MODULE_DATA:
                batcher.modules.add(record.data.p[:record.data.n].decode())
            else:
                key = record.key.p[:record.key.n] if record.key.p != NULL else None
                if status == FC_RDB_MORE and self.read_more(record.db, key):
                    continue
                # The file has ended or is invalid. The NULL parser ends this loop and makes later calls return False.
                fc_rdb_parser_free(self.parser)
                self.parser = NULL
                if status != FC_RDB_END:
                    raise RdbError(record.error.decode(), record.offset, record.db, key, status == FC_RDB_UNSUPPORTED)
                if self.at < <size_t>len(self.buffer) or self.file.read(1):
                    raise RdbError("there is data after the end mark, as in an append-only file", self.position)
        return self.parser != NULL

    cdef bint read_more(self, uint64_t db, bytes key) except -1:
        """Extend the buffer, and return False at the end of the file.

        An incomplete record is parsed again from its start. The buffer doubles, so that the total work stays linear.
        """
        cdef size_t rest = len(self.buffer) - self.at
        if rest > self.memory_max:
            raise RdbError("the value does not fit in memory", self.position, db, key, unsupported=True)
        data = self.file.read(max(READ_BYTES, rest))
        self.buffer = self.buffer[self.at:] + data
        self.at = 0
        return len(data) > 0


cdef void on_key(void *owner, uint64_t db, fc_slice key, uint64_t expires_ms, fc_slice data) noexcept with gil:
    """Pass a snapshot's key to the batcher. C cannot propagate an exception, so `SnapshotReader.read` raises it."""
    cdef Batcher batcher = <Batcher>owner
    try:
        if db == FC_SYSTEM_DB:
            batcher.system[key.p[:key.n]] = data.p[:data.n]
        else:
            batcher.add(db, key, expires_ms, data)
    except BaseException as error:
        batcher.error = error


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

    def read(self, Batcher batcher=None):
        """Verify the next block, and pass its keys to `batcher`, if any. Return False at the end of an intact file."""
        cdef fc_kv_key_fn each = NULL
        if batcher is not None:
            each = on_key
        cdef int more = self.check(fc_kv_snapshot_next(self.use(), each, <void *>batcher))
        if batcher is not None and batcher.error is not None:
            raise batcher.error
        return more == 1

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
        """Return a non-negative result, or raise OSError. Codes of -10000 and below are the library's own."""
        if error == -errno.EILSEQ:
            raise OSError(errno.EBADMSG, "the snapshot is damaged", self.path)
        if error < 0:
            reason = os.strerror(-error) if error > -10000 else "the snapshot is truncated"
            raise OSError(-error, reason, self.path)
        return error
