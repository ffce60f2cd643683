"""Tests for store verification and repair."""

import random
from pathlib import Path

import gevent
import pytest

from fastcore import lsm
from fastcore.disk import SimDisk
from fastcore.lsm import LockedError, MissingError, Store
from fastcore.lsm.integrity import repair, verify
from tests.support.short_runs import runs

OPTIONS = {"memtable_bytes": 128 << 10, "segment_bytes": 64 << 10, "ballast": False, "block_bytes": 1024}


def fill(store: Store, seed: int) -> dict[bytes, bytes]:
    rng = random.Random(seed)
    expected = {}
    for iteration in range(6):
        for _ in range(300):
            key = b"key%04d" % rng.randrange(2000)
            value = b"%d" % rng.randrange(1 << 60) * rng.randrange(1, 12)
            expected[key] = value
            store.put(key, value)
        if iteration < 5:
            store.flush()
    store.sync()
    store.put(
        b"end", b"", durability="flushed"
    )  # Corruption in the last log batch is indistinguishable from a torn write.
    return expected


def make_store(seed: int) -> tuple[SimDisk, dict[bytes, bytes]]:
    disk = SimDisk(seed=seed)
    with Store(disk, **OPTIONS) as store:
        return disk, fill(store, seed)


def test_intact_store_passes_online_and_offline_verification(tmp_path):
    progress_calls = []
    with Store(tmp_path / "store", **OPTIONS) as store:
        fill(store, 1)
        report = store.verify(progress=lambda done, total: progress_calls.append((done, total)))
        assert report.ok and report.tables > 0 and report.entries > 0 and report.log_records == 0
        assert progress_calls[-1][0] == progress_calls[-1][1] == report.bytes > 0
        with pytest.raises(LockedError, match="close it in the process that has it open"):
            lsm.verify(tmp_path / "store")
        with pytest.raises(LockedError):
            lsm.repair(tmp_path / "store")
    report = lsm.verify(tmp_path / "store")
    assert report.ok and report.manifest and report.keyspaces == 1 and report.log_records > 0
    assert not lsm.repair(tmp_path / "store").changed
    with pytest.raises(ValueError):
        store.verify()
    with pytest.raises(MissingError):
        verify(tmp_path / "nothing")
    assert not (tmp_path / "nothing").exists()


def test_exception_in_progress_callback_aborts_verify_and_repair(tmp_path):
    class AbortError(Exception):
        pass

    def abort(done: int, total: int) -> None:
        raise AbortError

    with Store(tmp_path / "store", **OPTIONS) as store:
        fill(store, 1)
        with pytest.raises(AbortError):
            store.verify(progress=abort)
    for function in (verify, repair):
        with pytest.raises(AbortError):
            function(tmp_path / "store", progress=abort)
    assert verify(tmp_path / "store").ok  # The lock was released.


def test_online_verification_detects_corrupt_table(tmp_path):
    with Store(tmp_path / "store", **OPTIONS) as store:
        fill(store, 1)
        store.compact()
        table = max((tmp_path / "store").glob("*.tbl"))  # Older tables may be pending deletion.
        with table.open("r+b") as file:
            file.seek(200)
            file.write(b"rot")
        report = store.verify()
        assert not report.ok and report.problems[0].file == table.name and report.problems[0].kind == "damage"


@pytest.mark.parametrize("seed", range(runs(100)))
def test_bit_flip_in_a_store_file_either_changes_no_data_or_is_detected_and_repaired(seed):
    disk, expected = make_store(seed % 7)
    rng = random.Random(seed)
    names = sorted(
        name for name in disk.list() if name.endswith((".tbl", ".wal")) or name.startswith(("MANIFEST", "CURRENT"))
    )
    name = names[seed % len(names)]
    disk.flip(name, rng.randrange(8 * len(disk.read(name))))
    report = verify(disk)
    if not report.ok:
        assert any(problem.file == name for problem in report.problems) or name == "CURRENT"
        done = repair(disk)
        assert done.changed and verify(disk).ok
    with Store(disk, **OPTIONS) as store:
        found = dict(store)
        found.pop(b"end", None)
        assert len(found) >= len(expected) - 40
        wrong = {key for key in found if expected[key] != found[key]}
        assert len(wrong) <= 40
        if report.ok:
            assert found == expected
        store.put(b"new", b"1")
        assert store.get_entry(b"new").version > 1800


def test_verify_does_not_block_gevent_hub(tmp_path):
    with Store(tmp_path / "store", **OPTIONS) as store:
        fill(store, 1)
        ticks = []

        def tick() -> None:
            while True:
                ticks.append(1)
                gevent.sleep(0)

        ticking = gevent.spawn(tick)
        gevent.sleep(0)
        before = len(ticks)
        assert store.verify().ok
        assert len(ticks) > before
        ticking.kill()


@pytest.mark.parametrize("filler", [b"k", b"\xff"])
def test_repair_does_not_restore_a_range_deleted_key_of_maximum_length(tmp_path: Path, filler: bytes) -> None:
    key = b"k".ljust(2**20, filler)
    with Store(tmp_path, ballast=False) as store:
        store.put(key, b"deleted")
        store.delete_range(b"a", None)
        store.put(b"z", b"kept")
    for manifest in tmp_path.glob("MANIFEST*"):
        manifest.unlink()
    repair(tmp_path)
    with Store(tmp_path, ballast=False) as store:
        assert (store.get(key), store.get(b"z")) == (None, b"kept")
