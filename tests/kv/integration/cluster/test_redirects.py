"""A sharded cluster sends clients to a node that can serve them, during a handover, a crash and a broken link."""

import contextlib
import itertools
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis
from redis.crc import key_slot

from tests.kv.support.cluster import KvCluster
from tests.kv.support.peer_relay import LossyPeerRelay
from tests.kv.support.process import KvProcess, frozen
from tests.kv.support.scripts import Pending
from tests.support.waiting import SECONDS, eventually

GROUPS = 16
SLOTS_PER_GROUP = 16384 // GROUPS
KEYS = list({key_slot(b"%d" % number) // SLOTS_PER_GROUP: str(number) for number in range(1000)}.values())
"""One key of each group."""


@pytest.fixture(scope="module")
def three_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path_factory.mktemp("kv"), groups=GROUPS)
    yield cluster
    cluster.kill()


@pytest.fixture
def cluster(three_nodes: KvCluster) -> KvCluster:
    three_nodes.start()
    three_nodes.wait_until_balanced()
    return three_nodes


def list_led_keys(node: KvProcess) -> list[str]:
    found = []
    with node.client() as client:
        for key in KEYS:
            with contextlib.suppress(redis.exceptions.MovedError):
                client.exists(key)
                found.append(key)
    return found


def ask(node: KvProcess, *command: str) -> list:  # type: ignore[type-arg]
    """Return the reply to a command, which redis-py would parse into a form of its own."""
    with node.client(protocol=2) as client:
        client.response_callbacks.clear()
        return client.execute_command(*command)


def test_stopping_node_answers_each_pending_request_with_its_result_or_a_redirect(cluster: KvCluster) -> None:
    leaving = cluster.nodes[3]
    keys = list_led_keys(leaving)
    running = threading.Semaphore(0)

    def repeat_until_refused(*commands: tuple[str | int, ...]) -> str:
        with Pending(leaving) as connection:
            for count in itertools.count():
                connection.send(*commands)
                for kind, text in [connection.reply() for _ in commands]:
                    if kind == "-":
                        return str(text.decode())
                if count == 0:
                    running.release()
        raise AssertionError

    requests = []
    for key in keys:
        requests.append([("INCR", key), ("GET", key)])
        requests.append([("GET", key)])
        requests.append([("EVAL", "return redis.call('incr', KEYS[1])", 1, key)])
        requests.append([("WATCH", key), ("MULTI",), ("INCR", key), ("EXEC",)])
    with ThreadPoolExecutor(len(requests)) as pool, Pending(leaving, ("BLPOP", f"{{{keys[0]}}}list", 0)) as blocked:
        errors = [pool.submit(repeat_until_refused, *commands) for commands in requests]
        assert all(running.acquire(timeout=SECONDS) for _ in requests)
        leaving.process.terminate()
        replies = [blocked.error(), *(error.result() for error in errors)]
    leaving.stop()
    assert {reply.split()[0] for reply in replies} == {"MOVED"}


def test_subscriber_is_told_when_its_shard_channel_moves_to_another_node(cluster: KvCluster) -> None:
    """ioredis subscribes at the new leader anyway, so a subscription that stayed would duplicate each message."""
    leaving = cluster.nodes[3]
    channel = list_led_keys(leaving)[0]
    with Pending(leaving, ("SSUBSCRIBE", channel)) as subscriber:
        subscriber.reply()
        leaving.process.terminate()
        _, words = subscriber.reply()
    leaving.stop()
    assert [value for _, value in words[:2]] == [b"sunsubscribe", channel.encode()]


@pytest.mark.full
def test_subscriber_is_told_when_a_follower_drops_the_replica_of_its_shard_channel(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, groups=1)
    try:
        leaving = cluster.followers()[0]
        with Pending(leaving, ("SSUBSCRIBE", "news")) as subscriber:
            subscriber.reply()
            cluster.join()
            eventually(lambda: len(leaving.get("/cluster")["nodes"]) == 4, "the new node to be a member")
            leaving.post(f"/cluster/nodes/{leaving.get('/cluster')['node']}/drain", None)
            _, words = subscriber.reply()
    finally:
        cluster.kill()
    assert [value for _, value in words[:2]] == [b"sunsubscribe", b"news"]


def test_stopping_node_redirects_a_client_that_only_publishes(cluster: KvCluster) -> None:
    leaving = cluster.nodes[3]
    channel = list_led_keys(leaving)[0]
    with Pending(leaving, ("SPUBLISH", channel, "news")) as publisher:
        kind, text = publisher.reply()
        leaving.process.terminate()
        while kind != "-":
            publisher.send(("SPUBLISH", channel, "news"))
            kind, text = publisher.reply()
    leaving.stop()
    assert text.startswith(b"MOVED")


def test_wait_returns_a_number_after_a_group_of_the_connection_has_moved(cluster: KvCluster) -> None:
    cluster.nodes[3].stop()
    eventually(lambda: sum(len(list_led_keys(node)) for node in cluster.running) == GROUPS, "new leaders")
    staying = max(cluster.running, key=lambda node: len(list_led_keys(node)))
    before = list_led_keys(staying)
    with staying.client() as client:
        for key in before:
            client.incr(key)
        cluster.start()
        cluster.wait_until_balanced()
        after = list_led_keys(staying)
        assert set(before) - set(after)
        client.incr(after[0])
        assert client.wait(1, 0) == 1
        client.incr(after[0])
        assert client.wait(2, 0) == 2


def test_dead_node_is_shown_as_failed_and_serves_no_slot(cluster: KvCluster) -> None:
    asked, _, dead = cluster.nodes.values()
    dead.kill()
    eventually(lambda: ",fail " in str(ask(asked, "CLUSTER", "NODES")), "the failure to be shown")
    ranges = ask(asked, "CLUSTER", "SLOTS")
    assert len(ranges) == GROUPS
    assert dead.port not in [port for _, _, *nodes in ranges for _, port, *_ in nodes]
    # go-redis would send SCAN to a failed primary that is listed as a shard, even one without slots.
    shards = [dict(zip(node[::2], node[1::2], strict=True)) for _, _, _, [node] in ask(asked, "CLUSTER", "SHARDS")]
    assert {node["port"] for node in shards} == {node.port for node in cluster.running}
    # The election may still be under way. A command then waits for it, instead of being sent to the dead node.
    for key in KEYS:
        assert dead.port not in follow_redirects(asked.port, key)


@pytest.mark.full
def test_watch_waits_for_an_election(cluster: KvCluster) -> None:
    asked, _, dead = cluster.nodes.values()
    key = list_led_keys(dead)[0]
    dead.kill()
    eventually(lambda: ",fail " in str(ask(asked, "CLUSTER", "NODES")), "the failure to be shown")
    with contextlib.suppress(redis.exceptions.MovedError):
        assert ask(asked, "WATCH", key) == "OK"


def test_cluster_state_stays_ok_during_an_election(cluster: KvCluster) -> None:
    asked, _, dead = cluster.nodes.values()
    dead.kill()

    def has_elected() -> bool:
        info = ask(asked, "CLUSTER", "INFO")
        assert "cluster_state:ok" in info
        return "cluster_slots_ok:16384" in info and "cluster_size:2" in info

    eventually(has_elected, "new leaders")


def test_blocking_command_of_a_client_that_has_hung_up_is_not_redirected(cluster: KvCluster) -> None:
    """BullMQ cancels a wait by disconnecting, which ioredis never completes if a redirect arrives meanwhile."""
    asked, leader, _ = cluster.nodes.values()
    key = list_led_keys(leader)[0].encode()
    with socket.create_connection(("127.0.0.1", asked.port), SECONDS) as sock, sock.makefile("rb") as replies:
        with frozen(asked):  # The node then learns of the requests and of their end together.
            sock.sendall(b"GET %b\r\nBZPOPMIN %b 5\r\n" % (key, key))
            sock.shutdown(socket.SHUT_WR)
        assert replies.readlines() == [b"-MOVED %d 127.0.0.1:%d\r\n" % (key_slot(key), leader.port)]


def is_serving(node: KvProcess) -> bool:
    with contextlib.suppress(redis.ConnectionError):
        return ask(node, "PING") == "PONG"
    return False


def test_starting_node_reports_the_cluster_state_only_after_meeting_its_peers(cluster: KvCluster) -> None:
    """BullMQ reconnects as soon as any node is "ok", and stops for good if another one then says "fail"."""
    restarted, *others = cluster.nodes.values()
    restarted.kill()
    settings = restarted.file.read_text()
    with contextlib.ExitStack() as stack:
        stack.callback(restarted.file.write_text, settings)
        stack.callback(restarted.kill)
        restarted.file.write_text(settings.replace("timeouts: {", "timeouts: {election: 10s, "))
        with frozen(*others):
            restarted.launch()
            eventually(lambda: is_serving(restarted), "the port to open")
            info = stack.enter_context(Pending(restarted, ("CLUSTER", "INFO")))
            assert is_serving(restarted)  # It has now read the earlier request too.
        assert "cluster_state:ok" in str(info.reply())


def test_node_without_a_majority_lets_clients_ask_another_for_the_slots(cluster: KvCluster) -> None:
    alone, *others = cluster.nodes.values()
    for node in others:
        node.kill()
    eventually(lambda: "cluster_slots_fail:16384" in ask(alone, "CLUSTER", "INFO"), "the node to step down")
    assert "cluster_state:fail" in ask(alone, "CLUSTER", "INFO")
    assert "myself" in ask(alone, "CLUSTER", "NODES")
    for subcommand in ("SLOTS", "SHARDS"):
        with pytest.raises(redis.exceptions.ClusterDownError, match="ask another node"):
            ask(alone, "CLUSTER", subcommand)


def follow_redirects(port: int, key: str) -> list[int]:
    """Increment `key`, starting at `port`. Return the ports that were asked."""
    ports = [port]
    while len(ports) <= 4:
        with redis.Redis(port=ports[-1], socket_timeout=SECONDS, retry=None) as client:
            try:
                client.incr(key)
            except redis.exceptions.MovedError as moved:
                ports.append(moved.port)
            else:
                return ports
    raise AssertionError(f"too many redirects: {ports}")


@pytest.mark.full
def test_both_ends_of_a_broken_link_stay_ready_and_redirect_across_it(tmp_path: Path) -> None:
    dropped: set[tuple[int, int]] = set()
    with contextlib.ExitStack() as stack:

        def via(port: int) -> int:
            return stack.enter_context(contextlib.closing(LossyPeerRelay(port, dropped))).port

        cluster = KvCluster(tmp_path, count=5, groups=GROUPS, via=via)
        stack.callback(cluster.kill)
        cluster.wait_until_balanced()
        ends = [cluster.nodes[1], cluster.nodes[3]]

        def assert_all_is_served() -> None:
            for node, key in itertools.product(ends, KEYS):
                follow_redirects(node.port, key)
            for node in ends:
                eventually(node.ready, "readiness")
                assert "fail" not in str(ask(node, "CLUSTER", "NODES"))

        dropped.update([(1, 3), (3, 1)])
        while not any("lost the connection to node 3" in line for line in ends[0].log):
            assert_all_is_served()
        assert_all_is_served()
        ends[0].stop()
        ends[0].start()  # It must now learn the other end's address from a third node.
        assert_all_is_served()
        assert f":{ends[1].port}@" in str(ask(ends[0], "CLUSTER", "NODES"))
