"""A rolling restart, a join and a drain of a sharded cluster give stock clients no error and no long wait."""

from collections.abc import Callable
from pathlib import Path

import pytest

from fastcore_services.cli.main import main
from tests.kv.support.cluster import KvCluster
from tests.kv.support.cluster_traffic import list_python_and_node_programs, steady_cluster_traffic
from tests.kv.support.process import KvProcess
from tests.support.chaos_report import Report
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(400)

GROUPS = 64
LONGEST_WAIT_SECONDS = 1.0


def wait_until_healthy(node: KvProcess) -> None:
    eventually(lambda: main(["kv", "status", "-c", str(node.file)]) == 0, "a healthy cluster", 90)


def restart_each_node(cluster: KvCluster) -> None:
    """Follow docs/kv/operations.md."""
    for node in cluster.nodes.values():
        wait_until_healthy(node)
        node.stop()
        node.start()
        wait_until_healthy(node)


def add_node(cluster: KvCluster) -> None:
    node = cluster.join()
    eventually(lambda: node.get("/status")["led_groups"], "the new node to lead", 90)
    cluster.wait_until_replicated()


def remove_node(cluster: KvCluster) -> None:
    assert main(["kv", "remove", "-c", str(cluster.nodes[1].file), "2"]) == 0
    cluster.nodes.pop(2).stop()


@pytest.mark.parametrize(
    ("event", "count"), [(restart_each_node, 3), (restart_each_node, 5), (add_node, 3), (remove_node, 4)]
)
def test_stock_clients_see_no_error_and_no_long_wait(
    event: Callable[[KvCluster], None], count: int, tmp_path: Path, report: Report
) -> None:
    cluster = KvCluster(tmp_path, count, groups=GROUPS, small_log=False)
    try:
        cluster.wait_until_balanced()
        addresses = [f"127.0.0.1:{node.port}" for node in cluster.nodes.values()]
        with steady_cluster_traffic(list_python_and_node_programs(), addresses) as clients:
            event(cluster)
            cluster.wait_until_balanced()
    finally:
        cluster.kill()
    for client in clients:
        report(client.summarize(f"{event.__name__.replace('_', ' ')}, {count} sharded nodes", faults=1))
    assert {client.name: client.errors for client in clients if client.errors} == {}
    assert not any(client.lost or client.duplicated for client in clients)
    assert max(client.longest_seconds for client in clients) < LONGEST_WAIT_SECONDS
