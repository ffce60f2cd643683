"""The examples of docs/kv/leaderless.md run with the clients that it names."""

import re
import subprocess
import sys
from collections.abc import Iterator

import pytest
import redis

from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support import node as nodejs
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS, eventually

GUIDE = (ROOT / "docs/kv/leaderless.md").read_text()
CLUSTER_CLIENTS = {
    "redis.Redis(": "redis.RedisCluster(",
    'new Redis({ host: "10.0.0.1", port: 6380 })': 'new Redis.Cluster([{ host: "10.0.0.1", port: 6380 }])',
}


def example(language: str) -> str:
    (block,) = re.findall(rf"^```{language}\n(.*?)^```", GUIDE, re.DOTALL | re.MULTILINE)
    return str(block)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    prefixes = "leaderless:" + example("yaml").partition("leaderless:")[2]
    nodes = KvCluster(tmp_path_factory.mktemp("guide"), settings=prefixes)
    try:
        joined = "fastcore_kv_leaderless_joining_partitions 0\n"
        eventually(lambda: all(joined in node.get("/metrics") for node in nodes.running), "all partitions are served")
        nodes.wait_until_balanced()
        yield nodes
    finally:
        nodes.kill()


def run_example(node: KvProcess, language: str, replacements: dict[str, str]) -> None:
    code = example(language)
    for old, new in (replacements | {"10.0.0.1": "127.0.0.1", "6380": str(node.port)}).items():
        code = code.replace(old, new)
    command = [sys.executable, "-c", code] if language == "python" else ["node", "-e", code]
    with node.client() as client:
        views = int(str(client.get("views:42") or 0))
        done = subprocess.run(command, env=nodejs.environment(), capture_output=True, text=True, timeout=SECONDS)
        assert (done.stdout, done.returncode) == ("apples, pears\n", 0), done.stderr
        assert client.get("views:42") == str(views + 1)
        assert client.delete("cart:7", "seen:ada", "tags:42") == 3


@pytest.mark.parametrize("language", ["python", "js"])
@pytest.mark.parametrize("replacements", [{}, CLUSTER_CLIENTS], ids=["plain", "cluster"])
def test_example_runs_in_a_healthy_cluster(cluster: KvCluster, language: str, replacements: dict[str, str]) -> None:
    run_example(cluster.leader(), language, replacements)


def test_cluster_client_finds_the_key_of_delseen(cluster: KvCluster) -> None:
    with redis.RedisCluster("127.0.0.1", cluster.leader().port) as client:
        client.set("cart:8", "plums")
        context, _ = client.execute_command("SIBLINGS", "cart:8")
        assert client.execute_command("DELSEEN", "cart:8", context) == 1


def test_examples_run_on_a_node_that_has_lost_the_others(cluster: KvCluster) -> None:
    node = cluster.leader()
    for other in cluster.followers():
        other.kill()
    eventually(lambda: not node.ready(), "the node has lost its majority")
    assert node.get("/livez")
    run_example(node, "python", {})
    run_example(node, "js", {})
