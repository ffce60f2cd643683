"""All four services send their metrics to the reference statsd server."""

import os
import re
import signal
import socket
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from fastcore_services.kv.config import load_settings
from tests.support.ports import free_ports
from tests.support.processes import children, command_line
from tests.support.service_process import ServiceProcess
from tests.support.statsd_server import StatsdServer
from tests.support.stock_gunicorn import gunicorn_command
from tests.support.waiting import SECONDS, eventually

SETTINGS = {
    "gateway": "workers: 2\naccess_log: 'off'\nroutes: [{path: /, respond: here}]",
    "tasks": "data: DATA",
    "realtime": "workers: 2\napi_key: key",
    "kv": "data: DATA",
}
PUBLICATION = b'{"channel": "news", "data": 1}'
# For each service: a request that is counted once, the end of its response, and the name of the counter.
OPERATIONS = {
    "gateway": (b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", b"here", "requests.code.200.route.0"),
    "tasks": (
        b'HELLO {"v":2}\r\nPUSH {"jid":"UNIQUE","jobtype":"a","args":[],"queue":"mail.out"}\r\n',
        b"+OK\r\n+OK\r\n",
        "pushed_jobs.queue.mail_out",
    ),
    "realtime": (
        b"POST /api/publish HTTP/1.1\r\nHost: a\r\nX-API-Key: key\r\nContent-Length: 30\r\n\r\n" + PUBLICATION,
        b"}}",
        "publications.namespace.none",
    ),
    "kv": (b"SET UNIQUE 1\r\n", b"+OK\r\n", "commands"),
}
# A gauge that is computed on demand and grows by one with each operation.
GAUGES = {"tasks": "queue_jobs.queue.mail_out.state.ready", "kv": "keys"}


class Service(ServiceProcess):
    """A service whose metric names start with a unique prefix."""

    def __init__(self, name: str, directory: Path, statsd: StatsdServer, options: str | None, stock: bool):
        self.name = name
        self.statsd = statsd
        self.prefix = f"t{uuid.uuid4().hex[:8]}"
        self._stock = stock
        self.port, control = free_ports(2)
        self.token = "key" if name == "realtime" else ""
        file = directory / "settings.yaml"
        super().__init__(name, file, control, {f"FASTCORE_{name.upper()}_CONFIG": str(file)}, start=False)
        self.configure(options)
        self.start()

    def command_line(self) -> list[str]:
        stock = gunicorn_command(self.name, "-w", "2", "-b", f"127.0.0.1:{self.port}")
        return stock if self._stock else super().command_line()

    def configure(self, options: str | None, host: str = "127.0.0.1") -> None:
        text = f"listen: ['127.0.0.1:{self.port}']\ncontrol: '127.0.0.1:{self.control}'\n{SETTINGS[self.name]}\n"
        if options is not None:
            text += f"statsd: {{address: '{host}:{self.statsd.port}', prefix: {self.prefix}, {options}}}\n"
        self.file.write_text(text.replace("DATA", str(self.file.with_name("data"))))

    def operate(self, times: int) -> None:
        request, end, _ = OPERATIONS[self.name]
        for _ in range(times):
            with socket.create_connection(("127.0.0.1", self.port), SECONDS) as client:
                client.sendall(request.replace(b"UNIQUE", uuid.uuid4().hex.encode()))
                response = b""
                while not response.endswith(end):
                    data = client.recv(4096)
                    assert data, response
                    response += data

    def workers(self) -> set[int]:
        return {pid for pid in children(self.process.pid) if "fd_store" not in command_line(pid)}

    def replace_workers(self, number: signal.Signals) -> None:
        """Send SIGHUP to the master or SIGKILL to the workers, and wait for the new workers."""
        old = self.workers()
        for pid in [self.process.pid] if number == signal.SIGHUP else old:
            os.kill(pid, number)
        eventually(lambda: not old & self.workers() and self.ready(), "the workers are replaced")

    def received(self, kind: str) -> dict[str, float]:
        start = f"{self.prefix}.{self.name}."
        return {name.removeprefix(start): n for name, n in self.statsd.values(kind).items() if name.startswith(start)}

    def counted(self) -> float:
        return self.received("counters").get(OPERATIONS[self.name][2], 0)

    def wait_for_count(self, expected: int) -> None:
        eventually(lambda: self.counted() >= expected, f"statsd has counted {expected} operations")
        assert self.counted() == expected

    def differences(self) -> list[str]:
        """Return the names of the counters, gauges and histogram totals whose values differ from /metrics."""
        found = []
        counters = self.received("counters")
        gauges = self.received("gauges")
        for family in text_string_to_metric_families(self.get("/metrics")):
            for sample in (sample for sample in family.samples if "le" not in sample.labels):
                name = re.sub(f"^fastcore_({self.name}_)?", "", family.name)
                for label, value in sample.labels.items():
                    name += f".{label}." + (re.sub(r"[^\w-]+", "_", value).strip("_") or "none")
                if family.type == "histogram":
                    name += "." + sample.name.rpartition("_")[2]
                received = gauges.get(name) if family.type == "gauge" else counters.get(name, 0)
                # An age grows between the flush and the scrape.
                if received != pytest.approx(sample.value, abs=SECONDS if "oldest" in name else 1e-5):
                    found.append(name)
        return found


Start = Callable[..., Service]


@pytest.fixture(scope="module")
def statsd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StatsdServer]:
    server = StatsdServer(tmp_path_factory.mktemp("statsd"))
    try:
        yield server
        assert server.values("counters")["statsd.bad_lines_seen"] == 0, server.log_text()
    finally:
        server.kill()


@pytest.fixture
def start(tmp_path: Path, statsd: StatsdServer) -> Iterator[Start]:
    started: list[Service] = []

    def start_service(name: str, options: str | None = "interval: 200ms", stock: bool = False) -> Service:
        started.append(Service(name, tmp_path, statsd, options, stock))
        return started[-1]

    yield start_service
    for service in started:
        service.kill()


@pytest.mark.parametrize("name", SETTINGS)
def test_statsd_receives_the_counters_and_gauges_of_the_metrics_endpoint(start: Start, name: str) -> None:
    service = start(name)
    service.operate(20)
    service.wait_for_count(20)
    if name in GAUGES:
        eventually(lambda: service.received("gauges").get(GAUGES[name]) == 20, "the gauge is computed without a scrape")
    eventually(lambda: not service.differences(), "statsd agrees with /metrics")
    assert not [found for found in service.received("gauges") if re.search(r"fastcore|\._|\.\.", found)]
    service.stop()
    assert service.counted() == 20 and "statsd:" not in service.log_text()


@pytest.mark.full
@pytest.mark.parametrize(("name", "stock"), [*((name, False) for name in SETTINGS), ("realtime", True)])
def test_counts_are_exact_across_a_reload_a_crash_and_a_restart(start: Start, name: str, stock: bool) -> None:
    service = start(name, "interval: 300d", stock)
    service.operate(5)
    service.configure("interval: 200ms")
    service.replace_workers(signal.SIGHUP)
    service.operate(5)
    service.wait_for_count(10)
    service.replace_workers(signal.SIGKILL)
    service.operate(5)
    service.wait_for_count(15)
    service.stop()
    service.configure("interval: 300d")
    service.start()
    service.operate(5)
    service.stop()
    service.wait_for_count(20)


@pytest.mark.full
def test_counts_from_before_statsd_was_enabled_or_resolvable_do_not_arrive_as_a_spike(start: Start) -> None:
    service = start("kv", None)
    for expected in (1, 2):
        service.operate(10)
        service.configure("interval: 200ms")
        service.replace_workers(signal.SIGHUP)
        service.operate(1)
        service.wait_for_count(expected)
        service.configure(None)
        service.replace_workers(signal.SIGHUP)
    service.configure("interval: 200ms", host="name.invalid")
    service.replace_workers(signal.SIGHUP)
    service.wait_log("statsd: cannot send metrics to name.invalid")
    service.operate(10)
    assert service.ready()
    service.stop()
    assert service.log_text().count("statsd: cannot send") == 1 and service.counted() == 2


@pytest.mark.full
def test_dogstatsd_format_sends_labels_as_tags(start: Start) -> None:
    service = start("gateway", "interval: 200ms, format: dogstatsd, tags: {env: test}")
    service.operate(20)
    names = ["requests;env=test;code=200;route=0", "request_duration_seconds.count;env=test;route=0"]
    eventually(lambda: [service.received("counters").get(name) for name in names] == [20, 20], "the tagged counters")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("'unix:/run/statsd'", "must be a UDP host:port"),
        ("{address: 'a:1', tags: {env: test}}", "tags require format: dogstatsd"),
        ("{address: 'a:1', format: dogstatsd, tags: {env: 'a|b'}}", "statsd.tags.env"),
        (f"{{address: 'a:1', format: dogstatsd, tags: {{{'a' * 200}: b}}}}", "must have at most 200"),
    ],
)
def test_invalid_statsd_settings_are_rejected(text: str, message: str) -> None:
    [problem] = load_settings("kv.yaml", text=f"statsd: {text}", environ={}).problems
    assert message in str(problem)


def test_environment_variable_enables_statsd() -> None:
    settings = load_settings(None, environ={"FASTCORE_KV_STATSD": "127.0.0.1:8125"}).settings
    assert str(settings.statsd.address) == "127.0.0.1:8125"
