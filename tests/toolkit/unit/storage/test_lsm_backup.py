"""Tests for incremental store backups, restore and purge, including interruptions and corruption."""

import contextlib
import json
import os
import shutil
from pathlib import Path

import pytest

from fastcore.lsm import CorruptionError, ExistsError, FormatError, LockedError, MissingError, Store, StoreError
from fastcore.lsm import backup as backup_module
from fastcore.lsm.backup import backup, backups, purge, restore
from fastcore.lsm.integrity import repair, verify
from tests.support.small_disk import SmallDisk

OPTIONS = {"memtable_bytes": 256 << 10, "segment_bytes": 1 << 20}


def open_store(path: Path) -> Store:
    return Store(path, **OPTIONS)


def fill(store: Store, begin: int, end: int, mark: bytes = b"") -> None:
    for i in range(begin, end):
        store.put(b"key%06d" % i, b"value %d " % i + mark + b"." * 80)
    store.keyspace("users").put(b"last", b"%d" % end)
    store.flush()


def content(path: Path) -> dict[str, list[tuple[bytes, bytes]]]:
    with open_store(path) as store:
        return {name: list(store.keyspace(name)) for name in store.keyspaces()}


def names_in(directory: Path) -> list[str]:
    return sorted(entry.name for entry in directory.iterdir())


@pytest.fixture
def root(tmp_path: Path) -> Path:
    return tmp_path / "backups"


@pytest.fixture
def store(tmp_path: Path):
    with open_store(tmp_path / "store") as store:
        yield store


def test_restore_reproduces_store_at_backup_time(store, root, tmp_path):
    fill(store, 0, 2000)
    store.put(b"in the log only", b"1")
    progress_calls = []
    info = backup(store, root, progress=lambda done, total: progress_calls.append((done, total)))
    assert info.number == 1 and info.copied_tables == info.tables > 0 and info.copied_bytes == info.bytes
    assert progress_calls[-1] == (info.bytes, info.bytes)
    expected = {name: list(store.keyspace(name)) for name in store.keyspaces()}
    fill(store, 1000, 3000, b"later")
    progress_calls = []
    restored = restore(root, tmp_path / "new", progress=lambda done, total: progress_calls.append((done, total)))
    assert restored == info and progress_calls[-1] == (info.bytes, info.bytes)
    assert content(tmp_path / "new") == expected
    assert verify(tmp_path / "new").ok
    assert names_in(tmp_path) == ["backups", "new", "store"]


def test_incremental_backup_copies_only_new_tables(store, root, tmp_path):
    fill(store, 0, 3000)
    first = backup(store, root)
    again = backup(store, root)
    assert again.number == 2 and again.copied_tables == 0 and again.bytes == first.bytes
    fill(store, 3000, 3100)
    third = backup(store, root)
    assert 0 < third.copied_tables < third.tables
    assert [info.number for info in backups(root)] == [1, 2, 3]
    assert backups(root)[2] == third
    for number, last in ((1, b"3000"), (3, b"3100"), (None, b"3100")):
        target = tmp_path / f"restored{number}"
        restore(root, target, number)
        with open_store(target) as copy:
            assert copy.keyspace("users").get(b"last") == last


def test_backups_do_not_deduplicate_sstables_with_equal_name_and_size_but_different_contents(
    store, root, tmp_path, monkeypatch
):
    """The tables have equal numbers, keys and sizes. Only their values differ, outside the hashed tail."""
    monkeypatch.setattr(backup_module, "TAIL_BYTES", 64)
    fill(store, 0, 500)
    backup(store, root)
    expected = {}
    for mark in (b"A", b"B"):
        target = tmp_path / mark.decode()
        restore(root, target, 1)
        with open_store(target) as other:
            assert backup(other, root).copied_tables == 0  # The restored tables are unchanged.
            fill(other, 500, 900, mark)
            number = backup(other, root).number
            expected[number] = list(other)
    lists = [json.loads((root / str(n) / "backup.json").read_text())["tables"] for n in expected]
    assert [(t["name"], t["bytes"]) for t in lists[0]] == [(t["name"], t["bytes"]) for t in lists[1]]
    for number, pairs in expected.items():
        restore(root, tmp_path / "again", number)
        with open_store(tmp_path / "again") as again:
            assert list(again) == pairs
        shutil.rmtree(tmp_path / "again")


def test_purge_removes_old_backups_and_unreferenced_files(store, root, tmp_path):
    for i in range(4):
        fill(store, 0, 500, b"%d" % i)
        store.compact()
        backup(store, root)
    (root / "7.new").mkdir()
    (root / "tables" / "000001-aa.tbl.new").write_bytes(b"half a table")
    before = len(names_in(root / "tables"))
    assert purge(root, keep=2) == [1, 2]
    assert [info.number for info in backups(root)] == [3, 4]
    referenced = {
        table["file"] for n in (3, 4) for table in json.loads((root / str(n) / "backup.json").read_text())["tables"]
    }
    assert set(names_in(root / "tables")) == referenced and len(referenced) < before
    assert names_in(root) == ["3", "4", "LOCK", "tables"]
    restore(root, tmp_path / "new", 3)
    assert purge(root, keep=5) == []
    with pytest.raises(ValueError):
        purge(root, keep=0)


def test_purge_keeps_the_tables_of_a_backup_that_ends_just_before_it_takes_the_lock(store, root, tmp_path, monkeypatch):
    fill(store, 0, 500)
    backup(store, root)
    fill(store, 500, 1000)

    def lock_after_backup(path):
        monkeypatch.undo()
        backup(store, root)
        return backup_module._locked(path)

    monkeypatch.setattr(backup_module, "_locked", lock_after_backup)
    purge(root, keep=2)
    restore(root, tmp_path / "new", 2)
    assert len(content(tmp_path / "new")["default"]) == 1000


@pytest.mark.parametrize("at", range(1, 14))
def test_interrupted_backup_does_not_affect_earlier_or_later_backups(store, root, tmp_path, at, monkeypatch):
    fill(store, 0, 800)
    backup(store, root)
    fill(store, 800, 1200)
    steps = 0

    class SimulatedCrashError(BaseException):
        pass

    def crash_at_step(function):
        def step(*args, **kwargs):
            nonlocal steps
            steps += 1
            if steps >= at:
                raise SimulatedCrashError
            return function(*args, **kwargs)

        return step

    with monkeypatch.context() as patched:
        patched.setattr(os, "fsync", crash_at_step(os.fsync))
        patched.setattr(backup_module.Path, "rename", crash_at_step(Path.rename))
        # A crashed process cannot clean up.
        patched.setattr(backup_module.shutil, "rmtree", lambda *args, **kwargs: None)
        with contextlib.suppress(SimulatedCrashError):
            backup(store, root)
    assert steps >= at  # The simulated crash occurred.
    shutil.rmtree(tmp_path / "store" / backup_module.CHECKPOINT, ignore_errors=True)
    for info in backups(root):
        restore(root, tmp_path / f"check{info.number}", info.number)
        assert content(tmp_path / f"check{info.number}")["users"] == [
            (b"last", b"800" if info.number == 1 else b"1200")
        ]
    info = backup(store, root)
    purge(root, keep=1)
    restore(root, tmp_path / "new")
    assert content(tmp_path / "new")["users"] == [(b"last", b"1200")]


def test_damaged_backup_raises_corruption_error(store, root, tmp_path):
    fill(store, 0, 2000)
    backup(store, root)
    fill(store, 2000, 2100)
    backup(store, root)
    table = root / "tables" / json.loads((root / "1" / "backup.json").read_text())["tables"][0]["file"]
    data = bytearray(table.read_bytes())
    data[100] ^= 1
    table.write_bytes(data)
    with pytest.raises(CorruptionError, match="damaged"):
        restore(root, tmp_path / "new")
    assert names_in(tmp_path) == ["backups", "store"]
    restore(root, tmp_path / "new", verify=False)
    assert not verify(tmp_path / "new").ok
    table.unlink()
    with pytest.raises(CorruptionError, match="missing"):
        restore(root, tmp_path / "newer")
    metadata = root / "2" / "backup.json"
    metadata.write_text(metadata.read_text().replace('"bytes": ', '"bytes": 1'))
    with pytest.raises(CorruptionError, match="backup 2 is damaged"):
        backups(root)
    with pytest.raises(CorruptionError, match="backup 2 is damaged"):
        purge(root, keep=1)
    assert (root / "1").is_dir()  # nothing was removed


def test_missing_backup_non_empty_restore_target_and_held_lock_each_raise_an_error(store, root, tmp_path):
    with pytest.raises(MissingError):
        backups(root)
    with pytest.raises(MissingError):
        restore(root, tmp_path / "new")
    fill(store, 0, 10)
    backup(store, root)
    with pytest.raises(MissingError, match="available backups are 1"):
        restore(root, tmp_path / "new", 2)
    with pytest.raises(ExistsError):
        restore(root, tmp_path / "store")
    (tmp_path / "empty").mkdir()
    restore(root, tmp_path / "empty")
    with backup_module._locked(root), pytest.raises(LockedError, match="another backup or purge is running"):
        backup(store, root)
    backup(store, root)


def test_backup_can_be_restored_into_a_mount_point_that_contains_only_lost_and_found(store, root, tmp_path):
    fill(store, 0, 10)
    backup(store, root)
    with SmallDisk(tmp_path / "volume", 16 << 20) as disk:
        mount_point = disk.path.parent
        disk.path.rename(mount_point / "lost+found")
        restore(root, mount_point)
        assert content(mount_point)["users"] == [(b"last", b"10")]
        assert (mount_point / "lost+found").is_dir()
        with pytest.raises(ExistsError, match="restore into a new or empty directory"):
            restore(root, mount_point)


def test_partly_restored_store_does_not_open_and_restore_can_be_run_again(store, root, tmp_path, monkeypatch):
    fill(store, 0, 10)
    backup(store, root)
    target = tmp_path / "target"
    rename = Path.rename
    crashed: list[Path] = []

    def copy_then_rename(source: Path, destination: Path) -> Path:
        crashed.append(shutil.copytree(target, tmp_path / f"crashed{len(crashed)}"))
        return rename(source, destination)

    with monkeypatch.context() as patched:
        patched.setattr(Path, "rename", copy_then_rename)
        restore(root, target)
    assert crashed
    for path in crashed:
        for action in (open_store, verify, repair):
            with pytest.raises(FormatError, match="interrupted, run the restore again"):
                action(path)
        restore(root, path)
        assert content(path)["users"] == [(b"last", b"10")]


def test_restore_is_refused_while_another_restore_into_the_same_directory_is_running(store, root, tmp_path):
    fill(store, 0, 10)
    backup(store, root)
    refusals = []

    def restore_again(done: int, total: int) -> None:
        with pytest.raises(LockedError, match="wait until it is done") as refusal:
            restore(root, tmp_path / "target")
        refusals.append(refusal)

    restore(root, tmp_path / "target", progress=restore_again)
    assert refusals and content(tmp_path / "target")["users"] == [(b"last", b"10")]


def test_incomplete_or_newer_format_backup_does_not_prevent_restoring_another(store, root, tmp_path, monkeypatch):
    fill(store, 0, 10)
    backup(store, root)
    backup(store, root)
    (root / "2" / "CURRENT").unlink()
    with monkeypatch.context() as later_version:
        later_version.setattr(backup_module, "FORMAT", backup_module.FORMAT + 1)
        backup(store, root)
        restore(root, tmp_path / "by that version")
    with pytest.raises(StoreError, match="later version of fastcore; use that version, or another backup"):
        restore(root, tmp_path / "new")
    with pytest.raises(CorruptionError, match="is missing; restore another backup"):
        restore(root, tmp_path / "new", 2)
    restore(root, tmp_path / "new", 1)
    assert content(tmp_path / "new") == content(tmp_path / "by that version")
