"""Replicated mode while nodes fail or are cut off."""

import contextlib
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import redis

from fastcore_services.kv.transfer.client import StoreClient
from tests.kv.support.cluster import KvCluster
from tests.kv.support.drills import make_slow_union
from tests.kv.support.peer_relay import PeerRelay
from tests.kv.support.process import KvProcess
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

FAILOVER = "FASTCORE_KV_TIMEOUTS_FAILOVER"
INCREMENT = "return redis.call('incr', KEYS[1])"


class Network:
    """Three nodes whose connections to each other can be held back or broken."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack):
        self._reachable = {number: threading.Event() for number in (1, 2, 3)}
        self._relays: list[PeerRelay] = []
        self._stack = stack

        def via(port: int) -> int:
            self._relays.append(stack.enter_context(contextlib.closing(PeerRelay(port, self._reachable))))
            return self._relays[-1].port

        self.heal()
        self.environment = {FAILOVER: "60s"}  # A slow election on a busy machine must not fail requests.
        environments = dict.fromkeys(self._reachable, self.environment)
        self.cluster = KvCluster(directory, via=via, environments=environments, replicated=True, small_log=False)
        stack.callback(self.cluster.kill)
        stack.callback(self.heal)

    def deafen(self, node: KvProcess) -> None:
        """Hold back all traffic to `node`. It can still send."""
        self._reachable[next(i for i, other in self.cluster.nodes.items() if other is node)].clear()

    def slow_down(self, node: KvProcess) -> contextlib.AbstractContextManager[Any]:
        """Limit the traffic to `node` to a few megabytes per second, while the context lasts."""
        reachable = self._reachable[next(i for i, other in self.cluster.nodes.items() if other is node)]
        return mock.patch.object(reachable, "wait", lambda: time.sleep(0.01) or True)

    def break_connections(self) -> None:
        for relay in self._relays:
            relay.cut()
            relay.restore()

    def heal(self) -> None:
        for event in self._reachable.values():
            event.set()

    def send(self, node: KvProcess, *command: Any) -> Any:
        """Send a command on a new connection, and return the connection."""
        connection = redis.Connection(port=node.port, protocol=2, decode_responses=True, socket_timeout=SECONDS)
        self._stack.callback(connection.disconnect)
        connection.send_command(*command)
        return connection


@pytest.fixture(scope="module")
def shared_network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    with contextlib.ExitStack() as stack:
        yield Network(tmp_path_factory.mktemp("kv"), stack)


@pytest.fixture
def network(shared_network: Network) -> Network:
    shared_network.heal()
    shared_network.cluster.start()
    eventually(lambda: all(node.ready() for node in shared_network.cluster.running), "all nodes are ready")
    shared_network.cluster.wait_until_balanced()
    shared_network.cluster.retry("FLUSHALL")
    return shared_network


def wait_for_blocked(node: KvProcess, count: int) -> None:
    with node.client() as client:
        eventually(lambda: client.info("clients")["blocked_clients"] == count, f"{count} blocked clients")


@contextlib.contextmanager
def counting(nodes: list[KvProcess], with_scripts: bool = True) -> Iterator[None]:
    """Increment counters through `nodes`, and check that every increment succeeds exactly once and in order."""
    kinds = (False, True) if with_scripts else (False,)
    stop = threading.Event()
    started = threading.Barrier(len(kinds) * len(nodes) + 1)

    def count(node: KvProcess, scripted: bool) -> None:
        key = f"counter {node.port} {scripted}"
        value = 0
        with node.client() as client:
            client.ping()
            started.wait(SECONDS)
            is_last = False
            while not is_last:
                is_last = stop.is_set()
                pipeline = client.pipeline(transaction=False).incr(key).get(key)
                pipeline.execute_command(*(("EVAL", INCREMENT, 1, key) if scripted else ("INCR", key)))
                assert pipeline.execute() == [value + 1, str(value + 1), value + 2]
                value += 2

    with ThreadPoolExecutor(2 * len(nodes)) as pool:
        counters = [pool.submit(count, node, scripted) for node in nodes for scripted in kinds]
        try:
            started.wait(SECONDS)
            yield
        finally:
            stop.set()
        for counter in counters:
            counter.result()


def test_clients_of_the_followers_notice_nothing_when_the_leader_is_killed(network: Network) -> None:
    leader = network.cluster.leader()
    (first, second) = network.cluster.followers()
    with leader.client() as client:
        script = client.script_load("redis.call('rpush', 'jobs', 'job') return redis.call('publish', 'news', 'text')")
    subscriber = network.send(first, "SUBSCRIBE", "news")
    worker = network.send(first, "BLPOP", "jobs", 0)
    subscriber.read_response()
    wait_for_blocked(first, 1)
    with counting([first, second], with_scripts=False):  # A script that is running would not be repeated.
        leader.kill()
    assert network.send(second, "EVALSHA", script, 0).read_response() == 1
    assert worker.read_response() == ["jobs", "job"]
    assert subscriber.read_response() == ["message", "news", "text"]


def test_clients_of_the_followers_notice_nothing_when_the_leader_is_stopped(network: Network) -> None:
    leader = network.cluster.leader()
    with counting(network.cluster.followers()):
        leader.stop()


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_slow_write_that_deposes_the_leader_reaches_no_other_node(network: Network, role: str) -> None:
    """The relays drop the datagrams in which a node says that it is busy, so it is replaced at once, not after 30 s."""
    with network.cluster.followers()[0].client() as client:
        count, *keys = make_slow_union(client, 5)
    # A busy machine inflates the estimate of the time. More work costs nothing, because the leader is killed.
    arguments = [4 * count, *4 * keys]
    network.cluster.wait_until_balanced()
    leader = network.cluster.leader()
    first, second = network.cluster.followers()
    connection = network.send(leader if role == "leader" else first, "ZUNIONSTORE", "union", *arguments)
    with pytest.raises(redis.ResponseError, match="UNKNOWN"):
        connection.read_response(timeout=6 * SECONDS)
    assert network.send(second, "EXISTS", "union").read_response() == 0
    assert network.send(second, "INCR", "k").read_response() == 1
    leader.kill()  # It may still be computing.


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_client_of_backups_and_imports_finds_the_other_nodes_when_its_node_dies(network: Network, role: str) -> None:
    node = network.cluster.leader() if role == "leader" else network.cluster.followers()[0]
    with contextlib.closing(StoreClient(("127.0.0.1", node.port))) as store:
        node.kill()
        assert store.execute(0, "SET", "k", 1)


def test_node_that_is_stopped_replies_to_every_write_that_it_has_forwarded(network: Network) -> None:
    node, other = network.cluster.followers()

    def count_replies() -> int:
        connection = network.send(node, "PING")
        replies = 0
        connection.read_response()
        with contextlib.suppress(redis.ConnectionError):
            while True:
                connection.send_command("INCR", "acknowledged")
                connection.read_response()
                replies += 1
        return replies

    worker = network.send(node, "BLPOP", "no jobs", 0)
    wait_for_blocked(node, 1)
    with ThreadPoolExecutor(8) as pool, other.client() as client:
        counts = [pool.submit(count_replies) for _ in range(8)]
        eventually(lambda: int(client.get("acknowledged") or 0) > 100, "the clients are writing")
        node.stop()
        assert sum(count.result() for count in counts) == int(client.get("acknowledged"))
    with pytest.raises(redis.ConnectionError):
        worker.read_response()


def test_deposed_leader_completes_its_clients_writes_exactly_once(network: Network) -> None:
    leader = network.cluster.leader()
    followers = network.cluster.followers()
    with counting([leader, *followers]):
        network.deafen(leader)
        eventually(lambda: any(node.get("/status")["led_groups"] for node in followers), "a new leader")
        network.heal()


def test_lost_messages_between_nodes_neither_repeat_nor_reorder_writes(network: Network) -> None:
    with counting(network.cluster.running):
        for _ in range(4):
            network.break_connections()
            for node in network.cluster.running:
                assert network.send(node, "SET", "reconnected", 1).read_response() == "OK"


def test_held_requests_of_clients_that_have_left_are_discarded(network: Network) -> None:
    leader = network.cluster.leader()
    (node, other) = network.cluster.followers()
    requests = [
        [("BLPOP", "jobs", 0)],
        [("MULTI",), ("INCR", "n"), ("PING",), ("EXEC",)],
        [("EVAL", INCREMENT, 1, "n")],
    ]
    with node.client() as client:
        client.rpush("jobs", "job")
        network.deafen(other)  # Prevents an election until the clients have left.
        leader.kill()
        staying = []
        for commands in requests:
            leaving = network.send(node, "PING")
            leaving.read_response()
            leaving.send_packed_command(leaving.pack_commands(commands))
            leaving.disconnect()
            staying.append(network.send(node, "INCR", "n"))
        assert client.ping()
        network.heal()
        assert sorted(connection.read_response() for connection in staying) == [1, 2, 3]
        assert (client.get("n"), client.lrange("jobs", 0, -1)) == ("3", ["job"])


def test_script_whose_follower_has_died_can_be_killed_through_another_node(network: Network) -> None:
    leader = network.cluster.leader()
    (first, second) = network.cluster.followers()
    network.send(first, "EVAL", "redis.call('set', 'k', 100) while true do end", 0)
    eventually(lambda: not network.send(leader, "INCR", "probe").can_read(0.5), "a waiting write")
    first.kill()
    assert network.send(second, "SCRIPT", "KILL").read_response() == "OK"
    assert network.send(leader, "INCR", "k").read_response() == 1


def test_follower_that_needs_a_snapshot_closes_only_the_clients_that_missed_something(network: Network) -> None:
    leader = network.cluster.leader()
    (node, _) = network.cluster.followers()
    subscriber = network.send(node, "SUBSCRIBE", "missed")
    worker = network.send(node, "BLPOP", "jobs", 0)
    subscriber.read_response()
    wait_for_blocked(node, 1)
    writer = network.send(node, "PING")
    writer.read_response()
    network.deafen(node)
    writer.send_command("INCR", "k")
    with leader.client() as client:
        eventually(lambda: client.get("k") == "1", "the forwarded write")
        client.rpush("jobs", "job")
        client.set("large", "x" * (2 << 20))  # More than the log retains for followers.
        client.save()
    leader.wait_for_line("(group 1|groups 0-1): compacted the Raft log")
    network.break_connections()
    network.heal()
    assert worker.read_response() == ["jobs", "job"]
    for connection in (writer, subscriber):
        with pytest.raises(redis.ConnectionError):
            connection.read_response()
    assert network.send(node, "GET", "k").read_response() == "1"


def test_slow_follower_keeps_its_clients_if_the_leader_writes_a_snapshot_meanwhile(network: Network) -> None:
    leader = network.cluster.leader()
    (node, _) = network.cluster.followers()
    with leader.client() as client, network.slow_down(node):
        client.set("large", "x" * (30 << 20))
        writer = network.send(node, "INCR", "k")
        eventually(lambda: client.get("k") == "1", "the forwarded write")
        client.save()
    assert writer.read_response() == 1


def test_node_that_is_cut_off_releases_its_clients_and_recovers(network: Network) -> None:
    leader = network.cluster.leader()
    (node, _) = network.cluster.followers()
    node.kill()
    with mock.patch.dict(network.environment, {FAILOVER: "1s"}):
        node.start()
    subscriber = network.send(node, "SUBSCRIBE", "alerts")
    worker = network.send(node, "BLPOP", "jobs", 0)
    subscriber.read_response()
    wait_for_blocked(node, 1)
    writer = network.send(node, "PING")
    writer.read_response()
    network.deafen(node)
    writer.send_command("INCR", "k")
    eventually(lambda: network.send(leader, "GET", "k").read_response() == "1", "the forwarded write")
    reader = network.send(node, "GET", "k")
    for connection in (writer, subscriber, worker):
        with pytest.raises(redis.ConnectionError):
            connection.read_response()
    for connection in (reader, network.send(node, "INCR", "k")):
        with pytest.raises(redis.BusyLoadingError, match="cannot reach a majority"):
            connection.read_response()
    assert not node.ready()
    with node.client() as client:
        assert client.execute_command("CONSISTENCY", "READ", "any")
        assert client.get("k") is None

    network.heal()
    eventually(node.ready, "readiness")
    assert network.send(node, "INCR", "k").read_response() == 2
