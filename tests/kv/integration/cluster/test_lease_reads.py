"""Leader leases on real nodes whose election timeouts differ."""

import contextlib
import os
import signal
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from fastcore_services.cli.kv.node_directory import bootstrap_nodes
from tests.kv.support.cluster import KvCluster
from tests.kv.support.peer_relay import PeerRelay
from tests.kv.support.process import KvProcess
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

SMALL = "limits: {request: 1MB}\n"
ELECTION = "FASTCORE_KV_TIMEOUTS_ELECTION"


class Scenario:
    """Three nodes that start with the same election timeout."""

    def __init__(self, directory: Path, election: str, stack: contextlib.ExitStack):
        self.reachable = {number: threading.Event() for number in (1, 2, 3)}
        self._environments = {number: {ELECTION: election} for number in self.reachable}

        def via(port: int) -> int:
            return stack.enter_context(contextlib.closing(PeerRelay(port, self.reachable))).port

        self.heal()
        self.cluster = KvCluster(directory, settings=SMALL, via=via, start=False, environments=self._environments)
        bootstrap_nodes([node.file for node in self.cluster.nodes.values()])
        self.cluster.launch()
        stack.callback(self.cluster.kill)
        stack.callback(self.heal)
        eventually(lambda: all(node.ready() for node in self.cluster.nodes.values()), "all nodes are ready", 60)
        self.cluster.wait_until_balanced()

    def heal(self) -> None:
        for event in self.reachable.values():
            event.set()

    def find_leader(self, among: list[int], *command: Any) -> int:
        """Send an idempotent command to these nodes until one executes it, and return that node."""

        def attempt() -> int:
            for number in among:
                with (
                    self.cluster.nodes[number].client(socket_timeout=2) as client,
                    contextlib.suppress(redis.RedisError),
                ):
                    client.execute_command(*command)
                    return number
            return 0

        return eventually(attempt, f"a reply to {command}", 60)

    def relaunch(self, number: int, election: str) -> KvProcess:
        node = self.cluster.nodes[number]
        node.kill()
        self._environments[number][ELECTION] = election
        node.launch()
        return node


@pytest.fixture
def scenario(tmp_path: Path, election: str) -> Iterator[Scenario]:
    with contextlib.ExitStack() as stack:
        yield Scenario(tmp_path, election, stack)


def connect(node: KvProcess) -> redis.Connection:
    connection = redis.Connection(port=node.port, socket_timeout=SECONDS, decode_responses=True)
    connection.send_command("CONSISTENCY", "READ", "lease")
    assert connection.read_response() == "OK"
    return connection


@pytest.mark.parametrize(("restart", "election"), [("before_the_pause", "4s"), ("during_the_lease", "8s")])
def test_deposed_leader_serves_no_stale_data_after_followers_restart_with_a_shorter_timeout(
    scenario: Scenario, restart: str
) -> None:
    number = scenario.find_leader([1, 2, 3], "SET", "x", 1)
    leader = scenario.cluster.nodes[number]
    followers = [other for other in (1, 2, 3) if other != number]
    if restart == "before_the_pause":
        for follower in followers:
            eventually(scenario.relaunch(follower, "750ms").ready, "the follower is ready", 60)
    reader = connect(leader)
    backup = connect(leader)
    probe = connect(leader)

    os.killpg(leader.process.pid, signal.SIGSTOP)
    scenario.reachable[number].clear()
    if restart == "during_the_lease":
        for follower in followers:
            scenario.relaunch(follower, "200ms")
    scenario.find_leader(followers, "ONCE", "token", 600_000, "INCR", "x")
    reader.send_command("GET", "x")
    backup.send_command("BACKUP", "BEGIN", 0)
    os.killpg(leader.process.pid, signal.SIGCONT)
    for _ in range(2):  # The second reply proves that the node has handled the earlier requests.
        probe.send_command("PING")
        probe.read_response()
    scenario.heal()

    with contextlib.suppress(redis.ResponseError):
        assert reader.read_response() == "2"
    with pytest.raises(
        (redis.exceptions.MovedError, redis.exceptions.TryAgainError, redis.exceptions.ClusterDownError)
    ):
        backup.read_response()
    for connection in reader, backup, probe:
        connection.disconnect()
