"""What `fastcore kv repair` does to the leaderless keys of a cluster."""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from fastcore import lsm
from tests.kv.support.cluster import KvCluster
from tests.kv.support.damage import contents, failed_start, flip_byte, follow_advice, kv_command
from tests.kv.support.process import KvProcess
from tests.support.waiting import eventually

pytestmark = [pytest.mark.full, pytest.mark.timeout(300)]

SMALL = "limits: {request: 1MB}\n"
WRITE_TO_ALL = "leaderless: [{prefix: 'cart:', kind: register, w: 3}]\n"

Start = Callable[..., KvCluster]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    clusters = []

    def start(settings: str, count: int = 3) -> KvCluster:
        clusters.append(KvCluster(tmp_path, count, SMALL + settings))
        return clusters[-1]

    yield start
    for cluster in clusters:
        cluster.kill()


def call(node: KvProcess, *command: Any) -> Any:
    """Repeat a command while the node refuses it without effect."""

    def attempt() -> list[Any]:
        with node.client() as client, contextlib.suppress(redis.exceptions.ClusterDownError, redis.ConnectionError):
            return [client.execute_command(*command)]
        return []

    return eventually(attempt, f"a reply to {command}", 60)[0]


def count_stored(node: KvProcess) -> int:
    view = node.get("/cluster")
    return next(int(member["leaderless_keys"]) for member in view["nodes"] if member["id"] == view["node"])


def advance_horizons(cluster: KvCluster, key: str) -> None:
    """Delete a new key, and wait until every node has advanced the partition's horizon and dropped the tombstone."""
    before = [count_stored(node) for node in cluster.running]
    call(cluster.running[0], "SET", key, "")
    eventually(lambda: all(count_stored(node) > count for node, count in zip(cluster.running, before, strict=True)))
    call(cluster.running[0], "DEL", key)
    eventually(lambda: [count_stored(node) for node in cluster.running] == before, "the tombstone is dropped", 60)


def write_old_keys(cluster: KvCluster) -> dict[str, str]:
    """Write keys to one partition, and advance its tombstone horizon past them."""
    values = {f"cart:{{part}}{number}": f"value-{number}-" for number in range(3)}
    for key, value in values.items():
        call(cluster.running[0], "SET", key, value)
    eventually(lambda: all(count_stored(node) == len(values) for node in cluster.running))
    advance_horizons(cluster, "cart:{part}deleted")
    return values


def test_repair_with_merge_combines_the_leaderless_keys_of_all_surviving_nodes(start: Start) -> None:
    cluster = start(
        "leaderless: [{prefix: 'one:', kind: register, n: 1}, {prefix: 'count:', kind: counter},"
        " {prefix: 'tags:', kind: set}]\n"
    )
    first, second, third = cluster.nodes.values()
    spread = {f"one:{number}": str(number) for number in range(30)}
    for key, value in spread.items():
        call(first, "SET", key, value, "EX", 3600)
    call(first, "SADD", "tags:kept", "old", "removed")
    call(first, "SADD", "tags:deleted", "old")
    for node in second, third:
        eventually(lambda node=node: call(node, "SCARD", "tags:kept") == 2 and call(node, "EXISTS", "tags:deleted"))
    cluster.stop()
    for node, commands in [
        (first, ["INCRBY count:x 1", "SADD tags:kept new"]),
        (second, ["INCRBY count:x 10", "SREM tags:kept removed", "DEL tags:deleted"]),
    ]:
        node.launch()
        for command in commands:
            call(node, *command.split())
        node.kill()

    before = contents(second.data)
    forced = kv_command(
        "repair", "-c", first.file, "--force-new-cluster", "--merge", second.data, "--merge", third.data
    )
    assert forced.returncode == 0 and contents(second.data) == before, forced.stdout
    assert (first.data / "repair-backup-1/available").is_dir() and not list(first.data.glob("source-*"))
    first.start()
    assert {key: call(first, "GET", key) for key in spread} == spread
    assert 0 < call(first, "TTL", "one:7") <= 3600
    assert call(first, "GET", "count:x") == "11"
    assert call(first, "SMEMBERS", "tags:kept") == {"old", "new"}
    assert not call(first, "EXISTS", "tags:deleted")
    eventually(lambda: count_stored(first) == len(spread) + 2, "the merged tombstone is dropped")


def test_merging_an_outdated_replica_does_not_restore_a_deleted_key_after_tombstone_purge(
    start: Start, tmp_path: Path
) -> None:
    cluster = start(WRITE_TO_ALL)
    first, second, _ = cluster.nodes.values()
    values = write_old_keys(cluster)
    first.stop()
    with lsm.Store(first.data / "available", ballast=False) as store:
        store.checkpoint(tmp_path / "outdated")
    first.start()
    call(second, "DEL", deleted := values.popitem()[0])
    eventually(lambda: all(count_stored(node) == len(values) for node in cluster.running), "no tombstone", 60)
    cluster.stop()
    (first.data / "available").rename(tmp_path / "current")
    (tmp_path / "outdated").rename(first.data / "available")
    assert kv_command("repair", "-c", first.file, "--force-new-cluster", "--merge", second.data).returncode == 0
    first.start()
    assert {key: call(first, "GET", key) for key in (*values, deleted)} == {**values, deleted: None}


def test_key_that_a_damaged_store_lost_is_not_deleted_on_the_other_nodes(start: Start) -> None:
    cluster = start(WRITE_TO_ALL + "replicas: 1\n")
    values = write_old_keys(cluster)
    damaged = cluster.nodes[cluster.nodes[1].get("/cluster")["groups"][1]["leader"]]
    damaged.stop()
    flip_byte(damaged.data / "available", "*.wal", b"value-1-")
    log = failed_start(damaged)
    assert "store repair" not in log, "that command would keep the horizons"
    assert follow_advice(log).returncode == 0
    damaged.start()
    for node in damaged, *cluster.running:
        eventually(lambda node=node: {key: call(node, "GET", key) for key in values} == values, "all keys")


def test_no_leaderless_keys_are_lost_when_a_node_rejoins_with_a_repaired_directory_from_another_cluster(
    start: Start, tmp_path: Path
) -> None:
    cluster = start(WRITE_TO_ALL)
    other_cluster = start(WRITE_TO_ALL)
    values = write_old_keys(cluster)
    misplaced = cluster.nodes[3]
    advance_horizons(other_cluster, "cart:{part}deleted")
    other_cluster.stop()
    misplaced.stop()
    misplaced.data.rename(tmp_path / "lost")
    other_cluster.nodes[3].data.rename(misplaced.data)
    assert kv_command("repair", "-c", misplaced.file, "--replace").returncode == 0
    misplaced.start()
    cluster.wait_until_replicated()
    for node in misplaced, *cluster.running:
        eventually(lambda node=node: {key: call(node, "GET", key) for key in values} == values, "all keys")
