"""A withdrawal is reported only when every worker has applied it, or cannot deliver until it has."""

import contextlib
import os
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from redis import Redis

from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.support.contracts.realtime_engine import closed_with
from tests.support.redis_cluster import RedisCluster
from tests.support.redis_server import RedisServer
from tests.support.relay import Relay
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

CHANNEL = "distant"  # In a cluster of two shards, the second one owns its slot, and the first one that of the commands.
OTHER_CHANNEL = "remote"  # On the second shard too.
LEASES = b"fastcore{:\0workers}:leases"
Start = Callable[[str], RealtimeProcess]


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as resources:
        yield resources


@pytest.fixture
def start(tmp_path: Path, stack: contextlib.ExitStack) -> Start:
    def start_node(redis: str) -> RealtimeProcess:
        node = RealtimeProcess(tmp_path, f"{TOKENS}{OPEN}redis: {redis}\n", workers=1, environment=ENVIRONMENT)
        stack.callback(node.stop)
        return node

    return start_node


@pytest.fixture
def redis(tmp_path: Path, stack: contextlib.ExitStack) -> RedisServer:
    return stack.enter_context(contextlib.closing(RedisServer(tmp_path)))


@pytest.fixture
def relay(redis: RedisServer, stack: contextlib.ExitStack) -> Relay:
    return stack.enter_context(contextlib.closing(Relay(redis.port)))


@contextlib.contextmanager
def frozen(node: RealtimeProcess) -> Iterator[None]:
    workers = node.workers()
    for pid in workers:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in workers:
            os.kill(pid, signal.SIGCONT)


def test_frozen_node_delays_one_call_and_then_applies_revocations_before_it_delivers(
    start: Start, redis: RedisServer
) -> None:
    caller = start(redis.url)
    other = start(redis.url)
    for _ in range(2):  # A worker that has returned is waited for again.
        with other.connect(token=signed(sub="ann", channels=[CHANNEL])) as client:
            with frozen(other):
                caller.api("unsubscribe", user="ann", channel=CHANNEL)
                caller.api("publish", channel=CHANNEL, data="secret")
            assert "unsubscribe" in client.push()
        eventually(lambda: len(caller.api("info")["nodes"]) == 2, "both workers reply")


def test_query_fails_while_a_node_is_cut_off_until_that_is_forgotten(
    start: Start, redis: RedisServer, relay: Relay
) -> None:
    caller = start(redis.url)
    other = start(f"redis://127.0.0.1:{relay.port}")
    with other.connect(token=signed(sub="ann", channels=[CHANNEL])):
        relay.cut()
        assert caller.call("channels", {})["error"]["code"] == 100
        eventually(lambda: caller.call("channels", {}) == {"result": {"channels": {}}}, "the node is forgotten")


def test_first_node_to_reach_an_emptied_redis_does_not_answer_for_itself_alone(
    start: Start, redis: RedisServer, relay: Relay
) -> None:
    caller = start(redis.url)
    other = start(f"redis://127.0.0.1:{relay.port}")
    with other.connect(token=signed(sub="ann", channels=[CHANNEL])), ThreadPoolExecutor() as pool:
        relay.cut()
        redis.stop()
        redis.start()
        eventually(lambda: caller.log_text().count("connected to Redis") > 1, "the first node has reconnected")
        reply = pool.submit(caller.call, "channels", {})
        relay.restore()
        assert reply.result(SECONDS) != {"result": {"channels": {}}}


def test_node_that_stops_gives_up_its_lease(tmp_path: Path, redis: RedisServer) -> None:
    node = RealtimeProcess(tmp_path, f"redis: {redis.url}\n", workers=1)
    leases = redis.client().zcard(LEASES)
    node.stop()
    assert leases == 1
    assert redis.client().zcard(LEASES) == 0


def test_call_waits_for_a_worker_whose_lease_redis_has_lost(
    start: Start, redis: RedisServer, stack: contextlib.ExitStack
) -> None:
    distant = stack.enter_context(contextlib.closing(Relay(redis.port, latency=0.05)))
    caller = start(redis.url)
    other = start(f"redis://127.0.0.1:{distant.port}")
    with other.connect(token=signed(sub="ann")) as client:
        redis.client().flushall()
        assert caller.request("DELETE", "/users/ann/connections") == {"disconnected": 1}
        assert closed_with(client) == 3503


def test_call_succeeds_if_it_has_waited_for_the_connection_to_redis(
    start: Start, relay: Relay, redis: RedisServer
) -> None:
    caller = start(f"{{urls: 'redis://127.0.0.1:{relay.port}', timeout: 10s}}")
    start(redis.url)
    for _ in range(3):
        relay.cut()
        eventually(lambda: caller.get("/status")["backbone"] == "down", "the connection is lost")
        with ThreadPoolExecutor() as pool:
            reply = pool.submit(caller.api, "disconnect", user="nobody")
            relay.restore()
            assert reply.result(SECONDS) == {}


def test_admin_disconnect_reaches_a_node_that_was_cut_off(start: Start, redis: RedisServer, relay: Relay) -> None:
    caller = start(redis.url)
    other = start(f"redis://127.0.0.1:{relay.port}")
    with other.connect(token=signed(sub="ann")) as client:
        relay.cut()
        caller.request("DELETE", "/users/ann/connections")
        relay.restore()
        assert closed_with(client) == 3503


def test_node_that_receives_but_cannot_renew_its_lease_reconnects(
    start: Start, redis: RedisServer, relay: Relay
) -> None:
    caller = start(redis.url)
    other = start(f"redis://127.0.0.1:{relay.port}")

    def has_reconnected() -> bool:
        caller.api("publish", channel=CHANNEL, data="noise")
        return other.log_text().count("connected to Redis") > 1

    with other.connect(token=signed(sub="ann", channels=[CHANNEL])):
        relay.blackhole_requests()
        eventually(has_reconnected, "the worker has dropped its connection")


class Shards:
    """A cluster of two shards, each of which can shut out the node that logs in as `other`."""

    def __init__(self, cluster: RedisCluster):
        self.log, self.data = (node.client() for node in cluster.nodes)
        for shard in (self.log, self.data):
            shard.execute_command("ACL", "SETUSER", "other", "on", ">secret", "~*", "&*", "+@all")
        self.caller_settings = f"{{urls: '{cluster.url}', cluster: true}}"
        self.other_settings = self.caller_settings.replace("redis://", "redis://other:secret@")


def shut_out(shard: Redis) -> None:
    shard.execute_command("ACL", "SETUSER", "other", "off")
    shard.execute_command("CLIENT", "KILL", "USER", "other")


def admit(shard: Redis) -> None:
    shard.execute_command("ACL", "SETUSER", "other", "on")


@pytest.fixture
def shards(tmp_path: Path, stack: contextlib.ExitStack) -> Shards:
    return Shards(stack.enter_context(contextlib.closing(RedisCluster(tmp_path))))


def test_call_fails_while_a_node_delivers_but_cannot_reach_the_shard_with_the_log(start: Start, shards: Shards) -> None:
    caller = start(shards.caller_settings)
    other = start(shards.other_settings)
    with other.connect(token=signed(sub="ann", channels=[CHANNEL])) as client, ThreadPoolExecutor() as pool:
        shut_out(shards.log)
        assert "has not been confirmed" in caller.call("disconnect", {"user": "nobody"})["error"]["message"]
        caller.api("publish", channel=CHANNEL, data="news")
        assert client.push()["pub"]["data"] == "news", "the loss of one shard must not stop the others"

        reply = pool.submit(caller.api, "unsubscribe", user="ann", channel=CHANNEL)
        admit(shards.log)
        assert reply.result(SECONDS) == {}
        caller.api("publish", channel=CHANNEL, data="secret")
        assert "unsubscribe" in client.push()


def test_node_that_has_lost_all_shards_delivers_only_once_it_has_read_the_log(start: Start, shards: Shards) -> None:
    caller = start(shards.caller_settings)
    other = start(shards.other_settings)

    def count_renewals() -> int:
        return int(shards.data.info("commandstats")["cmdstat_zadd"]["calls"])

    with other.connect(token=signed(sub="ann", channels=[CHANNEL])) as client:
        shut_out(shards.log)
        shut_out(shards.data)
        caller.api("unsubscribe", user="ann", channel=CHANNEL)
        admit(shards.data)
        before = count_renewals()
        eventually(lambda: count_renewals() > before + 12, "the worker has had several chances to subscribe again")
        caller.api("publish", channel=CHANNEL, data="secret")
        assert client.command("subscribe", channel=OTHER_CHANNEL)["error"]["temporary"]
        admit(shards.log)
        assert "unsubscribe" in client.push()
