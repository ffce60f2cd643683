"""No replica moves to a node that has no room for it, and the operator is told."""

import contextlib
import itertools
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from redis.crc import key_slot

from fastcore_services.cli.main import main
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support.waiting import eventually

pytestmark = pytest.mark.full

LIMIT = 4_000_000
KEYS = 3800
"""With 1 KB each, they fill three quarters of each node."""
VALUE = "v" * 1000


@pytest.fixture
def cluster(tmp_path: Path, policy: str) -> Iterator[KvCluster]:
    settings = f"limits: {{memory: {LIMIT}, request: 2MB}}\neviction: {{policy: {policy}}}\n"
    cluster = KvCluster(tmp_path, count=4, settings=settings, groups=15)
    try:
        cluster.wait_until_balanced()
        with redis.RedisCluster("127.0.0.1", cluster.nodes[1].port) as client:
            pipeline = client.pipeline()
            for i in range(KEYS):
                pipeline.set(f"key{i}", VALUE)
            pipeline.execute()
        yield cluster
    finally:
        cluster.kill()


def problems(node: KvProcess) -> str:
    return str(node.get("/conditions"))


def run(command: str, node: KvProcess, *arguments: str) -> int:
    return main(["kv", command, "-c", str(node.file), *arguments])


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
def test_lost_replicas_are_rebuilt_only_where_there_is_room(
    cluster: KvCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    first = cluster.nodes[1]
    eventually(lambda: "If any of nodes 1, 2, 3, 4 is lost" in problems(first), "a warning")
    eventually(lambda: run("status", first) == 0, "a healthy cluster")
    assert "Warning: If any of nodes 1, 2, 3, 4 is lost" in capsys.readouterr().out
    assert run("remove", first, "4") == 1
    assert "the other nodes have no room" in capsys.readouterr().err
    assert {node["state"] for node in first.get("/cluster")["nodes"]} == {"up"}

    cluster.nodes[4].kill()
    eventually(lambda: first.get("/cluster")["nodes"][3]["state"] == "down", "node 4 to be down")
    assert run("remove", first, "4") == 1
    assert "the other nodes have no room" in capsys.readouterr().err
    eventually(lambda: all(group["leader"] in (1, 2, 3) for group in first.get("/cluster")["groups"]), "elections")
    first.post("/cluster/nodes/4/fail", None)
    first.wait_for_line("no node has room for")
    assert run("status", first) == 1
    assert "No node has room for" in capsys.readouterr().out
    assert "\nfastcore_kv_replicas_without_room 0" not in first.get("/metrics")
    for i in range(50):
        assert cluster.retry("SET", f"new{i}", VALUE)
    for node in cluster.running:
        with node.client() as client:
            assert client.info()["used_memory"] < 0.9 * LIMIT and client.info()["evicted_keys"] == 0

    for node in cluster.running:
        with node.client() as client:
            client.config_set("maxmemory", 2 * LIMIT)
    eventually(lambda: first.get("/cluster")["nodes"][3]["replicas"] == 0, "the rebuild to resume", 60)
    assert "No node has room for" not in problems(first)
    assert sum("no node has room for" in line for line in first.log) == 1
    assert run("remove", first, "4") == 0


@pytest.mark.parametrize("policy", ["allkeys-lru"])
def test_lost_machine_of_a_full_cache_is_replaced_by_an_equal_one(cluster: KvCluster) -> None:
    first = cluster.nodes[1]
    with redis.RedisCluster("127.0.0.1", first.port) as client:
        pipeline = client.pipeline()
        for i in range(KEYS):
            pipeline.set(f"more{i}", VALUE)
        pipeline.execute()
    eventually(lambda: any(node["bytes"] > 0.9 * LIMIT for node in first.get("/cluster")["nodes"]), "a full node")
    cluster.nodes[4].kill()
    eventually(lambda: first.get("/cluster")["nodes"][3]["state"] == "down", "node 4 to be down")

    new = cluster.join()
    eventually(lambda: [node["state"] for node in first.get("/cluster")["nodes"]].count("up") == 4, "the new node")
    eventually(lambda: new.get("/cluster")["leader"], "a leader of the metadata")
    assert first.get("/cluster")["pending_moves"] == 0
    assert run("remove", first, "4") == 0
    cluster.wait_until_replicated()


def list_holders(cluster: KvCluster, key: str) -> tuple[int, set[int]]:
    """Return the leader and the voters of the key's group."""
    slot = key_slot(key.encode())
    for group in cluster.nodes[1].get("/cluster")["groups"]:
        if group["slots"] and group["slots"][0] <= slot <= group["slots"][1]:
            return group["leader"], set(group["voters"])
    raise AssertionError(f"no group has the slot {slot}")


def used_memory(node: KvProcess) -> int:
    with node.client() as client:
        return int(client.info("memory")["used_memory"])


def test_follower_of_two_growing_groups_stays_near_its_limit(tmp_path: Path) -> None:
    """Each leader holds only one of the two lists, so neither is full when their common follower is."""
    cluster = KvCluster(tmp_path, count=5, settings=f"limits: {{memory: {LIMIT}, request: 2MB}}\n", groups=30)
    try:
        cluster.wait_until_balanced()
        holders = {f"queue{i}": list_holders(cluster, f"queue{i}") for i in range(60)}
        queues = next(
            (one, other)
            for one, other in itertools.combinations(holders, 2)
            if holders[one][0] not in holders[other][1] and holders[other][0] not in holders[one][1]
        )
        with redis.RedisCluster("127.0.0.1", cluster.nodes[1].port) as client:
            for queue in queues:
                with pytest.raises(redis.OutOfMemoryError):
                    for _ in range(2 * LIMIT // len(VALUE)):
                        client.rpush(queue, VALUE)
            assert max(used_memory(node) for node in cluster.running) < 1.5 * LIMIT

            client.delete(queues[0])

            def has_room() -> bool:
                with contextlib.suppress(redis.OutOfMemoryError):
                    return bool(client.rpush(queues[1], VALUE))
                return False

            eventually(has_room, "the follower to report its free memory")
    finally:
        cluster.kill()
