"""A write-ahead log with group commit.

    with Log("/var/lib/app/log") as log:
        position = log.append(b"something happened")
        log.wait(position)                              # or log.append(..., sync=True)
        for position, type, data in log.read_from():
            ...

A background C thread writes and syncs records in batches. The next batch accumulates during each sync, so a single
writer waits for one sync and concurrent writers wait for at most two. Under gevent, waiting blocks only the calling
greenlet; otherwise it releases the GIL. See docs/storage/wal.md for the file format.
"""

from collections.abc import Buffer, Iterable
from os import PathLike
from types import TracebackType
from typing import NamedTuple, Self, final

from fastcore.disk import Disk

__all__ = [
    "ClosedError",
    "CorruptionError",
    "DiskFullError",
    "ForkedError",
    "FormatError",
    "LockedError",
    "Log",
    "LogError",
    "LogReport",
    "Record",
    "RecordTooLargeError",
    "Records",
    "TruncatedError",
]

class Record(NamedTuple):
    """A log record: the position returned by `Log.append`, the record type and the payload."""

    position: int
    type: int
    data: bytes

class LogReport(NamedTuple):
    """A log's positions, recovery results and I/O statistics since it was opened.

    Attributes:
        first, durable: The range of readable positions.
        end: The position of the last appended record.
        records: The number of records found on opening.
        torn_bytes: Bytes of incomplete records truncated on opening.
        torn_file, torn_offset: Where that truncation happened, or None.
        appends, bytes: Records and payload bytes appended.
        batches, syncs: Group commits and syncs. A batch needs one sync per segment that it touches.
        sync_seconds, sync_seconds_max: Total and longest sync duration.
        sync_times: A histogram of sync durations as ascending (upper bound in seconds, count) pairs, accurate to 12.5%.
        full: Whether the disk lacks space for the next segment.
    """

    first: int
    durable: int
    end: int
    records: int
    torn_bytes: int
    appends: int
    bytes: int
    batches: int
    syncs: int
    sync_seconds: float
    sync_seconds_max: float
    sync_times: tuple[tuple[float, int], ...]
    torn_file: str | None
    torn_offset: int | None
    full: bool

class LogError(OSError):
    """Base class of log errors. `filename` is the log's directory.

    After a failed disk write or sync, the state on disk is unknown, so the log rejects appends until it is reopened.
    """

class CorruptionError(LogError):
    """Durable data is damaged or missing at `file` and `offset`. `file` is "*.wal" if the whole log is missing."""

    file: str | None
    offset: int | None

class DiskFullError(LogError):
    """The disk has no space for another segment. No data is lost, and the log remains usable.

    Call `truncate_before()` or free other disk space, then retry. Appends with `urgent=True` can use reserved space.
    """

class LockedError(LogError):
    """The log is already open in this or another process."""

class FormatError(LogError):
    """The directory contains something other than a log, or a log with an unsupported format version."""

class TruncatedError(LogError, LookupError):
    """The requested records were removed by `truncate_before()`."""

class RecordTooLargeError(LogError, ValueError):
    """The record is longer than record_bytes_max."""

class ClosedError(LogError, ValueError):
    """The log is closed."""

class ForkedError(LogError, RuntimeError):
    """The log was used in a forked child. Only the process that opened it may use it."""

@final
class Log:
    """An append-only write-ahead log, stored in preallocated segment files.

    A log is safe to share between threads and greenlets. Using it in a forked child raises ForkedError, and the child
    keeps the directory locked until it exits or calls exec. After a crash, opening the log truncates incomplete records
    at its end, logs a warning and reports them in `report()`.

    Args:
        location: A directory path, which is created if necessary, or a `fastcore.disk.Disk`.
        segment_bytes: Size to which segments grow from 64 KiB, a multiple of 8 from 4 KiB to 1 GiB.
        record_bytes_max: Maximum record size, at most half a segment. Defaults to a quarter segment, up to 16 MiB.
        buffer_bytes_max: Maximum unwritten data before `append` blocks. Defaults to half a segment, up to 32 MiB. With
            more than half a segment, a full disk may fail the log permanently instead of rejecting an append.
        ballast: Reserve one segment of disk space for urgent appends.
        threaded: Use a background thread. Defaults to True except on a SimDisk. If False, I/O runs in `step()` and in
            calls that wait for it, which makes tests deterministic.
        salvage: Open a damaged log for reading. Iteration raises CorruptionError when it reaches the damage.

    Raises:
        LockedError: The log is already open.
        FormatError: The directory contains something else.
        CorruptionError: The log is damaged and `salvage` is False.
        LogError: Another I/O error occurred, such as DiskFullError.
    """
    def __init__(
        self,
        location: str | bytes | PathLike[str] | PathLike[bytes] | Disk,
        *,
        segment_bytes: int = ...,
        record_bytes_max: int | None = None,
        buffer_bytes_max: int | None = None,
        ballast: bool = True,
        threaded: bool | None = None,
        salvage: bool = False,
    ) -> None: ...
    def append(self, data: Buffer, type: int = 1, *, sync: bool = False, urgent: bool = False) -> int:
        """Append a record and return its position. Positions increase with each record.

        Blocks while `buffer_bytes_max` bytes are waiting to be written.

        Args:
            data: The payload, as a contiguous bytes-like object.
            type: An application-defined record type, from 1 to 254.
            sync: Block until the record is durable. Otherwise, pass the position to `wait` later.
            urgent: Allow use of the reserved space on a full disk, for example for deletions or shutdown.

        Raises:
            RecordTooLargeError: `data` exceeds `record_bytes_max`.
            DiskFullError: The disk has no space for another segment.
        """
    def append_many(
        self, records: Iterable[Buffer], type: int = 1, *, sync: bool = False, urgent: bool = False
    ) -> list[int]:
        """Append several records in order and return their positions. See `append` for the options.

        All records are validated first, but the append is not atomic: a crash may preserve only a prefix of them.
        """
    def wait(self, position: int, timeout: float | None = None) -> None:
        """Block until all records up to and including `position` are durable.

        Raises:
            TimeoutError: `timeout` seconds have passed.
            ValueError: `position` is beyond the end of the log.
            LogError: The log failed before reaching `position`.
        """
    def sync(self, timeout: float | None = None) -> int:
        """Block until all appended records are durable, and return the last record's position.

        Raises TimeoutError after `timeout` seconds, if given.
        """
    def shrink(self) -> None:
        """Continue the log in a small segment, and shrink its preallocated files. Segments then grow again as needed.

        Afterwards, `truncate_before(end)` can free all earlier segments. This has no effect if the log has not grown.

        Raises:
            DiskFullError: There is no space for the new segment.
        """
    def truncate_before(self, position: int) -> None:
        """Allow the records before `position` to be discarded.

        Only whole segments are freed, in the background, so some earlier records may remain readable.
        """
    def read_from(self, position: int = 0) -> Records:
        """Return an iterator of the durable records after `position`. Pass 0 to start at the oldest record.

        Raises:
            TruncatedError: The requested records were truncated, before or during iteration.
            CorruptionError: Iteration reached a damaged record.
        """
    def step(self) -> bool:
        """Perform the log's next pending disk operation, and return False if there was none.

        This is only for logs opened with `threaded=False`, which have no background thread to do their I/O.
        """
    @property
    def durable(self) -> int:
        """The position up to which all records are synced to disk."""
    @property
    def end(self) -> int:
        """The position of the last appended record, which may not be synced to disk yet."""
    @property
    def error(self) -> LogError | None:
        """The LogError that permanently failed the log, or None if the log is healthy."""
    def report(self) -> LogReport:
        """Return a LogReport with the log's positions, recovery results and I/O statistics."""
    @property
    def closed(self) -> bool:
        """Whether the log is closed."""
    def close(self) -> None:
        """Sync all records to disk and close the log.

        Waiting callers are woken, the directory is unlocked, and all file descriptors are closed, including those of
        open iterators. In a forked child, the log is only marked as closed.

        Raises:
            LogError: Some records could not be synced. The log is closed nevertheless.
        """
    def __enter__(self) -> Self: ...
    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None, /
    ) -> None: ...

@final
class Records:
    """An iterator of Record tuples, returned by `Log.read_from`."""
    def __init__(self, log: Log, position: int = 0) -> None: ...
    def __iter__(self) -> Self: ...
    def __next__(self) -> Record: ...
