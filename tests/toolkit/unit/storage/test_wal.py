"""Tests for fastcore.wal: appends, reads, waiting in greenlets and threads, and error handling."""

import errno
import gc
import os
import signal
import sys
import threading
import time
from pathlib import Path

import gevent
import gevent.hub
import pytest

from fastcore.disk import Disk, SimDisk
from fastcore.hashing import crc32c, crc32c_mask
from fastcore.wal import (
    ClosedError,
    CorruptionError,
    DiskFullError,
    ForkedError,
    FormatError,
    LockedError,
    Log,
    LogError,
    Record,
    Records,
    RecordTooLargeError,
    TruncatedError,
)
from tests.support.forks import expect_error_in_child
from tests.support.threads import in_thread
from tests.support.waiting import eventually

SMALL = {"segment_bytes": 4096, "record_bytes_max": 1500, "buffer_bytes_max": 2048}


# --- appending and reading ---


@pytest.mark.parametrize("simulated", [False, True])
def test_records_are_readable_before_and_after_reopen(tmp_path: Path, simulated: bool) -> None:
    disk = SimDisk(1) if simulated else Disk(tmp_path)
    expected = []
    with Log(disk, **SMALL) as log:
        for i, data in enumerate([b"", b"one", bytearray(b"two"), memoryview(b"three"), b"x" * 1500] * 5):
            expected.append(Record(log.append(data, 1 + i), 1 + i, bytes(data)))
        positions = [record.position for record in expected]
        assert positions == sorted(set(positions))
        assert log.sync() == log.end == log.durable == positions[-1]
        assert list(log.read_from()) == expected
        assert list(log.read_from(positions[3])) == expected[4:]
        assert list(log.read_from(log.end)) == []
    assert log.closed
    with Log(disk, **SMALL) as log:
        assert list(log.read_from(0)) == expected
        assert log.report().records == len(expected)
        assert log.durable == positions[-1]


def test_log_accepts_path_str_and_bytes(tmp_path: Path) -> None:
    for path in (tmp_path / "a", str(tmp_path / "b"), os.fsencode(tmp_path / "c")):
        with Log(path, segment_bytes=65536) as log:
            log.append(b"x", sync=True)
        with Log(path, segment_bytes=65536) as log:
            assert [record.data for record in log.read_from()] == [b"x"]


def test_append_many_keeps_order_and_validates_before_appending(tmp_path: Path) -> None:
    with Log(tmp_path, **SMALL) as log:
        positions = log.append_many((b"%d" % i for i in range(1000)), 9, sync=True)
        assert log.durable == positions[-1]
        assert list(log.read_from()) == [Record(p, 9, b"%d" % i) for i, p in enumerate(positions)]
        assert log.append_many([]) == []
        with pytest.raises(TypeError):
            log.append_many([b"good", "bad"])
        with pytest.raises(RecordTooLargeError):
            log.append_many([b"good", b"x" * 1501])
        with pytest.raises(TypeError):
            log.append_many(b"bytes")
        assert log.end == positions[-1], "a rejected call appended records"


def test_log_iterators_are_independent(tmp_path: Path) -> None:
    with Log(tmp_path, segment_bytes=1 << 20) as log:
        log.append_many([b"x" * 500] * 3000, sync=True)
        one = log.read_from()
        two = log.read_from()
        assert isinstance(one, Records)
        assert sum(a == b for a, b in zip(one, two, strict=True)) == 3000
        assert list(one) == []


def test_record_is_not_readable_until_durable() -> None:
    log = Log(SimDisk())
    log.append(b"one")
    assert list(log.read_from()) == []
    assert log.step()
    assert [record.data for record in log.read_from()] == [b"one"]


def test_truncate_before_position_removes_only_older_records() -> None:
    log = Log(SimDisk(), **SMALL)
    positions = [log.append(b"x" * 1000, sync=True) for _ in range(20)]
    early = log.read_from()
    next(early)
    log.truncate_before(positions[10])
    while log.step():
        pass
    left = [record.position for record in log.read_from()]
    assert left == positions[-len(left) :]
    assert positions[11] in left and positions[0] not in left
    with pytest.raises(TruncatedError) as caught:
        log.read_from(positions[0])
    assert isinstance(caught.value, LookupError)
    assert log.report().first > positions[0]
    with pytest.raises(ValueError, match="beyond"):
        log.truncate_before(log.end + 1)


def test_iterator_raises_if_its_unread_records_are_truncated() -> None:
    log = Log(SimDisk(), segment_bytes=1 << 20)
    log.append_many([b"x" * 1000] * 4000, sync=True)
    records = log.read_from()
    next(records)
    log.truncate_before(log.end)
    while log.step():
        pass
    with pytest.raises(TruncatedError):
        list(records)
    assert list(records) == []


# --- waiting ---


def test_waiting_thread_releases_gil() -> None:
    log = Log(SimDisk(sync_stall=0.02), threaded=True)
    stop = threading.Event()

    def write() -> None:
        while not stop.is_set():
            log.wait(log.append(b"x", sync=True), timeout=0)

    thread = threading.Thread(target=write)
    thread.start()
    try:  # A record that is not durable is visible only while its writer waits without the GIL.
        eventually(lambda: log.end > log.durable, "the GIL to be released")
    finally:
        stop.set()
        thread.join()
    log.close()


@pytest.mark.full
def test_append_succeeds_if_the_full_buffer_drains_before_it_waits() -> None:
    """A large append releases the GIL. While another thread holds it, the log thread can make everything durable."""
    size = 1 << 20
    stop = threading.Event()

    def hold_gil() -> None:
        while not stop.is_set():
            sum(range(500_000))

    thread = threading.Thread(target=hold_gil)
    interval = sys.getswitchinterval()
    with Log(SimDisk(sync_stall=0.001), threaded=True, record_bytes_max=size, buffer_bytes_max=size) as log:
        sys.setswitchinterval(1e-5)  # The other thread requests the GIL during the small appends.
        thread.start()
        try:
            for _ in range(5):
                log.append_many([b"x"] * 5000 + [bytes(size)])
        finally:
            stop.set()
            thread.join()
            sys.setswitchinterval(interval)
        assert log.report().appends == 5 * 5001


def test_synced_append_blocks_only_calling_greenlet() -> None:
    log = Log(SimDisk(sync_stall=0.03), threaded=True)
    begin = time.monotonic()
    writer = gevent.spawn(lambda: [log.append(b"x", sync=True) for _ in range(3)])
    gevent.sleep(0)
    assert not writer.ready(), "the writer blocked the hub"
    assert writer.get()[-1] == log.durable
    assert time.monotonic() - begin >= 0.09


def test_report_includes_sync_duration_histogram() -> None:
    disk = SimDisk()
    with Log(disk, threaded=True) as log:
        log.append(b"x", sync=True)
        disk.faults(sync_stall=1)
        log.append(b"y", sync=True)
        report = log.report()
        assert sum(times for _, times in report.sync_times) == report.syncs == 2
        (quick, one), (slow, other) = report.sync_times
        assert one == other == 1 and quick < 1 <= report.sync_seconds_max <= slow < report.sync_seconds_max * 1.13
        disk.faults()


def test_group_commit_batches_thousands_of_waiters() -> None:
    """Group commit: after the last append, only the batch in progress and one more are needed to wake every waiter."""
    disk = SimDisk()
    log = Log(disk, threaded=True)
    disk.faults(sync_stall=0.1)
    waiting = [gevent.spawn(log.append, b"%d" % i, sync=True) for i in range(5000)]
    batches_at_last_append = gevent.spawn(log.report).get().batches  # Greenlets start in the order of spawning.
    disk.faults()
    gevent.joinall(waiting, raise_error=True)
    positions = [greenlet.value for greenlet in waiting]
    assert positions == sorted(positions) and positions[-1] == log.durable
    assert log.report().batches <= batches_at_last_append + 2 < 1000


def test_waiters_wake_in_log_position_order() -> None:
    log = Log(SimDisk(sync_stall=0.05), threaded=True)
    woken = []

    def wait(position: int) -> None:
        log.wait(position)
        assert log.durable >= position
        if all_started.ready():  # Otherwise the record was already durable, and this greenlet did not wait.
            woken.append(position)

    first = log.append(b"first")
    gevent.sleep(0.01)  # Let the first record's sync start.
    second = log.append(b"second")
    third = log.append(b"third")
    waiting = [gevent.spawn(wait, position) for position in (third, first, second, first)]
    all_started = gevent.spawn(lambda: None)
    gevent.joinall(waiting, raise_error=True)
    assert woken == sorted(woken)


def test_killing_a_greenlet_that_awaits_sync_does_not_affect_other_waiters() -> None:
    log = Log(SimDisk(sync_stall=0.1), threaded=True)
    waiting = [gevent.spawn(log.append, b"x", sync=True) for _ in range(5)]
    gevent.sleep(0.02)
    waiting[0].kill()
    waiting[4].kill()
    with gevent.Timeout(5):
        gevent.joinall(waiting[1:4], raise_error=True)
    assert all(greenlet.value for greenlet in waiting[1:4])


def test_wait_and_sync_time_out_on_stalled_disk() -> None:
    disk = SimDisk()
    log = Log(disk, threaded=True)
    disk.faults(sync_stall=1)
    position = log.append(b"x")
    for run in (lambda call: gevent.spawn(call).get(), in_thread):
        with pytest.raises(TimeoutError):
            run(lambda: log.wait(position, 0.01))
        with pytest.raises(TimeoutError):
            run(lambda: log.sync(timeout=0))
    log.wait(position, timeout=10)
    log.wait(position, timeout=0)
    for bad in (-1, float("nan")):
        with pytest.raises(ValueError, match="timeout"):
            log.wait(log.append(b"x"), bad)
    disk.faults()


def test_multiple_gevent_hubs_and_threads_can_append_concurrently(tmp_path: Path) -> None:
    log = Log(tmp_path, segment_bytes=1 << 20)

    def appends() -> None:
        for _ in range(30):
            assert log.append(b"x", sync=True) <= log.durable

    def hub() -> None:
        gevent.joinall([gevent.spawn(appends) for _ in range(5)], raise_error=True)
        gevent.get_hub().destroy(destroy_loop=True)

    threads = [threading.Thread(target=target) for target in (hub, hub, appends, appends)]
    for thread in threads:
        thread.start()
    gevent.joinall([gevent.spawn(appends) for _ in range(5)], raise_error=True)
    for thread in threads:
        thread.join(30)
        assert not thread.is_alive()
    assert log.report().appends == 30 * 17 == len(list(log.read_from()))
    log.close()


def test_waiting_for_sync_in_a_gevent_hub_callback_raises_runtime_error() -> None:
    log = Log(SimDisk(sync_stall=0.05), threaded=True)
    got: list[BaseException] = []

    def callback() -> None:
        try:
            for _ in range(10):  # An append does not wait if its record is already durable.
                log.append(b"x", sync=True)
        except RuntimeError as error:
            got.append(error)

    gevent.get_hub().loop.run_callback(callback)
    gevent.sleep(0.01)
    assert "hub" in str(got[0])
    log.sync()


def test_append_blocks_when_buffer_is_full(tmp_path: Path) -> None:
    log = Log(SimDisk(sync_stall=0.01), threaded=True, **SMALL)
    gevent.spawn(lambda: [log.append(b"x" * 1000) for _ in range(30)]).get()
    in_thread(lambda: [log.append(b"x" * 1000) for _ in range(30)])
    assert log.report().batches >= 20
    log.close()
    log = Log(SimDisk(), **SMALL)
    for _ in range(30):
        log.append(b"x" * 1000)
    log.close()


def test_keyboard_interrupt_ends_the_wait_for_a_stalled_fsync() -> None:
    """The test forks because it needs a main thread without a gevent hub."""
    pid = os.fork()
    if pid == 0:
        try:
            gevent.hub.set_hub(None)
            log = Log(disk := SimDisk(), threaded=True)
            disk.faults(sync_stall=30)  # Opening the log syncs too, so the stall starts only now.
            position = log.append(b"x")
            signal.signal(signal.SIGALRM, signal.default_int_handler)
            try:
                signal.setitimer(signal.ITIMER_REAL, 0.1)
                log.wait(position)
            except KeyboardInterrupt:
                os._exit(0 if log.report().syncs == 0 else 3)  # The wait must end before the sync does.
            os._exit(1)
        finally:
            os._exit(2)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0


# --- closing ---


def test_close_syncs_records_and_rejects_later_calls(tmp_path: Path) -> None:
    log = Log(tmp_path, **SMALL)
    log.append_many([b"x"] * 100)
    log.close()
    log.close()
    with Log(tmp_path, **SMALL) as log:
        assert log.report().records == 100
    for call in (
        lambda: log.append(b"x"),
        lambda: log.append_many([b"x"]),
        log.sync,
        lambda: log.wait(1),
        log.read_from,
        log.report,
        lambda: log.error,
        lambda: log.durable,
        lambda: log.truncate_before(0),
        log.__enter__,
    ):
        with pytest.raises(ClosedError) as caught:
            call()
        assert isinstance(caught.value, ValueError) and isinstance(caught.value, LogError)


def test_close_completes_pending_synced_appends() -> None:
    log = Log(SimDisk(sync_stall=0.1), threaded=True)
    waiting = [gevent.spawn(log.append, b"x", sync=True) for _ in range(20)]
    gevent.sleep(0)
    end = log.end
    thread = threading.Thread(target=lambda: log.append(b"x", sync=True))
    thread.start()
    eventually(lambda: log.end > end, "the thread's append")
    log.close()
    gevent.joinall(waiting, timeout=5, raise_error=True)
    thread.join(5)
    assert all(greenlet.value for greenlet in waiting) and not thread.is_alive()


def test_log_closes_when_last_reference_is_collected(tmp_path: Path) -> None:
    log = Log(tmp_path, **SMALL)
    records = log.read_from()
    log.append(b"x")
    del log
    gc.collect()
    with pytest.raises(LockedError):
        Log(tmp_path, **SMALL)
    del records
    gc.collect()
    with Log(tmp_path, **SMALL) as log:
        assert log.report().records == 1


def test_iterator_raises_after_log_is_closed() -> None:
    log = Log(SimDisk(), segment_bytes=1 << 20)
    log.append_many([b"x" * 1000] * 1000, sync=True)
    records = log.read_from()
    next(records)
    log.close()
    with pytest.raises(ClosedError):
        list(records)


# --- errors ---


def test_opening_log_twice_raises_locked_error(tmp_path: Path) -> None:
    with Log(tmp_path, **SMALL), pytest.raises(LockedError) as caught:
        Log(tmp_path, **SMALL)
    assert (caught.value.errno, caught.value.filename) == (errno.EBUSY, str(tmp_path))
    Log(tmp_path, **SMALL).close()


def test_log_stays_failed_after_a_sync_failure() -> None:
    disk = SimDisk(1)
    log = Log(disk, **SMALL)
    log.append(b"one", sync=True)
    assert log.error is None
    disk.faults(sync_fail=1)
    position = log.append(b"two")
    with pytest.raises(LogError) as caught:
        log.wait(position)
    assert caught.value.errno == errno.EIO
    disk.faults()
    for call in (log.sync, lambda: log.append(b"x"), log.step, lambda: log.wait(position)):
        with pytest.raises(LogError):
            call()
    assert isinstance(log.error, LogError) and log.error is log.error
    assert [record.data for record in log.read_from()] == [b"one"]
    with pytest.raises(LogError):
        log.close()
    assert log.closed


def test_sync_failure_is_raised_in_all_waiters() -> None:
    disk = SimDisk(1, sync_stall=0.1, sync_fail=1)
    disk.faults(sync_stall=0.1)
    log = Log(disk, threaded=True)
    disk.faults(sync_stall=0.1, sync_fail=1)
    waiting = [gevent.spawn(log.append, b"x", sync=True) for _ in range(10)]
    gevent.joinall(waiting, timeout=5)
    assert all(isinstance(greenlet.exception, LogError) for greenlet in waiting)
    with pytest.raises(LogError):
        in_thread(lambda: log.append(b"x", sync=True))


def test_full_disk_accepts_only_appends_flagged_urgent_until_log_truncation_frees_space() -> None:
    log = Log(SimDisk(1, capacity=6 * 4096), **SMALL)
    with pytest.raises(DiskFullError) as caught:
        while True:
            log.append(b"x" * 1000, sync=True)
            while log.step():
                pass
    assert caught.value.errno == errno.ENOSPC
    assert log.error is None
    log.append(b"a deletion", urgent=True, sync=True)
    log.truncate_before(log.end)
    while log.step():
        pass
    log.append(b"x" * 1000, sync=True)
    log.close()
    with pytest.raises(DiskFullError):
        Log(SimDisk(capacity=1000), **SMALL)


def test_corrupt_log_opens_only_in_salvage_mode_which_reads_the_records_before_the_damage() -> None:
    disk = SimDisk(1)
    with Log(disk, **SMALL) as log:
        positions = [log.append(b"x" * 100, sync=True) for _ in range(10)]
    disk.flip("0000000000000000.wal", (positions[4] + 50) * 8)
    with pytest.raises(CorruptionError) as caught:
        Log(disk, **SMALL)
    error = caught.value
    assert (error.file, error.offset, error.errno) == ("0000000000000000.wal", positions[4], errno.EBADMSG)
    assert "0000000000000000.wal" in str(error)
    with Log(disk, salvage=True, **SMALL) as log:
        assert isinstance(log.error, CorruptionError)
        records = log.read_from()
        assert [next(records).position for _ in range(5)] == positions[:5]
        with pytest.raises(CorruptionError):
            next(records)
        with pytest.raises(CorruptionError):
            log.append(b"x")


def test_corruption_after_open_is_detected_on_read() -> None:
    disk = SimDisk(1)
    log = Log(disk, **SMALL)
    positions = [log.append(b"x" * 100, sync=True) for _ in range(10)]
    disk.flip("0000000000000000.wal", (positions[4] + 50) * 8)
    records = log.read_from()
    assert [next(records).position for _ in range(5)] == positions[:5]
    with pytest.raises(CorruptionError) as caught:
        next(records)
    assert caught.value.offset == positions[4]
    log.append(b"x", sync=True)


def test_opening_a_directory_with_an_unknown_log_version_or_unrelated_files_raises_format_error(tmp_path: Path) -> None:
    header = b"fcwal999" + bytes(20)
    (tmp_path / "0000000000000000.wal").write_bytes(header + crc32c_mask(crc32c(header)).to_bytes(4, "little"))
    (tmp_path / "notes.txt").write_bytes(b"mine")
    with pytest.raises(FormatError):
        Log(tmp_path, **SMALL)
    (tmp_path / "0000000000000000.wal").unlink()
    with pytest.raises(FormatError, match="unrelated files"):
        Log(tmp_path, **SMALL)
    assert (tmp_path / "notes.txt").read_bytes() == b"mine"


def test_log_rejects_invalid_arguments() -> None:
    log = Log(SimDisk(), **SMALL)
    for bad, kind in [
        (lambda: log.append("text"), TypeError),
        (lambda: log.append(None), TypeError),
        (lambda: log.append(memoryview(b"abcd")[::2]), BufferError),
        (lambda: log.append(b"x", 0), ValueError),
        (lambda: log.append(b"x", 255), ValueError),
        (lambda: log.append(b"x", -1), ValueError),
        (lambda: log.append(b"x", 1 << 80), ValueError),
        (lambda: log.append(b"x", "one"), TypeError),
        (lambda: log.append_many([b"x"], 255), ValueError),
        (lambda: log.append_many(5), TypeError),
        (lambda: log.append(b"x" * 1501), RecordTooLargeError),
        (lambda: log.wait(-1), ValueError),
        (lambda: log.wait(1 << 64), ValueError),
        (lambda: log.wait("end"), TypeError),
        (lambda: log.wait(log.end + 1), ValueError),
        (lambda: log.read_from(-1), ValueError),
        (lambda: log.truncate_before(1 << 64), ValueError),
        (lambda: Log(5), TypeError),
        (lambda: Log(SimDisk(), segment_bytes=100), ValueError),
        (lambda: Log(SimDisk(), segment_bytes=-1), ValueError),
        (lambda: Log(SimDisk(), record_bytes_max=1 << 29), ValueError),
        (lambda: Log(SimDisk(), buffer_bytes_max=1 << 40), ValueError),
        (lambda: Log(SimDisk(), segment_bytes="big"), TypeError),
        (lambda: log.__init__(SimDisk()), RuntimeError),
    ]:
        with pytest.raises(kind):
            bad()
    assert log.end == 32
    closed = SimDisk()
    closed.close()
    with pytest.raises(ValueError, match="closed"):
        Log(closed)
    threaded = Log(SimDisk(), threaded=True)
    with pytest.raises(RuntimeError):
        threaded.step()
    threaded.close()


def test_uninitialized_log_raises_value_error() -> None:
    log = Log.__new__(Log)
    for call in (lambda: log.append(b"x"), log.sync, log.read_from, log.__enter__, lambda: log.error):
        with pytest.raises(ValueError):
            call()
    assert log.closed
    log.close()
    assert list(Records.__new__(Records)) == []


# --- fork ---


def test_log_raises_forked_error_in_child(tmp_path: Path) -> None:
    log = Log(tmp_path, **SMALL)
    log.append(b"x", sync=True)
    for call in (
        lambda: log.append(b"x"),
        log.sync,
        log.read_from,
        log.report,
        lambda: log.error,
        lambda: log.wait(1),
    ):
        assert expect_error_in_child(call, ForkedError) == 0

    def close_in_child() -> None:
        log.close()
        assert log.closed
        raise ForkedError

    assert expect_error_in_child(close_in_child, ForkedError) == 0
    log.append(b"y", sync=True)
    assert len(list(log.read_from())) == 2
    log.close()


def test_append_awaiting_sync_during_fork_fails_in_the_child_and_completes_in_the_parent() -> None:
    log = Log(SimDisk(sync_stall=0.3), threaded=True)
    waiting = gevent.spawn(log.append, b"x", sync=True)
    gevent.sleep(0)  # The greenlet starts to wait, and cannot resume before the fork.

    def wait_on() -> None:
        gevent.reinit()
        waiting.get(timeout=10)

    assert expect_error_in_child(wait_on, ForkedError) == 0
    assert waiting.get(timeout=10) == log.durable
    log.close()
