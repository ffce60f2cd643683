"""Run the gateway at a fixed request rate for a long time, with proxied and with cached responses.

usage: python -m perf.load.gateway.soak [--rate R] [--seconds S] [--only NAMES] [--probe-seconds S] [--no-search]

A run passes if no request fails, the generator keeps up, p99 is under 10 ms, and memory is flat: in the last quarter it
is at most 5% higher than in the second. The load is open-loop, so a latency includes any wait to be sent.

If the rate fails, short probes bisect the rates below it. The best one is then run for the full time, and lowered by a
fifth after each failure, at most three times. To find the highest rate that passes, start with a rate that is too high.

One worker runs on one core. The generator and the backend share another, and can be the limit: see the gateway's CPU
use. Responses have 99 bytes.
"""

import argparse
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from functools import partial

from perf.load.gateway import proxies
from perf.support import loadlib, programs
from perf.support.loadlib import Load, Row
from perf.support.results import Curve

P99_LIMIT_MS = 10
GROWTH_LIMIT = 0.05
MEMORY_SAMPLES = 60
PROBES, CONFIRMATIONS, BACKOFF = 5, 3, 0.8
WARMUP_SECONDS = 1
SCENARIOS = {
    "proxied": ('  - {path: "/", upstream: backend}', ""),
    "cached": ('  - {path: "/", upstream: backend, cache: {default_ttl: 1h}}', "cache: {memory: 64MB}"),
}


@dataclass
class Soak:
    rate: int
    load: Load
    cores: float
    memory: list[tuple[float, float]]
    """The seconds since the start and the gateway's memory in MB."""

    @property
    def growth(self) -> float:
        """Return the relative growth from the second quarter of the run to the last. The first one is a warm-up."""
        sizes = [size for _, size in self.memory]
        quarter = max(1, len(sizes) // 4)
        return statistics.median(sizes[-quarter:]) / statistics.median(sizes[quarter : 2 * quarter] or sizes) - 1

    @property
    def keeps_up(self) -> bool:
        # A request that became due just before the end may be unsent without being late.
        on_time = self.load.p99_ms < P99_LIMIT_MS and self.load.unsent <= self.rate * P99_LIMIT_MS / 1000
        return on_time and self.load.failed == self.load.unsent

    @property
    def passed(self) -> bool:
        return self.keeps_up and self.growth <= GROWTH_LIMIT


def soak(scenario: str, rate: int, seconds: int) -> Soak:
    """Start a new gateway and run it at `rate`."""
    route, settings = SCENARIOS[scenario]
    with loadlib.temp_directory() as directory, loadlib.running(proxies.backend(directory), directory) as backend:
        service = proxies.gateway(directory, scenario, backend.port, route, settings=settings)
        with loadlib.running(service, directory), ThreadPoolExecutor(1) as pool:
            loadlib.wrk(service.url, 64, 1)  # This also waits for the worker to start.
            options = ("-c", "64", "-R", str(rate), "-d", f"{seconds}s", "-w", f"{WARMUP_SECONDS}s")
            began, cpu, memory = time.monotonic(), loadlib.cpu_seconds(service.pid), []
            running = pool.submit(loadlib.bench, service.url, *options)
            while not memory or not wait([running], max(1, seconds / MEMORY_SAMPLES)).done:
                memory.append((time.monotonic() - began, loadlib.memory_bytes(service.pid) / 2**20))
            cores = (loadlib.cpu_seconds(service.pid) - cpu) / (seconds + WARMUP_SECONDS)
    run = Soak(rate, running.result(), cores, memory)
    print(f"{scenario}, {rate} requests/s: {run.load}, memory growth {run.growth:.1%}", file=sys.stderr)
    return run


def search(measure: Callable[[int, int], Soak], failed_rate: int, seconds: int, probe_seconds: int) -> list[Soak]:
    """Look for the highest rate that passes, and return the runs of full length. Only the last can have passed."""
    low, high = 0, failed_rate
    for _ in range(PROBES):
        rate = max(1, (low + high) // 2)
        low, high = (rate, high) if measure(rate, probe_seconds).keeps_up else (low, rate)
    runs: list[Soak] = []
    while low and len(runs) < CONFIRMATIONS and not (runs and runs[-1].passed):
        runs.append(measure(low, seconds))
        low = int(low * BACKOFF)
    return runs


def report(scenario: str, runs: list[Soak], seconds: int) -> None:
    rows, curves = [], []
    for run in runs:
        label = f"{scenario}, {run.rate} requests/s for {seconds} s ({'passed' if run.passed else 'failed'})"
        values = {
            "responses/s": run.load.rate,
            "errors": run.load.failed - run.load.unsent,
            "requests unsent at the end": run.load.unsent,
            "p99 in ms": run.load.p99_ms,
            "% memory growth": 100 * run.growth,
            "% of a core": 100 * run.cores,
        }
        rows += [Row(label, unit, value) for unit, value in values.items()]
        curves.append(Curve(label, "memory in MB", "seconds", [(at, [size]) for at, size in run.memory]))
    if not runs[0].passed:
        outcome = f"the highest rate that passed is {runs[-1].rate}" if runs[-1].passed else "no run passed"
        loadlib.note(f"{scenario}: {runs[0].rate} requests/s failed, and {outcome}")
    print(*rows, sep="\n", flush=True)
    loadlib.write_results(f"soak: {scenario}", rows, runs, {}, curves)


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rate", type=int, default=50_000, help="requests per second (50000)")
    parser.add_argument("--seconds", type=int, default=600, help="length of a run (600)")
    loadlib.add_only_option(parser, SCENARIOS)
    parser.add_argument("--probe-seconds", type=int, default=15, metavar="S", help="length of a probe (15)")
    parser.add_argument("--no-search", action="store_true", help="do not try lower rates after a failure")
    args = parser.parse_args(argv)
    programs.require("nginx", "wrk")
    print(loadlib.HEADER)
    for scenario in args.only:
        runs = [soak(scenario, args.rate, args.seconds)]
        if not runs[0].passed and not args.no_search:
            runs += search(partial(soak, scenario), args.rate, args.seconds, args.probe_seconds)
        report(scenario, runs, args.seconds)


if __name__ == "__main__":
    main()
