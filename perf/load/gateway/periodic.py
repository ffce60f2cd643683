"""Measure for how long each periodic task of the gateway runs at once, while requests wait.

usage: python -m perf.load.gateway.periodic [--seconds S] [--routes N] [--consumers N]

One worker gets about 2,000 requests a second, on all routes and from all metered consumers. There is one upstream for
every five routes, with a host name and health checks. Prometheus scrapes the gateway, and the console's overview is
open. A run is the thread CPU time of a greenlet between two switches, including garbage collection. None should exceed
2 ms. Not covered: work in other threads, and reloads, which have their own benchmark.
"""

import argparse
import contextlib
import json
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from perf.load.gateway import metering, proxies
from perf.load.gateway.traced_gateway import COLLECTOR
from perf.support import loadlib, programs
from perf.support.loadlib import Load, Row, Service

GOAL_MS = 2
ROUTES_PER_UPSTREAM = 5
TASKS_SHOWN = 12
CONNECTIONS = 20
DELAY_MS = 10
WARM_UP_SECONDS = 6
POLL_SECONDS = 2
POLLED_PATHS = (
    "/metrics",
    "/problems",
    "/status",
    "/statistics?span=5m",
    "/statistics/routes?sort=requests&limit=5",
    "/upstreams",
)


def traced_gateway(directory: Path, backend: Service, routes: int, control: str) -> Service:
    upstream_count = max(1, routes // ROUTES_PER_UPSTREAM)
    upstream = f'{{targets: ["localhost:{backend.port}"], health_check: {{path: /empty}}}}'
    upstream_lines = [f"  u{number}: {upstream}" for number in range(upstream_count)]
    route_lines = [
        f"  - {{path: /r{number}, upstream: u{number % upstream_count}, auth: keys}}" for number in range(routes)
    ]
    settings = f"""\
control_token: {metering.TOKEN}
store: {directory / "gateway.db"}
metric_series: {min(max(4096, 16 * routes), 32_768)}
auth: {{providers: {{keys: {{api_keys: {{consumers: true}}}}}}}}
plans: {{paid: {{quota: 1000000000/month}}}}
"""
    service = proxies.gateway(
        directory,
        "fastcore",
        backend.port,
        "\n".join(route_lines),
        upstreams="\n".join(upstream_lines),
        settings=settings,
    )
    arguments = service.command[len(loadlib.fastcore_command()) :]
    service.command = [sys.executable, "-m", "perf.load.gateway.traced_gateway", *arguments]
    service.environ = {**service.environ, "FASTCORE_GATEWAY_CONTROL": control}
    return service


def write_script(directory: Path, routes: int, consumers: int) -> Path:
    """Write a script with which wrk visits the routes in turn, each time with the key of a random consumer."""
    script = directory / "routes.lua"
    script.write_text(f"""\
local sent = 0
function delay() return {DELAY_MS} end
function request()
  sent = sent + 1
  local key = string.format("fc_%043d", math.random({consumers}) - 1)
  return wrk.format("GET", "/r" .. sent % {routes}, {{["X-API-Key"] = key}})
end
""")
    return script


def fetch(control: str, path: str) -> bytes:
    request = urllib.request.Request(f"http://{control}{path}", headers={"Authorization": f"Bearer {metering.TOKEN}"})
    with urllib.request.urlopen(request, timeout=60) as response:  # noqa: S310
        return response.read()


def load_and_poll(service: Service, control: str, script: Path, seconds: float) -> Load:
    """Send requests for `seconds`, and meanwhile poll the control port as Prometheus and the console do."""
    with ThreadPoolExecutor(1) as pool:
        load = pool.submit(loadlib.wrk, service.url, CONNECTIONS, seconds, script=script)
        while not load.done():
            for path in POLLED_PATHS:
                fetch(control, path)
            with contextlib.suppress(TimeoutError):
                load.result(POLL_SECONDS)
        return load.result()


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=65, help="length of the run (65)")
    parser.add_argument("--routes", type=int, default=1000, help="active routes (1000)")
    parser.add_argument("--consumers", type=int, default=10_000, help="active consumers (10000)")
    options = parser.parse_args(argv)
    programs.require("nginx", "wrk")
    control = f"127.0.0.1:{loadlib.free_port()}"
    with loadlib.temp_directory() as directory, contextlib.ExitStack() as stack:
        backend = stack.enter_context(loadlib.running(proxies.backend(directory), directory))
        service = traced_gateway(directory, backend, options.routes, control)
        stack.enter_context(loadlib.running(service, directory))
        metering.create_consumers(control, options.consumers)
        script = write_script(directory, options.routes, options.consumers)
        load_and_poll(service, control, script, min(WARM_UP_SECONDS, options.seconds))
        fetch(control, "/runs")
        started = time.monotonic()
        load = load_and_poll(service, control, script, options.seconds)
        runs = json.loads(fetch(control, "/runs"))
        seconds = time.monotonic() - started
    if load.failed:
        loadlib.note(f"{load.failed} of {load.requests} requests failed")

    tasks = sorted(runs, key=lambda task: max(runs[task]), reverse=True)
    title = f"{options.routes:,} routes" if options.routes > 1 else "1 route"
    rows = [Row(f"{title}: {task}", "longest run in ms", max(runs[task])) for task in tasks[:TASKS_SHOWN]]
    all_runs = [ms for task in tasks if task != COLLECTOR for ms in runs[task]]
    long_runs = sum(ms > GOAL_MS for ms in all_runs)
    rows.append(Row(f"{title}: runs longer than {GOAL_MS} ms", "per minute", 60 * long_runs / seconds))
    rows.append(Row(f"{title}: proxied requests", "p99 in ms", load.p99_ms))
    print(loadlib.HEADER)
    for row in rows:
        print(row)
    work = {task: sum(runs[task]) / seconds for task in tasks}
    raw = {"ms_per_second": work, "runs_ms": runs}
    loadlib.write_results(f"periodic: {options.routes} routes", rows, raw, proxies.versions())


if __name__ == "__main__":
    main()
