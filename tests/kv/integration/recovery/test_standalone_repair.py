"""`fastcore kv repair` on a standalone node. The tests run the commands that a failed start prints."""

import contextlib
import itertools
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from fastcore import lsm
from fastcore._internal.kvserver import Node
from fastcore_services.kv.repair.directory import PENDING, RepairError
from fastcore_services.kv.repair.procedures import Options, repair
from fastcore_services.kv.repair.replay import UNAPPLIABLE_MAX
from tests.kv.support import damage
from tests.kv.support.cluster import sharded_node
from tests.kv.support.damage import contents, failed_start, flip_byte, follow_advice, kv_command
from tests.kv.support.process import KvProcess
from tests.support.waiting import eventually

SETTINGS = "limits: {request: 128KB}\nsnapshot: {log_size: 1GB}\n"
KEYS = {f"key{number}" for number in range(20)}
FILLER = "f" * 100_000


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    """A stopped node with keys 0 to 9 in a snapshot, and keys 10 to 19 only in the log."""
    node = KvProcess(tmp_path_factory.mktemp("kv"), SETTINGS)
    with node.client() as client:
        for number in range(20):
            client.set(f"key{number}", f"value-{number}-")
            if number == 9:
                damage.take_snapshot(node, b"value-9-")
    node.stop()
    shutil.copytree(node.data, node.data.with_name("pristine"))
    yield node
    node.kill()


@pytest.fixture
def node(original: KvProcess) -> Iterator[KvProcess]:
    shutil.rmtree(original.data)
    shutil.copytree(original.data.with_name("pristine"), original.data)
    yield original
    original.kill()


def keys_after_start(node: KvProcess) -> set[Any]:
    """Start the node, and check that it keeps a new write across a crash."""
    node.start()
    with node.client() as client:
        client.set("probe", FILLER)
    node.kill()
    node.start()
    with node.client() as client:
        assert client.delete("probe") == 1
        return set(client.keys("key*"))


def run_repair(path: Path, **options: Any) -> str:
    lines: list[str] = []
    repair(path, Options(**options), lines.append)
    return "\n".join(lines)


def count_keys(path: Path) -> int:
    return Node(path, request_bytes=128 << 10, segment_bytes=1 << 20).stats()["keys"]


def remove(path: Path, pattern: str) -> None:
    for file in path.glob(pattern):
        file.unlink()


def append_entry(path: Path, *commands: bytes) -> int:
    encoded = (
        bytes([len(words)]) + b"".join(bytes([len(w)]) + w for w in words) for words in map(bytes.split, commands)
    )
    with damage.open_log(path) as log:
        return log.append(bytes(16) + b"".join(encoded), sync=True)


def test_repair_command_printed_for_a_damaged_log_recovers_all_undamaged_writes(node: KvProcess) -> None:
    segment = flip_byte(node.data, "*.wal", b"value-15-")
    log = failed_start(node)
    before = contents(node.data)
    repaired = follow_advice(log)
    assert repaired.returncode == 0 and f"problem: {segment.name}, byte " in repaired.stdout, repaired.stdout
    backup = contents(node.data / "repair-backup-1")
    assert backup == {name: crc for name, crc in before.items() if not name.endswith((".tmp", ".lock", ".gitignore"))}
    assert keys_after_start(node) == KEYS - {"key15"}


DAMAGE: dict[str, tuple[Callable[[Path], object], int]] = {
    "log-before-snapshot": (lambda path: flip_byte(path, "*.wal", b"value-3-"), 20),
    "last-record": (lambda path: flip_byte(path, "*.wal", b"value-19-"), 19),
    "segment-header": (lambda path: flip_byte(path, "*.wal", b"f"), 20),
    "short-segment": (lambda path: os.truncate(next(path.glob("*.wal")), 60_000), 20),
    "missing-log": (lambda path: remove(path, "*.wal"), 10),
    "missing-log-and-state": (lambda path: (remove(path, "*.wal"), remove(path, "wal.state")), 10),
    "log-state": (lambda path: (path / "wal.state").write_bytes(b"x" * 1024), 20),
    "snapshot": (lambda path: flip_byte(path, "*.copy", b"value-3-"), 20),
    "snapshot-header": (lambda path: flip_byte(path, "*.copy", b"fckv"), 20),
    "empty-snapshot": (lambda path: os.truncate(next(path.glob("*.copy")), 0), 20),
    "missing-snapshot": (lambda path: remove(path, "*.copy"), 20),
    "node-file": (lambda path: (path / "node").write_bytes(b"12"), 20),
    "unknown-command": (lambda path: append_entry(path, b"SET partial 1", b"NOSUCH key"), 20),
}


@pytest.mark.sampled
@pytest.mark.parametrize("kind", DAMAGE)
def test_damaged_data_directory_opens_again_after_repair(node: KvProcess, kind: str) -> None:
    cause, remaining = DAMAGE[kind]
    cause(node.data)
    with pytest.raises(OSError, match="Errno 84"):  # EILSEQ makes the service print the command.
        count_keys(node.data)
    before = contents(node.data)
    assert "problem: " in run_repair(node.data, dry_run=True)
    assert contents(node.data) == before
    assert "Done." in run_repair(node.data)
    assert run_repair(node.data) == "Nothing to repair."
    assert count_keys(node.data) == remaining


@pytest.mark.full
def test_repair_keeps_keys_in_their_databases(node: KvProcess) -> None:
    node.start()
    with node.client(db=3) as client:
        client.set("saved", "in the snapshot")
        damage.take_snapshot(node, b"in the snapshot")
        client.set("lost", "damaged record")
        client.set("logged", 1)
        client.swapdb(3, 4)
    node.stop()
    flip_byte(node.data, "*.wal", b"damaged record")
    assert "Done." in run_repair(node.data)
    assert keys_after_start(node) == KEYS
    with node.client(db=4) as client:
        assert set(client.keys()) == {"saved", "logged"}


def test_repair_with_truncate_keeps_only_the_writes_before_the_damage(node: KvProcess) -> None:
    flip_byte(node.data, "*.wal", b"value-15-")
    assert "LOST: all writes after" in run_repair(node.data, truncate=True)
    assert count_keys(node.data) == 15


def test_repair_reports_an_unknown_command_and_keeps_later_log_entries(node: KvProcess) -> None:
    position = append_entry(node.data, b"SET partial secret", b"NOSUCH key")
    append_entry(node.data, b"SET later 1")
    with pytest.raises(OSError, match=f"entry at position {position}"):
        count_keys(node.data)
    report = run_repair(node.data)
    assert f"entry at position {position} cannot be applied" in report and "SET partial, NOSUCH key" in report
    assert "secret" not in report and count_keys(node.data) == 21


def test_repair_can_be_rerun_after_it_failed_while_replaying_the_log(node: KvProcess) -> None:
    flip_byte(node.data, "*.wal", b"value-15-")
    damage.fail_second_replay(node.data, b"value-16-")
    assert "Done." in run_repair(node.data)
    assert count_keys(node.data) == 19


@pytest.mark.full
def test_repair_that_runs_out_of_memory_fails_without_discarding_log_entries(
    node: KvProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    flip_byte(node.data, "*.copy", b"value-3-")
    with damage.open_log(node.data) as log:
        for number in range(UNAPPLIABLE_MAX + 1):
            log.append(bytes(16) + b"\3\3SET\3%03d\5large" % number)
    before = contents(node.data)
    with monkeypatch.context() as patch, pytest.raises(RepairError, match=r"more than 100 .* enough free memory"):
        damage.kill_replay_at(patch, b"large")
        run_repair(node.data)
    assert contents(node.data) == before
    assert "LOST" not in run_repair(node.data)
    assert count_keys(node.data) == len(KEYS) + UNAPPLIABLE_MAX + 1


@pytest.mark.full
def test_repair_can_be_interrupted_at_any_step(
    node: KvProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    flip_byte(node.data, "*.wal", b"value-15-")
    remove(node.data, "*.tmp")
    [segment] = node.data.glob("*.wal")
    os.truncate(segment, 8192)
    before = contents(node.data)
    pending = 0
    del before["wal.lock"], before[".gitignore"]
    for step in itertools.count():
        path = shutil.copytree(node.data, tmp_path / str(step))
        calls = itertools.count()

        def interrupting(function: Any, step: int = step, calls: Iterator[int] = calls) -> Any:
            def call(*arguments: Any, **options: Any) -> Any:
                if next(calls) >= step:
                    raise KeyboardInterrupt
                return function(*arguments, **options)

            return call

        with monkeypatch.context() as patch, contextlib.suppress(KeyboardInterrupt):
            for name in "rename", "unlink", "mkdir", "rmdir":
                patch.setattr(os, name, interrupting(getattr(os, name)))
            run_repair(path)
            break
        pending += (path / PENDING).exists()
        run_repair(path)
        assert run_repair(path) == "Nothing to repair."
        assert contents(path / "repair-backup-1") == before and count_keys(path) == 19
        shutil.rmtree(path)
    assert pending > 5


def test_repair_refuses_and_leaves_unchanged_a_non_kv_directory_or_data_from_an_incompatible_version(
    node: KvProcess, tmp_path: Path
) -> None:
    with lsm.Store(tmp_path / "store") as store:
        store.put(b"key", b"value")
    (tmp_path / "empty").mkdir()
    newer_log = shutil.copytree(node.data, tmp_path / "newer-log")
    with damage.open_log(newer_log) as log:
        log.append(b"a record of an unknown type", 77, sync=True)
    old_scripts = shutil.copytree(node.data, tmp_path / "old-scripts")
    append_entry(old_scripts, b"EVAL return(1) 0")
    [snapshot] = node.data.glob("*.copy")
    snapshot.write_bytes(snapshot.read_bytes().replace(b"fckvcop3", b"fckvcop9"))
    for path in tmp_path / "store", tmp_path / "empty", newer_log, old_scripts, node.data:
        before = contents(path)
        with pytest.raises(RepairError, match=r"not the data directory|another version"):
            run_repair(path)
        assert contents(path) == before


@pytest.mark.full
def test_repair_refuses_a_running_node_and_an_interrupted_repair_blocks_startup(node: KvProcess) -> None:
    node.start()
    refused = kv_command("repair", "-c", node.file)
    assert refused.returncode == 1 and "stop the node first" in refused.stdout
    node.stop()
    (node.data / PENDING).mkdir()
    assert "Completed an interrupted repair" in follow_advice(failed_start(node)).stdout
    assert keys_after_start(node) == KEYS


@pytest.mark.full
def test_intact_blocks_of_a_damaged_snapshot_are_recovered(node: KvProcess) -> None:
    node.start()
    items = [f"item-{number:030}" for number in range(30_000)]
    with node.client() as client:
        for start in range(0, len(items), 2000):
            client.rpush("list", *items[start : start + 2000])
        for number in range(200):
            client.set(f"key-large{number}", FILLER)
        client.set("last", "the last value")
        damage.take_snapshot(node, b"the last value")
        eventually(lambda: not (node.data / f"{0:016x}.wal").exists(), "the log is compacted")
        client.set("key-in-log", 1)
    node.stop()
    flip_byte(node.data, "*.copy", items[15_000].encode())
    repaired = follow_advice(failed_start(node))
    assert "LOST: the keys in" in repaired.stdout
    keys = keys_after_start(node)
    assert len(keys) > 200 and "key-in-log" in keys
    with node.client() as client:
        assert not client.exists("list"), "a list without its middle must not reappear"


@pytest.mark.full
def test_repair_reports_and_skips_a_log_entry_that_crashes_the_server(
    node: KvProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    damage.preload_poison(tmp_path, monkeypatch)
    node.start()
    with node.client() as client, pytest.raises(redis.ConnectionError):
        client.set("key-poison", damage.POISON)
    log = damage.log_after_exit(node)
    assert "crashed or hung twice while applying the log entry at position" in log
    assert "it crashes the process (SIGSEGV). Its commands: SET key-poison" in follow_advice(log).stdout
    assert keys_after_start(node) == KEYS


@pytest.mark.full
def test_repair_reports_and_skips_a_log_entry_that_hangs_startup(
    node: KvProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.start()
    with node.client() as client:
        client.set("key-poison", damage.POISON)
        client.set("key-later", 1)
    node.stop()
    damage.preload_poison(tmp_path, monkeypatch, "hang")
    node.launch()
    node.wait_for_line("still applying the log entry at")
    node.kill()
    command = "".join(node.log).replace(f"{node.data}`", f"{node.data} --entry-timeout 1`")
    assert "did not finish within 1 s" in follow_advice(command).stdout
    assert keys_after_start(node) == KEYS | {"key-later"}


@pytest.mark.full
def test_repair_command_suggested_in_the_error_fixes_a_damaged_leaderless_store(tmp_path: Path) -> None:
    node = sharded_node(tmp_path, SETTINGS + "leaderless: [{prefix: 'cart:', kind: register}]\n")
    try:
        with node.client() as client:
            for number in range(3):
                client.set(f"cart:{number}", f"value-{number}-")
        node.kill()
        flip_byte(node.data / "available", "*.wal", b"value-1-")
        assert "problem: available/" in follow_advice(failed_start(node)).stdout
        node.start()
        with node.client() as client:
            assert [client.get(f"cart:{number}") for number in range(3)] == ["value-0-", None, "value-2-"]

        node.kill()
        for file in (node.data / "available").iterdir():
            if file.name != "LOCK":
                file.unlink()
        assert "leaderless keys (available/) is missing" in failed_start(node)
        assert "leaderless keys is missing" in kv_command("repair", "--data", node.data).stdout
        node.start()
    finally:
        node.kill()
