"""Compare the task broker with beanstalkd, using the same C load generator. A ratio above 1 favors fastcore.

usage: python -m perf.load.tasks.broker [--seconds S] [--pairs N] [--jobs N] [--only NAMES] [--directory DIR]

fastcore always replies after fdatasync. beanstalkd syncs every write (`-f 0`), except in `delayed` and `restart`
(`-F`), where loading the jobs would take minutes. Both write to DIR, by default build/ because /tmp may be in memory.
The broker runs on one core and the generator on another. Each connection has one request in flight.

  one      The latency of pushing jobs, and then of fetching and acknowledging them, on one connection. It is repeated
           with each sync delayed by 2 ms. fastcore syncs the lease and the acknowledgement; beanstalkd does not log a
           reservation, and so syncs once.
  many     The same on 64 connections, with the rate and the CPU time.
  bulk     PUSHB of 1,000 jobs, then FETCHB and REPORT of 100, on 8 connections.
           beanstalkd has no batches and uses 64 connections.
  pickup   Latency from push to an idle worker, at 50 jobs/s.
  delayed  Memory per job with a million jobs due in an hour. Then the lateness of 100 jobs/s with a one-second
           delay, for 8 idle workers. beanstalkd supports only whole seconds.
  restart  Time from a restart after SIGKILL, with a million ready jobs, to the first acknowledged job.

Only runs of at least ten seconds report a p99. "p99 in syncs" is that latency divided by the median fdatasync time,
which is measured before each run. Not covered: real workers (see perf.load.tasks.end_to_end), real networks, and
machines where the generator is the bottleneck (see `generator_cpu` in the raw results).
"""

import argparse
import shutil
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from perf.load.kv.slow_disk import slow_down_syncs
from perf.load.tasks import load_client, servers
from perf.load.tasks.load_client import Client, Run
from perf.support import loadlib
from perf.support.loadlib import ROOT, Row, Service

PROTOCOLS = {"fastcore": "faktory", "beanstalkd": "beanstalkd"}
BULK_TIMEOUT = 300.0  # Seconds allowed for pushing or draining a million jobs.
SLOW_SYNC_MS = 2
HOUR_MS = 3_600_000
OTHER_CPU_WARNING = 0.2
Metrics = dict[str, Callable[[Run], float]]
Options = Mapping[str, float]


@dataclass
class Bench:
    seconds: float
    pairs: int
    jobs: int
    directory: Path
    client: Client
    rows: list[Row] = field(default_factory=list)
    raw: dict[str, Any] = field(default_factory=dict)

    def compare(self, title: str, unit: str, ours: Sequence[float], peer: Sequence[float]) -> None:
        """Add a row. Higher is better for job rates, and lower for all other units."""
        less_is_better = not unit.startswith("jobs")
        self.rows.append(loadlib.row(f"{title} (peer: beanstalkd)", unit, ours, peer, less_is_better=less_is_better))
        print(self.rows[-1], flush=True)

    def compare_runs(self, title: str, runs: Sequence[Sequence[Run]], metrics: Metrics) -> None:
        """Add a row for each metric. `runs` holds fastcore's runs and then the peer's."""
        self.raw[title] = runs
        for unit, metric in metrics.items():
            if unit.startswith("p99") and self.seconds < loadlib.P99_SECONDS_MIN:
                continue
            ours, peer = ([metric(run) for run in each] for each in runs)
            self.compare(title, unit, ours, peer)
        others = statistics.median(run.others for each in runs for run in each)
        if others > OTHER_CPU_WARNING:
            loadlib.note(f"{title}: other processes used {others:.1f} CPUs during the run")


TIMES: Metrics = {"p50 in ms": lambda run: run.p50_ms, "p99 in ms": lambda run: run.p99_ms}
THROUGHPUT: Metrics = {
    "jobs/s": lambda run: run.rate,
    "jobs per CPU-second": lambda run: run.per_cpu_second,
    **TIMES,
    "p99 in syncs": lambda run: run.p99_syncs,
}


@contextmanager
def brokers(bench: Bench, *, synced: bool = True, slower_ms: int = 0) -> Iterator[list[Service]]:
    """Start empty fastcore and beanstalkd brokers, with each sync delayed by `slower_ms`."""
    with tempfile.TemporaryDirectory(dir=bench.directory) as name, ExitStack() as stack:
        services = [servers.fastcore(Path(name)), servers.beanstalkd(Path(name), synced=synced)]
        stack.enter_context(slow_down_syncs(services, slower_ms))
        yield [stack.enter_context(loadlib.running(service, Path(name))) for service in services]


# --- Scenarios ------------------------------------------------------------------------------------------------------


def throughput(
    bench: Bench, put: list[Options], take: list[Options], label: str, metrics: Metrics = THROUGHPUT, slower_ms: int = 0
) -> None:
    """Measure pushes and fetches. `put` and `take` each hold the generator options for fastcore and the peer."""
    options = dict(zip(PROTOCOLS, zip(put, take, strict=True), strict=True))

    def run_once(service: Service) -> tuple[Run, Run]:
        putting, taking = options[service.name]
        put = bench.client(service, "push", s=bench.seconds, **putting)
        took = bench.client(service, "take", s=bench.seconds, **taking)
        bench.client.load(service, "take", s=BULK_TIMEOUT, **taking)  # Drain the queue for the next run.
        return put, took

    with brokers(bench, slower_ms=slower_ms) as services:
        measured = loadlib.interleave(services, bench.pairs, run_once)
    for i, operation in enumerate(("put", "fetch and acknowledge")):
        runs = [[run[i] for run in measured[name]] for name in PROTOCOLS]
        bench.compare_runs(f"{operation}, {label}", runs, metrics)


def one(bench: Bench) -> None:
    """Compare only latencies: the rate follows from them, and the CPU time of a nearly idle broker does not matter."""
    options: list[Options] = [{"c": 1}] * 2
    throughput(bench, options, options, "1 connection", TIMES)
    throughput(bench, options, options, f"1 connection, syncs {SLOW_SYNC_MS} ms slower", TIMES, SLOW_SYNC_MS)


def many(bench: Bench) -> None:
    throughput(bench, [{"c": 64}] * 2, [{"c": 64}] * 2, "64 connections")


def bulk(bench: Bench) -> None:
    throughput(bench, [{"c": 8, "n": 1000}, {"c": 64}], [{"c": 8, "n": 100}, {"c": 64}], "batches")


def delivery(bench: Bench, services: list[Service], label: str, **options: float) -> None:
    measured = loadlib.interleave(
        services, bench.pairs, lambda service: bench.client(service, "deliver", s=bench.seconds, **options)
    )
    bench.compare_runs(label, list(measured.values()), TIMES)


def pickup(bench: Bench) -> None:
    with brokers(bench) as services:
        delivery(bench, services, "idle worker, push to delivery", c=1, r=50)


def fill(bench: Bench, service: Service, delay_ms: int) -> None:
    options = {"c": 8, "n": 1000} if service.name == "fastcore" else {"c": 64}
    bench.client.load(service, "push", s=BULK_TIMEOUT, j=bench.jobs, d=delay_ms, **options)


def delayed(bench: Bench) -> None:
    title = f"{bench.jobs} delayed jobs"
    with brokers(bench, synced=False) as services:
        each = []
        for service in services:
            before = loadlib.memory_bytes(service.pid)
            fill(bench, service, HOUR_MS)
            each.append((loadlib.memory_bytes(service.pid) - before) / bench.jobs)
        bench.compare(title, "bytes per job", each[:1], each[1:])
        delivery(bench, services, f"lateness with {title}", c=8, r=100, d=1000)


def restart(bench: Bench) -> None:
    def run_once(service: Service) -> float:
        begin = time.monotonic()
        with loadlib.running(service, bench.directory):
            bench.client.load(service, "take", s=BULK_TIMEOUT, j=1)
            elapsed = time.monotonic() - begin
            loadlib.kill(service)
        return elapsed

    with brokers(bench, synced=False) as services:
        for service in services:
            fill(bench, service, 0)
            loadlib.kill(service)
        seconds = loadlib.interleave(services, bench.pairs, run_once)
    title = f"{bench.jobs} jobs, restart after kill -9 to first acknowledged job"
    bench.raw[title] = seconds
    ours, peer = seconds.values()
    bench.compare(title, "s", ours, peer)


SCENARIOS = {scenario.__name__: scenario for scenario in (one, many, bulk, pickup, delayed, restart)}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=4.0, help="length of a run (4)")
    parser.add_argument("--pairs", type=int, default=11, help="interleaved runs of each contender (11)")
    parser.add_argument("--jobs", type=int, default=1_000_000, help="jobs for delayed and restart (1000000)")
    parser.add_argument(
        "--only", default=",".join(SCENARIOS), metavar="NAMES", help="scenarios to run, such as one,pickup"
    )
    parser.add_argument(
        "--directory", type=Path, default=ROOT / "build", metavar="DIR", help="parent of the data directories"
    )
    args = parser.parse_args(argv)
    names = args.only.split(",")
    if unknown := set(names) - set(SCENARIOS):
        parser.error(f"unknown scenario {', '.join(sorted(unknown))}; choose from {' '.join(SCENARIOS)}")
    if not shutil.which("beanstalkd"):
        raise SystemExit("needs beanstalkd: tools/system-packages bench")
    args.directory.mkdir(exist_ok=True)
    print(loadlib.HEADER)
    with (
        tempfile.TemporaryDirectory(dir=args.directory) as directory,
        load_client.client(Path(directory), PROTOCOLS) as client,
    ):
        bench = Bench(args.seconds, args.pairs, args.jobs, Path(directory), client)
        for name in names:
            SCENARIOS[name](bench)
    loadlib.write_results(f"tasks: {','.join(names)}", bench.rows, bench.raw, servers.versions())


if __name__ == "__main__":
    main()
