"""Run one application on fastcore, and on nginx, Celery, Redis and Centrifugo. A ratio above 1 favors fastcore.

usage: python -m perf.load.system.benchmark [--seconds S] [--pairs N] [--rates 20,200]

The application is the example in deploy/compose, which the game day also runs. Of every ten requests, with gzip:

  page         Four read an order from the key-value store or from Redis.
  cached page  Three read one of 20 products of 16 KB, which the proxy caches.
  job          One stores an order and enqueues a job, which publishes to a channel and updates the order. The visit
               lasts until a WebSocket subscriber has the publication.
  stream       One enqueues a job that writes three lines, and one reads them as server-sent events. Both sides
               send the lines in one batch.

Both sides have one proxy worker without an access log, gunicorn with 16 threads, and two job processes. fastcore runs
under `fastcore up --production`, and syncs every job and key before it replies. Redis does so in `stack-synced`, and
has its defaults in `stack-default`. Celery acknowledges late, and runs without gossip, mingle and heartbeats.
Centrifugo has its memory engine and GOMAXPROCS=1. Only fastcore supervises its processes, records metrics and a history
for its console, checks for problems, and refuses a job's ID a second time.

"Without the application" leaves out the web process. It includes the job processes, because they are most of Celery,
and so it includes the tasks' own code on both sides. "Servers" leaves those out too. Memory is the proportional set
size after the last run. A percentile is taken from the visits of all runs together, because one run has too few.
"""

import argparse
import asyncio
import statistics
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from importlib.metadata import version

import uvloop

from perf.load.system import stacks
from perf.load.system.stacks import WEB, WORKER, Stack
from perf.load.system.visitors import MIX, Visitors
from perf.support import loadlib, programs
from perf.support.loadlib import Row

WARM_UP_RATE = 100
WARM_UP_SECONDS = 3.0
SCOPES = {"without the application": (WEB,), "servers": (WEB, WORKER), "all processes": ()}
"""The parts that each sum leaves out."""


@dataclass
class Run:
    cpu_ms_per_second: dict[str, float]
    """The CPU time of each part."""
    durations: dict[str, list[float]]
    """The seconds of each visit, by its kind."""


async def measure(stack: Stack, visitors: Visitors, rate: float, seconds: float) -> Run:
    async with visitors.connected():
        before = stack.cpu_seconds()
        durations = await visitors.run(rate, seconds)
        after = stack.cpu_seconds()
    return Run({part: (after[part] - before[part]) * 1000 / seconds for part in after}, durations)


def total(parts: Mapping[str, float], without: Collection[str]) -> float:
    return sum(value for part, value in parts.items() if part not in without)


def p99_ms(runs: Sequence[Run], kind: str) -> float:
    durations = sorted(duration for run in runs for duration in run.durations[kind])
    return durations[len(durations) * 99 // 100] * 1000


def compare_runs(rate: float, peer_name: str, ours: Sequence[Run], peer: Sequence[Run]) -> list[Row]:
    rows = []
    for scope, without in SCOPES.items():
        our_sums = [total(run.cpu_ms_per_second, without) for run in ours]
        peer_sums = [total(run.cpu_ms_per_second, without) for run in peer]
        what = f"{rate:g} requests/s, {scope} (peer: {peer_name})"
        rows.append(loadlib.row(what, "CPU ms per second", our_sums, peer_sums, less_is_better=True))
    for kind in MIX:
        what = f"{rate:g} requests/s, {kind} (peer: {peer_name})"
        rows.append(loadlib.row(what, "p99 in ms", [p99_ms(ours, kind)], [p99_ms(peer, kind)], less_is_better=True))
    return rows


def compare_memory(peer_name: str, ours: Mapping[str, float], peer: Mapping[str, float]) -> list[Row]:
    rows = []
    for scope, without in SCOPES.items():
        our_sum = total(ours, without) / 2**20
        peer_sum = total(peer, without) / 2**20
        what = f"memory, {scope} (peer: {peer_name})"
        rows.append(loadlib.row(what, "MB", [our_sum], [peer_sum], less_is_better=True))
    return rows


def print_parts(title: str, samples: Sequence[Mapping[str, float]]) -> None:
    medians = [f"{part} {statistics.median(sample[part] for sample in samples):.1f}" for part in samples[0]]
    print(f"{title}: {', '.join(medians)}", flush=True)


def compare(sides: Sequence[Stack], rates: Sequence[float], seconds: float, pairs: int) -> None:
    """Measure the running `sides`, of which the first is fastcore, and save the results."""
    visitors = {stack.name: Visitors(stack.port) for stack in sides}

    def at(rate: float, seconds: float) -> Callable[[Stack], Run]:
        return lambda stack: asyncio.run(
            measure(stack, visitors[stack.name], rate, seconds), loop_factory=uvloop.new_event_loop
        )

    ours, *peers = (stack.name for stack in sides)
    loadlib.interleave(sides, 1, at(WARM_UP_RATE, min(seconds, WARM_UP_SECONDS)))
    rows = []
    raw: dict[str, object] = {}
    for rate in rates:
        runs = loadlib.interleave(sides, pairs, at(rate, seconds))
        raw[f"{rate:g}"] = runs
        for name, each in runs.items():
            print_parts(f"{name} at {rate:g} requests/s, CPU ms per second", [run.cpu_ms_per_second for run in each])
        for peer in peers:
            rows += compare_runs(rate, peer, runs[ours], runs[peer])
    memory = {stack.name: stack.memory_bytes() for stack in sides}
    raw["memory"] = memory
    for name, parts in memory.items():
        print_parts(f"{name}, MB", [{part: size / 2**20 for part, size in parts.items()}])
    for peer in peers:
        rows += compare_memory(peer, memory[ours], memory[peer])
    print(loadlib.HEADER, *rows, sep="\n")
    versions = {name: version(name) for name in ("celery", "gunicorn")}
    versions["centrifugo"] = loadlib.version(str(stacks.CENTRIFUGO), "version")
    loadlib.write_results("system", rows, raw, versions)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=10, help="length of a run (10)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each side (%(default)s)")
    parser.add_argument("--rates", default="20,200", help="requests per second (%(default)s)")
    args = parser.parse_args()
    programs.require("nginx", "redis-server")
    if not stacks.CENTRIFUGO.exists():
        target = stacks.CENTRIFUGO.relative_to(loadlib.ROOT)
        raise SystemExit(f"Centrifugo must be built, which needs Go: make {target}")
    with ExitStack() as running:
        sides = [
            running.enter_context(stacks.Fastcore()),
            running.enter_context(stacks.SeparateServers(is_synced=True)),
            running.enter_context(stacks.SeparateServers(is_synced=False)),
        ]
        for stack in sides:
            stack.start()
        compare(sides, [float(rate) for rate in args.rates.split(",")], args.seconds, args.pairs)


if __name__ == "__main__":
    main()
