"""Requests that must not outlive their leader: those that may have stopped it, and pops that their client abandons."""

import contextlib
import os
import signal
from collections.abc import Iterator
from typing import Any

import pytest
import redis

from tests.kv.support import damage
from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.kv.support.scripts import SOON_BUSY, wait_until_busy
from tests.support.sanitizers.environment import ASAN
from tests.support.waiting import SECONDS, eventually

CRASH = f"return redis.call('set', 'k', ('x'):rep({len(damage.POISON)}))"
"""Crashes a node into which poison.c is loaded."""

needs_poison = pytest.mark.skipif(ASAN, reason="poison.c must replace realloc, which ASan has replaced first")


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    directory = tmp_path_factory.mktemp("kv")
    environment = {"FASTCORE_KV_TIMEOUTS_FAILOVER": "60s"}  # A slow election must not close connections too.
    if not ASAN:
        environment["LD_PRELOAD"] = str(damage.build_poison(directory))
    environments = dict.fromkeys((1, 2, 3), environment)
    cluster = KvCluster(directory, settings=SOON_BUSY, environments=environments, replicated=True, small_log=False)
    yield cluster
    cluster.kill()


@pytest.fixture
def cluster(shared_cluster: KvCluster) -> KvCluster:
    shared_cluster.start()
    eventually(lambda: all(node.ready() for node in shared_cluster.running), "all nodes are ready")
    shared_cluster.wait_until_balanced()
    shared_cluster.retry("FLUSHALL")
    return shared_cluster


@contextlib.contextmanager
def sending(node: KvProcess, *commands: tuple[Any, ...]) -> Iterator[Any]:
    """Send the commands on a new connection, and yield that."""
    connection = redis.Connection(port=node.port, protocol=2, decode_responses=True, socket_timeout=SECONDS)
    try:
        connection.connect()
        connection.send_packed_command(connection.pack_commands(commands))
        yield connection
    finally:
        connection.disconnect()


def read_until_closed(connection: Any) -> list[Any]:
    replies = []
    with pytest.raises(redis.ConnectionError):
        while True:
            replies.append(connection.read_response())
    return replies


def expect_unknown_outcome(connection: Any) -> None:
    """Require an error reply. If the connection were closed instead, redis-py would send the request again."""
    with pytest.raises(redis.ResponseError, match="UNKNOWN"):
        connection.read_response()


def read_process_id(node: KvProcess) -> int:
    with node.client() as client:
        return int(client.info("server")["process_id"])


def wait_for_blocked(node: KvProcess) -> None:
    with node.client() as client:
        eventually(lambda: client.info("clients")["blocked_clients"] == 1, "a blocked client")


def wait_for_new_master(node: KvProcess, old: KvProcess) -> None:
    with node.client() as client:
        ask = "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"
        eventually(lambda: int(client.execute_command(*ask)[1]) != old.port, "a new master")


@needs_poison
@pytest.mark.sampled
@pytest.mark.parametrize(
    ("commands", "replies"),
    [
        ([("EVAL", CRASH, 0)], []),
        ([("ONCE", "token", 60_000, "EVAL", CRASH, 0)], []),
        ([("MULTI",), ("SET", "k", 1), ("EVAL", CRASH, 0), ("EXEC",)], ["OK", "QUEUED", "QUEUED"]),
    ],
    ids=["script", "idempotency token", "transaction"],
)
def test_request_that_crashes_the_leader_is_not_repeated(
    cluster: KvCluster, commands: list[tuple[Any, ...]], replies: list[str]
) -> None:
    followers = cluster.followers()
    process_ids = [read_process_id(node) for node in followers]
    with followers[0].client() as other_client:
        other_client_id = other_client.client_id()
        with sending(followers[0], *commands) as connection:
            assert [connection.read_response() for _ in replies] == replies
            expect_unknown_outcome(connection)
        assert other_client.incr("k") == 1
        assert other_client.client_id() == other_client_id
    assert [read_process_id(node) for node in followers] == process_ids
    followers[0].wait_for_line("it is not repeated")


@pytest.mark.full
@pytest.mark.parametrize("command", ["EVAL", "EVAL_RO"])
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_endless_script_is_not_repeated_after_its_leader_has_stalled(
    cluster: KvCluster, role: str, command: str
) -> None:
    leader = cluster.leader()
    first, second = cluster.followers()
    script = "return string.find(string.rep('a', 5000), '.-.-.-.-b')"
    with sending(leader if role == "leader" else first, (command, script, 0)) as connection, leader.client() as client:
        wait_until_busy(client)
        os.killpg(leader.process.pid, signal.SIGSTOP)
        try:
            eventually(lambda: any(node.get("/status")["led_groups"] for node in (first, second)), "a new leader")
        finally:
            os.killpg(leader.process.pid, signal.SIGCONT)
        expect_unknown_outcome(connection)
    with first.client() as client:
        assert client.incr("k") == 1


@pytest.mark.full
@pytest.mark.parametrize("attempt", range(6))
def test_scripts_on_a_follower_succeed_while_the_leader_shuts_down(cluster: KvCluster, attempt: int) -> None:
    script = "local began = os.clock() while os.clock() - began < 0.05 do end return redis.call('incr', 'k')"
    leader = cluster.leader()
    count = 0
    with cluster.followers()[attempt % 2].client() as client:
        while leader.process.poll() is None:
            count += 1
            assert client.eval(script, 0) == count
            if count == 2:
                leader.process.terminate()


@pytest.mark.full
def test_script_that_the_dead_leader_has_not_begun_runs_on_the_next_one(cluster: KvCluster) -> None:
    follower = cluster.followers()[0]
    with follower.client() as client:
        assert client.eval("return redis.call('incr', 'k')", 0) == 1
        cluster.leader().kill()
        assert client.eval("return redis.call('incr', 'k')", 0) == 2


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("pop", "push"),
    [
        (("BLPOP", "jobs", 0), ("RPUSH", "jobs", "x")),
        (("BZPOPMIN", "jobs", 0), ("ZADD", "jobs", 1, "x")),
        (("BLMOVE", "jobs", "taken", "LEFT", "LEFT", 0), ("RPUSH", "jobs", "x")),
    ],
    ids=lambda command: command[0],
)
def test_leader_that_is_stopped_gives_no_element_to_a_connection_that_its_client_has_abandoned(
    cluster: KvCluster, pop: tuple[Any, ...], push: tuple[Any, ...]
) -> None:
    """Redisson's RBlockingQueue sends the BLPOP, and stops reading that connection when the master changes."""
    leader = cluster.leader()
    follower = cluster.followers()[0]
    with sending(leader, pop) as abandoned, sending(leader, ("PING",)) as late, follower.client() as client:
        late.read_response()
        wait_for_blocked(leader)
        leader.process.terminate()
        wait_for_new_master(follower, leader)
        with contextlib.suppress(redis.ConnectionError):  # On a busy machine, the node has already closed it.
            late.send_command(*pop)
        client.execute_command(*push)
        assert read_until_closed(abandoned) == read_until_closed(late) == []
        leader.process.wait(SECONDS)
        assert client.exists("jobs")


@pytest.mark.full
def test_leader_that_is_replaced_closes_only_the_blocked_clients_that_consume(cluster: KvCluster) -> None:
    leader = cluster.leader()
    followers = cluster.followers()
    with sending(leader, ("BLPOP", "jobs", 0)) as consumer:
        wait_for_blocked(leader)
        with sending(leader, ("XREAD", "BLOCK", 0, "STREAMS", "news", 0)) as reader, followers[0].client() as client:
            os.killpg(leader.process.pid, signal.SIGSTOP)
            try:
                wait_for_new_master(followers[0], leader)
                client.rpush("jobs", "x")
                client.xadd("news", {"f": "v"})
            finally:
                os.killpg(leader.process.pid, signal.SIGCONT)
            assert read_until_closed(consumer) == []
            assert reader.read_response()
            assert client.lrange("jobs", 0, -1) == ["x"]
