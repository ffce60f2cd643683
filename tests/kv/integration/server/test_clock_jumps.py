"""Keys expire on time after a wrong clock has been corrected, and expired keys never come back."""

import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.kv.support.cluster import KvCluster, RedirectingClient, sharded_node
from tests.kv.support.process import KvProcess
from tests.support.fake_clock import FakeClock
from tests.support.waiting import eventually

pytestmark = pytest.mark.full

HOUR = 3600
DAY = 86_400
LEADERLESS = "leaderless: [{prefix: 'free:', kind: register}]\n"


def conditions(node: KvProcess) -> str:
    return str(node.get("/conditions"))


def expires_on_time(run: Any, key: str) -> None:
    run("SET", key, "value", "PX", 200)
    eventually(lambda: run("GET", key) is None, f"{key} to expire")
    run("SET", key, "value", "EXAT", int(time.time()) + HOUR)
    assert HOUR - 600 < run("TTL", key) <= HOUR


@pytest.fixture
def clock(tmp_path: Path) -> FakeClock:
    return FakeClock(tmp_path / "clock")


@pytest.fixture
def node(tmp_path: Path, clock: FakeClock, request: pytest.FixtureRequest) -> Iterator[KvProcess]:
    node = KvProcess(tmp_path, getattr(request, "param", ""), environment=clock.environment)
    yield node
    node.kill()


@pytest.mark.parametrize(
    ("node", "restart"),
    [
        pytest.param("", "kill", id="kill"),
        pytest.param("", "snapshot", id="snapshot", marks=pytest.mark.full),
        pytest.param("", "", id="running", marks=pytest.mark.full),
        pytest.param("write: memory\n", "", id="running-without-log", marks=pytest.mark.full),
    ],
    indirect=["node"],
)
def test_keys_expire_on_time_after_a_clock_that_was_ahead_is_corrected(
    node: KvProcess, clock: FakeClock, restart: str
) -> None:
    with node.client() as client:
        client.set("short", 1, ex=HOUR)
        client.set("long", 1, ex=3 * DAY)
        deadline = client.pexpiretime("long")
        clock.set(DAY)
        assert client.get("short") is None
        last_id = client.xadd("stream", {"n": 1})
        client.set("too-long", 1, ex=HOUR)
        if restart == "snapshot":
            client.save()
    if restart:
        node.kill()
    clock.set(0)
    if restart:
        node.start()
    with node.client() as client:
        run = client.execute_command
        expires_on_time(run, "key")
        assert run("ONCE", "token", 200, "INCR", "counter") == 1
        eventually(lambda: run("ONCE", "token", 200, "INCR", "counter") == 2, "the token to expire")
        assert client.get("short") is None
        assert client.pexpiretime("long") == deadline
        assert client.ttl("too-long") > HOUR
        client.expire("too-long", 1)  # This is the documented remedy.
        eventually(lambda: not client.exists("too-long"), "the repaired key to expire")
        assert client.xadd("stream", {"n": 2}) > last_id
    eventually(lambda: "The clock jumped back by 86" in conditions(node), "the report")
    assert "reset other TTLs with EXPIRE" in conditions(node)
    eventually(lambda: "the clock jumped back by 86" in "".join(node.log), "the log line")
    assert "fastcore_kv_clock_jumps_total 0" not in node.get("/metrics")


@pytest.mark.parametrize(
    "read", [pytest.param("command"), pytest.param("transaction", marks=pytest.mark.full)], ids=str
)
def test_key_that_was_read_as_expired_stays_expired_after_a_crash(node: KvProcess, clock: FakeClock, read: str) -> None:
    with node.client() as client:
        client.set("lock", 1, ex=HOUR)
        clock.set(DAY)
        assert client.pipeline(transaction=read == "transaction").exists("lock").execute() == [0]
    node.kill()
    clock.set(0)
    node.start()
    with node.client() as client:
        assert client.get("lock") is None


def test_keys_expire_on_time_after_the_clock_was_behind(node: KvProcess, clock: FakeClock) -> None:
    with node.client() as client:
        client.set("before", 1, ex=HOUR)
        clock.set(-DAY)
        client.set("during", 1, px=200)
        eventually(lambda: client.get("during") is None, "the key to expire")
        clock.set(0)
        expires_on_time(client.execute_command, "after")
        assert 0 < client.ttl("before") <= HOUR


def test_leaderless_writes_take_effect_after_a_clock_that_was_ahead_is_corrected(
    tmp_path: Path, clock: FakeClock, request: pytest.FixtureRequest
) -> None:
    node = sharded_node(tmp_path, LEADERLESS, environment=clock.environment)
    request.addfinalizer(node.kill)
    clock.set(DAY)
    with node.client() as client:
        client.set("free:key", "ahead")
        client.set("free:deleted", 1)
        client.delete("free:deleted")
        eventually(lambda: "fastcore_kv_leaderless_keys 1\n" in node.get("/metrics"), "the horizon to move")
    node.stop()
    clock.set(0)
    node.start()
    with node.client() as client:
        client.set("free:key", "corrected")
        expires_on_time(client.execute_command, "free:new")
        client.set("free:deleted", 1)
        client.delete("free:deleted")
        eventually(lambda: "fastcore_kv_leaderless_keys 2\n" in node.get("/metrics"), "a sweep")
        assert [client.get("free:key"), client.get("free:new")] == ["corrected", "value"]


@pytest.fixture
def clocks(tmp_path: Path) -> dict[int, FakeClock]:
    return {number: FakeClock(tmp_path / f"clock-{number}") for number in (1, 2, 3)}


@pytest.fixture
def cluster(tmp_path: Path, clocks: dict[int, FakeClock]) -> Iterator[KvCluster]:
    environments = {number: clock.environment for number, clock in clocks.items()}
    cluster = KvCluster(tmp_path, settings=LEADERLESS, environments=environments)
    yield cluster
    for node in cluster.nodes.values():
        node.kill()


def deadlines(node: KvProcess, keys: list[str]) -> list[int] | None:
    with node.client() as client, suppress(redis.ResponseError):
        client.execute_command("READONLY")
        return [client.pexpiretime(key) for key in keys]
    return None


@pytest.mark.parametrize("offset", [DAY, -DAY], ids=["ahead", "behind"])
def test_cluster_uses_the_majority_time_when_the_leaders_clock_is_wrong(
    cluster: KvCluster, clocks: dict[int, FakeClock], offset: int
) -> None:
    leader = cluster.leader()
    [clock] = [clocks[number] for number, node in cluster.nodes.items() if node is leader]
    with closing(RedirectingClient(cluster)) as run:
        run("SET", "session", 1, "EX", HOUR)
        clock.set(offset)
        eventually(lambda: "the node uses the cluster's time" in conditions(leader), "the report")
        assert 0 < run("TTL", "session") <= HOUR
        for now in run("TIME")[0], run("EVAL", "return redis.call('time')[1]", 1, "session"):
            assert abs(int(now) - time.time()) < HOUR
        expires_on_time(run, "during")
        expires_on_time(run, "free:during")
        clock.set(0)
        eventually(lambda: "the node uses the cluster's time" not in conditions(leader), "the report to end")
        expires_on_time(run, "after")
        assert run("EXISTS", "session", "session") == 2


def test_replicas_agree_after_all_clocks_were_ahead(cluster: KvCluster, clocks: dict[int, FakeClock]) -> None:
    with closing(RedirectingClient(cluster)) as run:
        run("SET", "short", 1, "EX", HOUR)
        run("SET", "long", 1, "EX", 3 * DAY)
        for clock in clocks.values():
            clock.set(DAY)
        eventually(lambda: run("GET", "short") is None, "the cluster to accept the new time")
        eventually(lambda: all("jumped forward" in conditions(node) for node in cluster.running), "the reports")
        run("SET", "free:key", "ahead")
    for number, node in cluster.nodes.items():
        node.kill()
        clocks[number].set(0)
    cluster.start()
    with closing(RedirectingClient(cluster)) as run:
        expires_on_time(run, "key")
        expires_on_time(run, "free:new")
        run("SET", "free:key", "corrected")
        assert run("GET", "free:key") == "corrected"
        keys = ["short", "long", "key"]
        expected = [run("PEXPIRETIME", key) for key in keys]
    assert expected[0] == -2
    eventually(lambda: all(deadlines(node, keys) == expected for node in cluster.running), "equal replicas")
