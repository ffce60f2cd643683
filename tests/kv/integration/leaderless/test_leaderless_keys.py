"""Leaderless keys on real nodes: partitions, restarts, backups and node removal."""

import os
import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import pytest
import redis

from fastcore_services.cli.main import main
from tests.kv.support.cluster import SMALL_LOG, KvCluster, sharded_node
from tests.kv.support.process import KvProcess
from tests.support.waiting import SECONDS, eventually

SETTINGS = """
leaderless:
  - {prefix: 'last:', kind: register}
  - {prefix: 'cart:', kind: siblings}
  - {prefix: 'tags:', kind: set}
  - {prefix: 'views:', kind: counter}
  - {prefix: 'sure:', kind: register, r: 2, w: 2}
  - {prefix: '/', kind: register}
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path_factory.mktemp("available"), settings=SETTINGS)
    yield cluster
    run_only(cluster, *cluster.nodes)
    cluster.stop()


def has_joined_partitions(node: KvProcess) -> bool:
    return "fastcore_kv_leaderless_joining_partitions 0\n" in node.get("/metrics")


def run_only(cluster: KvCluster, *running: int) -> None:
    """Resume the given nodes and suspend all others. Messages to a suspended node wait in its socket buffers."""
    for number, node in cluster.nodes.items():
        os.killpg(node.process.pid, signal.SIGCONT if number in running else signal.SIGSTOP)


def test_redis_port_disconnects_an_http_client_even_if_its_url_path_matches_a_leaderless_key_prefix(
    cluster: KvCluster,
) -> None:
    with socket.create_connection(("127.0.0.1", cluster.nodes[1].port), SECONDS) as sock:
        sock.sendall(b"POST /page HTTP/1.1\r\n\r\nPING\r\n")
        assert sock.recv(100) == b""


@pytest.mark.parametrize(
    "command",
    [("ONCE", "token", 60_000, "SET", "last:{a}", 1), ("EVAL", "redis.call('set', 'last:{a}', 1)", 1, "{a}")],
    ids=["once", "script"],
)
def test_a_leaderless_key_is_not_written_to_the_raft_log(cluster: KvCluster, command: tuple[Any, ...]) -> None:
    """GET reads such a key from the leaderless store, so it would never find the value."""
    with (
        cluster.leader().client() as client,
        pytest.raises(redis.ResponseError, match="Leaderless keys cannot be used"),
    ):
        client.execute_command(*command)


def test_restricted_user_reaches_only_permitted_keys_and_no_internal_command(tmp_path: Path) -> None:
    (tmp_path / "users").write_text("user limited on >secret ~cart:own +@all\n")
    kv = sharded_node(tmp_path, f"{SETTINGS}acl_file: {tmp_path}/users\n")
    try:
        limited = kv.client(username="limited", password="secret")
        for command in "GET cart:1", "SET cart:1 x", "SIBLINGS cart:1", "DELSEEN cart:1 x":
            with pytest.raises(redis.exceptions.NoPermissionError):
                limited.execute_command(*command.split())
        assert limited.set("cart:own", "x") and limited.execute_command("SIBLINGS", "cart:own", NEVER_DECODE=True)[
            1:
        ] == [b"x"]
        with limited, pytest.raises(redis.ResponseError, match="unknown command"):
            limited.execute_command("fastcore:change", "last:a", "once", "x")
    finally:
        kv.stop()


@pytest.mark.parametrize(
    ("mode", "command"),
    [("WRITE", b"SET last:a 1"), ("WRITE", b'DELSEEN cart:a ""'), ("ALL", b"GET last:a"), ("ALL", b"SIBLINGS cart:a")],
)
def test_client_pause_delays_commands_on_leaderless_keys(tmp_path: Path, mode: str, command: bytes) -> None:
    with ExitStack() as stack:
        kv = sharded_node(tmp_path, SETTINGS)
        stack.callback(kv.stop)
        admin = stack.enter_context(kv.client(decode_responses=False))
        sock = stack.enter_context(socket.create_connection(("127.0.0.1", kv.port), SECONDS))
        admin.execute_command("CLIENT", "PAUSE", 600_000, mode)
        sock.sendall(b"PING\r\n" + command + b"\r\n")
        assert sock.recv(100) == b"+PONG\r\n"
        assert "ping" in [client["cmd"] for client in admin.client_list()]  # The next command has not started.
        if mode == "WRITE":
            assert admin.get("last:a") is None and admin.execute_command("SIBLINGS", "cart:a") == [b""]
        admin.client_unpause()
        assert sock.recv(100)[0] in b"+:$*"


def test_writes_on_both_sides_of_a_partition_are_merged(cluster: KvCluster) -> None:
    one, two, three = (node.client(protocol=2, decode_responses=False) for node in cluster.nodes.values())
    for node in cluster.nodes.values():
        eventually(partial(has_joined_partitions, node), "the node to join its partitions")
    for client in one, two, three:
        client.incr("views:page")
    assert one.set("last:deleted", "x")
    eventually(lambda: three.get("last:deleted") == b"x", "the value at another node")

    run_only(cluster, 1)
    assert one.incrby("views:page", 10) >= 10
    assert one.execute_command("SET", "cart:7", "left")
    assert one.sadd("tags:a", "red") == 1
    assert one.delete("last:deleted") == 1
    with pytest.raises(redis.exceptions.ClusterDownError):
        one.set("sure:a", "x")
    run_only(cluster, 3)
    assert three.incrby("views:page", 100) >= 100
    assert three.execute_command("SET", "cart:7", "right")
    assert three.sadd("tags:a", "blue") == 1
    run_only(cluster, 1, 2, 3)

    def read_all(client: redis.Redis) -> Any:
        values = client.execute_command("SIBLINGS", "cart:7")[1:]
        return client.get("views:page"), sorted(values), client.smembers("tags:a"), client.get("last:deleted")

    expected = b"113", [b"left", b"right"], {b"red", b"blue"}, None
    eventually(
        lambda: [read_all(client) for client in (one, two, three)] == [expected] * 3, "the nodes to converge", 10
    )
    with pytest.raises(redis.ResponseError, match="CONFLICT"):
        two.get("cart:7")
    context = two.execute_command("SIBLINGS", "cart:7")[0]
    assert two.execute_command("SET", "cart:7", "both", "SEEN", context)
    eventually(lambda: three.get("cart:7") == b"both", "the value that resolves the conflict")


def test_leaderless_keys_work_in_pipelines_but_not_in_transactions_or_list_commands(cluster: KvCluster) -> None:
    """Replies stay in request order when leaderless commands are mixed with other commands."""
    client = next(iter(cluster.nodes.values())).client()
    with client.pipeline(transaction=False) as pipe:
        pipe.set("last:a", "1", ex=100).get("last:a").ttl("last:a").incr("views:b").echo("between").mget(
            "last:a", "last:b"
        )
        assert pipe.execute() == [True, "1", 100, 1, "between", ["1", None]]
    with pytest.raises(redis.ResponseError, match="are counters and do not support 'LPUSH'; supported commands:"):
        client.lpush("views:b", 1)
    with client.pipeline() as pipe, pytest.raises(redis.ResponseError, match="cannot be used in transactions"):
        pipe.set("last:a", 1).execute()


def test_leaderless_keys_survive_a_crash_of_the_only_node(tmp_path: Path) -> None:
    node = sharded_node(tmp_path, SETTINGS)
    with node.client() as client:
        assert client.set("last:a", "kept") and client.incrby("views:a", 5) == 5
    node.kill()
    node.start()
    with node.client() as client:
        assert client.get("last:a") == "kept" and client.incr("views:a") == 6
    assert "fastcore_kv_leaderless_keys 2" in node.get("/metrics")
    node.stop()


@pytest.mark.full
def test_backup_and_restore_include_leaderless_keys(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The keys move from one node to a cluster in which no node holds them all, and back while one node is down."""
    settings = SETTINGS + "  - {prefix: 'two:', kind: counter, n: 2, w: 2}\n"
    spread = [f"two:{number}" for number in range(200)]
    same_partition = [f"last:{{one part}}{number}" for number in range(1100)]  # More than one scan page.

    def run(command: str, directory: str, node: KvProcess) -> str:
        main(["kv", command, str(tmp_path / directory), "--port", str(node.port)])
        return "".join(capsys.readouterr())

    with ExitStack() as running:
        first, last = (sharded_node(tmp_path, SMALL_LOG + settings) for _ in range(2))
        plain = KvProcess(tmp_path, "write: memory")
        cluster = KvCluster(tmp_path, settings=settings)
        for store in first, last, plain, cluster:
            running.callback(store.stop)
        with first.client() as client, client.pipeline(transaction=False) as pipe:
            for number, key in enumerate(spread):
                pipe.incrby(key, number)
            for key in same_partition:
                pipe.set(key, key)
            pipe.set("led", 1).set("last:ends", "", ex=3600).set("last:deleted", 1).delete("last:deleted")
            pipe.set("cart:7", "left").set("cart:7", "right").sadd("tags:a", "red", "blue").execute()
        assert "1,304 keys" in run("backup", "first", first)
        assert "{prefix: 'last:', kind: register}" in run("restore", "first", plain)
        assert "restored 1,304 keys" in run("restore", "first", cluster.followers()[0])
        cluster.followers()[0].kill()
        assert "1,304 keys" in run("backup", "second", cluster.leader())
        assert "restored" in run("restore", "second", last)
        with last.client(decode_responses=False) as client:
            assert [*map(int, client.mget(spread))] == [*range(len(spread))]
            assert client.mget(same_partition) == [key.encode() for key in same_partition]
            assert client.get("last:ends") == b"" and 3000 < client.ttl("last:ends") <= 3601
            assert client.execute_command("SIBLINGS", "cart:7")[1:] == [b"left", b"right"]
            assert client.smembers("tags:a") == {b"red", b"blue"} and not client.exists("last:deleted")
            client.flushall()
        assert "already has keys" in run("restore", "second", last)
        (tmp_path / "second/2.resp").write_bytes(b"")
        assert "2.resp: the file is damaged" in run("restore", "second", last)


@pytest.mark.full
def test_node_is_not_removed_until_other_nodes_have_its_leaderless_keys(tmp_path: Path) -> None:
    """Each key has one replica. A node that must receive some of the keys is down, but no Raft group depends on it."""
    cluster = KvCluster(tmp_path, 4, "replicas: 1\nleaderless: [{prefix: 'one:', kind: counter, n: 1}]\n")
    keys = [f"one:{number}" for number in range(200)]
    try:
        for node in cluster.nodes.values():
            eventually(partial(has_joined_partitions, node), "the node to join its partitions")
        leader = cluster.leader()
        leaving, down = [node["id"] for node in leader.get("/cluster")["nodes"] if not node["replicas"]][:2]
        with leader.client() as client:
            for key in keys:
                client.incr(key)

        def leaving_node_view() -> Any:
            return next(node for node in leader.get("/cluster")["nodes"] if node["id"] == leaving)

        eventually(lambda: leaving_node_view()["leaderless_keys"], "the leaving node to report its keys")
        cluster.nodes[down].kill()
        leader.post(f"/cluster/nodes/{leaving}/drain", {})
        eventually(lambda: leaving_node_view()["state"] == "draining", "the node to start draining")
        with pytest.raises(HTTPError, match="409") as refused:
            leader.post(f"/cluster/nodes/{leaving}/remove", {})
        refused.value.close()
        cluster.start()
        assert main(["kv", "remove", "-c", str(leader.file), str(leaving)]) == 0
        cluster.nodes[leaving].kill()
        for node in cluster.running:
            eventually(partial(has_joined_partitions, node), "the node to receive its new partitions")
        with leader.client() as client:
            assert client.mget(keys) == ["1"] * len(keys)
    finally:
        cluster.stop()
