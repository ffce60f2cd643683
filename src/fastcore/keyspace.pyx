"""Keys and values as Redis knows them, in this process: what a node of the key-value store keeps (fc/kv/keyspace.h).

There is no server, no log and no lock here. Commands go in as words, replies come out as the protocol has them.
"""

import os
import time
from collections import namedtuple

cimport cython
from libc.stdlib cimport free, malloc
from libc.string cimport memset

__all__ = ["Keyspace", "KeyspaceStats"]

KeyspaceStats = namedtuple("KeyspaceStats", ["keys", "expires", "bytes", "hits", "misses", "expired"])
KeyspaceStats.__doc__ = """keys: those whose memory is not given back yet. expires: how many of them end. bytes: of all.
hits, misses: look-ups of commands that read. expired: keys whose time was over."""

cdef size_t REPLY_MAX = <size_t>1 << 40


cdef bytes word(object value):
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, int) and not isinstance(value, bool):
        return b"%d" % value
    raise TypeError(f"a word of a command is bytes, str or int, not {type(value).__name__}")


cdef inline fc_slice slice_of(bytes text) noexcept:
    return fc_slice(<const char *>text, <size_t>len(text))


@cython.final
cdef class Keyspace:
    """An empty keyspace.

    seed: 16 secret bytes for its hash tables; by default new ones. What commands do does not depend on it. max_bytes:
    beyond it, commands that may need more memory are refused; 0 is no bound.

    Not thread safe, as nothing here lets go of the GIL.
    """

    def __cinit__(self, *, bytes seed=None, uint64_t max_bytes=0):
        cdef fc_keyspace_options options
        seed = os.urandom(16) if seed is None else seed
        if len(seed) != 16:
            raise ValueError(f"the seed has {len(seed)} bytes, not 16")
        options.memory_max = max_bytes
        options.seed[0] = int.from_bytes(seed[:8], "little")
        options.seed[1] = int.from_bytes(seed[8:], "little")
        self.k = fc_keyspace_new(&options)
        self.out = fc_resp_out_growing(REPLY_MAX, 2)

    def __dealloc__(self):
        if self.k != NULL:
            fc_keyspace_free(self.k)
            fc_resp_out_free(&self.out)

    def run(self, *words, now=None, index=None, chance=None, int protocol=2):
        """Runs a command and returns its reply, an error too, as bytes of RESP2 or RESP3 (`fastcore.resp.Reader` reads
        them). None: a command that waits (BLPOP) has nothing to give yet.

        The same words with the same three numbers, in the same order, do the same in any other keyspace. now:
        milliseconds since 1970, by default the clock; keys that have expired stay gone if it goes back. index: names the state after it;
        by default one more than that of the last write. chance: 64 bits for those that choose (SPOP), by default
        random.
        """
        if not words:
            raise TypeError("a command has at least a name")
        if protocol != 2 and protocol != 3:
            raise ValueError(f"the protocol is 2 or 3, not {protocol}")
        cdef list texts = [word(w) for w in words]
        cdef uint32_t argc = <uint32_t>len(texts), i
        cdef const fc_command *command = fc_command_find(slice_of(texts[0]))
        if command == NULL:
            raise LookupError(f"there is no command {texts[0].decode(errors='replace')!r}")
        cdef const char *wrong = fc_command_check(command, argc)
        if wrong == NULL and command.flags & FC_COMMAND_GROWS and fc_keyspace_full(self.k):
            wrong = FC_KEYSPACE_FULL
        if wrong != NULL:
            return b"-" + wrong + b"\r\n"
        cdef fc_call call
        memset(&call, 0, sizeof(call))
        call.now_ms = max(self.now_ms, time.time_ns() // 1_000_000) if now is None else now
        call.seed = int.from_bytes(os.urandom(8), "little") if chance is None else chance
        call.index = fc_keyspace_index(self.k) + 1 if index is None else index
        cdef fc_slice *args = <fc_slice *>malloc(argc * sizeof(fc_slice))
        if args == NULL:
            raise MemoryError
        for i in range(argc):
            args[i] = slice_of(texts[i])
        self.out.n = 0
        self.out.protocol = <uint8_t>protocol
        cdef int waits = fc_keyspace_run(self.k, command, args, argc, &call, &self.out)
        free(args)
        self.now_ms = call.now_ms
        if self.out.failed:
            self.out.failed = False
            raise MemoryError("no memory for the reply")
        return None if waits else self.out.p[:self.out.n]

    @property
    def index(self):
        """Of the last write."""
        return fc_keyspace_index(self.k)

    def version(self, key, /, *, now=None):
        """The index of the last command that changed the key; 0: there is none."""
        cdef bytes name = word(key)
        return fc_keyspace_version(self.k, slice_of(name), self.now_ms if now is None else now)

    def sweep(self, now=None, *, double seconds=0.001):
        """Gives back memory of keys whose time is over, for at most about so long. How many keys there were."""
        return fc_keyspace_sweep(self.k, self.now_ms if now is None else now, <uint64_t>(seconds * 1e9))

    def stats(self):
        cdef fc_keyspace_stats s = fc_keyspace_stats_of(self.k)
        return KeyspaceStats(s.keys, s.expires, s.bytes, s.hits, s.misses, s.expired)

    def copy(self, *, size_t piece_bytes=65536):
        """Pieces of about so many bytes that make the same keyspace again, as it is when the first is asked for;
        commands may go on between them. One copy at a time: else RuntimeError."""
        if self.copying or fc_keyspace_snapshot_begin(self.k) < 0:
            raise RuntimeError("there is a copy under way")
        self.copying = True
        try:
            more = True
            while more:
                more, piece = self.next_piece(piece_bytes)
                yield piece
        finally:
            fc_keyspace_snapshot_end(self.k)
            self.copying = False

    def checksum(self, uint64_t now, *, size_t step_bytes=65536):
        """Compute a checksum of the keys that exist at `now`, in milliseconds since 1970.

        Yields None after each step of about `step_bytes`, and finally the checksum. Commands may run between steps;
        the result describes the keyspace at the first step. Raises RuntimeError if a snapshot or checksum is running.
        """
        cdef uint64_t result = 0
        if self.copying or fc_keyspace_checksum_begin(self.k, now) < 0:
            raise RuntimeError("a snapshot or checksum is already running")
        self.copying = True
        try:
            while fc_keyspace_checksum_next(self.k, step_bytes or <size_t>1, &result):
                yield None
        finally:
            fc_keyspace_snapshot_end(self.k)
            self.copying = False
        yield result

    cdef tuple next_piece(self, size_t piece_bytes):
        cdef fc_grow piece
        fc_grow_init(&piece, REPLY_MAX)
        cdef int more = fc_keyspace_snapshot_next(self.k, piece_bytes, &piece)
        try:
            if more < 0:
                raise MemoryError("no memory for a piece of the copy")
            return more == 1, piece.p[:piece.len] if piece.len else b""
        finally:
            fc_grow_reset(&piece, 0)

    def load(self, bytes piece not None, /):
        """The next piece of a copy, into a keyspace that began empty. ValueError: it is damaged."""
        cdef size_t used = 0
        if fc_keyspace_load(self.k, <const char *>piece, <size_t>len(piece), &used) < 0:
            raise ValueError(f"the copy is damaged behind byte {used} of this piece")
