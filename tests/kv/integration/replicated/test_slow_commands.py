"""A slow command makes clients wait, and causes no election."""

import os
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from tests.kv.support.cluster import KvCluster
from tests.kv.support.drills import make_slow_union
from tests.kv.support.process import KvProcess
from tests.support.waiting import eventually

pytestmark = pytest.mark.full

SLOW_SECONDS = 6
"""Longer than the timeouts for elections, peer connections and failover."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path, replicated=True)
    cluster.wait_until_balanced()
    yield cluster
    cluster.kill()


def count_leader_changes(nodes: list[KvProcess]) -> list[int]:
    return [node.count_leader_changes() for node in nodes]


def make_slow_command(node: KvProcess, name: str) -> list[object]:
    """Return a command that takes about SLOW_SECONDS, and store the sorted set that it combines with itself."""
    with node.client() as client:
        if name == "EVAL":  # A command cannot be interrupted, even in a script.
            client.config_set("busy-reply-threshold", 0)
            return [name, "return #redis.call('zunion', unpack(ARGV))", 0, *make_slow_union(client, SLOW_SECONDS)]
        return [name, *["out"] * (name == "ZUNIONSTORE"), *make_slow_union(client, SLOW_SECONDS)]


@pytest.mark.parametrize(
    ("role", "name"), [("leader", "ZUNION"), ("follower", "ZUNION"), ("follower", "ZUNIONSTORE"), ("follower", "EVAL")]
)
def test_slow_command_causes_no_election_and_no_errors(cluster: KvCluster, role: str, name: str) -> None:
    """One node is down, so the leader also depends on the other follower for its quorum."""
    leader = cluster.leader()
    follower, absent = cluster.followers()
    # Killing the leader of the cluster metadata would cause elections of its own during the command.
    metadata_leader = eventually(lambda: leader.get("/cluster")["leader"], "a leader of the metadata")
    if absent is cluster.nodes[metadata_leader]:
        follower, absent = absent, follower
    absent.kill()
    busy, other = (leader, follower) if role == "leader" else (follower, leader)
    command = make_slow_command(busy, name)
    before = count_leader_changes([leader, follower])
    writes = 0
    logs = [(node.log, len(node.log)) for node in (leader, follower)]
    with (
        busy.client(socket_timeout=90) as slow,
        other.client(socket_timeout=90) as client,
        ThreadPoolExecutor(1) as pool,
    ):
        reply = pool.submit(slow.execute_command, *command)
        while not reply.done():
            writes += 1
            assert client.incr("counter") == writes
        assert reply.result() and client.incr("counter") == writes + 1
    assert count_leader_changes([leader, follower]) == before
    assert not [line for log, start in logs for line in log[start:] if "stepped down" in line]


def test_leader_that_is_stopped_during_a_slow_command_is_replaced(cluster: KvCluster) -> None:
    leader = cluster.leader()
    followers = cluster.followers()
    command = make_slow_command(leader, "ZUNION")
    before = count_leader_changes(followers)
    with leader.client() as client:
        worker = client.info()["process_id"]
        client.connection_pool.get_connection().send_command(*command)
        with leader.client(socket_timeout=0.5) as probe, pytest.raises(redis.TimeoutError):
            eventually(lambda: not probe.ping(), "the command to start")
        os.kill(worker, signal.SIGSTOP)
        try:
            eventually(lambda: count_leader_changes(followers) > before, "a new leader")
        finally:
            os.kill(worker, signal.SIGCONT)
