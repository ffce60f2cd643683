"""centrifuge-js clients that load presence when they subscribe, and apply joins and leaves, end up with true lists."""

import contextlib
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import product
from pathlib import Path

import pytest

from tests.realtime.support import backbones
from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.realtime.support.recording_clients import RecordingClients
from tests.support.chaos_report import FaultCounts, Report
from tests.support.redis_server import RedisServer
from tests.support.relay import Relay
from tests.support.waiting import SECONDS, eventually

ROOMS = 10
MEMBERS = 100  # Per node.
SCENARIOS = (
    list(product(backbones.KINDS, ["kill", "switch_over"]))
    if backbones.ALL
    else [("kv-sentinel", "kill"), ("cluster", "switch_over")]
)


class Rooms:
    """One node for each of the `redis` settings, whose members are spread over the rooms."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, redis: Sequence[str]):
        self.servers = []
        self._clients = []
        for settings in redis:
            server = RealtimeProcess(directory, OPEN + settings, workers=1)
            stack.callback(server.kill)
            clients = stack.enter_context(contextlib.closing(RecordingClients(server.port)))
            clients.do("join", {f"first-{number}": f"room-{number % ROOMS}" for number in range(MEMBERS)})
            self.servers.append(server)
            self._clients.append(clients)
        eventually(lambda: not self._count_wrong(), "all lists are complete")

    def replace_members(self, node: int) -> None:
        """Let one member of each room leave the node, and another one join."""
        self._clients[node].do("leave", [f"first-{number}" for number in range(ROOMS)])
        self._clients[node].do("join", {f"second-{number}": f"room-{number}" for number in range(ROOMS)})

    def _count_wrong(self) -> int:
        members = [member for clients in self._clients for member in clients.do("members")]
        rooms = defaultdict(set)
        for member in members:
            rooms[member["channel"]].add(member["id"])
        return sum(set(member["list"]) != rooms[member["channel"]] for member in members)

    def check(self, scenario: str, report: Report) -> None:
        with contextlib.suppress(AssertionError):
            eventually(lambda: not self._count_wrong(), seconds=2 * SECONDS)
        wrong = self._count_wrong()
        report(FaultCounts("realtime", f"online lists, {scenario}", 1, MEMBERS * len(self.servers), wrong, 0))
        assert not wrong


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as resources:
        yield resources


@pytest.mark.timeout(180)
@pytest.mark.parametrize(("kind", "fault"), SCENARIOS)
def test_lists_are_true_after_a_failover(
    stack: contextlib.ExitStack, tmp_path: Path, kind: str, fault: str, report: Report
) -> None:
    backbone = stack.enter_context(backbones.start(kind, tmp_path))
    rooms = Rooms(stack, tmp_path, [backbone.yaml] * 3)
    getattr(backbone, fault)()
    for node in range(3):
        rooms.replace_members(node)
    rooms.check(f"{kind} backbone, {fault}", report)


@pytest.mark.timeout(180)
@pytest.mark.parametrize("loses_data", [False, True])
def test_lists_are_true_after_a_node_was_cut_off(
    stack: contextlib.ExitStack, tmp_path: Path, loses_data: bool, report: Report
) -> None:
    redis = stack.enter_context(contextlib.closing(RedisServer(tmp_path)))
    relay = stack.enter_context(contextlib.closing(Relay(redis.port)))
    rooms = Rooms(stack, tmp_path, [f"redis: redis://127.0.0.1:{port}" for port in (redis.port, relay.port)])
    relay.cut()
    if loses_data:
        redis.stop()
        redis.start()
    for node in range(2):
        rooms.replace_members(node)
    last_room = {"channel": f"room-{ROOMS - 1}"}
    eventually(lambda: "result" in rooms.servers[0].call("presence", last_room), "the other node works")
    relay.restore()
    rooms.check("node cut off, Redis emptied" if loses_data else "node cut off", report)
