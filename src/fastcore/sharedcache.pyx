"""A bytes cache shared between worker processes. See docs/toolkit/sharedcache.md and fc/shm/cache.h."""

import os
from collections import namedtuple

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_CheckExact, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.string cimport memcpy

__all__ = [
    "BLOCK",
    "CAPACITY",
    "ITEM_MAX",
    "SHARDS",
    "TAG_SLOTS",
    "WAIT",
    "Entry",
    "SharedCache",
    "Stats",
    "Writer",
    "section_size",
]

CAPACITY = 32 << 20
ITEM_MAX = 1 << 20
SHARDS = 8
BLOCK = 256
TAG_SLOTS = 4096
WAIT = 0.01

Entry = namedtuple("Entry", ["value", "meta", "flags", "fresh", "age", "ttl", "keep"], module=__name__)
Entry.__doc__ = """A cache entry, as returned by `SharedCache.find`.

Attributes:
    value: The stored bytes.
    meta: The metadata passed to `set`.
    flags: The flags passed to `set`.
    fresh: False if the TTL has elapsed or a tag was soft-invalidated.
    age: Seconds since the entry was stored.
    ttl: Seconds until the TTL elapses (negative afterwards), or None for never. Ignores soft invalidation.
    keep: Seconds until the entry is removed, or None for never.
"""

Stats = namedtuple(
    "Stats",
    ["hits", "misses", "stored", "evictions", "expirations", "repairs", "entries", "bytes", "pending", "capacity"],
    module=__name__,
)
Stats.__doc__ = """Statistics of a SharedCache, aggregated over all processes.

Attributes:
    hits: Lookups that found an entry.
    misses: Lookups that found none.
    stored: Entries written.
    evictions: Valid entries removed to free space.
    expirations: Expired entries freed.
    repairs: Shard repairs after a process died while writing.
    entries: Current number of entries, including expired ones that have not been freed.
    bytes: Current size of those entries' blocks.
    pending: Bytes reserved by unfinished writes.
    capacity: The storage limit in bytes.
"""

# Reading a value of at least NOGIL_MIN_BYTES releases the GIL. If a writer changes an entry during a read, the read is
# repeated, and counts as a miss after READ_RETRIES attempts.
cdef enum:
    NOGIL_MIN_BYTES = 65536
    READ_RETRIES = 64

cdef enum:
    CLOSED
    OPEN
    REFUSED


cdef int fail(int64_t error, str subject) except -1:
    message = f"{subject}: {fc_cache_strerror(error).decode()}"
    if error == FC_CACHE_EBUSY:
        raise TimeoutError(message)
    if error == FC_CACHE_EVERSION:
        raise RuntimeError(message)
    raise ValueError(message)


@cython.final
cdef class _Bytes:
    """Holds a Py_buffer while C code reads it."""

    cdef Py_buffer buffer
    cdef bint held

    def __dealloc__(self):
        if self.held:
            PyBuffer_Release(&self.buffer)


cdef inline object hold(object o, fc_slice *s):
    """Point `s` at the bytes of `o`. The slice is valid while the returned object is alive."""
    cdef _Bytes held
    if PyBytes_CheckExact(o):
        s.p = PyBytes_AS_STRING(o)
        s.n = PyBytes_GET_SIZE(o)
        return o
    held = _Bytes.__new__(_Bytes)
    PyObject_GetBuffer(o, &held.buffer, PyBUF_SIMPLE)
    held.held = True
    s.p = <const char *>held.buffer.buf
    s.n = held.buffer.len
    return held


cdef object hold_tag(object tag, fc_slice *s):
    return hold(tag.encode() if isinstance(tag, str) else tag, s)


cdef uint64_t clock(object now) except? 0:
    """Convert `now` from seconds to nanoseconds. None means the current CLOCK_MONOTONIC time."""
    cdef double seconds
    if now is None:
        return fc_monotonic_ns()
    seconds = now
    if not 0 <= seconds < 9e9:  # More could overflow in nanoseconds.
        raise ValueError(f"the timestamp `now` must be at least 0 and less than 9e9 seconds, not {now}")
    return <uint64_t>(seconds * 1e9)


cdef uint64_t deadline_after(uint64_t now, object seconds, str name) except? 0:
    """Return the time that is `seconds` after `now`, in nanoseconds, or FC_CACHE_NEVER if `seconds` is None.

    `name` is the argument name to use in the error message.
    """
    cdef double span
    if seconds is None:
        return FC_CACHE_NEVER
    span = seconds
    if not span > 0:
        raise ValueError(f"{name} must be positive, not {seconds}")
    # A span of 9e9 seconds (285 years) or more could overflow in nanoseconds, so it counts as forever.
    return now + <uint64_t>(span * 1e9) if span < 9e9 else FC_CACHE_NEVER


cdef uint64_t stale_deadline(uint64_t fresh_until, object stale) except? 0:
    """Return the time in nanoseconds until which an expired entry is kept.

    That is `stale` seconds after the expiry time `fresh_until`, or FC_CACHE_NEVER if `stale` is None.
    """
    cdef double span
    if stale is None:
        return FC_CACHE_NEVER
    span = stale
    if not span >= 0:
        raise ValueError(
            "`stale`, the number of seconds for which an expired value may be served, must be non-negative or None, "
            f"not {stale}"
        )
    if span >= 9e9 or fresh_until == FC_CACHE_NEVER:  # 9e9 seconds could overflow in nanoseconds.
        return FC_CACHE_NEVER
    return fresh_until + <uint64_t>(span * 1e9)


cdef object seconds_until(uint64_t deadline_ns, uint64_t now_ns):
    """Return the time that remains, which is negative after the deadline, or None if there is no deadline."""
    if deadline_ns == FC_CACHE_NEVER:
        return None
    return (<double>deadline_ns - <double>now_ns) / 1e9


cdef fc_cache_options options_of(object capacity, object item_max, object shards, object block,
                                 object tag_slots) except *:
    """Validate the size options, replace None with the defaults, and add a random hash key."""
    cdef fc_cache_options options
    capacity = CAPACITY if capacity is None else capacity
    shards = SHARDS if shards is None else shards
    block = BLOCK if block is None else block
    tag_slots = TAG_SLOTS if tag_slots is None else tag_slots
    for name, value, minimum, maximum in (
        ("capacity", capacity, 1, 1 << 40),
        ("shards", shards, 1, 64),
        ("block", block, 256, 65536),
        ("tag_slots", tag_slots, 1, 1 << 20),
    ):
        if not minimum <= value <= maximum:
            raise ValueError(f"{name} must be between {minimum} and {maximum}, not {value}")
    # By default, an entry may fill at most a quarter of one cache shard, of which 512 bytes are left for bookkeeping.
    if item_max is None:
        item_max = max(1, min(ITEM_MAX, capacity // shards // 4 - 512))
    if not 1 <= item_max < 1 << 31:
        raise ValueError(f"item_max must be between 1 and 2147483647, not {item_max}")
    options.capacity = capacity
    options.item_max = item_max
    options.shards = shards
    options.block = block
    options.tag_slots = tag_slots
    key = os.urandom(16)
    memcpy(&options.key, <const char *>key, 16)
    return options


def section_size(
    *,
    capacity: int | None = None,
    item_max: int | None = None,
    shards: int | None = None,
    block: int | None = None,
    tag_slots: int | None = None,
) -> int:
    """Return the number of bytes that a SharedCache needs in a Region, about 1.12 times its capacity."""
    cdef fc_cache_options options = options_of(capacity, item_max, shards, block, tag_slots)
    cdef uint64_t size = fc_cache_size(&options)
    if size == 0:
        fail(FC_CACHE_ESIZE, "shared cache")
    return size


@cython.final
@cython.no_gc_clear  # __dealloc__ calls self.region.unpin(), so the garbage collector must not clear self.region first.
cdef class SharedCache:
    """SharedCache(region=None, *, capacity=None, item_max=None, shards=None, block=None, tag_slots=None, wait=0.01,
        section="cache")\n--\n
    A cache shared between processes, with CLOCK eviction, TTLs and tag-based invalidation.

    Reads are lock-free and never return a partially written value. Writers lock one shard for about a microsecond. If a
    process is killed at any point, the cache stays usable and its unfinished write is discarded.

    Keys (at most 65,535 bytes), values and metadata are bytes-like objects. An entry can have up to 255 str or bytes
    tags. Times are in seconds. The methods' `now` argument is for tests and defaults to CLOCK_MONOTONIC.

    Args:
        region: The shared memory. By default a new region is created and shared with children forked later.
        capacity: Storage limit in bytes, rounded up to whole blocks per shard (default 32 MiB).
        item_max: Maximum combined size of key, metadata and value, up to about half a shard. Defaults to the smaller of
            1 MiB and a quarter of a shard.
        shards: Number of partitions, 1 to 64 (default 8). Each locks and evicts independently, so few keys or very
            large values fill them unevenly.
        block: Allocation unit in bytes, a power of two from 256 (the default) to 65,536. Each entry needs 72 bytes plus
            its tags, key, metadata and value.
        tag_slots: Size of the tag hash table, 1 to 2**20 (default 4096). Colliding tags are invalidated together.
        wait: Seconds that a write through this object waits for a shard's lock (default 0.01).
        section: Name of the section in `region`. An existing section keeps its sizes.

    Raises:
        ValueError: An option is out of range or differs from that of the existing section.
    """

    def __init__(
        self,
        region: Region | None = None,
        *,
        capacity: int | None = None,
        item_max: int | None = None,
        shards: int | None = None,
        block: int | None = None,
        tag_slots: int | None = None,
        wait: float = WAIT,
        section: str = "cache",
    ):
        if self.pinned:
            raise RuntimeError("this SharedCache is already initialised")
        cdef double wait_seconds = wait
        if not 0 <= wait_seconds <= 60:
            raise ValueError(f"`wait`, the lock timeout for cache writes, must be between 0 and 60 seconds, not {wait}")
        cdef fc_cache_options options = options_of(capacity, item_max, shards, block, tag_slots)
        cdef uint64_t size = fc_cache_size(&options)
        if size == 0:
            fail(FC_CACHE_ESIZE, f"section {section!r}")
        # A region of its own needs extra space for its header and for aligning the section.
        self.region = Region(size=size + 2 * FC_CACHE_ALIGN) if region is None else region
        # An existing section keeps its size.
        size = self.region.find(section) or size
        cdef char *base = self.region.address(section, size, FC_CACHE_ALIGN)
        self.pinned = True
        cdef int error = fc_cache_open(&self.c, base, size, &options)
        if error:
            fail(error, f"section {section!r}")
        for name, requested, actual in (
            ("capacity", capacity, self.c.options.capacity),
            ("item_max", item_max, self.c.options.item_max),
            ("shards", shards, self.c.options.shards),
            ("block", block, self.c.options.block),
            ("tag_slots", tag_slots, self.c.options.tag_slots),
        ):
            if requested is not None and requested != actual:
                raise ValueError(
                    f"shared memory section {section!r} already exists with {name}={actual}, but {name}={requested} "
                    "was requested; the values must match"
                )
        self.c.wait_ns = <uint64_t>(wait_seconds * 1e9)

    def __dealloc__(self):
        if self.pinned:
            self.region.unpin()

    cdef bytes fetch(self, fc_slice key, uint64_t now):
        """Return the fresh value of `key`, or None. A read is repeated if another process changes the entry."""
        cdef fc_cache_item item
        cdef bytes value
        cdef char *out
        cdef bint is_consistent
        for _ in range(READ_RETRIES):
            if fc_cache_find(&self.c, key, now, &item) != FC_CACHE_FRESH:
                break
            value = PyBytes_FromStringAndSize(NULL, item.value_len)
            out = PyBytes_AS_STRING(value)
            if item.value_len < NOGIL_MIN_BYTES:
                is_consistent = fc_cache_read(&self.c, &item, 0, out, item.value_len)
            else:
                with nogil:
                    is_consistent = fc_cache_read(&self.c, &item, 0, out, item.value_len)
            if is_consistent:
                fc_cache_count(&self.c, hit=True)
                return value
        fc_cache_count(&self.c, hit=False)
        return None

    cdef int store(self, const fc_cache_new *entry, bint absent_only, uint64_t now) except -1:
        """Store an entry and return whether that succeeded. Only an entry that can never fit raises an exception."""
        cdef int result
        if entry.value.n <= FC_CACHE_COPY_MAX:  # A short copy is not worth releasing the GIL.
            result = fc_cache_set(&self.c, entry, absent_only, now)
        else:
            with nogil:
                result = fc_cache_set(&self.c, entry, absent_only, now)
        if result == FC_CACHE_EBIG or result == FC_CACHE_ETAGS:
            fail(result, "value of %d bytes" % entry.value.n)
        return result > 0

    cdef fc_cache_stamp *stamp_of(self, object tags, object stamp, fc_cache_stamp *stamp_buffer) except? NULL:
        """Fill `stamp_buffer` from a saved `stamp`, or from the current state of `tags`, and return it.

        The result is NULL if there is no stamp and `tags` is the default empty tuple.
        """
        cdef fc_slice data
        if stamp is not None:
            if tags:
                raise ValueError(
                    "tags and stamp are mutually exclusive; a stamp already includes its tags, so pass the "
                    "tags only to SharedCache.stamp()"
                )
            _held = hold(stamp, &data)
            # A stamp consists of 8 bytes for the cache's epoch and 8 bytes for each tag.
            if data.n < 8 or data.n % 8 != 0 or data.n > 8 * (1 + FC_CACHE_TAGS_MAX):
                raise ValueError("stamp must be a value returned by SharedCache.stamp()")
            memcpy(&stamp_buffer.epoch, data.p, 8)
            memcpy(stamp_buffer.tags, data.p + 8, data.n - 8)
            stamp_buffer.len = data.n // 8 - 1
            return stamp_buffer
        if type(tags) is tuple and not <tuple>tags:
            return NULL
        if isinstance(tags, (str, bytes)):
            raise TypeError(
                f"tags must be an iterable of tags, not one {type(tags).__name__}; put a single tag in a list"
            )
        fc_cache_stamp_now(&self.c, stamp_buffer)
        for tag in tags:
            _held = hold_tag(tag, &data)
            if fc_cache_stamp_tag(&self.c, stamp_buffer, data) != 0:
                fail(FC_CACHE_ETAGS, "tags")
        return stamp_buffer

    @property
    def capacity(self) -> int:
        """The storage limit in bytes."""
        return self.c.options.capacity

    @property
    def item_max(self) -> int:
        """The maximum combined size of an entry's key, metadata and value, in bytes."""
        return self.c.options.item_max

    @property
    def shards(self) -> int:
        """The number of independently locked partitions."""
        return self.c.options.shards

    @property
    def block(self) -> int:
        """The size in bytes of the blocks in which the cache allocates memory for entries."""
        return self.c.options.block

    @property
    def tag_slots(self) -> int:
        """The size of the hash table of invalidation tags. Invalidating a tag also affects tags that collide with
        it.
        """
        return self.c.options.tag_slots

    def get(self, key, default=None, *, now=None):
        """Return the value for `key` as bytes, or `default` if it is missing or stale."""
        cdef fc_slice s
        _held = hold(key, &s)
        value = self.fetch(s, clock(now))
        return default if value is None else value

    def get_many(self, keys, *, now=None) -> dict:
        """Look up several keys and return a dict of key to value. Missing and stale entries are omitted.

        The keys must be hashable, so use bytes rather than bytearray.
        """
        cdef fc_slice c_key
        cdef uint64_t now_ns = clock(now)
        cdef dict found = {}
        cdef bytes value
        for key in keys:
            _held = hold(key, &c_key)
            value = self.fetch(c_key, now_ns)
            if value is not None:
                found[key] = value
        return found

    def find(self, key, *, now=None):
        """Return the Entry for `key` with its metadata and age, even if it is stale. Return None if it is missing."""
        cdef fc_slice c_key
        cdef fc_cache_item item
        cdef bytes value, meta
        cdef uint64_t now_ns = clock(now)
        _held = hold(key, &c_key)
        for _ in range(READ_RETRIES):
            fc_cache_find(&self.c, c_key, now_ns, &item)
            if item.state != FC_CACHE_FRESH and item.state != FC_CACHE_STALE:
                break
            meta = PyBytes_FromStringAndSize(NULL, item.meta_len)
            value = PyBytes_FromStringAndSize(NULL, item.value_len)
            # A read fails if another process has changed the entry since it was found.
            if not fc_cache_read_meta(&self.c, &item, PyBytes_AS_STRING(meta)):
                continue
            if not fc_cache_read(&self.c, &item, 0, PyBytes_AS_STRING(value), item.value_len):
                continue
            fc_cache_count(&self.c, hit=True)
            age = (<double>now_ns - <double>item.stored) / 1e9
            ttl = seconds_until(item.fresh_until, now_ns)
            keep = seconds_until(item.keep_until, now_ns)
            return Entry(value, meta, item.flags, item.state == FC_CACHE_FRESH, age, ttl, keep)
        fc_cache_count(&self.c, hit=False)
        return None

    cdef int put(self, object key, object value, object ttl, object tags, object stale, object flags, object meta,
                 object stamp, object now, bint absent_only) except -1:
        """Implement `set`, or `add` if `absent_only` is true. Return whether the value was stored."""
        cdef fc_cache_new entry
        cdef fc_cache_stamp stamp_buffer
        cdef uint64_t now_ns = clock(now)
        # The slices in `entry` are valid while these three locals are alive.
        _key = hold(key, &entry.key)
        _value = hold(value, &entry.value)
        _meta = hold(meta, &entry.meta)
        entry.flags = flags
        entry.tenant = 0  # Eviction is fair among tenants, but this API has only one.
        entry.fresh_until = deadline_after(now_ns, ttl, "ttl")
        entry.keep_until = stale_deadline(entry.fresh_until, stale)
        entry.stamp = self.stamp_of(tags, stamp, &stamp_buffer)
        return self.store(&entry, absent_only, now_ns)

    def set(self, key, value, ttl=None, tags=(), *, stale=0, flags=0, meta=b"", stamp=None, now=None) -> bool:
        """Store `value` under `key`, replacing any existing value.

        Args:
            ttl: Seconds for which the value is fresh. None means forever.
            tags: Tags for `invalidate_tag`.
            stale: Seconds after `ttl` for which `find` still returns the entry. None means forever.
            flags: An unsigned 32-bit integer, returned by `find`.
            meta: Arbitrary bytes, returned by `find`.
            stamp: A token from `stamp(tags)`, taken before computing the value and passed instead of `tags`. If one of
                those tags has been invalidated since then, the new entry is invalidated too.

        Returns:
            Whether the value was stored. False if the shard's lock timed out, unfinished writes occupy all the space,
            or `stamp` predates a `clear()`. In the first two cases the old value is invalidated.

        Raises:
            ValueError: The item exceeds `item_max`, there are more than 255 tags, or a time is invalid.
        """
        return self.put(key, value, ttl, tags, stale, flags, meta, stamp, now, absent_only=False) != 0

    def add(self, key, value, ttl=None, tags=(), *, stale=0, flags=0, meta=b"", stamp=None, now=None) -> bool:
        """Atomically store `value` unless `key` has a fresh value, and return whether it was stored. See `set`."""
        return self.put(key, value, ttl, tags, stale, flags, meta, stamp, now, absent_only=True) != 0

    def delete(self, key, *, now=None) -> bool:
        """Remove `key` and return whether it existed.

        Raises:
            TimeoutError: The shard's lock timed out. The entry is invalidated, but its memory is not freed yet.
        """
        cdef fc_slice s
        _held = hold(key, &s)
        cdef int found = fc_cache_delete(&self.c, s, clock(now))
        if found < 0:
            fail(found, "delete")
        return found != 0

    def touch(self, key, ttl=None, *, stale=0, stamp=None, now=None) -> bool:
        """Give an entry a new lifetime without changing its value, even if it is already stale.

        Args:
            ttl, stale: See `set`.
            stamp: The result of `stamp(tags)` for the entry's tags in their original order, obtained before
                revalidating the data. It undoes earlier calls of `invalidate_tag(soft=True)` for this entry.

        Returns:
            False if the entry is missing or the shard's lock timed out.
        """
        cdef fc_slice c_key
        cdef fc_cache_stamp stamp_buffer
        cdef uint64_t now_ns = clock(now)
        cdef uint64_t fresh_until = deadline_after(now_ns, ttl, "ttl")
        _held = hold(key, &c_key)
        cdef fc_cache_stamp *c_stamp = self.stamp_of((), stamp, &stamp_buffer)
        return fc_cache_touch(&self.c, c_key, fresh_until, stale_deadline(fresh_until, stale), c_stamp, now_ns) > 0

    def claim(self, key, lease, *, now=None) -> bool:
        """Try to become the only caller that recomputes a missing or stale `key`, to prevent a cache stampede.

        Returns:
            True if the caller should store a new value within `lease` seconds. False if the value is fresh or another
            caller holds the lease. The result is also True if the cache's lock timed out, since computing the value
            twice is better than not computing it.
        """
        cdef fc_slice c_key
        cdef uint64_t now_ns = clock(now)
        if lease is None:
            raise ValueError("lease must be a number of seconds, not None")
        _held = hold(key, &c_key)
        cdef int result = fc_cache_claim(&self.c, c_key, deadline_after(now_ns, lease, "lease"), now_ns)
        if result == FC_CACHE_EBIG:
            fail(result, "claim")
        return result != 0

    def writer(self, key, ttl=None, tags=(), *, size=0, stale=0, flags=0, meta=b"", stamp=None, now=None) -> Writer:
        """Return a Writer that stores a value in chunks: `with cache.writer(key) as w: w.write(chunk)`.

        The value becomes visible when the block exits without an exception, but its TTL starts now. `size` is an
        estimate of its length in bytes. See `set` for the other arguments.
        """
        cdef Writer writer = Writer.__new__(Writer)
        cdef fc_cache_new entry
        cdef fc_cache_stamp stamp_buffer
        cdef uint64_t now_ns = clock(now)
        writer.key = bytes(memoryview(key))
        writer.cache = self
        _meta = hold(meta, &entry.meta)
        entry.key = fc_slice(<const char *>writer.key, len(writer.key))
        entry.value = fc_slice(NULL, size)  # Only the length is used, as a hint.
        entry.flags = flags
        entry.tenant = 0  # Eviction is fair among tenants, but this API has only one.
        entry.fresh_until = deadline_after(now_ns, ttl, "ttl")
        entry.keep_until = stale_deadline(entry.fresh_until, stale)
        entry.stamp = self.stamp_of(tags, stamp, &stamp_buffer)
        cdef int error = fc_cache_put_begin(&self.c, &writer.put, &entry, now_ns)
        if error == FC_CACHE_EBIG or error == FC_CACHE_ETAGS:
            fail(error, "value of %d bytes" % size)
        writer.state = OPEN if error == 0 else REFUSED
        return writer

    def stamp(self, tags=()) -> bytes:
        """Return a token that lets `set` detect invalidations that happen while a value is being computed.

        Call this method before reading the source data, then pass the token as `set(..., stamp=token)`. If one of
        `tags` is invalidated or the cache is cleared between the two calls, the new entry is invalidated too.
        """
        cdef fc_cache_stamp stamp_buffer
        fc_cache_stamp_now(&self.c, &stamp_buffer)
        # `stamp_of` adds the tags. It leaves the buffer untouched if there are none, so the call above is needed.
        self.stamp_of(tags, None, &stamp_buffer)
        # A stamp consists of 8 bytes for the cache's epoch and 8 bytes for each tag.
        epoch_bytes = PyBytes_FromStringAndSize(<const char *>&stamp_buffer.epoch, 8)
        tag_bytes = PyBytes_FromStringAndSize(<const char *>stamp_buffer.tags, 8 * stamp_buffer.len)
        return epoch_bytes + tag_bytes

    def invalidate_tag(self, tag, *, soft=False) -> None:
        """Invalidate all entries with `tag`, or mark them as stale if `soft` is true. O(1) and non-blocking.

        Entries with another tag that hashes to the same slot are also affected.
        """
        cdef fc_slice s
        _held = hold_tag(tag, &s)
        fc_cache_invalidate(&self.c, s, soft)

    def clear(self) -> None:
        """Invalidate all entries in O(1) without blocking. Later writes reuse their memory."""
        fc_cache_clear(&self.c)

    def expire(self, *, now=None) -> int:
        """Free expired and invalidated entries, and the unfinished writes of dead processes.

        The cache also frees them whenever it needs space, so this call is only necessary to make `stats` exact.

        Returns:
            The number of entries freed.
        """
        cdef uint64_t ns = clock(now)
        cdef uint64_t freed
        with nogil:
            freed = fc_cache_expire(&self.c, ns)
        return freed

    def release(self, pid: int) -> None:
        """Free the locks and unfinished writes of the dead process `pid`, for example in gunicorn's child_exit hook.

        The call is optional, because the other processes also detect that a lock's owner has died.
        """
        fc_cache_release(&self.c, pid)

    def stats(self):
        """Return the cache's Stats, aggregated over all processes."""
        cdef fc_cache_stats s
        fc_cache_stats_get(&self.c, &s)
        return Stats(
            s.hits, s.misses, s.stored, s.evicted, s.removed, s.repairs, s.entries, s.bytes, s.pending, s.capacity
        )

    def __contains__(self, key) -> bool:
        cdef fc_slice s
        cdef fc_cache_item item
        _held = hold(key, &s)
        return fc_cache_find(&self.c, s, fc_monotonic_ns(), &item) == FC_CACHE_FRESH

    def __len__(self) -> int:
        """Return the number of entries, including expired and invalidated ones that have not been freed yet."""
        cdef fc_cache_stats stats
        fc_cache_stats_get(&self.c, &stats)
        return stats.entries

    def __repr__(self) -> str:
        return f"<fastcore.sharedcache.SharedCache {len(self)} entries, capacity {self.capacity}>"


@cython.final
# __dealloc__ returns an unfinished write's memory to self.cache, so the garbage collector must not clear self.cache
# first.
@cython.no_gc_clear
cdef class Writer:
    """Writer()\n--\n
    Writes one value to a SharedCache in chunks. Create it with `SharedCache.writer`.
    """

    def __init__(self, *args, **kwargs):
        raise TypeError("a Writer must be created by SharedCache.writer()")

    def __dealloc__(self):
        if self.state == OPEN:
            fc_cache_put_abort(&self.cache.c, &self.put)

    def write(self, data) -> bool:
        """Append `data` to the value, and return whether it was accepted.

        False means that the whole value was discarded: the cache had no space, the value exceeded `item_max`, or a lock
        timed out.
        """
        cdef fc_slice chunk
        cdef int error
        if self.state == CLOSED:
            raise ValueError("the cache writer is closed: commit() or abort() has already been called")
        _held = hold(data, &chunk)
        if self.state == OPEN:
            error = fc_cache_put_write(&self.cache.c, &self.put, chunk.p, chunk.n, fc_monotonic_ns())
            if error:
                fc_cache_put_abort(&self.cache.c, &self.put)
                self.state = REFUSED
        return self.state == OPEN

    def commit(self) -> bool:
        """Make the value visible, replacing any existing value, and return whether it was stored."""
        cdef int state = self.state
        if state == CLOSED:
            raise ValueError("the cache writer is closed: commit() or abort() has already been called")
        self.state = CLOSED
        return state == OPEN and fc_cache_put_commit(&self.cache.c, &self.put, fc_monotonic_ns()) > 0

    def abort(self) -> None:
        """Discard the written data and keep any existing value. Does nothing if the writer is closed."""
        if self.state == OPEN:
            fc_cache_put_abort(&self.cache.c, &self.put)
        self.state = CLOSED

    def __enter__(self):
        return self

    def __exit__(self, kind, value, traceback, /) -> None:
        if kind is not None:
            self.abort()
        elif self.state != CLOSED:
            self.commit()
