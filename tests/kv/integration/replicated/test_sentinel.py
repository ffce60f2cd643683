"""Redis Sentinel discovery, ROLE and INFO replication, on a standalone node and in replicated mode."""

import contextlib
import json
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from fastcore.resp import pack_many
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.kv.support.sanitized_node import run_pipeline
from tests.support import node as npm
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS, eventually

NAME = "orders"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    nodes = KvCluster(tmp_path_factory.mktemp("kv"), settings=f"master_name: {NAME}\n", replicated=True)
    try:
        nodes.wait_until_balanced()
        yield nodes
    finally:
        nodes.kill()


@contextlib.contextmanager
def sentinel_at(node: KvProcess, protocol: int = 3) -> Iterator[redis.Sentinel]:
    sentinel = redis.Sentinel([("127.0.0.1", node.port)], sentinel_kwargs={"protocol": protocol}, protocol=protocol)
    with sentinel.sentinels[0]:
        yield sentinel


def raw_replies(port: int, commands: list[list[str]], protocol: int) -> list[bytes]:
    """Return the lines of the replies. The end is marked with PING, one of the few commands that a Sentinel has."""
    with socket.create_connection(("127.0.0.1", port), SECONDS) as sock, sock.makefile("rb") as replies:
        sock.sendall(pack_many([["HELLO", protocol], ["PING"], *commands, ["PING"]]))
        _, lines = (list(iter(replies.readline, b"+PONG\r\n")) for _ in range(2))
    return lines


def replication_ids(cluster: KvCluster) -> set[str]:
    replies = [run_pipeline(node.port, [["INFO", "replication"]])[0][1] for node in cluster.running]
    return {reply.partition(b"master_replid:")[2][:40].decode() for reply in replies}


def info_in_script(node: KvProcess) -> str:
    with node.client() as client, contextlib.suppress(redis.RedisError):
        return client.eval("return redis.call('INFO', 'replication')", 0)
    return ""


def agreed_replication_id(cluster: KvCluster) -> str:
    cluster.retry("SET", "key", "value")
    return eventually(lambda: len(ids := replication_ids(cluster)) == 1 and ids.pop(), "one replication ID")


@pytest.mark.parametrize("protocol", [2, 3])
def test_every_node_reports_the_same_master_and_replicas(cluster: KvCluster, protocol: int) -> None:
    def agrees(node: KvProcess) -> bool:
        leader = cluster.leader()
        followers = cluster.followers()
        with sentinel_at(node, protocol) as sentinel, node.client(protocol) as client:
            others = {each["port"] for each in sentinel.sentinels[0].sentinel_sentinels(NAME, return_responses=True)}
            role = client.role()
            info = client.info("replication")
            return (
                sentinel.discover_master(NAME) == ("127.0.0.1", leader.port)
                and sorted(sentinel.discover_slaves(NAME)) == sorted(("127.0.0.1", each.port) for each in followers)
                and others == {each.port for each in cluster.running if each is not node}
                and role[0] == info["role"] == ("master" if node is leader else "slave")
                and (len(role[2]) == info["connected_slaves"] == 2 if node is leader else role[2] == leader.port)
            )

    for node in cluster.running:
        eventually(lambda node=node: agrees(node), "the node reports the topology")
        assert run_pipeline(node.port, [["SENTINEL", "CKQUORUM", NAME]])[0][1].startswith(b"OK 3 usable")


def test_standalone_node_replies_as_a_sentinel_that_monitors_it(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        node = KvProcess(tmp_path)
        stack.callback(node.kill)
        monitor = f"sentinel monitor mymaster 127.0.0.1 {node.port} 1\n"
        reference = stack.enter_context(contextlib.closing(RedisServer(tmp_path, sentinel=monitor)))
        subcommands = ["GET-MASTER-ADDR-BY-NAME", "REPLICAS", "SLAVES", "SENTINELS", "CKQUORUM"]
        commands = [["SENTINEL", word, *name] for word in subcommands for name in (["mymaster"], ["MYMASTER"], [])]
        commands += [["SENTINEL", "MASTER", "other"], ["SENTINEL", "MASTERS", "x"], ["SENTINEL", "x"], ["SENTINEL"]]
        for protocol in 2, 3:
            assert raw_replies(node.port, commands, protocol) == raw_replies(reference.port, commands, protocol)
        with sentinel_at(node) as sentinel, sentinel.master_for("mymaster") as client:
            assert client.set("key", "value")
            client.connection_pool.disconnect()


@pytest.mark.full
def test_ioredis_finds_the_master_and_a_replica_through_a_follower(cluster: KvCluster) -> None:
    command = npm.command("sentinel_client.js", NAME, str(cluster.followers()[0].port))
    output = subprocess.run(command, env=npm.environment(), capture_output=True, text=True, timeout=SECONDS)
    assert output.returncode == 0, output.stderr
    master, replica = json.loads(output.stdout)
    assert master != replica and {master, replica} < {node.port for node in cluster.running}


@pytest.mark.full
def test_failover_is_announced_and_keeps_the_replication_id_which_changes_once_all_nodes_restart(
    cluster: KvCluster,
) -> None:
    before = agreed_replication_id(cluster)
    old = cluster.leader()
    (observer, _) = cluster.followers()
    with observer.client() as client, client.pubsub() as messages, sentinel_at(observer) as sentinel:
        messages.subscribe("+switch-master")
        assert messages.get_message(timeout=SECONDS)["type"] == "subscribe"
        old.kill()
        announced = messages.get_message(timeout=SECONDS)["data"].split()
        assert announced[:4] == [NAME, "127.0.0.1", str(old.port), "127.0.0.1"]
        assert int(announced[4]) in {node.port for node in cluster.running}
        assert agreed_replication_id(cluster) == before
        assert old.port not in [port for _, port in sentinel.discover_slaves(NAME)]

        old.launch()
        assert before in eventually(lambda: info_in_script(old), "the restarted node runs a script")

        for node in cluster.running:
            if node is not observer:
                node.kill()
        eventually(lambda: sentinel.sentinels[0].sentinel_masters()[NAME]["is_sdown"], "the master is reported down")
        with pytest.raises(redis.ResponseError, match="NOQUORUM 1 usable"):
            client.execute_command("SENTINEL", "CKQUORUM", NAME)
        eventually(lambda: client.info("replication").get("master_link_status") == "down", "the link is reported down")
    cluster.kill()
    cluster.start()
    assert agreed_replication_id(cluster) != before


@pytest.mark.full
def test_failover_changes_the_replication_id_if_it_can_lose_writes(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, settings="rules: [{prefix: cache, write: quorum}]\n", replicated=True)
    try:
        before = agreed_replication_id(cluster)
        cluster.leader().kill()
        assert agreed_replication_id(cluster) != before
    finally:
        cluster.kill()
