"""The disk space of stores and logs follows the volume of their data."""

import contextlib
import re
from pathlib import Path

import pytest

from fastcore import lsm
from fastcore.disk import SimDisk
from fastcore.lsm import DiskFullError, Store
from fastcore.wal import Log
from tests.support.waiting import eventually

MEGABYTE = 1_000_000


def disk_usage(directory: Path) -> int:
    """Return the total of each file's apparent or allocated size, whichever is larger."""
    total = 0
    for file in directory.iterdir():
        with contextlib.suppress(FileNotFoundError):  # A background thread may rename or delete the file.
            status = file.stat()
            total += max(status.st_size, status.st_blocks * 512)
    return total


def run_background_work(store: Store) -> None:
    while store.step():
        pass


def test_almost_empty_store_takes_under_a_megabyte_open_closed_and_reopened(tmp_path: Path) -> None:
    for session in range(5):
        with Store(tmp_path, threaded=False) as store:
            for i in range(100):
                store.put(b"%d:%d" % (session, i), bytes(100))
            run_background_work(store)
            assert (tmp_path / "spare.tmp").exists() and disk_usage(tmp_path) < MEGABYTE
        assert disk_usage(tmp_path) < MEGABYTE


@pytest.mark.parametrize("flushed_first", [False, True])
@pytest.mark.parametrize("threaded", [False, True])
def test_emptied_store_shrinks_when_compacted(tmp_path: Path, threaded: bool, flushed_first: bool) -> None:
    with Store(tmp_path, threaded=threaded) as store:
        for i in range(300):
            store.put(b"%d" % i, bytes(10_000))
        store.flush()
        assert disk_usage(tmp_path) > 6 * MEGABYTE
        store.delete_range()
        store.put(b"kept", b"1")
        if flushed_first:
            store.flush()
        store.compact()
        assert disk_usage(tmp_path) < MEGABYTE
    assert lsm.verify(tmp_path).ok
    with Store(tmp_path) as store:
        store.put(b"new", b"2")
        assert list(store) == [(b"kept", b"1"), (b"new", b"2")]
    assert disk_usage(tmp_path) < MEGABYTE


def test_log_grows_to_its_segment_size_and_shrinks_on_request(tmp_path: Path) -> None:
    with Log(tmp_path, segment_bytes=1 << 20, threaded=False) as log:
        for _ in range(300):
            log.append(bytes(10_000), sync=True)
            while log.step():
                pass
        sizes = [file.stat().st_size >> 10 for file in sorted(tmp_path.glob("*.wal"))]
        assert sizes == [64, 128, 256, 512, 1024, 1024]
        assert (tmp_path / "ballast.tmp").stat().st_size == 1 << 20
        log.shrink()
        log.truncate_before(log.end)
        log.append(b"kept", sync=True)
        while log.step():
            pass
        assert disk_usage(tmp_path) < MEGABYTE
    with Log(tmp_path) as log:
        assert [record.data for record in log.read_from()] == [b"kept"]


def test_write_that_exceeds_the_reserve_of_a_new_store_is_rejected_on_a_full_disk() -> None:
    disk = SimDisk(1, capacity=MEGABYTE)
    with Store(disk) as store:
        store.put(b"small", b"")
        with pytest.raises(DiskFullError):
            store.put(b"large", bytes(2 * MEGABYTE))
        assert store.stats().log.full
        store.delete(b"small", sync=True)
        disk.faults()
        assert not store.stats().log.full
        store.put(b"large", bytes(2 * MEGABYTE), durability="memory")
        disk.faults(capacity=1)  # The disk fills up after the write was accepted, but before it is written.
        store.sync()
        disk.faults()


def test_burst_on_a_new_log_leaves_allocation_to_the_log_thread_which_waits_for_space() -> None:
    disk = SimDisk(1)
    with Log(disk, threaded=True) as log:
        eventually(lambda: "spare.tmp" in disk.list(), "the spare segment")
        disk.faults(sync_stall=0.2)  # The log thread cannot finish the first new segment during the burst.
        records = [bytes([i]) * (200_000 << i) for i in range(4)]
        log.append_many(records)
        assert not [name for name in disk.list() if re.fullmatch(r"[0-9a-f]{16}\.tmp", name)]
        disk.faults(capacity=1)
        eventually(lambda: log.report().full or log.durable == log.end, "the log to run out of space")
        disk.faults()
        log.sync()
        assert [record.data for record in log.read_from()] == records


def test_log_without_ballast_frees_the_ballast_of_an_earlier_run() -> None:
    disk = SimDisk(1)
    with Log(disk) as log:
        while log.step():
            pass
    assert "ballast.tmp" in disk.list()
    Log(disk, ballast=False).close()
    assert "ballast.tmp" not in disk.list()
