"""The lifecycle webhook tells the application the true state, through reloads, outages and crashes."""

import contextlib
import os
import re
import signal
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from fastcore_services.realtime.data import lifecycle
from tests.kv.support.process import KvProcess
from tests.realtime.support import backbones
from tests.realtime.support.process import ALLOWED, Client, RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.support.chaos_report import FaultCounts, Report
from tests.support.contracts.realtime_engine import closed_with
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS, eventually

SETTINGS = f"{TOKENS}channels: {{{ALLOWED}}}\nnamespaces: {{plain: {{allow_subscribe_for_client: true}}}}\n"
ENGINES = ["embedded", "redis"]
VISIT = ["occupied", "vacated"]


class Deployment:
    """An application that records its events, and the nodes that send them."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, engine: str):
        self._stack = stack
        self._directory = directory
        self._settings = SETTINGS
        self.events: list[dict[str, Any]] = []
        self.status = 200
        self.rejections = 0
        """The application handles the events whatever it responds, as after a timeout."""
        backend = stack.enter_context(contextlib.closing(WebhookBackend()))
        backend.responses["/events"] = self._receive
        self._settings += f"webhooks: {{lifecycle: '{backend.url}/events'}}\n"
        if engine == "redis":
            self.redis = stack.enter_context(contextlib.closing(RedisServer(directory)))
            self._settings += f"redis: '{self.redis.url}'\n"
        elif engine == "kv":
            node = KvProcess(directory)
            stack.callback(node.stop)
            self._settings += f"redis: {backbones.url(node)}\n"
        elif engine != "embedded":
            self._settings += stack.enter_context(backbones.start(engine, directory)).yaml

    def _receive(self, request: dict[str, Any]) -> int:
        status = 500 if any(event.get("user") == "deleted" for event in request["events"]) else self.status
        if status == 500:
            self.rejections += 1
            return status
        self.events += request["events"]
        return status

    def start(self, workers: int = 2) -> RealtimeProcess:
        server = RealtimeProcess(self._directory, self._settings, workers=workers, environment=ENVIRONMENT)
        self._stack.callback(server.kill)
        return server

    def join(self, server: RealtimeProcess, user: str, *channels: str, **claims: Any) -> Client:
        return self._stack.enter_context(server.connect(token=signed(sub=user, channels=channels, **claims)))

    def of(self, subject: str) -> list[str]:
        """Return the types of the events about a channel or user."""
        return [event["type"] for event in self.events if subject in (event.get("channel"), event.get("user"))]

    def resets(self) -> set[int]:
        """Return the times of the `reset` events. A repeated event has the same time."""
        return {event["time_ms"] for event in self.events if event["type"] == "reset"}

    def occupied(self) -> set[str]:
        """Return the channels that the application must believe to have clients."""
        reset_at = max(self.resets(), default=0)
        latest = {event["channel"]: event for event in self.events if "channel" in event}
        return {name for name, event in latest.items() if event["type"] == "occupied" and event["time_ms"] >= reset_at}

    def await_last(self, subject: str, kind: str, seconds: float = SECONDS) -> None:
        eventually(lambda: self.of(subject)[-1:] == [kind], f"{kind} for {subject}", seconds)

    def check(self, expected: dict[str, str], scenario: str, report: Report) -> None:
        """Wait until the last event about each subject has the `expected` type."""

        def wrong() -> list[str]:
            return [subject for subject, kind in expected.items() if self.of(subject)[-1:] != [kind]]

        with contextlib.suppress(AssertionError):
            eventually(lambda: not wrong(), seconds=60)
        report(FaultCounts("realtime", f"lifecycle events, {scenario}", 1, len(expected), len(wrong()), 0))
        assert not wrong()

    def settle(self, server: RealtimeProcess) -> None:
        """Wait until the grace period of all earlier changes has ended."""
        channel = f"marker-{len(self.events)}"
        client = self.join(server, "marker", channel)
        self.await_last(channel, "occupied")
        client.close()
        self.await_last(channel, "vacated")


@pytest.fixture
def deployment(tmp_path: Path, engine: str) -> Iterator[Deployment]:
    with contextlib.ExitStack() as stack:
        yield Deployment(stack, tmp_path, engine)


@pytest.mark.parametrize("engine", [*ENGINES, "cluster", "kv", "kv-sharded"])
def test_each_visit_is_reported_once_and_a_quick_reconnect_is_not(deployment: Deployment) -> None:
    server = deployment.start()
    brief = [f"brief-{number}" for number in range(120)]
    deployment.join(server, "ann", "shared")
    bob = deployment.join(server, "bob", "shared", "own", "plain:a", meta={"plan": 1})
    deployment.join(server, "cat", *brief).close()
    reloading = deployment.join(server, "dan", "page")
    deployment.await_last("page", "occupied")
    reloading.close()
    deployment.join(server, "dan", "page")
    server.api("disconnect", user="bob", disconnect={"code": 4501, "reason": "banned"})
    assert closed_with(bob) == 4501
    deployment.settle(server)
    expected = {"shared": ["occupied"], "page": ["occupied"], "own": VISIT, "plain:a": [], "ann": [], "dan": []}
    expected |= {"bob": ["disconnect"], "cat": ["disconnect"], **dict.fromkeys(brief, VISIT)}
    assert {subject: deployment.of(subject) for subject in expected} == expected
    (event,) = (event for event in deployment.events if event.get("user") == "bob")
    fields = {"client": bob.connect_result["client"], "code": 4501, "reason": "banned", "meta": {"plan": 1}}
    assert event.items() >= fields.items() and event["time_ms"] >= bob.connect_result["time"]
    assert "ERROR" not in server.log_text()


@pytest.mark.parametrize("engine", ENGINES)
def test_deploy_reports_only_the_clients_that_do_not_return(deployment: Deployment, engine: str) -> None:
    old = deployment.start()
    new = deployment.start() if engine == "redis" else old
    returning = deployment.join(old, "ann", "kept")
    _ = deployment.join(old, "bob", "left")
    deployment.await_last("left", "occupied")
    old.process.send_signal(signal.SIGHUP if new is old else signal.SIGTERM)
    assert closed_with(returning) == 3001
    deployment.join(new, "ann", "kept")
    deployment.await_last("left", "vacated")
    deployment.settle(new)
    assert [deployment.of(each) for each in ("kept", "ann", "left", "bob")] == [["occupied"], [], VISIT, ["disconnect"]]
    assert len(deployment.resets()) == 1


@pytest.mark.parametrize(
    ("engine", "stop"), [("embedded", "kill"), ("embedded", "stop"), ("redis", "stop"), ("kv", "stop")]
)
def test_start_is_reported_as_a_reset_only_if_presence_was_lost(deployment: Deployment, engine: str, stop: str) -> None:
    server = deployment.start()
    client = deployment.join(server, "ann", "old")
    deployment.await_last("old", "occupied")
    client.close()
    getattr(server, stop)()
    deployment.join(deployment.start(), "bob", "new")
    deployment.await_last("new", "occupied")
    assert len(deployment.resets()) == (2 if engine == "embedded" else 1)
    if engine != "embedded":
        deployment.await_last("old", "vacated")
    assert deployment.occupied() == {"new"}


@pytest.mark.parametrize("engine", ["redis"])
def test_reset_follows_the_loss_of_redis_together_with_a_node(deployment: Deployment) -> None:
    lost = deployment.start(workers=1)
    surviving = deployment.start(workers=1)
    deployment.join(lost, "ann", "left")
    deployment.join(surviving, "bob", "kept")
    eventually(lambda: deployment.occupied() == {"left", "kept"}, "both channels are occupied")
    lost.kill()
    deployment.redis.client().flushall()  # Unlike a restart, this does not make the workers reconnect.
    eventually(lambda: deployment.occupied() == {"kept"}, "the application knows the true state")


@pytest.mark.timeout(180)
@pytest.mark.parametrize("engine", ENGINES)
def test_last_event_is_true_after_an_outage_of_the_application(
    deployment: Deployment, engine: str, report: Report
) -> None:
    server = deployment.start()
    leaving = deployment.join(server, "ann", "returned")
    deployment.await_last("returned", "occupied")
    deployment.status = 503
    leaving.close()
    deployment.await_last("returned", "vacated", 60)
    deployment.join(server, "bob", "returned", "new")
    deployment.join(server, "cat", "brief").close()
    server.wait_log("the lifecycle webhook")
    assert re.search(r'calls_total{name="lifecycle",outcome="failed"} [1-9]', server.get("/metrics"))
    deployment.status = 200
    expected = {"returned": "occupied", "new": "occupied", "brief": "vacated", "ann": "disconnect", "cat": "disconnect"}
    deployment.check(expected, f"{engine}, application outage", report)
    times = [event["time_ms"] for event in deployment.events if "channel" in event]
    assert times == sorted(times)


@pytest.mark.parametrize("engine", ENGINES)
def test_events_that_the_application_rejects_do_not_hold_up_others(deployment: Deployment) -> None:
    server = deployment.start(workers=1)
    for _ in range(20):
        deployment.join(server, "deleted").close()
    eventually(lambda: deployment.rejections, "a rejection")
    deployment.join(server, "ann", "room")
    deployment.await_last("room", "occupied")
    assert deployment.rejections < 4


@pytest.mark.parametrize("engine", ENGINES)
def test_vacated_follows_the_crash_of_a_worker(deployment: Deployment) -> None:
    server = deployment.start(workers=1)
    deployment.join(server, "ann", "kept", "left")
    deployment.await_last("left", "occupied")
    deployment.settle(server)  # The worker could otherwise die before it has recorded the response.
    os.kill(*server.workers(), signal.SIGKILL)
    deployment.join(server, "ann", "kept")
    deployment.await_last("left", "vacated", 2 * SECONDS)
    assert deployment.of("kept") == ["occupied"]


@pytest.mark.parametrize("engine", ["redis"])
def test_vacated_is_still_sent_after_redis_has_lost_its_data(deployment: Deployment) -> None:
    server = deployment.start(workers=1)
    client = deployment.join(server, "ann", "room")
    earlier = deployment.join(server, "bob", "left")
    deployment.await_last("room", "occupied")
    deployment.await_last("left", "occupied")
    earlier.close()
    eventually(lambda: not server.api("presence", channel="left")["presence"], "bob has left")
    threading.Event().wait(2 * lifecycle.POLL_SECONDS)  # The worker hands the change to Redis, with no visible effect.
    deployment.redis.stop()
    deployment.redis.start()
    deployment.await_last("left", "vacated")
    eventually(lambda: deployment.of("room") == ["occupied"] * 2, "the channel is on the schedule again")
    client.close()
    deployment.await_last("room", "vacated")


@pytest.mark.timeout(180)
@pytest.mark.parametrize("engine", ["redis"])
def test_vacated_follows_the_crash_of_a_node(deployment: Deployment, report: Report) -> None:
    crashing = deployment.start(workers=1)
    surviving = deployment.start(workers=1)
    deployment.join(crashing, "ann", "kept", "left")
    deployment.await_last("left", "occupied")
    crashing.kill()
    client = deployment.join(surviving, "ann", "kept")

    def is_vacated() -> bool:
        client.command("history", channel="kept")  # This replies to pings.
        return "vacated" in deployment.of("left")

    eventually(is_vacated, "vacated", 90)
    deployment.check({"kept": "occupied", "left": "vacated"}, "node killed", report)
    assert "vacated" not in deployment.of("kept")
