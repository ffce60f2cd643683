"""A bytes cache shared between worker processes. See docs/toolkit/sharedcache.md and fc/shm/cache.h."""

from collections.abc import Buffer, Iterable
from types import TracebackType
from typing import Final, NamedTuple, Self, TypeVar, final, overload

from fastcore.shm import Region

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

_D = TypeVar("_D")
_K = TypeVar("_K", bound=Buffer)

CAPACITY: Final[int]
ITEM_MAX: Final[int]
SHARDS: Final[int]
BLOCK: Final[int]
TAG_SLOTS: Final[int]
WAIT: Final[float]

class Entry(NamedTuple):
    """A cache entry, as returned by `SharedCache.find`.

    Attributes:
        value: The stored bytes.
        meta: The metadata passed to `set`.
        flags: The flags passed to `set`.
        fresh: False if the TTL has elapsed or a tag was soft-invalidated.
        age: Seconds since the entry was stored.
        ttl: Seconds until the TTL elapses (negative afterwards), or None for never. Ignores soft invalidation.
        keep: Seconds until the entry is removed, or None for never.
    """

    value: bytes
    meta: bytes
    flags: int
    fresh: bool
    age: float
    ttl: float | None
    keep: float | None

class Stats(NamedTuple):
    """Statistics of a SharedCache, aggregated over all processes.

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

    hits: int
    misses: int
    stored: int
    evictions: int
    expirations: int
    repairs: int
    entries: int
    bytes: int
    pending: int
    capacity: int

def section_size(
    *,
    capacity: int | None = None,
    item_max: int | None = None,
    shards: int | None = None,
    block: int | None = None,
    tag_slots: int | None = None,
) -> int:
    """Return the number of bytes that a SharedCache needs in a Region, about 1.12 times its capacity."""

@final
class SharedCache:
    """A cache shared between processes, with CLOCK eviction, TTLs and tag-based invalidation.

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
        wait: float = ...,
        section: str = "cache",
    ) -> None: ...
    @property
    def region(self) -> Region: ...
    @property
    def capacity(self) -> int:
        """The storage limit in bytes."""
    @property
    def item_max(self) -> int:
        """The maximum combined size of an entry's key, metadata and value, in bytes."""
    @property
    def shards(self) -> int:
        """The number of independently locked partitions."""
    @property
    def block(self) -> int:
        """The size in bytes of the blocks in which the cache allocates memory for entries."""
    @property
    def tag_slots(self) -> int:
        """The size of the hash table of invalidation tags. Invalidating a tag also affects tags that collide with
        it.
        """
    @overload
    def get(self, key: Buffer, default: None = None, *, now: float | None = None) -> bytes | None:
        """Return the value for `key` as bytes, or `default` if it is missing or stale."""
    @overload
    def get(self, key: Buffer, default: _D, *, now: float | None = None) -> bytes | _D: ...
    def get_many(self, keys: Iterable[_K], *, now: float | None = None) -> dict[_K, bytes]:
        """Look up several keys and return a dict of key to value. Missing and stale entries are omitted.

        The keys must be hashable, so use bytes rather than bytearray.
        """
    def find(self, key: Buffer, *, now: float | None = None) -> Entry | None:
        """Return the Entry for `key` with its metadata and age, even if it is stale. Return None if it is missing."""
    def set(
        self,
        key: Buffer,
        value: Buffer,
        ttl: float | None = None,
        tags: Iterable[str | Buffer] = (),
        *,
        stale: float | None = 0,
        flags: int = 0,
        meta: Buffer = b"",
        stamp: Buffer | None = None,
        now: float | None = None,
    ) -> bool:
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
    def add(
        self,
        key: Buffer,
        value: Buffer,
        ttl: float | None = None,
        tags: Iterable[str | Buffer] = (),
        *,
        stale: float | None = 0,
        flags: int = 0,
        meta: Buffer = b"",
        stamp: Buffer | None = None,
        now: float | None = None,
    ) -> bool:
        """Atomically store `value` unless `key` has a fresh value, and return whether it was stored. See `set`."""
    def delete(self, key: Buffer, *, now: float | None = None) -> bool:
        """Remove `key` and return whether it existed.

        Raises:
            TimeoutError: The shard's lock timed out. The entry is invalidated, but its memory is not freed yet.
        """
    def touch(
        self,
        key: Buffer,
        ttl: float | None = None,
        *,
        stale: float | None = 0,
        stamp: Buffer | None = None,
        now: float | None = None,
    ) -> bool:
        """Give an entry a new lifetime without changing its value, even if it is already stale.

        Args:
            ttl, stale: See `set`.
            stamp: The result of `stamp(tags)` for the entry's tags in their original order, obtained before
                revalidating the data. It undoes earlier calls of `invalidate_tag(soft=True)` for this entry.

        Returns:
            False if the entry is missing or the shard's lock timed out.
        """
    def claim(self, key: Buffer, lease: float, *, now: float | None = None) -> bool:
        """Try to become the only caller that recomputes a missing or stale `key`, to prevent a cache stampede.

        Returns:
            True if the caller should store a new value within `lease` seconds. False if the value is fresh or another
            caller holds the lease. The result is also True if the cache's lock timed out, since computing the value
            twice is better than not computing it.
        """
    def writer(
        self,
        key: Buffer,
        ttl: float | None = None,
        tags: Iterable[str | Buffer] = (),
        *,
        size: int = 0,
        stale: float | None = 0,
        flags: int = 0,
        meta: Buffer = b"",
        stamp: Buffer | None = None,
        now: float | None = None,
    ) -> Writer:
        """Return a Writer that stores a value in chunks: `with cache.writer(key) as w: w.write(chunk)`.

        The value becomes visible when the block exits without an exception, but its TTL starts now. `size` is an
        estimate of its length in bytes. See `set` for the other arguments.
        """
    def stamp(self, tags: Iterable[str | Buffer] = ()) -> bytes:
        """Return a token that lets `set` detect invalidations that happen while a value is being computed.

        Call this method before reading the source data, then pass the token as `set(..., stamp=token)`. If one of
        `tags` is invalidated or the cache is cleared between the two calls, the new entry is invalidated too.
        """
    def invalidate_tag(self, tag: str | Buffer, *, soft: bool = False) -> None:
        """Invalidate all entries with `tag`, or mark them as stale if `soft` is true. O(1) and non-blocking.

        Entries with another tag that hashes to the same slot are also affected.
        """
    def clear(self) -> None:
        """Invalidate all entries in O(1) without blocking. Later writes reuse their memory."""
    def expire(self, *, now: float | None = None) -> int:
        """Free expired and invalidated entries, and the unfinished writes of dead processes.

        The cache also frees them whenever it needs space, so this call is only necessary to make `stats` exact.

        Returns:
            The number of entries freed.
        """
    def release(self, pid: int) -> None:
        """Free the locks and unfinished writes of the dead process `pid`, for example in gunicorn's child_exit hook.

        The call is optional, because the other processes also detect that a lock's owner has died.
        """
    def stats(self) -> Stats:
        """Return the cache's Stats, aggregated over all processes."""
    def __contains__(self, key: Buffer, /) -> bool: ...
    def __len__(self) -> int: ...

@final
class Writer:
    """Writes one value to a SharedCache in chunks. Create it with `SharedCache.writer`."""
    def __init__(self, *args: object, **kwargs: object) -> None: ...
    @property
    def cache(self) -> SharedCache: ...
    def write(self, data: Buffer) -> bool:
        """Append `data` to the value, and return whether it was accepted.

        False means that the whole value was discarded: the cache had no space, the value exceeded `item_max`, or a lock
        timed out.
        """
    def commit(self) -> bool:
        """Make the value visible, replacing any existing value, and return whether it was stored."""
    def abort(self) -> None:
        """Discard the written data and keep any existing value. Does nothing if the writer is closed."""
    def __enter__(self) -> Self: ...
    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, traceback: TracebackType | None, /
    ) -> None: ...
