"""Client-visible behavior of a cluster whose keys are sharded over many Raft groups."""

import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis
from redis.cluster import RedisCluster

from tests.kv.support.cluster import KvCluster, RedirectingClient, single_node_cluster
from tests.kv.support.process import KvProcess
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually

KEYS = 500
WRITERS = 16


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path_factory.mktemp("kv"), groups=64)
    cluster.wait_until_balanced()
    yield cluster
    cluster.stop()


@pytest.fixture
def client(cluster: KvCluster) -> Iterator[RedisCluster]:
    with RedisCluster(host="127.0.0.1", port=cluster.nodes[1].port, decode_responses=True) as client:
        client.flushall()
        yield client


def test_keyspace_wide_commands_cover_each_key_once_across_nodes(client: RedisCluster) -> None:
    for number in range(KEYS):
        client.set(f"k{number}", number)
    client.set("other", "one")
    assert count(client) == KEYS + 1
    names = {f"k{number}" for number in range(KEYS)}
    listed = [name for node in client.get_primaries() for name in client.keys("k*", target_nodes=node)]
    assert sorted(listed) == sorted(names) and set(client.scan_iter("k*", count=7)) == names
    with client.pipeline(transaction=False) as pipe:
        for number in range(KEYS):
            pipe.incr(f"k{number}")
        assert pipe.execute() == [number + 1 for number in range(KEYS)]
    client.flushall()
    assert count(client) == 0 and client.randomkey() is None


@pytest.mark.parametrize("name", ["FLUSHALL", "FLUSHDB"])
def test_flush_with_invalid_options_is_a_syntax_error(cluster: KvCluster, name: str) -> None:
    with cluster.nodes[1].client() as client:
        for options in ["bad"], ["SYNC", "ASYNC"]:
            with pytest.raises(redis.ResponseError, match=r"^syntax error$"):
                client.execute_command(name, *options)
        assert client.execute_command(name, "SYNC") and client.execute_command(name, "async")


def count(client: RedisCluster) -> int:
    """Return the sum of DBSIZE over all primaries. By default redis-py queries only one node."""
    return sum(client.dbsize(target_nodes=node) for node in client.get_primaries())


def test_pipelined_replies_from_different_shards_are_in_request_order(cluster: KvCluster) -> None:
    node = cluster.nodes[1]
    with node.client() as plain:
        local = []
        for number in range(1000):
            try:
                plain.set(f"k{number}", number)
                local.append(number)
            except redis.exceptions.MovedError:
                pass
        for _ in range(20):
            pipe = plain.pipeline(transaction=False)
            for number in local:
                pipe.get(f"k{number}")
                pipe.append(f"k{number}", "")
                pipe.echo(str(number))
            replies = pipe.execute(raise_on_error=False)
            expected = [str(number) for number in local]
            assert replies[2::3] == expected
            for reply, number in zip(replies[::3], expected, strict=True):
                assert reply == number or isinstance(reply, redis.exceptions.MovedError), (
                    "expected the value, or MOVED after a leadership transfer"
                )


@pytest.mark.full
def test_long_pipeline_that_spans_several_shards_returns_replies_in_request_order(client: RedisCluster) -> None:
    """Most replies are ready out of order. The cost of reordering one must not grow with the length of the pipeline."""
    node = client.get_primaries()[0]
    names = [name for name in (f"long{number}" for number in range(100_000)) if client.get_node_from_key(name) == node]
    with redis.Redis(port=node.port, decode_responses=True) as plain:
        pipe = plain.pipeline(transaction=False)
        for index, name in enumerate(names):
            pipe.set(name, index)
        pipe.execute(raise_on_error=False)
        for name in names:
            pipe.get(name)
        replies = pipe.execute(raise_on_error=False)
    wrong = [reply for index, reply in enumerate(replies) if reply != str(index)]
    assert all(isinstance(reply, redis.exceptions.MovedError) or reply is None for reply in wrong)


def test_multi_key_commands_and_scripts_are_limited_to_one_slot(cluster: KvCluster, client: RedisCluster) -> None:
    with cluster.nodes[1].client() as plain:
        for command in (["MSET", "a", 1, "b", 2], ["SUNIONSTORE", "a", "b", "c"], ["WATCH", "a", "b"]):
            with pytest.raises(redis.exceptions.ClusterCrossSlotError):
                plain.execute_command(*command)
    client.mset({"{a}1": 1, "{a}2": 2})
    assert client.mget("{a}1", "{a}2") == ["1", "2"]
    with client.pipeline(transaction=True) as pipe:
        pipe.incr("{a}1")
        pipe.get("{a}2")
        assert pipe.execute() == [2, "2"]
    assert client.eval("return redis.call('incrby', KEYS[1], ARGV[1])", 1, "{a}1", 5) == 7
    with pytest.raises(redis.ResponseError, match="outside the slot"):
        client.eval("return redis.call('get', 'b')", 1, "{a}1")


def test_write_retried_with_the_same_idempotency_token_is_executed_only_once(client: RedisCluster) -> None:
    for _ in range(3):
        assert client.execute_command("ONCE", "order 17", 60_000, "INCRBY", "stock", -2) == -2
    assert client.execute_command("ONCE", "order 18", 60_000, "INCRBY", "stock", -2) == -4
    for wrong in (["GET", "stock"], ["BLPOP", "stock", 0], ["INCRBY", "stock"]):
        with pytest.raises(redis.RedisError):
            client.execute_command("ONCE", "t", 1000, *wrong)


def test_follower_serves_reads_only_if_the_client_selects_a_weaker_consistency_level(
    cluster: KvCluster, client: RedisCluster
) -> None:
    node = client.get_node_from_key("k")
    leader = next(member for member in cluster.nodes.values() if member.port == node.port)
    follower = next(member for member in cluster.nodes.values() if member is not leader)
    with leader.client() as on_leader, follower.client() as on_follower:
        assert on_leader.execute_command("CONSISTENCY") == {"read": "linearizable", "write": "flushed"}
        with pytest.raises(redis.exceptions.MovedError):
            on_follower.get("k")
        on_leader.set("k", 99)
        assert on_follower.execute_command("CONSISTENCY", "READ", "any") == "OK"
        eventually(lambda: on_follower.get("k") == "99")
        on_follower.execute_command("CONSISTENCY", "READ", "default")
        with pytest.raises(redis.exceptions.MovedError):
            on_follower.get("k")
        for level in ("lease", "linearizable"):
            on_leader.execute_command("CONSISTENCY", "READ", level, "WRITE", "flushed")
            assert on_leader.get("k") == "99"
        with pytest.raises(redis.ResponseError, match=r"expected CONSISTENCY \[READ"):
            on_leader.execute_command("CONSISTENCY", "READ", "quickly")


def test_rpush_wakes_a_blocked_client_in_a_sharded_cluster(cluster: KvCluster, client: RedisCluster) -> None:
    served: list[tuple[str, str]] = []
    waiter = threading.Thread(target=lambda: served.append(client.blpop(["queue"], SECONDS)), daemon=True)
    waiter.start()
    eventually(
        lambda: any("blocked_clients 1" in node.get("/metrics") for node in cluster.running), "the client to block"
    )
    client.rpush("queue", "job")
    waiter.join(SECONDS)
    assert [list(reply) for reply in served] == [["queue", "job"]]


def test_all_writes_succeed_while_a_node_shuts_down_gracefully(cluster: KvCluster) -> None:
    """The node transfers its leaderships, and keeps running until it has redirected its writers."""
    stop = threading.Event()
    counts = dict[str, int]()

    def write(key: str) -> None:
        # Switching nodes without a redirect could reach the node at the moment when it exits.
        caller = RedirectingClient(cluster, switch_on_tryagain=False)
        counts[key] = 0
        while not stop.wait(0.02):
            assert caller("INCR", key) == counts[key] + 1
            counts[key] += 1
        caller.close()

    with ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(write, f"steady {number}") for number in range(WRITERS)]
        try:
            eventually(lambda: len(counts) == WRITERS and min(counts.values()) > 2, "writes from all clients")
            cluster.nodes[3].stop()
            before = dict(counts)
            eventually(lambda: all(counts[key] > before[key] + 2 for key in counts), "writes after the shutdown")
        finally:
            stop.set()
            for writer in writers:
                writer.result(SECONDS)
    cluster.start()


def test_shutdown_keeps_a_connection_open_until_it_has_been_idle_for_an_election_timeout(cluster: KvCluster) -> None:
    """A leadership transfer can delay a reply for that long, and the client then sends its next command."""
    node = cluster.nodes[3]
    with socket.create_connection(("127.0.0.1", node.port), SECONDS) as connection, ThreadPoolExecutor(1) as pool:
        sent = time.monotonic()
        connection.sendall(b"PING\r\n")
        assert connection.recv(100) == b"+PONG\r\n"
        stopped = pool.submit(node.stop)
        assert connection.recv(100) == b""
        idle_seconds = time.monotonic() - sent
        stopped.result()
    cluster.start()
    assert idle_seconds > 0.5  # The timeout is 0.75 s, measured on the event loop's cached clock.


@pytest.mark.full
def test_cluster_node_accepts_new_clients_early_in_its_shutdown(tmp_path: Path) -> None:
    """Other nodes redirect clients to it until they learn of the new leaders."""
    settings = single_node_cluster(tmp_path / "data", *free_ports(1))
    settings += "peer_secret: a secret of all nodes\ntimeouts: {election: 1m, drain: 1m}"
    node = KvProcess(tmp_path, settings, tmp_path / "data", start=False)
    node.launch()
    try:
        node.wait_for_line("the cluster ID is")
        with node.client() as active, socket.create_connection(("127.0.0.1", node.control), SECONDS) as control:
            assert active.ping()  # This client delays the node's exit.
            control.sendall(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert control.recv(1)
            node.process.terminate()
            while control.recv(4096):  # The control plane closes idle connections once the shutdown has begun.
                pass
            with node.client() as late:
                assert late.ping()
    finally:
        node.kill()
