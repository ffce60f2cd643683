"""Replicated mode: every node behaves like one standalone Redis server."""

from collections.abc import Iterator

import pytest

from tests.support.kv.cluster import KvCluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    nodes = KvCluster(tmp_path_factory.mktemp("kv"), replicated=True)
    try:
        nodes.wait_until_balanced()
        yield nodes
    finally:
        nodes.kill()


def test_keys_of_different_slots_can_be_used_together(cluster: KvCluster) -> None:
    with cluster.leader().client() as client:
        assert client.info()["cluster_enabled"] == 0
        assert client.execute_command("HELLO", 3)["mode"] == "standalone"
        assert client.mset({"a": 1, "b": 2})
        assert client.pipeline().incr("a").incr("b").keys("a").execute() == [2, 3, ["a"]]
        assert client.eval("return redis.call('mget', 'a', 'b')", 0) == ["2", "3"]
