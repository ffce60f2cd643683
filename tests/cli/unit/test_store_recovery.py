"""Incomplete and damaged stores are refused, and the advice in each error works."""

import errno
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest

from fastcore import lsm, wal
from fastcore.disk import Disk, SimDisk
from fastcore_services.cli.main import main
from tests.support.forks import expect_error_in_child
from tests.support.log_damage import flip_bit_in
from tests.toolkit.support.lsm_stores import SMALL

FLUSHED = {b"flushed%04d" % i: b"f" * 100 for i in range(300)}
LOGGED = {b"logged%04d" % i: b"l" * 1000 for i in range(200)}
OPTIONS = {"segment_bytes": 65536, "memtable_bytes": 1 << 20}


def command(*words: object) -> int:
    return main(["store", *map(str, words)])


def read(path: Path) -> dict[bytes, bytes]:
    with lsm.Store(path, **OPTIONS) as store:
        return dict(store.keyspace("users", create=False).scan())


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """A store with a table, and with four log segments that are all needed."""
    with lsm.Store(tmp_path / "my store", **OPTIONS) as store:
        users = store.keyspace("users")
        for key, value in FLUSHED.items():
            users.put(key, value)
        users.flush()
        for key, value in LOGGED.items():
            users.put(key, value)
    assert len(list((tmp_path / "my store").glob("*.wal"))) == 4
    return tmp_path / "my store"


def refuse_then_repair(path: Path, reported: str) -> dict[bytes, bytes]:
    """Check that the store is refused, follow the advice, and return what was recovered."""
    for create in (True, False):
        with pytest.raises(lsm.CorruptionError, match="run `fastcore store repair` on this directory") as refused:
            lsm.Store(path, create_if_missing=create, **OPTIONS)
        assert re.search(reported, str(refused.value))
    assert command("verify", path) == 1
    assert command("repair", path) in (0, 1)
    assert command("verify", path) == 0
    return read(path)


@pytest.mark.parametrize("index", [0, 1, 3], ids=["first", "middle", "last"])
def test_store_with_a_missing_wal_segment_fails_to_open_and_can_be_repaired(path: Path, index: int) -> None:
    segment = sorted(path.glob("*.wal"))[index]
    content = segment.read_bytes()
    segment.unlink()
    kept = {key: value for key, value in LOGGED.items() if key not in content}
    assert refuse_then_repair(path, rf"is missing \({segment.name}\)") == FLUSHED | kept


@pytest.mark.parametrize("patterns", [["*.wal"], ["*wal*", "*.tmp"]], ids=["segments", "all_log_files"])
def test_store_with_a_missing_wal_fails_to_open_and_can_be_repaired(path: Path, patterns: list[str]) -> None:
    for file in [file for pattern in patterns for file in path.glob(pattern)]:
        file.unlink()
    assert refuse_then_repair(path, "the write-ahead log is missing") == FLUSHED


def test_store_without_tables_fails_to_open_if_its_wal_is_missing(tmp_path: Path) -> None:
    with lsm.Store(tmp_path, **OPTIONS) as store:
        store.keyspace("users").put(b"k", b"v")
    for file in [*tmp_path.glob("*wal*"), *tmp_path.glob("*.tmp")]:
        file.unlink()
    assert refuse_then_repair(tmp_path, "the write-ahead log is missing") == {}


@pytest.mark.parametrize("pattern", ["CURRENT", "MANIFEST-*", "*.tbl"])
def test_store_with_missing_metadata_or_table_fails_to_open_and_can_be_repaired(path: Path, pattern: str) -> None:
    (file,) = path.glob(pattern)
    file.unlink()
    assert refuse_then_repair(path, file.name) == FLUSHED | LOGGED  # The log still has the table's keys.


@pytest.mark.parametrize("blocks", [0, 1])
def test_repair_reports_loss_of_table_truncated_between_blocks(blocks: int, tmp_path: Path) -> None:
    with lsm.Store(tmp_path, **OPTIONS) as store:
        for key, value in LOGGED.items():
            store.put(key, value)
        store.checkpoint(tmp_path / "without log")
    (table,) = (tmp_path / "without log").glob("*.tbl")
    data = bytearray(table.read_bytes())
    data[6000] ^= 1
    table.write_bytes(data)
    second_block = lsm.verify(table.parent).problems[0].offset
    table.write_bytes(data[: blocks * second_block])
    (loss,) = lsm.repair(table.parent).losses
    assert (loss.file, loss.offset, loss.last) == (table.name, blocks * second_block, max(LOGGED))


def test_store_with_a_truncated_manifest_fails_to_open_and_can_be_repaired(tmp_path: Path) -> None:
    with lsm.Store(tmp_path, **OPTIONS) as store:
        (manifest,) = tmp_path.glob("MANIFEST-*")
        before = manifest.read_bytes()
        store.keyspace("users").put(b"k", b"v")
    manifest.write_bytes(before)
    assert refuse_then_repair(tmp_path, "the end of the manifest is missing") == {b"k": b"v"}


def test_truncated_manifest_does_not_bring_back_a_dropped_keyspace(tmp_path: Path) -> None:
    with lsm.Store(tmp_path, **OPTIONS) as store:
        store.keyspace("users").put(b"k", b"v")
        store.keyspace("dropped").put(b"k", b"v")
        (manifest,) = tmp_path.glob("MANIFEST-*")
        before = manifest.read_bytes()
        store.drop_keyspace("dropped")
    manifest.write_bytes(before)
    assert refuse_then_repair(tmp_path, "the end of the manifest is missing") == {b"k": b"v"}
    with lsm.Store(tmp_path, **OPTIONS) as store:
        assert store.keyspaces() == ["default", "users"]


@pytest.mark.parametrize("damage", ["flipped", "zeroed", "shortened"])
def test_damaged_last_record_after_clean_stop_is_reported_as_corruption(path: Path, damage: str) -> None:
    last = max(LOGGED)
    segment = max(path.glob("*.wal"))
    content = segment.read_bytes()
    if damage == "flipped":
        flip_bit_in(path, last)
    else:
        cut = content[: content.index(last) - 31]  # The record's header and the batch's header precede the key.
        segment.write_bytes(cut.ljust(len(content), b"\0") if damage == "zeroed" else cut)
    recovered = refuse_then_repair(path, f"{segment.name}, offset")
    assert recovered == {key: value for key, value in (FLUSHED | LOGGED).items() if key != last}


def test_truncation_of_a_torn_wal_tail_after_a_crash_is_logged_and_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with lsm.Store(tmp_path / "open", ballast=False, **OPTIONS) as store:
        store.put(b"first", b"1", sync=True)
        offset = store.stats().log.end
        store.put(b"second", b"2", sync=True)
        size = store.stats().log.end - offset
        crashed = shutil.copytree(tmp_path / "open", tmp_path / "crashed", ignore=shutil.ignore_patterns("*.tmp"))
    segment = flip_bit_in(crashed, b"second")
    with lsm.Store(crashed, **OPTIONS) as store:
        report = store.stats().log
        assert list(store.scan()) == [(b"first", b"1")]
    assert (report.torn_file, report.torn_offset, report.torn_bytes) == (segment.name, offset, size)
    lsm.Store(crashed, **OPTIONS).close()
    (warning,) = caplog.messages
    assert f"discarded {size} bytes" in warning and f"at byte {offset} of {segment}" in warning


def test_wal_with_a_missing_segment_opens_with_salvage_or_after_the_segment_is_restored(tmp_path: Path) -> None:
    with wal.Log(tmp_path / "log", segment_bytes=4096) as log:
        log.append_many([b"%d" % i * 1000 for i in range(7)])
    segment = max((tmp_path / "log").glob("*.wal"))
    segment.rename(tmp_path / "removed")
    with pytest.raises(wal.CorruptionError, match=r"put the original file back, or .* salvage=True") as refused:
        wal.Log(tmp_path / "log", segment_bytes=4096)
    assert refused.value.file == segment.name

    with wal.Log(tmp_path / "new", segment_bytes=4096) as new, wal.Log(tmp_path / "log", salvage=True) as old:
        with pytest.raises(wal.CorruptionError):
            for record in old.read_from():
                new.append(record.data, sync=True)
        assert len(list(new.read_from())) == 6

    (tmp_path / "removed").rename(segment)
    with wal.Log(tmp_path / "log", segment_bytes=4096) as log:
        assert len(list(log.read_from())) == 7


def test_restore_and_repair_commands_suggested_by_verify_both_work(
    path: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert command("backup", path, tmp_path / "backups") == 0
    min(path.glob("*.tbl")).unlink()
    capsys.readouterr()
    assert command("verify", f"{path}/") == 1
    restore, repair = (line.split(":", 1)[1] for line in capsys.readouterr().out.splitlines()[-2:])

    restore = restore.replace("BACKUPS", "backups").replace("NEW_DIR", "restored")
    script = (
        f'fastcore() {{ {shlex.quote(sys.executable)} -m fastcore_services.cli.main "$@"; }}; {restore} && {repair}'
    )
    subprocess.run(["bash", "-c", script], cwd=tmp_path, capture_output=True)
    assert read(tmp_path / "restored") == FLUSHED | LOGGED
    assert read(path).items() >= LOGGED.items()
    assert not lsm.verify(tmp_path / "my store.before").ok
    shutil.rmtree(path / "lost", ignore_errors=True)
    assert lsm.verify(path).ok


def test_remedies_suggested_in_the_errors_for_damaged_backups_lead_to_a_successful_restore(
    path: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    backups = tmp_path / "backups"
    for number in (1, 2, 3):
        with lsm.Store(path, **OPTIONS) as store:
            store.keyspace("users").put(b"backup", b"%d" % number)
            store.backup(backups)

    (backups / "3" / "backup.json").write_text("{")
    assert command("backup", "--list", backups) == 1
    advice = re.search("delete the directory (.*), and use another backup", capsys.readouterr().err)
    assert advice
    shutil.rmtree(advice[1])
    assert command("restore", backups, tmp_path / "second") == 0 and read(tmp_path / "second")[b"backup"] == b"2"

    next((backups / "2").glob("MANIFEST-*")).write_bytes(b"damaged")
    assert command("restore", backups, tmp_path / "new") == 1
    assert "restore another backup, or restore this one with --no-verify" in capsys.readouterr().err
    assert command("restore", backups, tmp_path / "first", "--number", 1) == 0
    assert read(tmp_path / "first")[b"backup"] == b"1"
    assert command("restore", backups, tmp_path / "new", "--no-verify") == 0
    assert command("repair", tmp_path / "new") in (0, 1)
    assert read(tmp_path / "new")[b"backup"] == b"2"


def test_verify_command_on_a_store_in_use_fails_and_suggests_remedies_that_work(
    path: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with lsm.Store(path, **OPTIONS) as store:
        assert command("verify", path) == 2
        assert "stop the program that has it open, or let it call Store.verify()" in capsys.readouterr().err
        assert store.verify().ok and store.backup(tmp_path / "backups").number == 1
        store.checkpoint(tmp_path / "checkpoint")
    assert command("verify", path) == 0


def test_errors_for_a_store_that_is_missing_locked_closed_or_already_exists_suggest_a_working_fix(
    tmp_path: Path,
) -> None:
    with pytest.raises(lsm.MissingError, match="open it with create_if_missing=True"):
        lsm.Store(tmp_path, create_if_missing=False, **OPTIONS)
    with lsm.Store(tmp_path, create_if_missing=True, **OPTIONS) as store:
        store.put(b"k", b"v")
        with pytest.raises(lsm.LockedError, match="close it in the process that has it open"):
            lsm.Store(tmp_path, **OPTIONS)
    with pytest.raises(lsm.ClosedError, match="open it again"):
        store.get(b"k")
    with pytest.raises(lsm.ExistsError, match="open it with error_if_exists=False"):
        lsm.Store(tmp_path, error_if_exists=True, **OPTIONS)
    with lsm.Store(tmp_path, error_if_exists=False, **OPTIONS) as store:
        assert store.get(b"k") == b"v"


@pytest.mark.parametrize("module", [lsm, wal], ids=["store", "log"])
def test_forked_child_can_open_the_directory_after_the_parent_closed_it(module: ModuleType, tmp_path: Path) -> None:
    open_directory = lsm.Store if module is lsm else wal.Log
    inherited = open_directory(tmp_path, segment_bytes=65536)
    reader, writer = os.pipe()
    if (pid := os.fork()) == 0:
        status = 1
        try:
            os.close(writer)
            with pytest.raises(module.ForkedError, match="close it in the parent process and then open it again"):
                inherited.sync()
            os.read(reader, 1)
            open_directory(tmp_path, segment_bytes=65536).close()
            status = 0
        finally:
            os._exit(status)
    try:
        inherited.close()
        open_directory(tmp_path, segment_bytes=65536).close()
    finally:
        os.close(reader)
        os.close(writer)
        wait_status = os.waitpid(pid, 0)[1]
    assert wait_status == 0


def test_forked_child_does_not_release_the_parents_lock(tmp_path: Path) -> None:
    with Disk(tmp_path) as disk, disk.lock("LOCK") as lock:
        assert expect_error_in_child(lambda: (lock.close(), disk.lock("LOCK")), BlockingIOError) == 0


def test_store_made_read_only_by_a_disk_error_is_writable_after_fixing_the_disk_and_reopening() -> None:
    disk = SimDisk(1)
    store = lsm.Store(disk, **SMALL)
    store.put(b"durable", b"1", sync=True)
    disk.faults(write_fail=1.0)
    with pytest.raises(lsm.ReadOnlyError, match="close it, fix the disk and reopen it"):
        store.put(b"refused", b"2")
    with pytest.raises(lsm.ReadOnlyError):
        store.close()
    disk.faults()
    with lsm.Store(disk, **SMALL) as store:
        store.put(b"later", b"3")
        assert store.get(b"durable") == b"1"


def test_store_opens_on_full_disk_and_recovers_when_space_is_freed() -> None:
    """The log holds more than the memtables may, and there is no space for a table or a manifest."""
    disk = SimDisk(1)
    store = lsm.Store(disk, **OPTIONS)
    for key, value in LOGGED.items():
        store.put(key, value, sync=True)
    disk.crash()
    disk.faults(capacity=1)
    store = lsm.Store(disk, memtables_max=2, **SMALL)
    assert dict(store.scan()) == LOGGED
    with pytest.raises(lsm.DiskFullError, match="free some disk space and try again"):
        store.flush()
    disk.faults()
    store.flush()
    store.put(b"new", b"1")
    store.close()
    with lsm.Store(disk, **SMALL) as store:
        assert dict(store.scan()) == LOGGED | {b"new": b"1"}


def test_repair_on_full_disk_succeeds_after_freeing_space() -> None:
    disk = SimDisk(1)
    with lsm.Store(disk, **SMALL) as store:
        store.put(b"k", b"v")
    disk.remove(next(name for name in disk.list() if name.startswith("MANIFEST")))
    disk.faults(capacity=1)
    with pytest.raises(lsm.DiskFullError) as refused:
        lsm.repair(disk)
    assert refused.value.errno == errno.ENOSPC
    disk.faults()
    lsm.repair(disk)
    with lsm.Store(disk, **SMALL) as store:
        assert store.get(b"k") == b"v"
