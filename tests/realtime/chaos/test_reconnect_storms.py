"""Drills in which many real clients return at once, to servers with default settings.

The clients have their libraries' default timeouts and back-off. Run pytest with `-s` to see how long they took.
"""

import contextlib
import re
import signal
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.realtime.support.client_host import ClientHost, RemoteClient
from tests.realtime.support.delivery_checker import CHANNELS, Publisher
from tests.realtime.support.load_balancer import haproxy
from tests.realtime.support.npm_clients import NpmClients
from tests.realtime.support.process import ALLOWED, RealtimeProcess
from tests.realtime.support.python_clients import INSTALLED_RELEASE, PythonClients
from tests.realtime.support.recording_clients import RecordingClients
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.support.chaos_report import FaultCounts, Report
from tests.support.redis_server import RedisServer
from tests.support.relay import Relay
from tests.support.short_runs import IS_SHORT
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.timeout(300)

RETURN_SECONDS = 6 * SECONDS


class Setup(NamedTuple):
    """The clients, and the application that their webhooks call."""

    clients: int = 300
    subscriptions: int = 2
    library: str = "js"
    transport: str = "websocket"
    login: str = "webhook"
    has_redis: bool = False
    app_workers: int = 2
    call_seconds: float = 0.04
    timeout: str = "4s"

    @property
    def calls_per_client(self) -> int:
        return self.subscriptions + (self.login == "webhook")


LARGE = Setup(clients=600 if IS_SHORT else 1500, app_workers=4, call_seconds=0.02)
RESTARTS = {
    "term": (signal.SIGTERM, LARGE),
    "kill": (signal.SIGKILL, LARGE),
    "kill-redis": (signal.SIGKILL, Setup(has_redis=True)),
    "kill-token": (signal.SIGKILL, Setup(login="token", subscriptions=3)),
    "kill-one-subscription": (signal.SIGKILL, Setup(subscriptions=1, call_seconds=0.06)),
    "kill-ten-subscriptions": (signal.SIGKILL, Setup(clients=100, subscriptions=10)),
    "kill-slow-application": (signal.SIGKILL, Setup(clients=100, call_seconds=0.15)),
    "kill-async-application": (signal.SIGKILL, Setup(clients=1000, app_workers=500, call_seconds=0.3)),
    "kill-default-timeout": (signal.SIGKILL, Setup(timeout="1s")),
    "kill-sse": (signal.SIGKILL, Setup(transport="sse", has_redis=True)),
    "kill-python": (signal.SIGKILL, Setup(library="python")),
}


class Application(WebhookBackend):
    """Accepts every client. Like gunicorn's sync workers, it also serves the queued calls whose caller has left."""

    def __init__(self, workers: int):
        super().__init__()
        self.call_seconds = 0.0
        self._workers = ThreadPoolExecutor(workers)
        self.responses = {
            "/connect": lambda request: self._serve({"user": request["client"]}),
            "/subscribe": lambda request: self._serve({}),
        }

    def _serve(self, result: dict[str, str]) -> dict[str, Any]:
        self._workers.submit(lambda: time.sleep(self.call_seconds)).result()
        return {"result": result}

    def close(self) -> None:
        self.call_seconds = 0.0
        super().close()


class Crowd:
    """The clients of a `Setup`, which connect to `port`."""

    def __init__(self, host: ClientHost, port: int, setup: Setup):
        options: dict[str, Any] = {"minReconnectDelay": 500 if setup.library == "js" else 100}
        options["maxReconnectDelay"] = 20_000
        url = f"ws://127.0.0.1:{port}/connection/websocket"
        if setup.transport != "websocket":
            url = f"http://127.0.0.1:{port}/connection/{setup.transport}"
            options |= {"transport": setup.transport, "emulationEndpoint": f"http://127.0.0.1:{port}/emulation"}
        self.clients: list[RemoteClient] = []
        self._subscriptions: list[RemoteClient] = []
        for number in range(setup.clients):
            token = {"token": signed(sub=f"user{number}")} if setup.login == "token" else {}
            client = host.idle_client(url, **options, **token)
            self.clients.append(client)
            for channel in CHANNELS[: setup.subscriptions]:
                self._subscriptions.append(client.idle_subscription(channel))
                self._subscriptions[-1].start("subscribe")
            client.start("connect")
        self.wait_for_return(0)

    def wait_for_return(self, count: int) -> None:
        """Wait until `count` reconnects have been made in total, and all subscriptions work."""

        def have_returned() -> bool:
            connects = sum(client.count("connected") for client in self.clients)
            return connects >= len(self.clients) + count and all(
                each.count("subscribed") >= max(1, each.count("subscribing")) for each in self._subscriptions
            )

        eventually(have_returned, "all clients are subscribed", RETURN_SECONDS)


@contextlib.contextmanager
def two_nodes(
    directory: Path, settings: str, has_redis: bool, latency: float = 0
) -> Iterator[tuple[list[RealtimeProcess], int]]:
    """Yield two nodes with two workers each, and the port of their load balancer. Redis is `latency` seconds away."""
    with contextlib.ExitStack() as stack:
        if has_redis:
            redis = stack.enter_context(contextlib.closing(RedisServer(directory)))
            port = stack.enter_context(contextlib.closing(Relay(redis.port, latency))).port if latency else redis.port
            settings += f"redis: redis://127.0.0.1:{port}\n"
        nodes = []
        for _ in range(2):
            nodes.append(RealtimeProcess(directory, settings, environment=ENVIRONMENT))
            stack.callback(nodes[-1].kill)
        yield nodes, stack.enter_context(haproxy(directory, nodes))
    assert not any("Traceback" in node.log_text() for node in nodes)


@contextlib.contextmanager
def webhook_deployment(directory: Path, setup: Setup) -> Iterator[tuple[list[RealtimeProcess], Application, Crowd]]:
    """Yield two nodes, the application that they share, and their subscribed clients."""
    host = NpmClients() if setup.library == "js" else PythonClients(INSTALLED_RELEASE)
    with contextlib.closing(host), contextlib.closing(Application(setup.app_workers)) as application:
        settings = f"""{TOKENS}\
channels: {{subscribe_webhook: true}}
timeouts: {{drain: 30s}}
webhooks:
  connect: {{url: '{application.url}/connect', timeout: {setup.timeout}}}
  subscribe: {{url: '{application.url}/subscribe', timeout: {setup.timeout}}}
"""
        with two_nodes(directory, settings, setup.has_redis) as (nodes, port):
            crowd = Crowd(host, port, setup)
            application.requests.clear()
            application.call_seconds = setup.call_seconds
            yield nodes, application, crowd


def count_clients(node: RealtimeProcess) -> int:
    return sum(worker["num_clients"] for worker in node.own_nodes())


def total(node: RealtimeProcess, series: str) -> int:
    """Return the sum of the node's metrics that match the regular expression `series`."""
    return sum(map(int, re.findall(rf"^fastcore_realtime_{series} (\d+)$", node.get("/metrics"), re.MULTILINE)))


def check_calls(name: str, setup: Setup, moved: int, application: Application, began: float, report: Report) -> None:
    necessary = moved * setup.calls_per_client
    calls = len(application.requests)
    needed = necessary * setup.call_seconds / setup.app_workers
    print(
        f"\n{name}: {moved} clients returned in {time.monotonic() - began:.1f} s with {calls} calls; "
        f"the application needs {needed:.1f} s for the {necessary} necessary ones"
    )
    report(FaultCounts("realtime", f"webhook calls, {name}", 1, necessary, 0, calls - necessary))
    assert necessary <= calls <= 1.5 * necessary


@pytest.mark.parametrize("name", RESTARTS)
def test_clients_of_a_stopped_node_return_without_repeating_webhook_calls(
    tmp_path: Path, name: str, report: Report
) -> None:
    number, setup = RESTARTS[name]
    with webhook_deployment(tmp_path, setup) as ((stopped, survivor), application, crowd):
        moved = count_clients(stopped)
        began = time.monotonic()
        if number == signal.SIGKILL:
            stopped.kill()
        else:
            stopped.process.send_signal(number)
        crowd.wait_for_return(moved)
        check_calls(name, setup, moved, application, began, report)
        assert count_clients(survivor) == setup.clients
        if number == signal.SIGTERM:
            assert re.search(r"disconnecting \d+ clients within", stopped.log_text())
        if total(survivor, 'backend_calls_total{.*outcome="overloaded"}'):
            survivor.wait_log("too many earlier")


def test_all_clients_return_after_an_outage_of_all_nodes(tmp_path: Path, report: Report) -> None:
    setup = Setup(app_workers=4)
    with webhook_deployment(tmp_path, setup) as (nodes, application, crowd):
        for node in nodes:
            node.kill()
        for node in nodes:
            node.launch()
        began = time.monotonic()
        crowd.wait_for_return(setup.clients)
        check_calls("all nodes killed", setup, setup.clients, application, began, report)


def test_webhooks_that_time_out_get_few_calls_and_spare_clients_with_tokens(tmp_path: Path, report: Report) -> None:
    setup = Setup(clients=400, timeout="1s", call_seconds=0.01)
    with webhook_deployment(tmp_path, setup) as ((stopped, survivor), application, crowd):
        application.call_seconds = 2
        moved = count_clients(stopped)
        stopped.kill()
        for outcome, line in ("failed", "failed: TimeoutError"), ("overloaded", "too many earlier"):
            survivor.wait_log(line)
            eventually(partial(total, survivor, f'backend_calls_total{{name="connect",outcome="{outcome}"}}'), outcome)
        with survivor.connect(token=signed(sub="ann", channels=["news"])) as client:
            assert "news" in client.connect_result["subs"]
        assert survivor.readiness()[0] == 200
        application.call_seconds = setup.call_seconds
        began = time.monotonic()
        crowd.wait_for_return(moved)
        check_calls("slow webhooks", setup, moved, application, began, report)


@contextlib.contextmanager
def polled_readiness(node: RealtimeProcess) -> Iterator[Counter[int]]:
    """Count the statuses of /readyz during the `with` block."""
    statuses: Counter[int] = Counter()
    finished = threading.Event()

    def poll() -> None:
        while not finished.wait(0.2):
            statuses[node.readiness()[0]] += 1

    with ThreadPoolExecutor(1) as pool:
        polling = pool.submit(poll)
        try:
            yield statuses
        finally:
            finished.set()
        polling.result()


@pytest.mark.parametrize(
    ("number", "latency"), [(signal.SIGTERM, 0), (signal.SIGKILL, 0.015)], ids=["term", "kill-distant-redis"]
)
def test_rolling_restart_with_tokens_loses_no_message_and_keeps_the_other_node_ready(
    tmp_path: Path, number: signal.Signals, latency: float, report: Report
) -> None:
    count = 800 if IS_SHORT else 3000
    settings = f"{TOKENS}channels: {{{ALLOWED}}}\ntimeouts: {{drain: 5s}}\n"  # A short drain is the harder case.
    with (
        two_nodes(tmp_path, settings, has_redis=True, latency=latency) as (nodes, port),
        contextlib.closing(RecordingClients(port, token=signed(sub="ann"))) as clients,
    ):
        clients.subscribe(count, per_client=2)
        with Publisher(nodes, per_second=4) as publisher:
            for restarted, other in nodes, reversed(nodes):
                moved = count_clients(restarted)
                began = time.monotonic()
                with polled_readiness(other) as statuses:
                    restarted.terminate(number)
                    restarted.start()
                    eventually(lambda: not clients.do("unsubscribed"), "all are subscribed", RETURN_SECONDS)
                    print(f"\n{moved} clients returned in {time.monotonic() - began:.1f} s")
                    clients.wait_for_delivery(publisher)
                assert set(statuses) == {200}
                assert not total(other, 'errors_total{code="100"}')
        scenario = f"rolling restart with tokens, {number.name}"
        logs = clients.check_delivery(
            publisher.sent, lambda *counts: report(FaultCounts("realtime", scenario, 2, *counts))
        )
        assert all(len(log["runs"]) == 1 for log in logs), "every recovery must succeed"
        for node in nodes:
            assert "the backbone is down" not in node.log_text()
            assert len(node.log) < 300, node.log_text()
