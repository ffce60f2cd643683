"""Our task queue's broker against beanstalkd, both under the same minimal client in C: `what | ours | peer | ratio`,
over 1: ours is better.

usage: python -m perf.load.tasks.broker [--seconds S] [--pairs N] [--jobs N] [--only WORDS] [--folder DIR]

Durability: ours answers after fdatasync, always. beanstalkd runs with `-f 0`, its fsync for each write; where a million
jobs are put first (delayed, restart) it never syncs (`-F`): to put them would take minutes. Both write to the same
disk, in DIR (a folder under build/; /tmp may be memory). Each has one core, the client another. Each connection has one
request in flight.

  one      one connection: jobs put, then taken and reported as done
  many     the same with 64
  bulk     1,000 jobs a PUSHB, then FETCHB and REPORT of 100, 8 connections; beanstalkd knows no batches: 64 connections
  pickup   50 jobs a second for one worker that waits: from sending a job until the worker has it
  delayed  a million jobs that are due in an hour: memory of each; then 100 jobs a second, due a second after they are
           sent, for 8 workers that wait: how late they come (beanstalkd knows whole seconds only)
  restart  a million jobs that are due, kill -9, start: until the first of them has been taken and reported as done

"p99 in syncs" is that of a request over the disk's median fdatasync, measured before each run. What this does not show:
a worker that does something (perf.load.tasks.end_to_end), networks, machines where the client is the bottleneck
(`generator_cpu` in the raw results).
"""

import argparse
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from perf.load.tasks import load_client, servers
from perf.load.tasks.load_client import Client, Run
from perf.support import loadlib
from perf.support.loadlib import ROOT, Row, Service

DIALECTS = {"fastcore": "faktory", "beanstalkd": "beanstalkd"}
MINUTES = 300.0  # within which a million jobs are there, or gone
HOUR_MS = 3_600_000
OTHERS_NOTED = 0.2
Figures = dict[str, Callable[[Run], float]]
Options = Mapping[str, float]


@dataclass
class Bench:
    seconds: float
    pairs: int
    jobs: int
    folder: Path
    client: Client
    rows: list[Row] = field(default_factory=list)
    raw: dict[str, Any] = field(default_factory=dict)

    def compare(self, what: str, unit: str, ours: Sequence[float], peer: Sequence[float]) -> None:
        """Of jobs more are better, of anything else less."""
        less = not unit.startswith("jobs")
        self.rows.append(loadlib.row(f"{what} (peer: beanstalkd)", unit, ours, peer, less_is_better=less))
        print(self.rows[-1], flush=True)

    def compare_runs(self, what: str, runs: Sequence[Sequence[Run]], figures: Figures) -> None:
        """runs: ours, and the peer's. A row for each figure, by its unit."""
        self.raw[what] = runs
        for unit, figure in figures.items():
            ours, peer = ([figure(run) for run in each] for each in runs)
            self.compare(what, unit, ours, peer)
        others = statistics.median(run.others for each in runs for run in each)
        if others > OTHERS_NOTED:
            print(f"note: {what}: others used {others:.1f} processors meanwhile", file=sys.stderr)


TIMES: Figures = {"p50 in ms": lambda run: run.p50_ms, "p99 in ms": lambda run: run.p99_ms}
THROUGHPUT: Figures = {
    "jobs/s": lambda run: run.rate,
    "jobs per CPU-second": lambda run: run.per_cpu_second,
    **TIMES,
    "p99 in syncs": lambda run: run.p99_syncs,
}


@contextmanager
def brokers(bench: Bench, *, synced: bool = True) -> Iterator[list[Service]]:
    """Ours and the peer, running, without jobs."""
    with tempfile.TemporaryDirectory(dir=bench.folder) as name, ExitStack() as stack:
        made = [servers.fastcore(Path(name)), servers.beanstalkd(Path(name), synced=synced)]
        yield [stack.enter_context(loadlib.running(service, Path(name))) for service in made]


# --- what is measured -----------------------------------------------------------------------------------------------


def throughput(bench: Bench, put: list[Options], take: list[Options], label: str) -> None:
    """put and take: the options of ours, and of the peer."""
    options = dict(zip(DIALECTS, zip(put, take, strict=True), strict=True))

    def once(service: Service) -> tuple[Run, Run]:
        putting, taking = options[service.name]
        put = bench.client(service, "push", s=bench.seconds, **putting)
        took = bench.client(service, "take", s=bench.seconds, **taking)
        bench.client.load(service, "take", s=MINUTES, **taking)  # the next run starts with an empty queue, too
        return put, took

    with brokers(bench) as services:
        measured = loadlib.in_turns(services, bench.pairs, once)
    for i, verb in enumerate(("put", "take and report")):
        runs = [[run[i] for run in measured[name]] for name in DIALECTS]
        bench.compare_runs(f"{verb}, {label}", runs, THROUGHPUT)


def one(bench: Bench) -> None:
    throughput(bench, [{"c": 1}] * 2, [{"c": 1}] * 2, "1 connection")


def many(bench: Bench) -> None:
    throughput(bench, [{"c": 64}] * 2, [{"c": 64}] * 2, "64 connections")


def bulk(bench: Bench) -> None:
    throughput(bench, [{"c": 8, "n": 1000}, {"c": 64}], [{"c": 8, "n": 100}, {"c": 64}], "batches")


def delivery(bench: Bench, services: list[Service], label: str, **options: float) -> None:
    measured = loadlib.in_turns(
        services, bench.pairs, lambda service: bench.client(service, "deliver", s=bench.seconds, **options)
    )
    bench.compare_runs(label, list(measured.values()), TIMES)


def pickup(bench: Bench) -> None:
    with brokers(bench) as services:
        delivery(bench, services, "idle, from sending to start", c=1, r=50)


def fill(bench: Bench, service: Service, delay_ms: int) -> None:
    options = {"c": 8, "n": 1000} if service.name == "fastcore" else {"c": 64}
    bench.client.load(service, "push", s=MINUTES, j=bench.jobs, d=delay_ms, **options)


def delayed(bench: Bench) -> None:
    what = f"{bench.jobs} delayed jobs"
    with brokers(bench, synced=False) as services:
        each = []
        for service in services:
            before = loadlib.memory_bytes(service.pid)
            fill(bench, service, HOUR_MS)
            each.append((loadlib.memory_bytes(service.pid) - before) / bench.jobs)
        bench.compare(what, "bytes of memory each", each[:1], each[1:])
        delivery(bench, services, f"lateness beside {what}", c=8, r=100, d=1000)


def restart(bench: Bench) -> None:
    def once(service: Service) -> float:
        begin = time.monotonic()
        with loadlib.running(service, bench.folder):
            bench.client.load(service, "take", s=MINUTES, j=1)
            taken = time.monotonic() - begin
            loadlib.kill(service)
        return taken

    with brokers(bench, synced=False) as services:
        for service in services:
            fill(bench, service, 0)
            loadlib.kill(service)
        seconds = loadlib.in_turns(services, bench.pairs, once)
    what = f"{bench.jobs} jobs, from start after kill -9 to the first that is done"
    bench.raw[what] = seconds
    ours, peer = seconds.values()
    bench.compare(what, "s", ours, peer)


SCENARIOS = {scenario.__name__: scenario for scenario in (one, many, bulk, pickup, delayed, restart)}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=4.0, help="length of a run (4)")
    parser.add_argument("--pairs", type=int, default=5, help="runs of each, in turns (5)")
    parser.add_argument("--jobs", type=int, default=1_000_000, help="for delayed and restart (1000000)")
    parser.add_argument("--only", default=",".join(SCENARIOS), metavar="WORDS", help="scenarios, as in one,pickup")
    parser.add_argument("--folder", type=Path, default=ROOT / "build", metavar="DIR", help="where the jobs are kept")
    chosen = parser.parse_args(argv)
    names = chosen.only.split(",")
    if unknown := set(names) - set(SCENARIOS):
        parser.error(f"no scenario called {', '.join(sorted(unknown))}; there are {' '.join(SCENARIOS)}")
    if not shutil.which("beanstalkd"):
        raise SystemExit("needs beanstalkd: tools/system-packages bench")
    chosen.folder.mkdir(exist_ok=True)
    print(loadlib.HEADER)
    with (
        tempfile.TemporaryDirectory(dir=chosen.folder) as folder,
        load_client.client(Path(folder), DIALECTS) as client,
    ):
        bench = Bench(chosen.seconds, chosen.pairs, chosen.jobs, Path(folder), client)
        for name in names:
            SCENARIOS[name](bench)
    file = loadlib.write_results(f"tasks: {','.join(names)}", bench.rows, bench.raw, servers.versions())
    print(f"raw results: {file.relative_to(ROOT)}", file=sys.stderr)


if __name__ == "__main__":
    main()
