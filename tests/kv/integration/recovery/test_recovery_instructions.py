"""Follows the instructions about data directories, backups, disks and limits in the documentation and in messages."""

import contextlib
import re
import resource
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from fastcore_services.cli.main import main
from tests.kv.support.cluster import sharded_node, single_node_cluster
from tests.kv.support.damage import contents, failed_start, flip_byte, kv_command
from tests.kv.support.process import KvProcess
from tests.support.ports import free_ports
from tests.support.small_disk import SmallDisk
from tests.support.waiting import eventually

pytestmark = pytest.mark.full

SMALL = "limits: {request: 128KB}\n"
SECRET = "peer_secret: a secret of all nodes\n"
COUNTERS = "leaderless: [{prefix: 'cart:', kind: counter}]\n"
FILLER = "f" * 60_000

Make = Callable[..., KvProcess]


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Make]:
    nodes = []

    def make(settings: str = SMALL, sharded: bool = False, **options: Any) -> KvProcess:
        nodes.append((sharded_node if sharded else KvProcess)(tmp_path, settings, **options))
        return nodes[-1]

    yield make
    for node in nodes:
        node.kill()


def kv(*arguments: object) -> int:
    return main(["kv", *map(str, arguments)])


def new_cluster_settings(data: Path) -> str:
    return single_node_cluster(data, free_ports(1)[0]) + SECRET + SMALL


def wait_for_advice(node: KvProcess, problem: str, advice: str) -> None:
    eventually(
        lambda: any(
            problem in condition["summary"] and advice in condition["advice"] for condition in node.get("/conditions")
        ),
        problem,
        60,
    )


def test_switching_between_standalone_and_cluster_mode_requires_backup_and_restore(make: Make, tmp_path: Path) -> None:
    standalone = make()
    with standalone.client() as client:
        client.set("key", "kept")
    standalone.stop()
    settings = new_cluster_settings(tmp_path / "new")
    mistaken = make(settings, data=standalone.data, start=False)
    before = contents(standalone.data)
    log = failed_start(mistaken)
    repaired = kv_command("repair", "-c", mistaken.file)
    assert "start it without `peers` and `join`" in log and "kv repair" not in log
    assert repaired.returncode == 1 and "belongs to a standalone node" in repaired.stdout
    assert contents(standalone.data) == before

    standalone.start()
    assert kv("backup", tmp_path / "first", "--port", standalone.port) == 0
    member = make(settings, data=tmp_path / "new")
    assert kv("restore", tmp_path / "first", "--port", member.port) == 0
    member.stop()

    assert "start it with its cluster settings" in failed_start(make(data=member.data, start=False))
    member.start()
    assert kv("backup", tmp_path / "second", "--port", member.port) == 0
    last = make()
    assert kv("restore", tmp_path / "second", "--port", last.port) == 0
    with last.client() as client:
        assert client.get("key") == "kept"


def test_interrupted_restore_can_be_run_again(make: Make, tmp_path: Path, capsys: Any) -> None:
    source = make(SMALL + COUNTERS, sharded=True)
    backup = tmp_path / "backup"
    with source.client() as client:
        for number in range(50):
            client.set(f"key{number}", FILLER)
        client.incrby("cart:1", 5)
    assert kv("backup", backup, "--port", source.port) == 0

    target = make(SMALL.replace("}", ", memory: 1MB}"), sharded=True)
    assert kv("restore", backup, "--port", target.port) == 1
    [setting] = re.findall("give each node (.*) under `leaderless`", capsys.readouterr().err)
    target.stop()
    target.file.write_text(target.file.read_text() + f"leaderless: [{setting}]\n")
    target.start()
    assert kv("restore", backup, "--port", target.port) == 1, "the memory limit interrupts it"
    wait_for_advice(target, "from limits.memory", "Raise the limit")
    target.stop()
    target.file.write_text(target.file.read_text().replace(", memory: 1MB", ", memory: 100MB"))
    target.start()
    with target.client() as client:
        assert 0 < client.dbsize() < 50
        assert kv("restore", backup, "--port", target.port) == 0
        assert client.dbsize() == 50 and client.get("cart:1") == "5"


def test_standalone_node_with_a_failed_disk_keeps_acknowledged_writes_after_a_restart(make: Make) -> None:
    node = make()
    with node.client() as client:
        client.set("key", "kept")
        [worker] = re.findall(r"Booting worker with pid: (\d+)", "".join(node.log))
        resource.prlimit(int(worker), resource.RLIMIT_FSIZE, (1, 1))
        with pytest.raises(redis.RedisError):
            client.set("other", "refused")
    wait_for_advice(node, "The disk failed", "restart the node")
    node.kill()
    node.start()
    with node.client() as client:
        assert client.get("key") == "kept" and client.set("other", "accepted")


def test_snapshot_and_repair_fail_on_a_full_disk_and_succeed_once_space_is_freed(make: Make, tmp_path: Path) -> None:
    with SmallDisk(tmp_path / "disk", 128 << 20) as disk:
        node = make(data=disk.path)
        try:
            with node.client() as client:
                client.mset({"key": "kept", "filler": FILLER})
                client.set("lost", "this record gets damaged")
                eventually((disk.path / "spare.tmp").exists, "the log's reserve")
                disk.fill()
                with pytest.raises(redis.ResponseError, match="cannot write the snapshot"):
                    client.save()
                disk.fill()  # The node may have freed some space since.
                assert "No space left" in kv_command("backup", tmp_path / "backup", "--port", node.port).stdout
                wait_for_advice(node, "last snapshot failed", "no space")
                disk.free()
                client.save()
                eventually(lambda: not node.get("/conditions"))
            node.stop()

            flip_byte(disk.path, "*.copy", b"this record")
            disk.fill()
            refused = kv_command("repair", "-c", node.file)
            assert refused.returncode == 1 and "Remove the cause and run the repair again" in refused.stdout
            disk.free()
            assert kv("repair", "-c", node.file) == 0
            node.start()
            with node.client() as client:
                assert client.get("key") == "kept"
        finally:
            node.kill()


def test_idle_timeout_frees_a_connection_at_the_client_limit(make: Make) -> None:
    node = make(SMALL.replace("}", ", clients: 1}") + "timeouts: {idle: 2s}\n")

    def is_served() -> bool:
        with node.client() as client, contextlib.suppress(redis.RedisError):
            return bool(client.ping())
        return False

    with node.client() as idle:
        idle.ping()
        eventually(is_served, "another client to be accepted")
