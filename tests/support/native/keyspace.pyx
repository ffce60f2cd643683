"""An in-process Redis-compatible keyspace: the state machine of a key-value node (fc/kv/keyspace.h).

It executes Redis commands and returns RESP-encoded replies, without networking, persistence or locking.
"""

import os
import time
from collections import namedtuple

cimport cython
from libc.stdint cimport uint8_t, uint32_t, uint64_t
from libc.stdlib cimport free, malloc
from libc.string cimport memset

from fastcore._internal.cbase cimport fc_grow, fc_grow_init, fc_grow_reset, fc_slice, slice_of


cdef extern from "fc/kv/keyspace.h" nogil:
    ctypedef struct fc_resp_out:
        char *p
        size_t n
        uint8_t protocol
        bint failed
    fc_resp_out fc_resp_out_growing(size_t max, uint8_t protocol)
    void fc_resp_out_free(fc_resp_out *out)

    enum:
        FC_DATABASES
    ctypedef struct fc_keyspace:
        pass
    ctypedef struct fc_keyspace_options:
        uint64_t seed[2]
    ctypedef struct fc_call:
        uint64_t now_ms, seed, index
        uint8_t db
    ctypedef struct fc_command:
        const char *name
    ctypedef struct fc_keyspace_stats:
        uint64_t keys, expires, bytes, hits, misses, expired
    const fc_command *fc_command_find(fc_slice name)
    const char *fc_command_check(const fc_command *c, uint32_t argc)
    fc_keyspace *fc_keyspace_new(const fc_keyspace_options *options)
    void fc_keyspace_free(fc_keyspace *k)
    int fc_keyspace_run(fc_keyspace *k, const fc_command *c, const fc_slice *args, uint32_t argc, const fc_call *call,
                        fc_resp_out *out)
    uint64_t fc_keyspace_version(fc_keyspace *k, uint8_t db, fc_slice key, uint64_t now_ms)
    uint64_t fc_keyspace_index(const fc_keyspace *k)
    fc_keyspace_stats fc_keyspace_stats_of(const fc_keyspace *k)
    uint32_t fc_keyspace_sweep(fc_keyspace *k, uint64_t now_ms, uint64_t budget_ns)
    int fc_keyspace_snapshot_begin(fc_keyspace *k)
    int fc_keyspace_snapshot_next(fc_keyspace *k, size_t bytes, fc_grow *out)
    int fc_keyspace_checksum_begin(fc_keyspace *k, uint64_t now_ms)
    bint fc_keyspace_checksum_next(fc_keyspace *k, size_t bytes, uint64_t *checksum)
    void fc_keyspace_snapshot_end(fc_keyspace *k)
    int fc_keyspace_load(fc_keyspace *k, const char *p, size_t n, size_t *used)


__all__ = ["Keyspace", "KeyspaceStats"]

KeyspaceStats = namedtuple("KeyspaceStats", ["keys", "expires", "bytes", "hits", "misses", "expired"], module=__name__)
KeyspaceStats.__doc__ = """Statistics for a Keyspace.

Attributes:
    keys: The number of keys, including expired keys that have not been freed yet.
    expires: The number of keys with a TTL.
    bytes: Total memory used.
    hits, misses: Successful and failed key lookups by read commands.
    expired: The number of keys that have expired.
"""

cdef size_t REPLY_MAX = <size_t>1 << 40


cdef bytes encode_argument(object value):
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, int) and not isinstance(value, bool):
        return b"%d" % value
    raise TypeError(f"command arguments must be bytes, str or int, not {type(value).__name__}")


cdef uint8_t check_database(object db) except 255:
    if not 0 <= db < FC_DATABASES:
        raise ValueError(f"db must be between 0 and {FC_DATABASES - 1}, not {db}")
    return db


@cython.final
cdef class Keyspace:
    """An in-memory database that executes Redis commands deterministically.

    It is not thread-safe, and its methods do not release the GIL.

    Args:
        seed: A secret 16-byte key for its hash tables, random by default. Command results do not depend on it.
    """

    cdef fc_keyspace *k
    cdef fc_resp_out out
    cdef uint64_t now_ms  # Unix time in milliseconds at which the last command ran.
    cdef bint snapshot_active

    def __cinit__(self, *, bytes seed=None):
        cdef fc_keyspace_options options
        seed = os.urandom(16) if seed is None else seed
        if len(seed) != 16:
            raise ValueError(f"seed must be 16 bytes, not {len(seed)}")
        options.seed[0] = int.from_bytes(seed[:8], "little")
        options.seed[1] = int.from_bytes(seed[8:], "little")
        self.k = fc_keyspace_new(&options)
        self.out = fc_resp_out_growing(REPLY_MAX, 2)

    def __dealloc__(self):
        if self.k != NULL:
            fc_keyspace_free(self.k)
            fc_resp_out_free(&self.out)

    def run(self, *words, db=0, now=None, index=None, seed=None, int protocol=2):
        """Execute a command and return its RESP-encoded reply, which `fastcore.resp.Reader` can parse.

        Any keyspace that runs the same commands with the same `now`, `index` and `seed` produces the same results.

        Args:
            *words: The command name and its arguments, as bytes, str or int.
            db: The database in which the command runs, from 0 to 15.
            now: The time in Unix milliseconds, by default from the system clock. Expired keys do not reappear if it
                decreases.
            index: The command's log index, which becomes the version of the keys it changes. Defaults to the index of
                the last write plus 1.
            seed: A 64-bit seed for randomized commands such as SPOP, random by default.
            protocol: The RESP version of the reply, 2 or 3.

        Returns:
            The reply, which may be an error reply, or None if a blocking command such as BLPOP would block.

        Raises:
            LookupError: The command is unknown.
        """
        if not words:
            raise TypeError("a command name is required")
        if protocol != 2 and protocol != 3:
            raise ValueError(f"the RESP protocol must be 2 or 3, not {protocol}")
        cdef list texts = [encode_argument(w) for w in words]
        cdef uint32_t argc = <uint32_t>len(texts), i
        cdef const fc_command *command = fc_command_find(slice_of(texts[0]))
        if command == NULL:
            raise LookupError(f"unknown command {texts[0].decode(errors='replace')!r}")
        cdef const char *error = fc_command_check(command, argc)
        if error != NULL:
            return b"-" + error + b"\r\n"
        cdef fc_call call
        memset(&call, 0, sizeof(call))
        call.db = check_database(db)
        call.now_ms = max(self.now_ms, time.time_ns() // 1_000_000) if now is None else now
        call.seed = int.from_bytes(os.urandom(8), "little") if seed is None else seed
        call.index = fc_keyspace_index(self.k) + 1 if index is None else index
        cdef fc_slice *args = <fc_slice *>malloc(argc * sizeof(fc_slice))
        if args == NULL:
            raise MemoryError
        for i in range(argc):
            args[i] = slice_of(texts[i])
        self.out.n = 0
        self.out.protocol = <uint8_t>protocol
        cdef int would_block = fc_keyspace_run(self.k, command, args, argc, &call, &self.out)
        free(args)
        self.now_ms = call.now_ms
        if self.out.failed:
            self.out.failed = False
            raise MemoryError("no memory for the reply to the Redis command")
        return None if would_block else self.out.p[:self.out.n]

    @property
    def index(self):
        """The replication log index of the last write command that was executed. See the `index` argument of `run`."""
        return fc_keyspace_index(self.k)

    def version(self, key, /, *, db=0, now=None):
        """Return the key's version: the replication log index of the last command that changed it (see `run`).

        Returns 0 if the key does not exist in database `db` at `now`, in Unix milliseconds.
        """
        cdef bytes name = encode_argument(key)
        return fc_keyspace_version(self.k, check_database(db), slice_of(name), self.now_ms if now is None else now)

    def sweep(self, now=None, *, double seconds=0.001):
        """Free the memory of expired keys, and return how many were freed. Stops after about `seconds` of work.

        Args:
            now: The time in Unix milliseconds, by default that of the last command.
        """
        return fc_keyspace_sweep(self.k, self.now_ms if now is None else now, <uint64_t>(seconds * 1e9))

    def stats(self):
        """Return key counts, memory usage and hit counters as KeyspaceStats."""
        cdef fc_keyspace_stats s = fc_keyspace_stats_of(self.k)
        return KeyspaceStats(s.keys, s.expires, s.bytes, s.hits, s.misses, s.expired)

    def snapshot(self, *, size_t chunk_bytes=65536):
        """Yield a serialized snapshot in chunks of about `chunk_bytes`, which `load` can restore.

        The snapshot captures the state when the first chunk is requested. Commands may run between chunks.

        Raises:
            RuntimeError: Another snapshot or checksum is in progress.
        """
        if self.snapshot_active or fc_keyspace_snapshot_begin(self.k) < 0:
            raise RuntimeError("a snapshot or checksum is already running; exhaust or close its generator first")
        self.snapshot_active = True
        try:
            more = True
            while more:
                more, chunk = self.next_chunk(chunk_bytes)
                yield chunk
        finally:
            fc_keyspace_snapshot_end(self.k)
            self.snapshot_active = False

    def checksum(self, uint64_t now, *, size_t step_bytes=65536):
        """Compute a checksum of the keys that exist at `now`, in milliseconds since 1970.

        Yields None after each step of about `step_bytes`, and finally the checksum. Commands may run between steps;
        the result describes the keyspace at the first step. Raises RuntimeError if a snapshot or checksum is running.
        """
        cdef uint64_t result = 0
        if self.snapshot_active or fc_keyspace_checksum_begin(self.k, now) < 0:
            raise RuntimeError("a snapshot or checksum is already running; exhaust or close its generator first")
        self.snapshot_active = True
        try:
            while fc_keyspace_checksum_next(self.k, step_bytes or <size_t>1, &result):
                yield None
        finally:
            fc_keyspace_snapshot_end(self.k)
            self.snapshot_active = False
        yield result

    cdef tuple next_chunk(self, size_t chunk_bytes):
        cdef fc_grow chunk
        fc_grow_init(&chunk, REPLY_MAX)
        cdef int more = fc_keyspace_snapshot_next(self.k, chunk_bytes, &chunk)
        try:
            if more < 0:
                raise MemoryError("cannot allocate memory for a snapshot chunk")
            return more == 1, chunk.p[:chunk.len] if chunk.len else b""
        finally:
            fc_grow_reset(&chunk, 0)

    def load(self, bytes chunk not None, /):
        """Load the next chunk of a snapshot into an initially empty keyspace. Raises ValueError if it is damaged."""
        cdef size_t used = 0
        if fc_keyspace_load(self.k, <const char *>chunk, <size_t>len(chunk), &used) < 0:
            raise ValueError(f"the snapshot is damaged after byte {used} of this chunk")
