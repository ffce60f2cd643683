"""Run the gateway and HAProxy at a fixed rate of HTTP/2 requests for a long time, and record how they change.

usage: python -m perf.load.gateway.soak [--rate R] [--seconds S] [--only NAMES] [--probe-seconds S] [--no-search]

  proxied  50,000 requests per second, to an HTTP/2 upstream.
  cached   100,000 cache hits per second.
  jwt      Like proxied, with the HS256 tokens of 10,000 users at random and a limit of 1,000 per minute for each.

A run passes if no request fails, p99 is under 10 ms, and memory is flat: in the last quarter it is at most 5% higher
than in the second. The load is open-loop, so a latency includes any wait to be sent.

Short probes first find the highest rate, up to the goal, that each server sustains. Both then run at the lower of those
rates once, for the full time.

One worker runs on one core. The generator and the upstream share another, and can be the limit: see the server's CPU
use. Responses have 99 bytes.
"""

import argparse
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from perf.load.gateway import paced_http2, proxies
from perf.load.gateway.tokens import Tokens
from perf.support import loadlib, programs
from perf.support.loadlib import Load, Row, Service
from perf.support.results import Curve

P99_LIMIT_MS = 10
GROWTH_LIMIT = 0.05
SAMPLES = 60
PROBES = 4
GOALS = {"proxied": 50_000, "cached": 100_000, "jwt": 50_000}
SERVERS = ("fastcore", "haproxy")
USERS = 10_000
HAPROXY_CACHE = "    http-request cache-use responses\n    http-response cache-store responses"
HAPROXY_LIMIT = """\
    stick-table type string size 100k expire 2m store http_req_rate(1m)
    http-request track-sc0 var(txn.token),jwt_payload_query('$.sub')
    http-request deny deny_status 429 if { sc_http_req_rate(0) gt 1000 }"""


@dataclass
class Soak:
    rate: int
    load: Load
    cores: float
    memory: list[tuple[float, float]]
    """The seconds since the start and the server's memory in MB."""
    each_second: list[Load] = field(default_factory=list)

    @property
    def growth(self) -> float:
        """Return the relative growth from the second quarter of the run to the last. The first one is a warm-up."""
        sizes = [size for _, size in self.memory]
        quarter = max(1, len(sizes) // 4)
        return statistics.median(sizes[-quarter:]) / statistics.median(sizes[quarter : 2 * quarter] or sizes) - 1

    @property
    def keeps_up(self) -> bool:
        return self.load.p99_ms < P99_LIMIT_MS and not self.load.failed

    @property
    def passed(self) -> bool:
        return self.keeps_up and self.growth <= GROWTH_LIMIT


def _configure(server: str, scenario: str, directory: Path, target: int) -> Service:
    route = ""
    settings = ""
    rules = ""
    sections = ""
    if scenario == "cached":
        route = "cache: true"
        rules = HAPROXY_CACHE
        sections = "cache responses\n    total-max-size 64"
    elif scenario == "jwt":
        tokens = Tokens("HS256", USERS)
        route = "auth: issuer, rate_limits: [each]"
        rules = tokens.haproxy_rules() + HAPROXY_LIMIT
        settings = tokens.gateway_settings() + "\nrate_limits: {each: {rate: 1000, period: 1m, by: [user]}}"
    if server == "haproxy":
        return proxies.haproxy(directory, target, access_log=False, rules=rules, http2_upstream=True, sections=sections)
    routes = f'  - {{path: "/", upstream: backend, {route}}}'
    return proxies.gateway(directory, server, target, routes, settings=settings, backend=", http2: true")


def soak(generator: paced_http2.Generator, scenario: str, server: str, rate: int, seconds: int) -> Soak:
    """Start a new server and run it at `rate`."""
    tokens = Tokens("HS256", USERS).file if scenario == "jwt" else None
    with (
        loadlib.temp_directory() as directory,
        loadlib.running(proxies.haproxy_backend(directory, cacheable=scenario == "cached"), directory) as backend,
        loadlib.running(_configure(server, scenario, directory, backend.port), directory) as service,
        ThreadPoolExecutor(1) as pool,
    ):
        generator.run(service, min(rate, USERS), 2, tokens)  # This also waits for the worker to start.
        began = time.monotonic()
        cpu = loadlib.cpu_seconds(service.pid)
        memory = []
        running = pool.submit(generator.run, service, rate, seconds, tokens)
        while not memory or not wait([running], max(1, seconds / SAMPLES)).done:
            memory.append((time.monotonic() - began, loadlib.memory_bytes(service.pid) / 2**20))
        cores = (loadlib.cpu_seconds(service.pid) - cpu) / seconds
    load, each_second = running.result()
    run = Soak(rate, load, cores, memory, each_second)
    outcome = f"{load.failed} failed, p99 {load.p99_ms} ms, {cores:.0%} CPU, memory growth {run.growth:.1%}"
    print(f"{scenario}, {server}, {rate} requests/s for {seconds} s: {outcome}", file=sys.stderr)
    return run


def highest_rate(probe: Callable[[int], Soak], goal: int) -> int:
    """Return `goal` if the server keeps up with it, and otherwise bisect the rates below it. The result may be 0."""
    if probe(goal).keeps_up:
        return goal
    low = 0
    high = goal
    for _ in range(PROBES):
        rate = max(1, (low + high) // 2)
        low, high = (rate, high) if probe(rate).keeps_up else (low, rate)
    return low


def _describe(label: str, run: Soak) -> tuple[list[Row], list[Curve]]:
    seconds = len(run.each_second)
    label = f"{label}, {run.rate} requests/s for {seconds} s ({'passed' if run.passed else 'failed'})"
    values = {
        "errors": run.load.failed,
        "p50 in ms": run.load.p50_ms,
        "p99 in ms": run.load.p99_ms,
        "% memory growth": 100 * run.growth,
        "% of a core": 100 * run.cores,
    }
    step = max(1, seconds // SAMPLES)
    periods = [(start, run.each_second[start : start + step]) for start in range(0, seconds, step)]
    curves = [
        Curve(label, "responses/s", "seconds", [(at, [each.rate for each in loads]) for at, loads in periods]),
        Curve(label, "p99 in ms", "seconds", [(at, [each.p99_ms for each in loads]) for at, loads in periods]),
        Curve(label, "memory in MB", "seconds", [(at, [size]) for at, size in run.memory]),
    ]
    return [Row(label, unit, value) for unit, value in values.items()], curves


def compare(measure: Callable[[str, int, int], Soak], scenario: str, options: argparse.Namespace) -> None:
    rate = options.rate or GOALS[scenario]
    rows = []
    curves = []
    if not options.no_search:
        highest = [highest_rate(partial(measure, name, seconds=options.probe_seconds), rate) for name in SERVERS]
        title = f"{scenario}, highest rate up to {rate} in probes of {options.probe_seconds} s (peer: haproxy)"
        rows.append(loadlib.row(title, "requests/s", highest[:1], highest[1:]))
        rate = max(1, min(highest))
    runs = [measure(server, rate, options.seconds) for server in SERVERS]
    for server, run in zip(SERVERS, runs, strict=True):
        run_rows, run_curves = _describe(f"{scenario}, {server}", run)
        rows = rows + run_rows
        curves = curves + run_curves
    p99 = ([run.load.p99_ms] for run in runs)
    rows.append(loadlib.row(f"{scenario}, {rate} requests/s (peer: haproxy)", "p99 in ms", *p99, less_is_better=True))
    print(*rows, sep="\n", flush=True)
    loadlib.write_results(f"soak: {scenario}", rows, None, proxies.versions(), curves)


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rate", type=int, help="requests per second (the scenario's goal)")
    parser.add_argument("--seconds", type=int, default=600, help="length of a run (600)")
    loadlib.add_only_option(parser, GOALS)
    parser.add_argument("--probe-seconds", type=int, default=10, metavar="S", help="length of a probe (10)")
    parser.add_argument("--no-search", action="store_true", help="skip the probes")
    options = parser.parse_args(argv)
    programs.require("haproxy")
    print(loadlib.HEADER)
    with paced_http2.built() as generator:
        for scenario in options.only:
            compare(partial(soak, generator, scenario), scenario, options)


if __name__ == "__main__":
    main()
