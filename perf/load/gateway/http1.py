"""Compare the gateway with nginx, haproxy and caddy as reverse proxies in front of one nginx backend.

usage: python -m perf.load.gateway.http1 [--seconds S] [--pairs N] [--only NAMES] [--list]

Each proxy has one worker on one core; the backend and load generator share another. The peers are tuned: upstream
keep-alive pools, unlimited requests per connection, and no added headers. The gateway keeps its defaults, which add Via
and X-Forwarded-* and record metrics. The backend sends a small response in one TCP segment, except in `two-segments`.

Not covered: TLS, multiple workers, real networks, machines where the generator is the bottleneck (see `rate` in the raw
results), and memory that a server preallocates for connections (nginx: its whole connection table).
"""

import argparse
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from typing import Any

from perf.load.gateway import proxies
from perf.support import loadlib, programs
from perf.support.loadlib import Cost, Row, Service

IDLE_CONNECTIONS = 10_000
IDLE_SECONDS = 10.0  # Measurement period for idle CPU. One 10 ms clock tick equals 1 ms/s.
# Wait before that measurement. The last request's 10 s header timer is cancelled lazily, so it still fires once.
TIMER_EXPIRY_SECONDS = 12.0
SETTLE_SECONDS = 3.0  # Time for an idle server to release memory.


@dataclass
class Bench:
    """The options, result rows and raw data of one invocation."""

    seconds: float
    pairs: int
    idle: int
    latency_seconds: float = loadlib.P99_SECONDS_MIN
    rows: list[Row] = field(default_factory=list)
    raw: dict[str, Any] = field(default_factory=dict)

    def add(self, row: Row) -> None:
        self.rows.append(row)
        print(row, flush=True)

    def per_cpu_second(self, title: str, services: list[Service], load: Callable[[Service], loadlib.Load]) -> None:
        """Measure requests per server CPU-second, and add a row for each peer."""
        measured = loadlib.interleave(
            services, self.pairs, lambda service: loadlib.cost(service, lambda: load(service))
        )
        self.raw[title] = {
            name: [{**vars(run.load), "rate": run.load.rate, "cpu": run.cpu} for run in runs]
            for name, runs in measured.items()
        }
        self._warn_of_failures(title, measured)
        ours = [run.per_cpu_second for run in measured[services[0].name]]
        for peer in services[1:]:
            peers = [run.per_cpu_second for run in measured[peer.name]]
            kind = "baseline" if peer.is_fastcore else "peer" if services[0].is_fastcore else "control"
            self.add(loadlib.row(f"{title} ({kind}: {peer.name})", "requests per CPU-second", ours, peers, kind=kind))

    def _warn_of_failures(self, title: str, measured: dict[str, list[Cost]]) -> None:
        for name, runs in measured.items():
            if failed := sum(run.load.failed for run in runs):
                loadlib.note(f"{title}: {failed} requests failed at {name}")


# --- Scenarios ------------------------------------------------------------------------------------------------------


def keepalive(bench: Bench, services: list[Service], label: str) -> None:
    bench.per_cpu_second(
        f"{label}, 64 connections", services, lambda service: loadlib.wrk(service.url, 64, bench.seconds)
    )


def connect(bench: Bench, services: list[Service], label: str) -> None:
    bench.per_cpu_second(
        f"{label}, 1,000 connections, one request each",
        services,
        lambda service: loadlib.wrk(service.url, 1000, bench.seconds, keepalive=False),
    )


def half_load(bench: Bench, services: list[Service], label: str) -> None:
    """Measure the latency of all proxies at half the peak rate of the slowest one."""
    ours, *peers = services
    peaks = {service.name: loadlib.wrk(service.url, 64, bench.seconds).rate for service in services}
    rate = max(1, int(min(peaks.values()) / 2))
    options = ("-c", "64", "-d", f"{round(bench.latency_seconds * 1000)}ms", "-w", "500ms", "-R", str(rate))
    runs = loadlib.interleave(services, bench.pairs, lambda service: loadlib.bench(service.url, *options))
    bench.raw[f"{label}, half load"] = {"peaks": peaks, "rate": rate, "runs": runs}
    unit, latency = loadlib.choose_percentile(bench.latency_seconds)
    for peer in peers:
        our_values, peer_values = ([latency(run) for run in runs[service.name]] for service in (ours, peer))
        title = f"{label}, {rate} requests/s (peer: {peer.name})"
        bench.add(loadlib.row(title, unit, our_values, peer_values, less_is_better=True))


def idle(bench: Bench, services: list[Service], label: str) -> None:
    """Measure the memory and CPU cost of idle keep-alive connections that have each served one request."""
    cost = {service.name: _idle_cost(service, bench.idle) for service in services}
    bench.raw[f"{label}, idle"] = {"connections": bench.idle, "bytes_each and cpu ms/s": cost}
    for peer in services[1:]:
        title = f"{label}, {bench.idle} idle connections (peer: {peer.name})"
        (our_bytes, our_cpu) = cost[services[0].name]
        (peer_bytes, peer_cpu) = cost[peer.name]
        bench.add(loadlib.row(title, "user-space bytes per connection", [our_bytes], [peer_bytes], less_is_better=True))
        bench.add(loadlib.row(title, "CPU ms per second", [our_cpu], [peer_cpu], less_is_better=True))


def _idle_cost(service: Service, connections: int) -> tuple[float, float]:
    """Return the bytes per connection and the CPU milliseconds per second."""
    request = f"GET {service.path} HTTP/1.1\r\nHost: 127.0.0.1:{service.port}\r\n\r\n".encode()
    loadlib.wrk(service.url, 64, 1)  # Grow pools and buffers to their working size.
    time.sleep(SETTLE_SECONDS)
    before = loadlib.memory_bytes(service.pid)
    with ExitStack() as stack:
        for _ in range(connections):
            client = stack.enter_context(closing(socket.create_connection(("127.0.0.1", service.port), timeout=10)))
            client.sendall(request)
            if not client.recv(65536).startswith(b"HTTP/1.1 200"):
                raise RuntimeError(f"{service.name} did not respond with 200")
        time.sleep(TIMER_EXPIRY_SECONDS)
        used = loadlib.cpu_seconds(service.pid)
        time.sleep(IDLE_SECONDS)
        used = loadlib.cpu_seconds(service.pid) - used
        each = max(0.0, (loadlib.memory_bytes(service.pid) - before) / connections)
        return each, used * 1000 / IDLE_SECONDS


@dataclass(frozen=True)
class Scenario:
    name: str
    measure: Callable[[Bench, list[Service], str], None]
    path: str
    label: str
    access_log: bool = False
    two_segments: bool = False


SCENARIOS = (
    Scenario("small", keepalive, "/", "99 bytes"),
    Scenario("two-segments", keepalive, "/", "99 bytes in two upstream segments", two_segments=True),
    Scenario("10k", keepalive, "/10k", "10 KB"),
    Scenario("small-logged", keepalive, "/", "99 bytes, access log on", access_log=True),
    Scenario("10k-logged", keepalive, "/10k", "10 KB, access log on", access_log=True),
    Scenario("p99", half_load, "/", "99 bytes"),
    Scenario("connect", connect, "/", "99 bytes"),
    Scenario("idle", idle, "/", "99 bytes"),
)


def run(bench: Bench, scenario: Scenario, peers: list[str]) -> None:
    with loadlib.temp_directory() as directory, ExitStack() as stack:
        backend = proxies.backend(directory, two_segments=scenario.two_segments)
        stack.enter_context(loadlib.running(backend, directory))
        services = []
        for name in ("fastcore", *peers):
            if scenario.access_log and name == "caddy":
                continue  # caddy's structured, synchronous log is not a fair speed comparison.
            service = proxies.PROXIES[name](directory, backend.port, access_log=scenario.access_log)
            service.path = scenario.path
            services.append(stack.enter_context(loadlib.running(service, directory)))
            loadlib.wrk(service.url, 8, 1)  # Warm-up.
        scenario.measure(bench, services, scenario.label)


def options(argv: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="compare the gateway with nginx, haproxy and caddy")
    parser.add_argument("--seconds", type=float, default=3, help="length of one run (3)")
    parser.add_argument(
        "--latency-seconds", type=float, default=loadlib.P99_SECONDS_MIN, help="length of one run of p99 (%(default)s)"
    )
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each contender (11)")
    parser.add_argument("--idle", type=int, default=IDLE_CONNECTIONS, help="idle connections (10000)")
    parser.add_argument(
        "--only", default="", metavar="NAMES", help="scenarios and peers to run, such as small,p99,nginx"
    )
    parser.add_argument("--list", action="store_true", help="list the scenarios and peers")
    return parser.parse_args(argv)


def main(argv: list[str] | None = None) -> None:
    args = options(argv)
    names = [scenario.name for scenario in SCENARIOS]
    selected = [word for word in args.only.split(",") if word]
    if args.list:
        print(f"scenarios: {' '.join(names)}\npeers: {' '.join(proxies.PEERS)}")
        return
    if unknown := set(selected) - {*names, *proxies.PEERS}:
        raise SystemExit(
            f"--only: unknown name {', '.join(sorted(unknown))}; choose from {' '.join([*names, *proxies.PEERS])}"
        )
    peers = [peer for peer in proxies.PEERS if peer in selected or not set(selected) & set(proxies.PEERS)]
    missing = [peer for peer in peers if not programs.find(peer)]
    for peer in missing:
        loadlib.note(f"skipping {peer}, which is not installed")
    peers = [peer for peer in peers if peer not in missing]
    programs.require("nginx", "wrk")
    hard = loadlib.raise_file_limit()
    # haproxy reserves two descriptors per connection.
    bench = Bench(args.seconds, args.pairs, min(args.idle, hard // 2 - 200), args.latency_seconds)
    if loadlib.SERVER_CORE == loadlib.LOAD_CORE:
        loadlib.note("only one core is available, so the server and the generator share it")
    print(loadlib.HEADER)
    for scenario in SCENARIOS:
        if scenario.name in selected or not set(selected) & set(names):
            run(bench, scenario, peers)
    part = f"gateway: {args.only}" if args.only else "gateway"
    loadlib.write_results(part, bench.rows, bench.raw, proxies.versions())


if __name__ == "__main__":
    main()
