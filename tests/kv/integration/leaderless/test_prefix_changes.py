"""Rolling changes of the `leaderless` setting on real nodes."""

import contextlib
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import redis

from fastcore_services.cli.main import main
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support.waiting import eventually

pytestmark = pytest.mark.full

ORIGINAL = "leaderless: [{prefix: 'a:', kind: register, n: 3}]\n"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path, settings="limits: {request: 1MB}\n" + ORIGINAL)
    try:
        for node in cluster.running:
            eventually(partial(has_joined_partitions, node), "the node to join its partitions", 60)
        yield cluster
    finally:
        cluster.kill()


def has_joined_partitions(node: KvProcess) -> bool:
    return "fastcore_kv_leaderless_joining_partitions 0\n" in node.get("/metrics")


def restart(node: KvProcess, setting: str) -> None:
    node.stop()
    node.file.write_text(node.file.read_text().partition("leaderless:")[0] + setting)
    node.start()


def send(node: KvProcess, *command: Any) -> str:
    """Return the reply or the error."""
    with node.client() as client:
        try:
            return str(client.execute_command(*command))
        except redis.ResponseError as error:
            return str(error)


def wait_for_reply(node: KvProcess, expected: str, *command: Any) -> None:
    with contextlib.suppress(AssertionError):
        eventually(lambda: expected in send(node, *command), expected, 60)
        return
    assert expected in send(node, *command)


def test_node_rejects_keys_under_a_prefix_that_only_its_peers_configure_as_leaderless(cluster: KvCluster) -> None:
    one, two, _ = cluster.nodes.values()
    restart(one, "leaderless: []\n")
    message = (
        "`leaderless` must be the same on all nodes: prefix 'a:' is not listed on node 1, but {kind: register, n: 3}"
    )
    for command in [
        ("SET", "a:x", 1),
        ("MGET", "{a:x}", "a:x"),
        ("ONCE", "token", 1000, "SET", "a:x", 1),
        ("EVAL", "return 1", 1, "a:x"),
        ("SIBLINGS", "a:x"),
    ]:
        assert message in send(one, *command)
    one.wait_for_line("refusing keys: the setting `leaderless`")
    assert cluster.retry("SET", "other", 1)
    wait_for_reply(two, "True", "SET", "a:x", "kept")

    restart(one, ORIGINAL)
    wait_for_reply(one, "kept", "GET", "a:x")


def test_backup_is_refused_while_nodes_list_different_leaderless_prefixes(
    cluster: KvCluster, tmp_path: Path, capsys: Any
) -> None:
    one, two, _ = cluster.nodes.values()
    restart(one, "leaderless: []\n")
    eventually(lambda: main(["kv", "status", "-c", str(two.file)]) == 0, "all nodes are up", 60)
    assert main(["kv", "backup", str(tmp_path / "backup"), "--port", str(two.port)]) != 0
    assert "`leaderless` must be the same on all nodes" in capsys.readouterr().err


def test_leaderless_keys_are_unavailable_but_not_lost_while_nodes_disagree_on_the_replica_count(
    cluster: KvCluster,
) -> None:
    one, two, three = cluster.nodes.values()
    changed = ORIGINAL.replace("n: 3", "n: 2")
    assert send(one, "SET", "a:x", "kept") == "True"
    wait_for_reply(three, "kept", "GET", "a:x")

    restart(one, changed)
    assert "{kind: register, n: 2} on node 1, but {kind: register, n: 3} on node 2" in send(one, "GET", "a:x")
    wait_for_reply(three, "kept", "GET", "a:x")
    eventually(lambda: main(["kv", "status", "-c", str(one.file)]) == 0, "the rolling restart may proceed", 60)
    restart(two, changed)
    wait_for_reply(three, "{kind: register, n: 3} on node 3", "GET", "a:x")
    wait_for_reply(one, "the same `leaderless` setting", "GET", "a:x")
    restart(three, changed)
    for node in one, two, three:
        wait_for_reply(node, "kept", "GET", "a:x")


def test_writes_use_the_largest_write_quorum_of_any_node(cluster: KvCluster) -> None:
    """Node 1 reads from one replica, and relies on every write having reached all three."""
    one, two, _ = cluster.nodes.values()
    epoch = two.get("/cluster")["epoch"]
    restart(one, ORIGINAL.replace("n: 3", "n: 3, r: 1, w: 3"))
    eventually(lambda: two.get("/cluster")["epoch"] > epoch, "node 2 knows the new setting", 60)
    one.kill()
    eventually(lambda: two.get("/status")["connected"] == 1, "node 2 has lost node 1")
    with two.client() as client, pytest.raises(redis.ResponseError):
        client.set("a:x", 1)
