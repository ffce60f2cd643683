"""The implementation of `fastcore.lsm`. Import these names from that package."""

from collections.abc import Buffer, Callable, Iterable
from os import PathLike
from types import GenericAlias, TracebackType
from typing import Any, Literal, NamedTuple, Self, TypeVar, final, overload

from typing_extensions import disjoint_base

from fastcore.disk import Disk
from fastcore.lsm.backup import Backup
from fastcore.lsm.integrity import CheckReport, RepairReport
from fastcore.lsm.plyvel_api import RawIterator
from fastcore.wal import LogReport

_D = TypeVar("_D")
_Durability = Literal["memory", "written", "flushed"]
_Compression = Literal["lz4", "zstd"] | None

class StoreError(OSError):
    """Base class of store errors. `filename` is the path involved, usually the store's directory."""

class CorruptionError(StoreError):
    """Stored data is corrupt. `file` and `offset` locate the corruption, and `reason` describes it."""

    file: str | None
    offset: int | None
    reason: str | None

class ReadOnlyError(StoreError):
    """The store rejects writes because an earlier write or sync failed. Reads still work.

    Close the store, fix the disk and reopen it. No durable write is lost.
    """

class DiskFullError(StoreError):
    """The disk is full. Deletions can use reserved space, and other writes succeed again once space is freed."""

class LockedError(StoreError):
    """The store is already open in this or another process."""

class FormatError(StoreError):
    """The directory does not contain a fastcore store, or a later version of fastcore wrote it."""

class MissingError(StoreError):
    """The store or backup does not exist."""

class ExistsError(StoreError):
    """The store, checkpoint or restore target already exists."""

class ConflictError(StoreError):
    """A `WriteBatch.expect` condition failed, so nothing was written. `key` is the conflicting key."""

    key: bytes | None

class TooLargeError(StoreError, ValueError):
    """A key, a value or a batch is larger than allowed."""

class KeyspaceError(StoreError, LookupError):
    """There is no such keyspace."""

class ClosedError(StoreError, ValueError, RuntimeError):
    """The store, snapshot or iterator is closed."""

class IteratorInvalidError(StoreError):
    """A RawIterator was read or moved while it was not positioned on an entry."""

class ForkedError(StoreError, RuntimeError):
    """The store was used in a forked child. Only the process that opened it may use it."""

class Entry(NamedTuple):
    """A value and its metadata, returned by `get_entry`.

    Attributes:
        version: A number that is unique within the store and increases with every write.
        expires: Expiry time in seconds since the Unix epoch, or None if the key has no TTL.
    """

    value: bytes
    version: int
    expires: float | None

class LevelStats(NamedTuple):
    """Totals for the tables of one level. `entries` counts key versions, of which `deletes` are tombstones."""

    tables: int
    bytes: int
    entries: int
    deletes: int

class KeyspaceStats(NamedTuple):
    """Statistics for one keyspace. Counters start at 0 when the store is opened.

    Attributes:
        levels: A LevelStats for each level.
        memtables, memtable_bytes, memtable_entries: Data that has not been flushed to tables.
        table_memory: Bytes used by the indexes and filters of open tables.
        debt_bytes: Bytes of pending compaction work.
        moved_tables: Tables moved to the next level without being rewritten.
    """

    levels: tuple[LevelStats, ...]
    memtables: int
    memtable_bytes: int
    memtable_entries: int
    table_memory: int
    debt_bytes: int
    flushes: int
    flushed_bytes: int
    compactions: int
    compacted_read_bytes: int
    compacted_written_bytes: int
    moved_tables: int

class CacheStats(NamedTuple):
    """Block cache statistics. `returned` counts blocks that were requested again soon after eviction."""

    bytes: int
    blocks: int
    hits: int
    misses: int
    inserted: int
    evicted: int
    returned: int

class StoreStats(NamedTuple):
    """Statistics for a store. Counters start at 0 when the store is opened.

    Attributes:
        sequence: The sequence number of the last operation.
        snapshots, oldest_snapshot: The number of open snapshots and the sequence number of the oldest.
        writes, operations, written_bytes: Write calls, the operations in them, and their key and value bytes.
        delayed_seconds: Total time by which writers were throttled to let compaction catch up.
        busy: The number of write stalls.
        log: A `fastcore.wal.LogReport`. `log.syncs / writes` is the average number of syncs per write.
        cache: A CacheStats for the block cache.
        keyspaces: A dict from keyspace name to KeyspaceStats.
    """

    sequence: int
    snapshots: int
    oldest_snapshot: int
    writes: int
    operations: int
    written_bytes: int
    gets: int
    delayed_seconds: float
    busy: int
    manifest_bytes: int
    log: LogReport
    cache: CacheStats
    keyspaces: dict[str, KeyspaceStats]

@disjoint_base
class Reader:
    """The read methods that Store, Keyspace and Snapshot share."""
    @property
    def name(self) -> str:
        """The name of the keyspace."""
    @property
    def prefix(self) -> bytes | None: ...
    def raw_iterator(self, *, verify_checksums: bool = False, fill_cache: bool = True) -> RawIterator:
        """Return a RawIterator, a LevelDB-style cursor over all keys. See `iterator` for the arguments."""
    @overload
    def get(
        self, key: Buffer, default: None = None, *, verify_checksums: bool = False, fill_cache: bool = True
    ) -> bytes | None:
        """Return the value of `key`, or `default` if the key does not exist or has expired.

        Args:
            verify_checksums: Require checksum verification, as in plyvel. The store verifies every block regardless.
            fill_cache: Allow a block that is read from disk to be added to the block cache.
        """
    @overload
    def get(
        self, key: Buffer, default: _D, *, verify_checksums: bool = False, fill_cache: bool = True
    ) -> bytes | _D: ...
    def get_entry(self, key: Buffer) -> Entry | None:
        """Return Entry(value, version, expires) for `key`, or None if the key does not exist."""
    def __contains__(self, key: Buffer, /) -> bool: ...
    @overload
    def multi_get(self, keys: Iterable[Buffer], default: None = None) -> list[bytes | None]:
        """Return a list of the values of `keys`, read from one consistent view, with `default` for missing keys."""
    @overload
    def multi_get(self, keys: Iterable[Buffer], default: _D) -> list[bytes | _D]: ...
    # What an Iterator gives depends on include_key and include_value.
    @overload
    def iterator(
        self,
        *,
        reverse: bool = False,
        start: Buffer | None = None,
        stop: Buffer | None = None,
        include_start: bool = True,
        include_stop: bool = False,
        prefix: Buffer | None = None,
        include_key: Literal[True] = True,
        include_value: Literal[True] = True,
        verify_checksums: bool = False,
        fill_cache: bool = True,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Return an Iterator of (key, value) pairs in key order. It does not see later writes.

        Args:
            reverse: Iterate in descending order.
            start, stop: Lower and upper bounds. None means unbounded.
            include_start, include_stop: Whether each bound is inclusive.
            prefix: Select the keys with this prefix. Cannot be combined with `start` or `stop`.
            include_key: If False, yield only values.
            include_value: If False, yield only keys.
            verify_checksums: See `get`.
            fill_cache: Add blocks read from disk to the block cache. Disable this for bulk scans.
        """
    @overload
    def iterator(
        self,
        *,
        reverse: bool = False,
        start: Buffer | None = None,
        stop: Buffer | None = None,
        include_start: bool = True,
        include_stop: bool = False,
        prefix: Buffer | None = None,
        include_key: bool = True,
        include_value: bool = True,
        verify_checksums: bool = False,
        fill_cache: bool = True,
    ) -> Iterator[Any]: ...
    @overload
    def scan(
        self,
        start: Buffer | None = None,
        stop: Buffer | None = None,
        *,
        prefix: Buffer | None = None,
        reverse: bool = False,
        limit: int | None = None,
        include_key: Literal[True] = True,
        include_value: Literal[True] = True,
        fill_cache: bool = True,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Return an Iterator of (key, value) pairs in [start, stop) that yields at most `limit` entries.

        None means unbounded. See `iterator` for the other arguments.
        """
    @overload
    def scan(
        self,
        start: Buffer | None = None,
        stop: Buffer | None = None,
        *,
        prefix: Buffer | None = None,
        reverse: bool = False,
        limit: int | None = None,
        include_key: bool = True,
        include_value: bool = True,
        fill_cache: bool = True,
    ) -> Iterator[Any]: ...
    def __iter__(self) -> Iterator[tuple[bytes, bytes]]: ...
    def approximate_size(self, start: Buffer | None = None, stop: Buffer | None = None) -> int:
        """Estimate the disk space in bytes used by the keys in [start, stop), excluding unflushed memtables."""
    def approximate_sizes(self, *ranges: tuple[Buffer | None, Buffer | None]) -> list[int]:
        """Return a list with the `approximate_size` in bytes of each (start, stop) range."""
    @property
    def closed(self) -> bool:
        """Whether the store is closed."""

@final
class Snapshot(Reader):
    """A read-only, point-in-time view of a store, returned by `snapshot()`.

    It reads the keyspace and prefix that it was created from; use `keyspace()` to read others. An open snapshot
    prevents compaction from reclaiming old versions, so close it promptly or use it as a context manager.
    """
    def __init__(self, *args: object, **kwargs: object) -> None: ...
    def keyspace(self, other: Reader) -> Snapshot:
        """Return a Snapshot of another keyspace at the same point in time.

        Args:
            other: The store itself, or a Keyspace from its `keyspace()` or `prefixed()` method.
        """
    @property
    def sequence(self) -> int:
        """The sequence number of the last operation visible in this snapshot."""
    @property
    def closed(self) -> bool:
        """Whether the snapshot or its store is closed."""
    def close(self) -> None:
        """Release the snapshot. Iterators created from it remain usable."""
    def release(self) -> None:
        """Release the snapshot. Iterators created from it remain usable."""
    def __enter__(self) -> Self: ...
    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None, /
    ) -> None: ...

class Writer(Reader):
    """The write methods that Store and Keyspace share.

    Each takes `durability`, which sets what the write survives once the method has returned:

    - "written" (default): a process crash, including kill -9 and an exit without close(). The write has reached the
      operating system, like an unsynced LevelDB write. A background thread syncs it within about a second.
    - "flushed": also a power loss or kernel crash, because the write-ahead log is synced first. `sync=True` is
      equivalent, as in plyvel.
    - "memory": no crash. Readers see the write, and a background thread writes and syncs it soon. This is the fastest
      level; call `Store.sync()` before relying on the writes.

    A crash loses only the most recent writes, never an earlier one while keeping a later one. A write is not undone if
    its greenlet is killed while it waits.
    """
    def put(
        self,
        key: Buffer,
        value: Buffer,
        *,
        ttl: float | None = None,
        durability: _Durability = "written",
        sync: bool = False,
    ) -> None:
        """Set `key` to `value`, replacing any existing value.

        Args:
            ttl: Seconds until the key expires. None means never.
            durability: "written" survives a process crash. "flushed" also survives a power loss. "memory" is the
                fastest, and any crash may lose it.
            sync: True is the same as durability="flushed" (plyvel compatibility).

        Raises:
            TooLargeError: The key or value exceeds the size limit.
            DiskFullError: The disk is full. Retry after freeing space.
            ReadOnlyError: An earlier write or sync failed. Reopen the store.
        """
    def delete(self, key: Buffer, *, durability: _Durability = "written", sync: bool = False) -> None:
        """Delete `key` if it exists. See `put` for `durability` and `sync`."""
    def delete_range(
        self,
        begin: Buffer | None = None,
        end: Buffer | None = None,
        *,
        durability: _Durability = "written",
        sync: bool = False,
    ) -> None:
        """Atomically delete all keys in [begin, end). None means unbounded. See `put` for `durability` and `sync`."""
    def write_batch(
        self, *, transaction: bool = True, durability: _Durability = "written", sync: bool = False
    ) -> WriteBatch:
        """Return an empty WriteBatch. Used as a context manager, it is written when the block ends.

        Args:
            transaction: Discard the batch if the block raises. If False, it is written anyway.
            durability, sync: See `put`.
        """
    def write(
        self,
        batch: WriteBatch,
        *,
        durability: _Durability = "written",
        sync: bool = False,
        urgent: bool = False,
        throttle: bool = True,
    ) -> None:
        """Apply all operations in `batch` atomically.

        Args:
            durability, sync: See `put`.
            urgent: On a full disk, allow use of the space reserved for deletions. Intended for writes that free space.
            throttle: Pause after the write if background work is behind. Without it, only full buffers block a writer.

        Raises:
            ConflictError: A condition added with `WriteBatch.expect` failed. Nothing was written.
        """
    def compare_and_set(
        self,
        key: Buffer,
        version: int | None,
        value: Buffer | None,
        *,
        ttl: float | None = None,
        durability: _Durability = "written",
        sync: bool = False,
    ) -> bool:
        """Atomically set `key` to `value` if its current version is `version`. Return True on success.

        Args:
            version: A version from `get_entry`, or 0 or None to require that the key does not exist.
            value: The new value, or None to delete the key.
            ttl, durability, sync: See `put`.
        """
    def snapshot(self) -> Snapshot:
        """Return a read-only Snapshot of the current state. Close it so that old versions can be reclaimed."""
    def prefixed(self, prefix: Buffer) -> Keyspace:
        """Return a view of the keys that start with `prefix`. The view accepts and returns keys without the prefix."""
    def prefixed_db(self, prefix: Buffer) -> Keyspace:
        """Return `prefixed(prefix)`. This is plyvel's name for the method."""
    def flush(self) -> None:
        """Flush this keyspace's memtables to table files, and block until they are on disk."""
    def compact_range(self, start: Buffer | None = None, stop: Buffer | None = None) -> None:
        """Compact all tables that overlap [start, stop) into the last level, and block until done.

        This reclaims the space of deleted and expired keys and speeds up reads in the range. None means unbounded.
        """
    def compact(self) -> None:
        """Compact this keyspace's entire key range. Equivalent to `compact_range()` without bounds."""

@final
class Keyspace(Writer):
    """A separate namespace of keys within a store, returned by `Store.keyspace()` and `prefixed()`."""
    def __init__(self, *args: object, **kwargs: object) -> None: ...
    @property
    def db(self) -> Store: ...
    def stats(self) -> KeyspaceStats:
        """Return a KeyspaceStats with level sizes, memtable usage and compaction counters."""

@final
class Store(Writer):
    """A persistent, ordered key-value store. Its read and write methods use the keyspace "default".

    A store is safe to share between threads and greenlets. Using it in a forked child raises ForkedError. After a
    crash, opening it truncates incomplete records at the end of the log, logs a warning and reports them in
    `stats().log`.

    Args:
        location: A directory path or a `fastcore.disk.Disk`. The directory must be a store, empty or absent.
        create_if_missing: Create the store if it does not exist.
        error_if_exists: Fail if the store already exists.
        cache_bytes: Size of the block cache, which all keyspaces share. None means 64 MiB.
        log_bytes_max: Write-ahead log size at which memtables are flushed so that the log can be truncated.
        segment_bytes, record_bytes_max, buffer_bytes_max, ballast: Write-ahead log options; see `fastcore.wal.Log`.
            A write batch is one record.
        threaded: Use background threads. Defaults to True except on a SimDisk. If False, background work runs in
            `step()` and in calls that wait for it.
        clock: A replacement for `time.time` that controls key expiry, for tests.
        **options: Options for the default keyspace and for keyspaces created without any; see `keyspace`.
            plyvel's options, such as `lru_cache_size` and `write_buffer_size`, are accepted too.

    Raises:
        LockedError: The store is already open.
        MissingError: The store does not exist and `create_if_missing` is False.
        ExistsError: The store exists and `error_if_exists` is True.
        FormatError: The directory contains something else. It is left untouched.
        CorruptionError: The store is damaged.
        StoreError: Another I/O error occurred, such as DiskFullError.
    """
    def __init__(
        self,
        location: str | bytes | PathLike[str] | PathLike[bytes] | Disk,
        *,
        create_if_missing: bool = True,
        error_if_exists: bool = False,
        cache_bytes: int | None = None,
        log_bytes_max: int = ...,
        segment_bytes: int = ...,
        record_bytes_max: int | None = None,
        buffer_bytes_max: int | None = None,
        ballast: bool = True,
        threaded: bool | None = None,
        clock: Callable[[], float] | None = None,
        **options: int | _Compression,
    ) -> None: ...
    def keyspace(self, name: str, *, create: bool = True, **options: int | _Compression) -> Keyspace:
        """Open or create a named Keyspace, similar to a RocksDB column family.

        Keyspaces share one write-ahead log, so a batch can write to several atomically. If any options are given, they
        replace the keyspace's options and apply to new tables.

        Args:
            create: Create the keyspace if it does not exist. If False, raise KeyspaceError instead.
            memtable_bytes: Size at which a memtable is flushed (default 64 MiB).
            memtables_max: Limit on active plus immutable memtables (default 4).
            table_bytes: Target table size below level 0 (default 32 MiB).
            level0_tables: Number of level 0 tables that triggers compaction (default 4).
            level_bytes: Approximate size of the base level (default 256 MiB).
            level_factor: Size ratio between adjacent levels (default 10).
            block_bytes: Uncompressed data block size (default 2 KiB, or 8 KiB with compression).
            restart_interval: Keys between restart points in a block (default 16).
            filter_bits: Bloom filter bits per key, or 0 for no filter (default 10).
            compression: None (default), "lz4" or "zstd".
        """
    def keyspaces(self) -> list[str]:
        """Return the sorted names of all keyspaces."""
    def drop_keyspace(self, name: str) -> None:
        """Permanently delete a keyspace and its data. Using its Keyspace objects afterwards raises KeyspaceError."""
    def hold(self) -> None:
        """Defer syncs of the write-ahead log until `release()`, so that several writes share one (group commit).

        Calls can be nested. If a caller blocks until its write is durable, the log is synced despite the hold.
        """
    def release(self) -> None:
        """Undo one call of `hold()`, which defers write-ahead log syncs. Syncs resume once every hold is released."""
    def prepare_thread(self) -> None:
        """Open the file descriptors that this thread's greenlets need to wait for the store. Raises OSError.

        Opening the store does this for its own thread. In other threads it happens on the first wait, which fails if
        the process has run out of file descriptors by then.
        """
    def sync(self, timeout: float | None = None) -> None:
        """Block until all previous writes are durable. Raises TimeoutError after `timeout` seconds, if given."""
    def try_sync(self, timeout: float) -> bool:
        """Wait up to `timeout` seconds for all previous writes to be durable, and return whether they are.

        Unlike `sync`, this blocks the whole thread even under gevent, which saves a pass through the event loop. After
        a False result, call `sync` to keep waiting or to get the error.
        """
    def checkpoint(self, path: str | bytes | PathLike[str] | PathLike[bytes]) -> None:
        """Create an independent copy of the store, containing all writes so far. It is durable on return.

        Tables are hard-linked, so a checkpoint is fast and uses little extra space until the store compacts them.

        Args:
            path: A path that does not exist yet, on the store's filesystem. On a simulated disk, a subdirectory name.

        Raises:
            ExistsError: `path` already exists.
        """
    def backup(self, path: str | PathLike[str], *, progress: Callable[[int, int], object] | None = None) -> Backup:
        """Back up all writes so far and return a `fastcore.lsm.backup.Backup`. Only new tables are copied.

        Args:
            path: The backup directory, on any filesystem. It must not be shared with other stores.
            progress: Called with the bytes copied so far and the total. Under gevent, it runs in the hub's thread pool.
        """
    def verify(self, *, progress: Callable[[int, int], object] | None = None) -> CheckReport:
        """Check every block of the current tables and return a CheckReport. The store remains usable meanwhile.

        Args:
            progress: Called several times a second with the bytes checked so far and the total.
        """
    def step(self) -> bool:
        """Run one step of memtable flushing or compaction, and return False if none is pending.

        Requires a store that was opened with `threaded=False`.
        """
    def get_property(self, name: bytes) -> bytes | None:
        """Return a LevelDB property as bytes, or None if it is unknown. `stats()` provides more detail.

        Args:
            name: b"leveldb.num-files-at-level<N>", b"leveldb.stats" or b"leveldb.approximate-memory-usage".
        """
    @property
    def name(self) -> str:
        """The store's directory as a string, as in plyvel, or "" on a simulated disk."""
    def stats(self) -> StoreStats:
        """Return a StoreStats with counters for the store, its log, its block cache and each keyspace."""
    @property
    def error(self) -> StoreError | None:
        """The ReadOnlyError that writes raise after a write or sync failure, or None if the store is healthy."""
    @property
    def path(self) -> str | bytes | None:
        """The store's directory, or None on a simulated disk."""
    def close(self) -> None:
        """Sync all writes to disk and close the store.

        Waiting callers are woken, the directory is unlocked, and open iterators and snapshots become unusable. In a
        forked child, the store is only marked as closed.

        Raises:
            StoreError: Some writes could not be synced. The store is closed nevertheless.
        """
    def __enter__(self) -> Self: ...
    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None, /
    ) -> None: ...

@final
class WriteBatch:
    """A group of writes that are applied atomically. Create one with `write_batch()`.

    As a context manager, the batch is written when the block ends. By default it is discarded if the block raises.
    Methods that take `keyspace` can target any keyspace of the same store; the default is the one that created the
    batch.
    """
    def __init__(self, *args: object, **kwargs: object) -> None: ...
    def put(self, key: Buffer, value: Buffer, *, ttl: float | None = None, keyspace: Writer | None = None) -> None:
        """Add a write that sets `key` to `value`.

        Args:
            ttl: Seconds from this call until the key expires. None means never.
            keyspace: A keyspace of the same store. Defaults to the one that created the batch.
        """
    def delete(self, key: Buffer, *, keyspace: Writer | None = None) -> None:
        """Add a deletion of `key` to the batch. The key need not exist."""
    def delete_range(
        self, begin: Buffer | None = None, end: Buffer | None = None, *, keyspace: Writer | None = None
    ) -> None:
        """Add a deletion of all keys in [begin, end) to the batch. None means unbounded."""
    def expect(self, key: Buffer, version: int | None, *, keyspace: Writer | None = None) -> None:
        """Make the batch conditional on `key` having the given version.

        The condition is checked before any of the batch's writes apply. If it fails, writing raises ConflictError.

        Args:
            version: A version from `get_entry`, or 0 or None to require that the key does not exist.
        """
    def append(self, other: WriteBatch) -> None:
        """Append the operations and conditions of another batch of the same store."""
    def approximate_size(self) -> int:
        """Return the approximate number of bytes that the batch adds to the write-ahead log."""
    def clear(self) -> None:
        """Remove all operations and conditions from the batch."""
    def write(self) -> None:
        """Apply the batch atomically, with the durability passed to `write_batch()`.

        The batch keeps its operations, so call `clear()` before reusing it.

        Raises:
            ConflictError: A condition added with `expect` failed. Nothing was written.
        """
    @property
    def bytes(self) -> int:
        """The total size of the keys and values in the batch."""
    def __len__(self) -> int: ...
    def __enter__(self) -> Self: ...
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None, /
    ) -> None: ...

@final
class Iterator[T]:
    """A bidirectional iterator over a key range, returned by `iterator()`, `scan()` and `iter()`.

    As in plyvel, the cursor lies between entries, so `prev()` after `next()` returns the same entry again. A reverse
    iterator swaps the two directions. The iterator does not see writes made after its creation. Its resources are
    released when it is closed or garbage collected.
    """
    def __init__(self, *args: object, **kwargs: object) -> None: ...
    def __iter__(self) -> Self: ...
    def __next__(self) -> T: ...
    def prev(self) -> T:
        """Step back and return the previous entry. Raises StopIteration if there is none."""
    def seek(self, target: Buffer) -> None:
        """Move the cursor to just before the first key >= `target`, clamped to the iterator's range."""
    def seek_to_start(self) -> None:
        """Move the cursor to just before the smallest key in the range."""
    def seek_to_stop(self) -> None:
        """Move the cursor to just after the largest key in the range."""
    @property
    def closed(self) -> bool:
        """Whether the iterator or its store is closed."""
    def close(self) -> None:
        """Release the iterator's resources. Closing it again has no effect."""
    def __class_getitem__(cls, item: Any, /) -> GenericAlias:
        """Represent a PEP 585 generic type

        E.g. for t = list[int], t.__origin__ is list and t.__args__ is (int,).
        """
    def __enter__(self) -> Self: ...
    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None, /
    ) -> None: ...

def verify(
    location: str | bytes | PathLike[str] | PathLike[bytes] | Disk,
    *,
    progress: Callable[[int, int], object] | None = None,
) -> CheckReport:
    """Check a store for corruption and return a CheckReport. See `fastcore.lsm.integrity.verify`."""

def repair(
    location: str | bytes | PathLike[str] | PathLike[bytes] | Disk,
    *,
    progress: Callable[[int, int], object] | None = None,
) -> RepairReport:
    """Repair a closed, damaged store and return a RepairReport. See `fastcore.lsm.integrity.repair`."""

def backups(path: str | PathLike[str]) -> list[Backup]:
    """Return the backups in the directory `path` as `fastcore.lsm.backup.Backup` tuples, oldest first."""

def restore(
    path: str | PathLike[str],
    target: str | PathLike[str],
    number: int | None = None,
    *,
    verify: bool = True,
    progress: Callable[[int, int], object] | None = None,
) -> Backup:
    """Create a store at `target` from a backup in the directory `path`, and return that Backup.

    Args:
        target: A directory that is absent or empty.
        number: The backup to restore. None means the newest.
        verify: Check every block first. A damaged backup then raises CorruptionError and creates no store.
        progress: Called with the bytes copied so far and the total.
    """

def purge(path: str | PathLike[str], *, keep: int) -> list[int]:
    """Remove all but the newest `keep` backups in the directory `path`, and return the removed backup numbers."""
