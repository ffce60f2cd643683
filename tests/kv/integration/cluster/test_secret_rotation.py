"""Changing the peer secret one node at a time, as docs/kv/operations.md describes it."""

import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
import redis

from fastcore_services.cli.main import main
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support.waiting import eventually

pytestmark = [pytest.mark.full, pytest.mark.timeout(600)]  # Ten restarts in sequence.

OLD = "a secret of all nodes"
NEW = "the next secret of all nodes"
SETTINGS = "limits: {request: 1MB}\nleaderless: [{prefix: 'a:', kind: register, n: 3, r: 1, w: 3}]\n"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path, settings=SETTINGS)
    yield cluster
    cluster.kill()


def restart(node: KvProcess, secrets: str) -> None:
    node.stop()
    node.file.write_text(re.sub(r"(?m)^peer_secret.*\n", "", node.file.read_text()) + secrets)
    node.start()


def is_healthy(node: KvProcess) -> bool:
    return main(["kv", "status", "-c", str(node.file)]) == 0


def writes_to_all_replicas(node: KvProcess) -> bool:
    with node.client() as client:
        try:
            return bool(client.set("a:probe", 1))
        except redis.ResponseError:
            return False


def test_cluster_stays_healthy_and_loses_no_data_while_the_peer_secret_is_rotated_node_by_node(
    cluster: KvCluster, tmp_path: Path
) -> None:
    for node in cluster.running:
        eventually(
            lambda node=node: "leaderless_joining_partitions 0\n" in node.get("/metrics"),
            "the node to join its partitions",
            60,
        )
    cluster.retry("SET", "ordinary", "kept")
    cluster.retry("SET", "a:leaderless", "kept")
    (file := tmp_path / "new.secret").write_text(f"{NEW}\n")
    for secrets in [
        f"peer_secret: {OLD}\npeer_secret_alternate: '${{file:{file}}}'\n",
        f"peer_secret: {NEW}\npeer_secret_alternate: {OLD}\n",
        f"peer_secret: {NEW}\n",
    ]:
        for node in cluster.nodes.values():
            restart(node, secrets)
            eventually(partial(is_healthy, node), "the cluster is healthy", 60)
            eventually(partial(writes_to_all_replicas, node), "a leaderless write reaches all nodes", 60)
            assert OLD not in str(node.get("/config"))
    assert cluster.retry("GET", "ordinary") == cluster.retry("GET", "a:leaderless") == "kept"

    one, two, three = cluster.nodes.values()
    one.stop()
    one.file.write_text(one.file.read_text().replace(NEW, OLD))
    one.launch()
    one.wait_for_line("the peer secrets may differ")
    for line in ("wrong peer_secret(?! in)", "wrong peer_secret in gossip"):
        pattern = re.compile(rf"failed login from 127\.[\d.]+: {line}")
        eventually(lambda pattern=pattern: pattern.search(two.log_text() + three.log_text()), line)
    for node in two, three:
        assert node.get("/status")["connected"] <= 1
