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

import errno
import logging
import os
import sys
import weakref
from collections import namedtuple

from fastcore._compat.gevent import hub_finder
from fastcore._internal import directories

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_CheckBuffer, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.exc cimport PyErr_CheckSignals
from libc.errno cimport EAGAIN, EINVAL, ENOMEM, ETIMEDOUT
from posix.unistd cimport close, read

cimport cython

from fastcore._internal.cbase cimport fc_grow, fc_grow_add, fc_grow_init, fc_grow_reset
from fastcore.disk cimport SimDisk

__all__ = ["ClosedError", "CorruptionError", "DiskFullError", "ForkedError", "FormatError", "LockedError", "Log",
           "LogError", "LogReport", "Record", "RecordTooLargeError", "Records", "TruncatedError"]

cdef extern from "<pthread.h>" nogil:
    int pthread_atfork(void (*prepare)() noexcept, void (*parent)() noexcept, void (*child)() noexcept)

cdef extern from "<sys/eventfd.h>" nogil:
    int eventfd(unsigned int initval, int flags)
    int EFD_NONBLOCK, EFD_CLOEXEC

Record = namedtuple("Record", ["position", "type", "data"], module=__name__)
Record.__doc__ = "A log record: the position returned by `Log.append`, the record type and the payload."

LogReport = namedtuple("LogReport", ["first", "durable", "end", "records", "torn_bytes", "appends", "bytes", "batches",
                                     "syncs", "sync_seconds", "sync_seconds_max", "sync_times", "torn_file",
                                     "torn_offset", "full"], module=__name__)
LogReport.__doc__ = """A log's positions, recovery results and I/O statistics since it was opened.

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


# --- errors ----------------------------------------------------------------------------------------------------------

class LogError(OSError):
    """Base class of log errors. `filename` is the log's directory.

    After a failed disk write or sync, the state on disk is unknown, so the log rejects appends until it is reopened.
    """


class CorruptionError(LogError):
    """Durable data is damaged or missing at `file` and `offset`. `file` is "*.wal" if the whole log is missing."""

    file = None
    offset = None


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


cdef dict ERROR_TYPES = {
    FC_WAL_ECORRUPT: (CorruptionError, errno.EBADMSG),
    FC_WAL_EFULL: (LogError, errno.ENOBUFS),
    FC_WAL_ELARGE: (RecordTooLargeError, errno.EMSGSIZE),
    FC_WAL_ECLOSED: (ClosedError, errno.EBADF),
    FC_WAL_EFORMAT: (FormatError, errno.EBADMSG),
    FC_WAL_ETRUNCATED: (TruncatedError, errno.ENODATA),
    FC_WAL_ELOCKED: (LockedError, errno.EBUSY),
    -errno.ENOSPC: (DiskFullError, errno.ENOSPC),
}


# --- Ownership of the C write-ahead log ---

cdef void count_fork() noexcept nogil:
    global generation
    generation += 1


pthread_atfork(NULL, NULL, count_fork)


# Core, HubNotifier and Log use no_gc_clear so that the garbage collector does not reset their attributes to None when
# it breaks a reference cycle. Their cleanup code still needs those attributes.

@cython.final
@cython.no_gc_clear
cdef class Core:
    """Owns the C log, which is freed once no Log, iterator or waiter references it."""

    cdef fc_wal *use(self) except NULL:
        """Return the C log, or raise the reason why it cannot be used."""
        if self.w == NULL:
            raise ValueError("the log has not been opened")
        if self.generation != generation:
            raise ForkedError(errno.EPERM, "the log was opened before this process was forked; close it in the parent "
                              "process and then open it again", self.display_path)
        if self.closed:
            raise ClosedError(errno.EBADF, "the log is closed", self.display_path)
        return self.w

    cdef object exception(self, int error):
        """Return the LogError for a C error code. For corruption, it also says where the damage is."""
        cdef fc_wal_report report
        error_class, error_number = ERROR_TYPES.get(error, (LogError, -error))
        if error != FC_WAL_ECORRUPT:
            return error_class(error_number, fc_wal_strerror(error).decode(), self.display_path)
        fc_wal_get_report(self.w, &report)
        file = (<bytes>report.corrupt_name).decode()
        reason = report.corrupt_what if report.corrupt_what != NULL else fc_wal_strerror(error)
        position = f"{file}, offset {report.corrupt_offset}" if report.corrupt_offset else file
        message = (
            f"{reason.decode()} ({position}); put the original file back, or open the log with "
            "salvage=True and copy the readable records to a new one"
        )
        exc = error_class(error_number, message, self.display_path)
        exc.file = file
        exc.offset = report.corrupt_offset
        return exc

    cdef int fail(self, int error) except -1:
        raise self.exception(error)

    cdef int open(self, fc_disk *d, fc_wal_options *options):
        """Open the C log and return its error code. The disk stays pinned if a log exists, even a damaged one."""
        cdef fc_wal *wal = NULL
        cdef int error
        self.disk.pin()
        with nogil:
            error = fc_wal_open(d, options, &wal)
        self.w = wal
        if wal == NULL:
            self.disk.unpin()
        return error

    def __dealloc__(self):
        if self.w == NULL or self.owner is not None:  # A log with an owner belongs to a store, which closes it.
            return
        # Do not close the log in a forked child. Closing joins the writer thread, which does not exist in the child,
        # and takes a lock that may have been held at the time of the fork.
        if self.generation == generation:
            with nogil:
                fc_wal_close(self.w)
            if not self.closed:  # `close` has otherwise unpinned the disk.
                self.disk.unpin()


cdef object get_hub_if_exists = None


cdef object current_hub():
    global get_hub_if_exists
    if get_hub_if_exists is None:
        if "gevent" not in sys.modules:
            return None
        get_hub_if_exists = hub_finder()
    return get_hub_if_exists()


cdef object run_blocking(bint threaded, object function):
    """Return `function()`. Under gevent, a threaded log runs it in the thread pool so that other greenlets continue."""
    hub = current_hub() if threaded else None
    if hub is None:
        return function()
    from greenlet import getcurrent
    # Call the function directly in the two cases where gevent's thread pool cannot be used. The hub (gevent's event
    # loop greenlet) must not wait for the pool. After a fork that gevent did not notice, the pool's threads no longer
    # exist.
    if getcurrent() is hub or hub.threadpool.pid != os.getpid():
        return function()
    return hub.threadpool.apply(function)


cdef fc_wal_pos position_of(object position) except? 1:
    if not 0 <= position < FC_WAL_NOTHING:
        raise ValueError(f"log position must be from 0 to {FC_WAL_NOTHING - 1}, not {position!r}")
    return position


# --- Waiting for durability under gevent ---

include "wal_notifier.pxi"


cdef enum:
    # Appends up to this size keep the GIL, because releasing it costs more than the copy.
    GIL_COPY_MAX = 8192
    SIGNAL_CHECK_NS = 50000000    # How often a blocked thread checks for signals such as Ctrl-C.


@cython.final
@cython.no_gc_clear
cdef class Log:
    """Log(location, *, segment_bytes=67_108_864, record_bytes_max=None, buffer_bytes_max=None, ballast=True,
        threaded=None, salvage=False)\n--\n
    An append-only write-ahead log, stored in preallocated segment files.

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

    def __cinit__(self):
        self.core = Core.__new__(Core)

    def __init__(self, location, *, segment_bytes=64 << 20, record_bytes_max=None, buffer_bytes_max=None,
                 bint ballast=True, threaded=None, bint salvage=False):
        cdef fc_wal_options options = FC_WAL_OPTIONS
        cdef Core core = self.core
        if core.w != NULL:
            raise RuntimeError("the log is already open")
        if record_bytes_max is None:
            record_bytes_max = min(16 << 20, segment_bytes // 4)
        if buffer_bytes_max is None:
            buffer_bytes_max = min(32 << 20, segment_bytes // 2)
        for name, value in (("segment_bytes", segment_bytes), ("record_bytes_max", record_bytes_max),
                            ("buffer_bytes_max", buffer_bytes_max)):
            if not 0 < value <= 1 << 30:
                raise ValueError(f"{name} must be from 1 to 2**30, not {value}")
        options.segment_bytes = segment_bytes
        options.record_bytes_max = record_bytes_max
        options.buffer_bytes_max = buffer_bytes_max
        options.ballast = ballast
        self.owns_disk = not isinstance(location, Disk)
        if self.owns_disk:
            directories.require(location, directories.Format.LOG, FormatError)
        core.disk = Disk(location) if self.owns_disk else location
        if threaded is None:
            threaded = not isinstance(location, SimDisk)
        core.threaded = threaded
        options.threaded = core.threaded
        if isinstance(location, SimDisk) and not options.threaded:
            # Take the randomness from the simulated disk's seed, so that a run is reproducible.
            options.salt_seed = (<SimDisk>location).stream()
        core.generation = generation
        core.display_path = "a simulated disk" if core.disk.path is None else os.fsdecode(core.disk.path)
        cdef fc_disk *disk = core.disk.handle()
        cdef int error = run_blocking(core.threaded, lambda: core.open(disk, &options))
        if self.owns_disk and error < 0:
            core.disk.close()
        if error == -EINVAL:
            raise ValueError(
                "segment_bytes must be a multiple of 8 from 4 KiB to 1 GiB, and record_bytes_max must not exceed "
                "either buffer_bytes_max or half of segment_bytes"
            )
        # A damaged log is opened despite the error, so that `salvage` can read its intact records.
        if error < 0 and not (salvage and core.w != NULL):
            core.fail(error)
        if error == 0:
            warn_if_torn_tail(core.w, core.display_path)
        self.record_bytes_max = options.record_bytes_max

    cdef int wait_for(self, fc_wal_pos pos, object timeout) except -1:
        """Block until the log is durable up to `pos`. Raises as `Log.wait` does."""
        cdef fc_wal *wal = self.core.use()
        cdef int error = 0
        cdef uint64_t slice_ns
        if fc_wal_durable(wal) >= pos:
            return 0
        hub = current_hub() if self.core.threaded else None
        if timeout is not None and not timeout >= 0:
            raise ValueError(f"timeout must be None or at least 0 seconds, not {timeout!r}")
        if hub is not None:
            from greenlet import getcurrent
            if getcurrent() is hub:
                raise RuntimeError(
                    "a gevent hub callback cannot wait for the log, because it must not block; spawn a greenlet to "
                    "make this call"
                )
            error = self.notifier_for(hub).wait(hub, pos, timeout)
        else:
            # Wait in short slices, because Python can handle signals only between them.
            remaining_ns = None if timeout is None else <int64_t>min(timeout * 1e9, 9e18)  # 9e18 fits in an int64_t.
            while True:
                slice_ns = SIGNAL_CHECK_NS if remaining_ns is None else min(remaining_ns, SIGNAL_CHECK_NS)
                with nogil:
                    error = fc_wal_wait_for(wal, pos, slice_ns)
                if error != -ETIMEDOUT or fc_wal_error(wal) != 0:
                    break
                PyErr_CheckSignals()
                if remaining_ns is not None:
                    remaining_ns -= slice_ns
                    if remaining_ns <= 0:
                        error = -EAGAIN
                        break
        if error == -EAGAIN:  # Both kinds of waiting report the caller's timeout with this code.
            raise TimeoutError(
                f"timed out waiting for the log to be flushed: position {pos} is not durable after {timeout} "
                "seconds"
            )
        if error == -EINVAL:
            raise ValueError(f"position {pos} is beyond the log's end")
        if error < 0:
            self.core.fail(error)
        return 0

    cdef HubNotifier notifier_for(self, object hub):
        """Return the notifier of the gevent hub `hub`, creating it if necessary.

        `self.notifier` caches the last one.
        """
        cdef HubNotifier notifier = self.notifier
        if notifier is None or notifier.hub() is not hub:
            if self.notifiers is None:
                self.notifiers = weakref.WeakKeyDictionary()
            notifier = self.notifiers.get(hub)
            if notifier is None:
                notifier = HubNotifier(self.core, hub)
                self.notifiers[hub] = notifier
            self.notifier = notifier
        return notifier

    cdef int put(self, fc_slice data, uint8_t type, bint urgent, fc_wal_pos *pos) except -1:
        """Append a record and store its position in `pos`. Blocks while the write buffer is full."""
        cdef fc_wal *wal
        cdef fc_wal_pos durable
        cdef int error
        while True:
            wal = self.core.use()
            # Read this before the append. Afterwards, the whole log may be durable, with no sync left to wait for.
            durable = fc_wal_durable(wal)
            if data.n <= GIL_COPY_MAX:
                error = fc_wal_append(wal, type, &data, 1, urgent, pos)
            else:
                with nogil:
                    error = fc_wal_append(wal, type, &data, 1, urgent, pos)
            if error == 0:
                return 0
            if error != FC_WAL_EFULL:
                self.core.fail(error)
            # The write buffer is full. Wait until the next disk sync frees space in it, then retry.
            self.wait_for(durable + 1, None)

    cdef int put_object(self, object data, uint8_t type, bint urgent, fc_wal_pos *pos) except -1:
        cdef Py_buffer view
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        try:
            return self.put(fc_slice(<const char *>view.buf, view.len), type, urgent, pos)
        finally:
            PyBuffer_Release(&view)

    def append(self, data, type=1, *, bint sync=False, bint urgent=False):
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
        cdef fc_wal_pos pos = 0
        if not 1 <= type <= 254:
            raise ValueError(f"the record type must be from 1 to 254, not {type}")
        self.put_object(data, type, urgent, &pos)
        if sync:
            self.wait_for(pos, None)
        return pos

    def append_many(self, records, type=1, *, bint sync=False, bint urgent=False):
        """Append several records in order and return their positions. See `append` for the options.

        All records are validated first, but the append is not atomic: a crash may preserve only a prefix of them.
        """
        cdef fc_wal_pos pos = 0
        cdef list positions = []
        if not 1 <= type <= 254:
            raise ValueError(f"the record type must be from 1 to 254, not {type}")
        if isinstance(records, (bytes, bytearray, memoryview, str)):
            raise TypeError(f"append_many takes an iterable of records, not {records.__class__.__name__}")
        records = list(records)
        self.core.use()
        for record in records:
            if not PyObject_CheckBuffer(record):
                raise TypeError(f"each record must be a bytes-like object, not {record.__class__.__name__}")
            if memoryview(record).nbytes > self.record_bytes_max:
                self.core.fail(FC_WAL_ELARGE)
        for record in records:
            self.put_object(record, type, urgent, &pos)
            positions.append(pos)
        if sync and positions:
            self.wait_for(pos, None)
        return positions

    def wait(self, position, timeout=None):
        """Block until all records up to and including `position` are durable.

        Raises:
            TimeoutError: `timeout` seconds have passed.
            ValueError: `position` is beyond the end of the log.
            LogError: The log failed before reaching `position`.
        """
        self.wait_for(position_of(position), timeout)

    def sync(self, timeout=None):
        """Block until all appended records are durable, and return the last record's position.

        Raises TimeoutError after `timeout` seconds, if given.
        """
        cdef fc_wal_pos end = fc_wal_end(self.core.use())
        self.wait_for(end, timeout)
        return end

    def shrink(self):
        """Continue the log in a small segment, and shrink its preallocated files. Segments then grow again as needed.

        Afterwards, `truncate_before(end)` can free all earlier segments. This has no effect if the log has not grown.

        Raises:
            DiskFullError: There is no space for the new segment.
        """
        cdef fc_wal *wal = self.core.use()
        cdef fc_wal_pos pos = 0
        cdef int result
        self.sync()
        with nogil:
            result = fc_wal_shrink(wal, &pos)
        if result < 0:
            self.core.fail(result)
        self.wait_for(pos, None)

    def truncate_before(self, position):
        """Allow the records before `position` to be discarded.

        Only whole segments are freed, in the background, so some earlier records may remain readable.
        """
        cdef fc_wal *wal = self.core.use()
        cdef fc_wal_pos pos = position_of(position)
        if pos > fc_wal_end(wal):
            raise ValueError(f"position {pos} is beyond the log's end")
        fc_wal_truncate_before(wal, pos)

    def read_from(self, position=0):
        """Return an iterator of the durable records after `position`. Pass 0 to start at the oldest record.

        Raises:
            TruncatedError: The requested records were truncated, before or during iteration.
            CorruptionError: Iteration reached a damaged record.
        """
        return Records(self, position)

    def step(self):
        """Perform the log's next pending disk operation, and return False if there was none.

        This is only for logs opened with `threaded=False`, which have no background thread to do their I/O.
        """
        cdef fc_wal *wal = self.core.use()
        cdef int outcome
        if self.core.threaded:
            raise RuntimeError("step() requires a log opened with threaded=False")
        with nogil:
            outcome = fc_wal_step(wal)
        if outcome < 0:
            self.core.fail(outcome)
        return outcome > 0

    @property
    def durable(self):
        """The position up to which all records are synced to disk."""
        return fc_wal_durable(self.core.use())

    @property
    def end(self):
        """The position of the last appended record, which may not be synced to disk yet."""
        return fc_wal_end(self.core.use())

    @property
    def error(self):
        """The LogError that permanently failed the log, or None if the log is healthy."""
        cdef int error = fc_wal_error(self.core.use())
        if error != 0 and self.core.failure is None:
            self.core.failure = self.core.exception(error)
        return self.core.failure

    def report(self):
        """Return a LogReport with the log's positions, recovery results and I/O statistics."""
        return report_of(self.core.use())

    @property
    def closed(self):
        """Whether the log is closed."""
        return self.core.closed or self.core.w == NULL

    def close(self):
        """Sync all records to disk and close the log.

        Waiting callers are woken, the directory is unlocked, and all file descriptors are closed, including those of
        open iterators. In a forked child, the log is only marked as closed.

        Raises:
            LogError: Some records could not be synced. The log is closed nevertheless.
        """
        cdef Core core = self.core
        if core.closed or core.w == NULL:
            return
        core.closed = True
        if core.generation != generation:  # This is a forked child.
            return
        if self.owns_disk:
            # It is safe to close the Disk object before the log: the close is deferred, so `stop` below can still use
            # it.
            core.disk.close()
        error = run_blocking(core.threaded, lambda: stop(core))
        # Drop the gevent notifiers, so that each one closes its eventfd once its last waiting greenlet returns.
        self.notifier = None
        self.notifiers = None
        # A failure matters only if it has left records unsynced.
        if error < 0 and fc_wal_durable(core.w) < fc_wal_end(core.w):
            core.fail(error)

    def __enter__(self):
        self.core.use()
        return self

    def __exit__(self, *exc):
        self.close()

    def __repr__(self):
        state = "closed" if self.closed else self.core.display_path
        return f"<fastcore.wal.Log {state!r}>"


cdef object report_of(fc_wal *w):
    """Return the LogReport of the log `w`."""
    cdef fc_wal_report report
    cdef fc_wal_pos end = fc_wal_end(w)
    cdef int i
    fc_wal_get_report(w, &report)
    sync_times = []  # The upper bound in seconds and the count of each histogram bucket that is not empty.
    for i in range(FC_WAL_SYNC_CELLS - FC_HIST_FIRST):
        count = report.sync_us[FC_HIST_FIRST + i]
        if count > 0:
            sync_times.append((fc_hist_floor(FC_WAL_SYNC_US, i + 1) / 1e6, count))
    torn_file = None
    torn_offset = None
    if report.torn_bytes:
        torn_file = (<bytes>report.torn_name).decode()
        torn_offset = report.torn_offset
    return LogReport(
        first=report.first,
        durable=report.end,
        end=end,
        records=report.records,
        torn_bytes=report.torn_bytes,
        appends=report.appends,
        bytes=report.bytes,
        batches=report.batches,
        syncs=report.syncs,
        sync_seconds=report.sync_ns_total / 1e9,
        sync_seconds_max=report.sync_ns_max / 1e9,
        sync_times=tuple(sync_times),
        torn_file=torn_file,
        torn_offset=torn_offset,
        full=bool(report.full),
    )


cdef object warn_if_torn_tail(fc_wal *w, str display_path):
    report = report_of(w)
    if report.torn_bytes:
        logging.getLogger("fastcore.wal").warning(
            "truncated the write-ahead log after an unclean shutdown: discarded %d bytes of incomplete or damaged "
            "records at byte %d of %s",
            report.torn_bytes, report.torn_offset, os.path.join(display_path, report.torn_file))


cdef int stop(Core core):
    cdef int error
    with nogil:
        error = fc_wal_stop(core.w)
    core.disk.unpin()
    return error


include "wal_records.pxi"
