"""Presence and its join and leave events match the live sessions after Redis has stalled or a process has died."""

import contextlib
import json
import operator
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from websockets.sync.client import connect

from tests.realtime.support.process import ALLOWED, Client, RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.support.chaos_report import FaultCounts, Report
from tests.support.redis_server import RedisServer
from tests.support.relay import Relay
from tests.support.waiting import SECONDS, eventually

SETTINGS = f"""{TOKENS}limits: {{user_connections: 2}}
channels: {{{ALLOWED}}}
namespaces:
  unlisted: {{{ALLOWED.replace("presence: true", "presence: false")}}}
"""


class Observer:
    """A client that follows the members of two channels with presence, and of one without, through their events."""

    def __init__(self, server: RealtimeProcess, name: str):
        self._server = server
        self.client = server.connect(token=signed(sub=f"observer-{name}"))
        self._name = name
        self.channels = [f"{name}-a", f"{name}-b", f"unlisted:{name}"]
        for channel in self.channels:
            self.client.subscribe(channel, join_leave=True)

    def view(self) -> list[Any]:
        """Return, for each channel, the users according to the events, and then what the server API reports."""
        self.client.command("history", channel=self.channels[0])  # This reads the pushes that have arrived.
        joined: dict[str, dict[str, str]] = {channel: {} for channel in self.channels}
        for push in self.client.pushes:
            if "join" in push:
                joined[push["channel"]][push["join"]["info"]["client"]] = push["join"]["info"]["user"]
            else:
                joined[push["channel"]].pop(push["leave"]["info"]["client"], None)
        view: list[Any] = [sorted(users.values()) for users in joined.values()]
        for channel in self.channels[:2]:
            present = self._server.call("presence", {"channel": channel}).get("result", {}).get("presence", {})
            view.append(sorted((info["user"], info.get("conn_info")) for info in present.values()))
            view.append(self._server.call("presence_stats", {"channel": channel}).get("result"))
        return view

    def expect(self, user: str = "", info: str | None = None, seconds: float = SECONDS, report: Report = bool) -> None:
        """Wait until the channels have only the observer, and `user` if that is given."""
        members = [*([(user, info)] if user else []), (f"observer-{self._name}", None)]
        stats = {"num_clients": len(members), "num_users": len(members)}
        expected = [[name for name, _ in members]] * 3 + [members, stats] * 2
        with contextlib.suppress(AssertionError):
            eventually(lambda: self.view() == expected, seconds=seconds)
        view = self.view()
        wrong = sum(map(operator.ne, view, expected, strict=False))
        report(FaultCounts("realtime", f"presence, {self._name}", 1, len(view), wrong, 0))
        assert view == expected


def start(stack: contextlib.ExitStack, directory: Path, port: int = 0, workers: int = 1) -> RealtimeProcess:
    redis = f"redis: 'redis://127.0.0.1:{port}'\n" if port else ""
    server = RealtimeProcess(directory, SETTINGS + redis, workers=workers, environment=ENVIRONMENT)
    stack.callback(server.kill)
    return server


class Deployment:
    """Two nodes on one Redis, of which `subject` connects through a relay."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path):
        self.redis = stack.enter_context(contextlib.closing(RedisServer(directory)))
        self._relay = stack.enter_context(contextlib.closing(Relay(self.redis.port)))
        self.subject, self.other = (start(stack, directory, port) for port in (self._relay.port, self.redis.port))

    @contextlib.contextmanager
    def pause(self) -> Iterator[None]:
        """Let commands time out, and execute them afterwards.

        The other node must not notice. After five seconds of silence, it would make its observers resubscribe.
        """
        with self._relay.hold():
            yield
            assert "error" in self.subject.call("presence_stats", {"channel": "any"})

    @contextlib.contextmanager
    def lose(self) -> Iterator[None]:
        """Let commands time out, and never execute them."""
        self._relay.blackhole()
        try:
            yield
            assert "error" in self.subject.call("presence_stats", {"channel": "any"})
        finally:
            self._relay.cut()
            self._relay.restore()
        eventually(lambda: "result" in self.subject.call("presence_stats", {"channel": "any"}), "the reconnect")


@pytest.fixture(scope="module")
def deployment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    with contextlib.ExitStack() as stack:
        yield Deployment(stack, tmp_path_factory.mktemp("presence"))


def join(server: RealtimeProcess, observer: Observer, user: str) -> Client:
    client = server.connect(token=signed(sub=user))
    for channel in observer.channels:
        client.subscribe(channel)
    return client


@pytest.mark.parametrize("fault", ["pause", "lose"])
@pytest.mark.parametrize("step", ["connect", "subscribe", "assign", "unsubscribe", "refresh", "close"])
def test_presence_matches_the_sessions_after_redis_stalls_at_a_step(
    deployment: Deployment, step: str, fault: str, report: Report
) -> None:
    server = deployment.subject
    user = f"bob-{step}-{fault}"
    stall = getattr(deployment, fault)
    observer = Observer(deployment.other, f"redis-{fault}-at-{step}")
    # This also opens the worker's subscriptions in Redis, so that the stall hits the changes of presence.
    with observer.client, join(server, observer, user) as client:
        observer.expect(user)
        if step in ("subscribe", "assign", "connect"):
            for channel in observer.channels:
                client.command("unsubscribe", channel=channel)
        with stall():
            if step == "connect":
                with connect(server.url) as socket:
                    token = signed(sub=user, channels=observer.channels)
                    socket.send(json.dumps({"id": 1, "connect": {"token": token}}))
                    assert "error" in json.loads(socket.recv(SECONDS))
            elif step == "refresh":
                client.command("refresh", token=signed(sub=user, info="new"))
            elif step == "close":
                client.close()
            elif step == "assign":
                server.call("subscribe", {"user": user, "channel": observer.channels[0]})
            else:
                for channel in observer.channels:
                    assert ("error" in client.command(step, channel=channel)) == (step == "subscribe")
        if step == "refresh":
            observer.expect(user, "new")
        if step in ("refresh", "assign"):
            client.close()
        observer.expect(report=report)
    connections = f"fastcore{{:\x00user {user}}}:present"
    eventually(lambda: not deployment.redis.client().exists(connections), "the user has no connections")
    assert "failed to" not in server.log_text() and "Traceback" not in server.log_text()


@pytest.mark.parametrize("is_replaced", [True, False], ids=["replaced", "not replaced"])
@pytest.mark.parametrize("engine", ["embedded", "redis"])
def test_clients_of_a_killed_worker_leave(
    deployment: Deployment, tmp_path: Path, engine: str, is_replaced: bool
) -> None:
    with contextlib.ExitStack() as stack:
        server = start(stack, tmp_path, deployment.redis.port if engine == "redis" else 0, workers=2)
        observer = Observer(server, f"{engine}-{is_replaced}")
        stack.enter_context(observer.client)
        nodes = {node["uid"]: int(node["name"].rpartition("-")[2]) for node in server.api("info")["nodes"]}
        own = nodes[observer.client.connect_result["node"]]
        (victim,) = server.workers() - {own}
        os.kill(own, signal.SIGSTOP)
        client = stack.enter_context(server.connect(token=signed(sub=f"bob-{engine}-{is_replaced}")))
        os.kill(own, signal.SIGCONT)
        for channel in observer.channels:
            client.subscribe(channel)
        observer.expect(f"bob-{engine}-{is_replaced}")
        os.kill(victim, signal.SIGKILL)
        if not is_replaced:  # A stopped master starts no worker, like one whose old worker dies during a reload.
            os.kill(server.process.pid, signal.SIGSTOP)
        observer.expect()


@pytest.mark.timeout(180)
def test_clients_of_a_killed_node_leave(deployment: Deployment, tmp_path: Path, report: Report) -> None:
    with contextlib.ExitStack() as stack:
        server = start(stack, tmp_path, deployment.redis.port)
        observer = Observer(deployment.other, "node-killed")
        stack.enter_context(observer.client)
        stack.enter_context(join(server, observer, "bob"))
        observer.expect("bob")
        server.kill()
        observer.expect(seconds=100, report=report)
