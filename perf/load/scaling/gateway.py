"""The gateway's part of the scaling study."""

import math
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from perf.load.gateway import proxies
from perf.support import loadlib
from perf.support.loadlib import CORES, Load, Service

Samples = Iterator[tuple[str, str, float]]

DEFAULT_ROUTE = '  - {path: "/", upstream: backend}'
START_SECONDS = 120
TIMEOUTS = "idle: 10m, header: 10m"  # A connection may wait long for its first request.
CONNECTIONS_PER_PROCESS = 10_000  # With a limit of 20,000 open files, a worker accepts about 11,800 clients.
RATE = 2000
CONNECTS_PER_SECOND = 2500  # A low estimate, from which the warm-up time follows.
GENERATOR_START_SECONDS = 2
SPREAD_SCRIPT = """\
local requests, n = {}, 0
function init() for i = 1, ROUTES do requests[i] = wrk.format(nil, "/service" .. i .. "/item") end end
function request() n = (n + 7919) % ROUTES; return requests[n + 1] end
"""


def cores_for(workers: int) -> str:
    """Return a list of one core per worker. It includes the generator's core only if there are too few others."""
    spare = [core for core in CORES if core != loadlib.LOAD_CORE]
    return ",".join(map(str, [*spare, loadlib.LOAD_CORE][:workers]))


@contextmanager
def started(directory: Path, routes: str, workers: int = 1, **options: Any) -> Iterator[tuple[Service, float]]:
    """Start a backend and a gateway with a core per worker. Yield the gateway and the seconds to its first response."""
    with loadlib.running(proxies.backend(directory), directory) as backend:
        service = proxies.gateway(directory, "fastcore", backend.port, routes, workers=workers, **options)
        service.core = cores_for(workers)
        service.path = "/service1/item"
        began = time.monotonic()
        with loadlib.running(service, directory, START_SECONDS):
            urllib.request.urlopen(service.url, timeout=START_SECONDS).close()  # noqa: S310
            yield service, time.monotonic() - began


def _note_failures(label: str, *loads: Load) -> None:
    if failed := sum(load.failed - load.unsent for load in loads):
        loadlib.note(f"{label}: {failed} requests failed")


def routes(count: int, directory: Path, seconds: int, runs: int) -> Samples:
    table = "\n".join(f'  - {{path: "/service{number}", upstream: backend}}' for number in range(1, count + 1))
    script = directory / "spread.lua"
    script.write_text(SPREAD_SCRIPT.replace("ROUTES", str(count)))
    for _ in range(runs):
        with started(directory, table) as (service, start_seconds):
            loadlib.wrk(service.url, 64, 1, script=script)  # Warm-up.
            run = loadlib.cost(service, lambda: loadlib.wrk(service.url, 64, seconds, script=script))
            _note_failures(f"{count} routes", run.load)
            yield "CPU time per request", "µs", 1e6 * run.cpu / run.load.requests
            yield "memory", "MB", loadlib.memory_bytes(service.pid) / 2**20
            yield "time from start to the first response", "s", start_seconds


def connections(count: int, directory: Path, seconds: int, runs: int) -> Samples:
    """Measure at a fixed rate. Each generator has its own port, because one port has too few source ports."""
    processes = math.ceil(count / CONNECTIONS_PER_PROCESS)
    warmup = 1 + math.ceil(count / CONNECTS_PER_SECOND)
    options = ["-c", str(count // processes), "-R", str(RATE // processes), "--connect-timeout", f"{warmup + 3}s"]
    options += ["-w", f"{warmup}s", "-d", f"{seconds + GENERATOR_START_SECONDS}s"]
    for _ in range(runs):
        ports = [loadlib.free_port() for _ in range(processes)]
        with (
            started(directory, DEFAULT_ROUTE, processes, more_ports=ports, timeouts=TIMEOUTS) as (service, _),
            ThreadPoolExecutor(processes) as pool,
        ):
            generators = [pool.submit(loadlib.bench, f"http://127.0.0.1:{port}/", *options) for port in ports]
            time.sleep(warmup + GENERATOR_START_SECONDS)
            opened = sum(len(list(Path(f"/proc/{pid}/fd").iterdir())) for pid in loadlib.tree(service.pid))
            memory = loadlib.memory_bytes(service.pid)
            cpu = loadlib.cpu_seconds(service.pid)
            time.sleep(seconds)
            cpu = loadlib.cpu_seconds(service.pid) - cpu
            loads = [generator.result() for generator in generators]
        if opened < count:
            raise RuntimeError(f"the gateway must hold {count} connections, but had only {opened} open files")
        _note_failures(f"{count} connections", *loads)
        if not any(load.requests for load in loads):
            raise RuntimeError(f"{count} connections: no request completed, so the machine is probably overloaded")
        yield "CPU time per request", "µs", 1e6 * cpu / (sum(load.rate for load in loads) * seconds)
        yield "memory of all workers", "MB", memory / 2**20
        yield "p99 of the slowest generator", "ms", max(load.p99_ms for load in loads)


def workers(count: int, directory: Path, seconds: int, runs: int) -> Samples:
    if count >= len(CORES):
        loadlib.note(f"{count} workers share the machine's {len(CORES)} cores with the backend and the generator")
    for _ in range(runs):
        with started(directory, DEFAULT_ROUTE, count) as (service, _):
            loadlib.wrk(service.url, 64, 2)  # Warm-up, during which the other workers finish starting.
            run = loadlib.cost(service, lambda: loadlib.wrk(service.url, 64 * count, seconds))
        _note_failures(f"{count} workers", run.load)
        yield "throughput", "requests/s", run.load.rate
        yield "CPU time per request", "µs", 1e6 / run.per_cpu_second
        for rate in (50_000, 100_000):
            yield f"cores for {rate:,} requests/s (extrapolated)", "cores", rate / run.per_cpu_second
