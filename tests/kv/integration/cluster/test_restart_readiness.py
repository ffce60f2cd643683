"""A restarted node gets no leadership, and the cluster is not healthy, until the node has applied its log."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from fastcore_services.cli.main import main
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support.waiting import eventually

pytestmark = pytest.mark.full

ROUNDS = 100
MEMBERS = 50_000
PADDING = "x" * 1_000_000
"""A node applies about this much of a group's log at a time, and responds to its peers in between."""
LAST_KEYS = 100


@pytest.fixture
def cluster(tmp_path: Path, replicated: bool) -> Iterator[KvCluster]:
    """Yield a cluster whose log takes seconds to replay, in few entries. Its last entries create all its keys."""
    cluster = KvCluster(tmp_path, settings="snapshot: {log_size: 1GB}\n", groups=5, replicated=replicated)
    try:
        cluster.wait_until_balanced()
        connect = redis.Redis if replicated else redis.RedisCluster
        with connect("127.0.0.1", cluster.nodes[1].port, socket_timeout=60) as client:
            client.sadd("{one}set", *range(MEMBERS))
            for _ in range(ROUNDS):
                client.execute_command("SORT", "{one}set", "ALPHA", "STORE", "{one}copy")
                client.set("{one}copy", PADDING)
            client.delete("{one}set", "{one}copy")
            for i in range(LAST_KEYS):
                client.set(f"key{i}", "value")
        yield cluster
    finally:
        cluster.kill()


def has_applied(node: KvProcess) -> bool:
    return bool(node.get("/status")["keys"] == LAST_KEYS)


def restart(node: KvProcess, observer: KvProcess) -> None:
    """Restart `node`, and return once the `observer` is connected to it."""
    node.stop()
    eventually(lambda: observer.get("/status")["connected"] == 1, "the connection to close")
    node.launch()
    eventually(lambda: observer.get("/status")["connected"] == 2, "the node to return")


@pytest.mark.parametrize("replicated", [False, True], ids=["sharded", "replicated"])
def test_restarted_node_neither_leads_nor_counts_as_healthy_while_it_replays(cluster: KvCluster) -> None:
    observer = cluster.nodes[1]
    restarted = cluster.nodes[3]
    restart(restarted, observer)

    def is_healthy() -> bool:
        view = observer.get("/cluster")
        leads = any(group["leader"] == 3 for group in view["groups"])
        healthy = main(["kv", "status", "-c", str(observer.file)]) == 0
        if leads or healthy:
            assert has_applied(restarted), f"leads: {leads}, healthy: {healthy}, cluster: {view}"
        return healthy

    eventually(is_healthy, "a healthy cluster", 60)
    cluster.wait_until_balanced()


@pytest.mark.parametrize("replicated", [True], ids=["replicated"])
def test_stopping_leader_passes_over_a_node_that_still_replays(cluster: KvCluster) -> None:
    leader = cluster.leader()
    successor, restarted = cluster.followers()
    restart(restarted, leader)
    eventually(lambda: restarted.get("/cluster")["groups"][1]["leader"], "the restarted node to follow")
    leader.stop()
    assert cluster.leader() is successor or has_applied(restarted)
    assert successor.get("/status")["led_groups"]
