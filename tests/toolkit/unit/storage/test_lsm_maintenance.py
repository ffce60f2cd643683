"""Tests for flushing, compaction, statistics, checkpoints and store errors."""

import contextlib
import errno
from pathlib import Path
from typing import Any

import gevent
import pytest

from fastcore.disk import SimDisk
from fastcore.lsm import (
    ClosedError,
    CorruptionError,
    DiskFullError,
    ExistsError,
    FormatError,
    LockedError,
    MissingError,
    ReadOnlyError,
    Store,
    StoreError,
    TooLargeError,
)
from tests.support.processes import ROOT
from tests.toolkit.support.lsm_stores import SMALL, fill


@pytest.fixture(params=["real", "simulated"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Any:
    with Store(tmp_path / "store" if request.param == "real" else SimDisk(1), **SMALL) as store:
        yield store


# --- maintenance ---


def test_compaction_drops_deleted_entries_and_updates_size_estimates(store: Store) -> None:
    fill(store, 2000)
    store.delete_range(b"key000500", b"key001500")
    store.flush()
    assert store.stats().keyspaces["default"].memtable_entries == 0
    store.compact_range(b"key000000", b"key000100")
    store.compact_range(stop=b"key000100")
    store.compact()
    keyspace = store.stats().keyspaces["default"]
    assert keyspace.compactions + keyspace.moved_tables > 0
    assert sum(level.entries for level in keyspace.levels) == 1000
    everything = store.approximate_size()
    assert 100_000 < everything < 200_000
    low, high = store.approximate_sizes((None, b"key000250"), (b"key000250", None))
    assert 0 < low < high and low + high == pytest.approx(everything, rel=0.2)


def test_stats_count_reads_writes_and_syncs(store: Store) -> None:
    fill(store, 100)
    with store.write_batch() as batch:
        batch.put(b"a", b"")
        batch.put(b"b", b"")
    store.get(b"a")
    store.sync()
    stats = store.stats()
    assert (stats.writes, stats.operations, stats.sequence) == (101, 102, 102)
    assert stats.gets == 1 and stats.written_bytes > 10_000
    assert stats.log.durable == stats.log.end and stats.log.syncs >= 1
    assert stats.snapshots == 0 and stats.busy == 0 and stats.manifest_bytes > 0
    assert list(stats.keyspaces) == ["default"]
    assert len(stats.keyspaces["default"].levels) == 7


def test_checkpoint_is_independent_of_source_store(tmp_path: Path) -> None:
    Store(tmp_path / "store", **SMALL).close()
    (tmp_path / "store" / "checkpoint.leaving-0").mkdir()
    (tmp_path / "store" / "checkpoint.leaving-0" / "of an earlier crash").touch()
    with Store(tmp_path / "store", **SMALL) as store:
        expected = fill(store, 2000)
        store.keyspace("users").put(b"a", b"1")
        store.checkpoint(tmp_path / "copy")
        assert not list((tmp_path / "store").glob("checkpoint*"))
        store.delete_range()
        store.compact()
        with pytest.raises(ExistsError):
            store.checkpoint(tmp_path / "copy")
        with pytest.raises(StoreError) as caught:
            store.checkpoint(tmp_path / "no" / "copy")
        assert caught.value.errno == errno.ENOENT
        paths = [str(tmp_path / name) for name in ("second", "third", "fourth")]
        gevent.joinall([gevent.spawn(store.checkpoint, path) for path in paths], raise_error=True)
    with Store(tmp_path / "copy", **SMALL) as copy:
        assert dict(copy) == expected
        assert copy.keyspace("users", create=False).get(b"a") == b"1"
        copy.put(b"new", b"")
    with Store(tmp_path / "second", **SMALL) as second:
        assert list(second) == []


def test_checkpoint_on_another_filesystem_fails_with_exdev(tmp_path: Path) -> None:
    other = next(path for path in (Path("/dev/shm"), ROOT) if path.stat().st_dev != tmp_path.stat().st_dev)
    with Store(tmp_path / "store", **SMALL) as store, pytest.raises(StoreError, match="backup") as caught:
        store.checkpoint(other / "fastcore-test-checkpoint")
    assert caught.value.errno == errno.EXDEV


def test_checkpoint_on_a_simulated_disk_copies_the_store_into_a_new_subdirectory() -> None:
    disk = SimDisk(1)
    store = Store(disk, **SMALL)
    fill(store, 100)
    store.checkpoint("copy")
    assert disk.list("copy")
    with pytest.raises(ExistsError):
        store.checkpoint("copy")
    with pytest.raises(ValueError, match="plain directory name"):
        store.checkpoint("copy/deeper")


# --- errors ---


def test_invalid_keys_values_and_durability_are_rejected(store: Store) -> None:
    for call in (
        lambda: store.get("a"),
        lambda: store.put("a", b""),
        lambda: store.put(b"a", "b"),
        lambda: store.delete("a"),
        lambda: "a" in store,
        lambda: store.iterator().seek("a"),
        lambda: store.prefixed("a"),
    ):
        with pytest.raises(TypeError, match="encode"):
            call()
    for wrong in (None, 5, [1, 2]):
        with pytest.raises(TypeError, match="bytes-like"):
            store.get(wrong)
        with pytest.raises(TypeError, match="bytes-like"):
            store.put(b"a", wrong)
    for call in (lambda: store.put(b"a", b"", durability="disk"), lambda: store.delete(b"a", durability=None)):
        with pytest.raises(ValueError, match="'written' or 'flushed'"):
            call()
    with pytest.raises(TooLargeError):
        store.put(b"k" * ((1 << 20) + 1), b"")
    assert list(store) == []


def test_open_honors_create_if_missing_and_error_if_exists(tmp_path: Path) -> None:
    with pytest.raises((MissingError, FileNotFoundError)):
        Store(tmp_path / "none", create_if_missing=False)
    (tmp_path / "empty").mkdir()
    with pytest.raises(MissingError, match="create_if_missing"):
        Store(tmp_path / "empty", create_if_missing=False)
    with Store(tmp_path / "empty", **SMALL) as store:
        store.put(b"a", b"1")
    with pytest.raises(ExistsError):
        Store(tmp_path / "empty", error_if_exists=True)
    Store(tmp_path / "empty", create_if_missing=False, **SMALL).close()


def test_opening_store_twice_raises_locked_error(tmp_path: Path) -> None:
    with Store(tmp_path / "store", **SMALL) as store:
        with pytest.raises(LockedError, match="close it in the process") as caught:
            Store(tmp_path / "store", **SMALL)
        assert caught.value.filename == str(tmp_path / "store")
        store.put(b"a", b"1")
    Store(tmp_path / "store", **SMALL).close()


def test_invalid_store_options_are_rejected() -> None:
    for options, kind in (
        ({"memtable_bytes": 10}, ValueError),
        ({"memtable_bytes": -1}, ValueError),
        ({"cache_bytes": 1}, ValueError),
        ({"segment_bytes": 100}, ValueError),
        ({"segment_bytes": 1 << 40}, ValueError),
        ({"block_bytes": "big"}, TypeError),
        ({"compression": "gzip"}, ValueError),
        ({"unknown_option": 1}, TypeError),
        ({"clock": 5}, TypeError),
    ):
        with pytest.raises(kind):
            Store(SimDisk(), **options)
    with pytest.raises(TypeError):
        Store(5)
    closed = SimDisk()
    closed.close()
    with pytest.raises(ValueError, match="closed"):
        Store(closed)
    store = Store(SimDisk(), **SMALL)
    with pytest.raises(RuntimeError):
        store.__init__(SimDisk())
    threaded = Store(SimDisk(), threaded=True, **SMALL)
    with pytest.raises(RuntimeError):
        threaded.step()
    threaded.close()


def test_closed_store_raises_closed_error(tmp_path: Path) -> None:
    store = Store(tmp_path, **SMALL)
    fill(store, 10)
    batch = store.write_batch()
    snapshot = store.snapshot()
    iterator = iter(store)
    users = store.keyspace("users")
    next(iterator)
    store.close()
    store.close()
    for call in (
        lambda: store.get(b"a"),
        lambda: store.put(b"a", b""),
        lambda: users.put(b"a", b""),
        lambda: batch.put(b"a", b""),
        lambda: snapshot.get(b"a"),
        lambda: list(iterator),
        lambda: store.keyspace("x"),
        store.keyspaces,
        store.stats,
        store.sync,
        store.flush,
        store.snapshot,
        store.__enter__,
        lambda: store.checkpoint("x"),
    ):
        with pytest.raises(ClosedError) as caught:
            call()
        assert isinstance(caught.value, ValueError)
    assert store.closed and snapshot.closed and iterator.closed
    assert "closed" in repr(store)
    Store(tmp_path, **SMALL).close()


def test_uninitialized_store_raises_value_error() -> None:
    store = Store.__new__(Store)
    for call in (lambda: store.get(b"x"), store.sync, store.scan, store.__enter__, store.stats, store.write_batch):
        with pytest.raises(ValueError):
            call()
    assert store.closed and store.path is None
    store.close()
    assert repr(store)


def test_failed_sync_makes_store_read_only() -> None:
    disk = SimDisk(1)
    store = Store(disk, **SMALL)
    store.put(b"a", b"1", sync=True)
    assert store.error is None
    disk.faults(sync_fail=1)
    with pytest.raises(StoreError) as caught:
        store.put(b"b", b"2", sync=True)
    assert caught.value.errno == errno.EIO
    disk.faults()
    for call in (lambda: store.put(b"c", b"3"), lambda: store.delete(b"a"), store.sync):
        with pytest.raises(ReadOnlyError, match="reopen it"):
            call()
    assert isinstance(store.error, ReadOnlyError)
    assert store.get(b"a") == b"1"
    with pytest.raises(StoreError):
        store.close()
    assert store.closed
    with Store(disk, **SMALL) as store:
        assert store.get(b"a") == b"1"


def test_full_disk_rejects_writes_but_allows_reads() -> None:
    disk = SimDisk(1, capacity=400_000)
    store = Store(disk, **SMALL)
    with pytest.raises(DiskFullError) as caught:
        for i in range(100_000):
            store.put(b"%d" % i, b"x" * 1000)
            store.sync()
    assert caught.value.errno == errno.ENOSPC
    assert store.get(b"0") == b"x" * 1000
    disk.faults()
    with pytest.raises(DiskFullError):
        Store(SimDisk(capacity=1000), **SMALL)


def run_background_work(store: Store) -> None:
    """Run the work that background threads would do in a threaded store."""
    store.sync()
    with contextlib.suppress(DiskFullError):
        while store.step():
            pass


def test_write_rejected_by_a_full_disk_succeeds_when_retried_with_the_urgent_flag() -> None:
    store = Store(SimDisk(1, capacity=1_000_000), segment_bytes=64 << 10)
    run_background_work(store)
    with pytest.raises(DiskFullError):
        for i in range(1000):
            store.put(b"%d" % i, b"x" * 1000)
            run_background_work(store)
    batch = store.write_batch()
    batch.put(b"k", b"x" * 1000)
    with pytest.raises(DiskFullError):
        store.write(batch)
    store.write(batch, urgent=True)
    run_background_work(store)
    assert store.get(b"k") == b"x" * 1000


def test_idle_keyspace_does_not_prevent_log_truncation() -> None:
    store = Store(SimDisk(1, capacity=1_000_000), segment_bytes=64 << 10, memtable_bytes=128 << 10)
    seldom = store.keyspace("seldom")
    often = store.keyspace("often")
    seldom.put(b"a", b"1")
    refused = 0
    for i in range(3000):
        try:
            often.put(b"%d" % i, b"x" * 1000)
        except DiskFullError:
            refused += 1
        often.delete(b"%d" % i)
        run_background_work(store)
    assert refused < 10


def test_scanning_corrupt_table_raises_corruption_error() -> None:
    disk = SimDisk(1)
    with Store(disk, **SMALL) as store:
        fill(store, 500)
        store.flush()
        store.compact()
    damaged = [name for name in disk.list() if name.endswith(".tbl")]
    assert damaged
    for name in damaged:
        disk.flip(name, 8 * 600)
    with Store(disk, **SMALL) as store:
        with pytest.raises(CorruptionError) as caught:
            list(store)
        assert caught.value.file in damaged and caught.value.errno == errno.EBADMSG
        assert isinstance(caught.value.offset, int) and caught.value.reason
        assert "repair" in str(caught.value)


def test_directory_with_unrelated_files_is_rejected_unchanged(tmp_path: Path) -> None:
    (tmp_path / "CURRENT").write_bytes(b"x" * 100)
    (tmp_path / "notes.txt").write_bytes(b"mine")
    with pytest.raises((FormatError, CorruptionError)):
        Store(tmp_path, **SMALL)
    assert (tmp_path / "notes.txt").read_bytes() == b"mine"
