"""A node that stops moves its clients gradually while something else can take them, and otherwise exits at once."""

import contextlib
import signal
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.realtime.support.recording_clients import RecordingClients
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.support.chaos_report import FaultCounts, Report
from tests.support.redis_server import RedisServer
from tests.support.stock_gunicorn import gunicorn_command
from tests.support.waiting import SECONDS, eventually

AWAY_SECONDS_MAX = 3.0
EVENT_SECONDS = 0.005  # The time that the application needs for each lifecycle event.
LONG_DRAIN = "timeouts: {drain: 200s}\n"  # A worker with few clients disconnects one every two seconds.


class ColdProcess(RealtimeProcess):
    """A server that starts a new interpreter, as in production, instead of being forked from a prepared one."""

    def command_line(self) -> list[str]:
        return ["env", *super().command_line()]


class StockProcess(RealtimeProcess):
    """A server under an unmodified gunicorn."""

    def command_line(self) -> list[str]:
        options = gunicorn_command(
            "realtime", "-w", str(self.expected), "-b", f"127.0.0.1:{self.port}", "--graceful-timeout", "200"
        )
        return ["env", f"FASTCORE_REALTIME_CONFIG={self.file}", *options]


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as resources:
        yield resources


def start(stack: contextlib.ExitStack, directory: Path, settings: str, is_stock: bool = False) -> RealtimeProcess:
    server = (StockProcess if is_stock else ColdProcess)(directory, OPEN + settings)
    stack.callback(lambda: print(server.log_text()))
    stack.callback(server.kill)
    return server


def redis_settings(stack: contextlib.ExitStack, directory: Path) -> str:
    return f"redis: {stack.enter_context(contextlib.closing(RedisServer(directory))).url}\n"


def lifecycle_settings(stack: contextlib.ExitStack) -> str:
    def handle(request: dict[str, Any]) -> int:
        threading.Event().wait(EVENT_SECONDS * len(request["events"]))
        return 200

    backend = stack.enter_context(contextlib.closing(WebhookBackend()))
    backend.responses["/events"] = handle
    return f"webhooks: {{lifecycle: '{backend.url}/events'}}\n"


@pytest.mark.timeout(180)
@pytest.mark.parametrize("setup", ["no Redis", "Redis", "stock gunicorn", "slow lifecycle webhook"])
def test_restart_of_a_single_node_takes_it_away_for_at_most_three_seconds(
    stack: contextlib.ExitStack, tmp_path: Path, setup: str, report: Report
) -> None:
    settings = ""
    count = 150
    if setup == "Redis":
        settings = redis_settings(stack, tmp_path)
    elif setup == "slow lifecycle webhook":
        settings = lifecycle_settings(stack)
        count = 2000
    launched_at = time.monotonic()
    server = start(stack, tmp_path, settings, is_stock=setup == "stock gunicorn")
    # The limit is for a machine that starts the server within a second, and grows on a slower or busier one.
    limit = AWAY_SECONDS_MAX * max(1, time.monotonic() - launched_at)
    clients = stack.enter_context(contextlib.closing(RecordingClients(server.port)))
    clients.subscribe(count, channels=[f"user-{number}" for number in range(count)])

    stopped_at = time.monotonic()
    server.process.send_signal(signal.SIGTERM)
    assert server.process.wait(2 * SECONDS) == 0
    exit_seconds = time.monotonic() - stopped_at
    server.start()
    away_seconds = time.monotonic() - stopped_at

    with contextlib.suppress(AssertionError):
        eventually(lambda: not clients.do("unsubscribed"), seconds=3 * SECONDS)
    lost = clients.do("unsubscribed")
    scenario = f"restart of a single node, {setup}: exits in {exit_seconds:.1f} s, away for {away_seconds:.1f} s"
    report(FaultCounts("realtime", scenario, 1, count, lost, 0))
    assert not lost
    assert away_seconds <= limit


def count_open(clients: list[Any]) -> int:
    return sum(client.socket.close_code is None for client in clients)


@pytest.mark.parametrize("is_stock", [False, True])
@pytest.mark.parametrize("successor", ["reload", "node"])
def test_drain_is_gradual_until_nothing_can_take_the_clients(
    stack: contextlib.ExitStack, tmp_path: Path, successor: str, is_stock: bool
) -> None:
    settings = LONG_DRAIN + (redis_settings(stack, tmp_path) if successor == "node" else "")
    server = start(stack, tmp_path, settings, is_stock)
    other = start(stack, tmp_path, settings) if successor == "node" else server
    clients = [stack.enter_context(client) for client in server.connect_to_each_worker(20)]
    server.process.send_signal(signal.SIGHUP if successor == "reload" else signal.SIGTERM)
    eventually(lambda: count_open(clients) <= 34, "each worker has disconnected three clients")
    assert count_open(clients) > 20
    if successor == "reload" and is_stock:
        return  # gunicorn's master handles no further signal until the old workers have exited.
    other.process.send_signal(signal.SIGTERM)
    assert server.process.wait(SECONDS) == 0
