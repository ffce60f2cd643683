"""Measure streams from jobs to browsers. A ratio above 1 favors fastcore.

usage: python -m perf.load.realtime.streams.benchmark [--seconds S] [--pairs N] [--jobs LIST] [--readers N]
                                                      [--streams N] [--engines NAMES] [--only NAMES]

  tokens    Each of --jobs async jobs writes 50 tokens a second for --seconds, and has one reader, which checks that it
            gets each token once and in order. The CPU time is that of all processes but the readers', from the first
            token until the last one has been read. It includes the simulated model on both sides.
  idle      --readers readers, each of its own running job, which has written one token. Memory is the growth of the
            proportional set size, without the kernel's socket buffers. CPU time is measured for 5 times --seconds.
  turnover  --streams streams of 20 tokens pass through `stream_write` with the default settings, and one in 100 has a
            reader. An empty request every 5 ms finds the stalls of the server's event loop. These requests go on for
            13 times --seconds after the last stream, so that they meet the sweep for expired streams.

fastcore runs a broker, a worker with the asyncio pool, a real-time server, a Flask view and a gateway. The peer runs
asyncio jobs that call XADD for each token, Redis without persistence, and an sse-starlette endpoint with a blocking
XREAD, with uvloop, httptools and hiredis. It has no task queue and no proxy, which favors it, but with redis-py 5.2 it
would need about 15% less CPU time than with the pinned release. It sends each token at once, while fastcore collects
those of 40 ms. All processes share two cores with the readers.

A job that cannot keep up with the model writes fewer tokens. A side that is *saturated* in this way, or whose tokens
are over a second late, has not met the load, and its rows say so. Not covered: TLS, real networks and browsers.
"""

import argparse
import json
import math
import secrets
import statistics
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from importlib.metadata import version
from typing import Any

from fastcore_client.realtime.server_api import ServerApi
from perf.load.realtime.streams import application, model
from perf.load.realtime.streams.readers import END, LAST_TOKEN, Readers
from perf.load.realtime.streams.systems import API_KEY, Fastcore, SseStarlette, System
from perf.support import loadlib, programs
from perf.support.loadlib import Row
from perf.support.results import Curve

PEER_PACKAGES = ("sse-starlette", "starlette", "uvicorn", "uvloop", "httptools", "redis", "hiredis")
SERVER = "real-time server"
WARM_UP_READERS = 100
READERS_PER_GATEWAY_WORKER = 5_000  # Each takes two descriptors, and the file limit is often 20,000.
STREAMS_PER_REQUEST = 100
SHORT_STREAM = [*(f"{number} 0" for number in range(19)), f"19 0{model.LAST_MARK}"]
MEMORY_SAMPLES = 20
PROBE_SECONDS = 0.005


@dataclass
class Bench:
    options: argparse.Namespace
    rows: list[Row] = field(default_factory=list)
    curves: list[Curve] = field(default_factory=list)
    raw: dict[str, Any] = field(default_factory=dict)

    def report(self, row: Row) -> None:
        self.rows.append(row)
        print(row, flush=True)


def new_ids(count: int) -> list[str]:
    return [secrets.token_hex(12) for _ in range(count)]


def percentile(values: list[float], percent: int) -> float:
    return sorted(values)[len(values) * percent // 100]


# --- tokens ----------------------------------------------------------------------------------------------------------


@dataclass
class Run:
    """The result of one round of jobs."""

    tokens_per_second: float
    written_share: float
    """The share of the model's tokens that the jobs had time to write."""
    cpu_by_role: dict[str, float]
    """In microseconds per token."""
    p50_ms: float
    p99_ms: float
    p99_since_due_ms: float
    """This includes the time for which the token waited for its job."""

    @property
    def cpu(self) -> float:
        return sum(self.cpu_by_role.values())

    @property
    def is_saturated(self) -> bool:
        return self.written_share < 0.99 or self.p99_since_due_ms > 1000


def run_jobs(system: System, jobs: int, seconds: float) -> Run:
    job_ids = new_ids(jobs)
    with Readers(system.port) as readers:
        readers.connect(job_ids)
        start = time.monotonic() + 0.5 + jobs * 0.002  # All jobs have started by then.
        system.start_answers(job_ids, start, seconds)
        time.sleep(max(0.0, start - 0.1 - time.monotonic()))
        before = system.cpu_seconds()
        readers.read_until(LAST_TOKEN)
        elapsed = max(seconds, time.monotonic() - start)
        after = system.cpu_seconds()
        readers.read_until(END)
    since_write = []
    since_due = []
    for job_number, reader in enumerate(readers):
        for number, token in enumerate(reader.tokens()):
            since_write.append(1000 * (token.read_at - token.written_at))
            since_due.append(1000 * (token.read_at - model.due_at(job_number, start, number)))
    count = len(since_write)
    return Run(
        tokens_per_second=count / elapsed,
        written_share=count / (jobs * round(seconds * model.TOKENS_PER_SECOND)),
        cpu_by_role={role: 1e6 * (after[role] - before[role]) / count for role in after},
        p50_ms=percentile(since_write, 50),
        p99_ms=percentile(since_write, 99),
        p99_since_due_ms=percentile(since_due, 99),
    )


def compare_runs(label: str, ours: list[Run], peer: list[Run]) -> Iterator[Row]:
    for side, runs in (("fastcore", ours), ("peer", peer)):
        if saturated := sum(run.is_saturated for run in runs):
            label += f" ({side} saturated in {saturated} of {len(runs)} runs)"
    for unit, attribute in (
        ("CPU microseconds per token", "cpu"),
        ("p50 from write to read in ms", "p50_ms"),
        ("p99 from write to read in ms", "p99_ms"),
        ("p99 from model to read in ms", "p99_since_due_ms"),
    ):
        samples = ([getattr(run, attribute) for run in runs] for runs in (ours, peer))
        yield loadlib.row(label, unit, *samples, less_is_better=True)


def tokens(bench: Bench) -> None:
    options = bench.options
    for jobs in options.jobs:
        peer = SseStarlette()
        systems = [*(Fastcore(engine, slots=jobs) for engine in options.engines), peer]
        with ExitStack() as stack:
            for system in systems:
                stack.enter_context(system).start()
                run_jobs(system, jobs, options.seconds / 5)
            measured = loadlib.interleave(systems, options.pairs, partial(run_jobs, jobs=jobs, seconds=options.seconds))
        label = f"{jobs} jobs offer {jobs * model.TOKENS_PER_SECOND} tokens a second"
        bench.raw[label] = measured
        for engine in options.engines:
            for row in compare_runs(f"{label}, {engine}", measured[engine], measured[peer.name]):
                bench.report(row)
        for name, runs in measured.items():
            rate = statistics.median(run.tokens_per_second for run in runs)
            bench.report(Row(f"{label}, {name}", "tokens read per second", rate))
            shares = {role: statistics.median(run.cpu_by_role[role] for run in runs) for role in runs[0].cpu_by_role}
            text = ", ".join(f"{role} {microseconds:.1f}" for role, microseconds in shares.items())
            loadlib.note(f"CPU microseconds per token with {jobs} jobs, {name}: {text}.")


# --- idle ------------------------------------------------------------------------------------------------------------


def idle(bench: Bench) -> None:
    count = bench.options.readers
    seconds = bench.options.seconds
    gateway_workers = math.ceil(count / READERS_PER_GATEWAY_WORKER)
    for engine in bench.options.engines:
        job_ids = new_ids(count + WARM_UP_READERS)
        with Fastcore(engine, len(job_ids), gateway_workers) as system:
            system.start()
            system.enqueue(application.think, dict.fromkeys(job_ids, ()))
            readers = system.enter_context(Readers(system.port))
            readers.connect(job_ids[count:], until=LAST_TOKEN)
            time.sleep(seconds)  # Those were the last jobs. All streams must exist before the memory is measured.
            memory_before = system.memory_bytes()
            readers.connect(job_ids[:count], until=LAST_TOKEN)
            time.sleep(4 * seconds)  # The server checks a silent stream less and less often during its first 16 s.
            cpu_before = system.cpu_seconds()
            time.sleep(5 * seconds)
            cpu_after = system.cpu_seconds()
            memory_after = system.memory_bytes()
            readers.check_open()
        label = f"{count} idle readers, {engine}"
        for role in (SERVER, "gateway"):
            bench.report(
                Row(f"{label}, {role}", "bytes per reader", (memory_after[role] - memory_before[role]) / count)
            )
        for role in cpu_after:
            share = (cpu_after[role] - cpu_before[role]) / (5 * seconds)
            bench.report(Row(f"{label}, {role}", "% of a core", 100 * share))


# --- turnover --------------------------------------------------------------------------------------------------------


def write_streams(api: ServerApi, job_ids: list[str], **members: object) -> None:
    batches = [{"name": job_id, "job": job_id, "attempt": 1, **members} for job_id in job_ids]
    receipts = api.call("stream_write", json.dumps({"batches": batches}).encode())["receipts"]
    if refused := [receipt for receipt in receipts if "refused" in receipt]:
        raise RuntimeError(f"the server refused {len(refused)} batches: {refused[0]}")


def pass_streams(api: ServerApi, port: int) -> None:
    """Write STREAMS_PER_REQUEST streams in two halves, between which the reader of one connects."""
    job_ids = new_ids(STREAMS_PER_REQUEST)
    half = len(SHORT_STREAM) // 2
    write_streams(api, job_ids, events=SHORT_STREAM[:half])
    with Readers(port) as readers:
        readers.connect(job_ids[:1])
        write_streams(api, job_ids, events=SHORT_STREAM[half:], start=half, outcome="success")
        readers.read_until(END)
    for reader in readers:
        reader.tokens()


def probe(api: ServerApi, is_done: threading.Event) -> float:
    """Return the longest time in ms that the server took for a request without work."""
    longest = 0.0
    while not is_done.wait(PROBE_SECONDS):
        began = time.monotonic()
        write_streams(api, [])
        longest = max(longest, time.monotonic() - began)
    return 1000 * longest


def turn_over(system: Fastcore, api: ServerApi, count: int) -> dict[int, dict[str, int]]:
    """Pass about `count` streams through the system, and return its memory by the number of streams so far."""
    requests_per_sample = math.ceil(count / STREAMS_PER_REQUEST / MEMORY_SAMPLES)
    memory = {}
    for sample in range(1, MEMORY_SAMPLES + 1):
        for _ in range(requests_per_sample):
            pass_streams(api, system.port)
        memory[sample * requests_per_sample * STREAMS_PER_REQUEST] = system.memory_bytes()
    return memory


def turnover(bench: Bench) -> None:
    for engine in bench.options.engines:
        with Fastcore(engine, slots=1) as system, ThreadPoolExecutor(1) as pool:
            system.start()
            api = ServerApi([system.realtime_url], API_KEY)
            pass_streams(api, system.port)
            is_done = threading.Event()
            stall = pool.submit(probe, api, is_done)
            try:
                memory = turn_over(system, api, bench.options.streams)
                time.sleep(13 * bench.options.seconds)
            finally:
                is_done.set()
        label = f"{max(memory)} finished streams, {engine}"
        for role in (SERVER, "Redis") if engine == "redis" else (SERVER,):
            points = [(float(count), [sizes[role] / 2**20]) for count, sizes in memory.items()]
            bench.curves.append(Curve(f"{label}, {role}", "MB", "streams", points))
            for unit, index in (("MB after three quarters", MEMORY_SAMPLES * 3 // 4 - 1), ("MB at the end", -1)):
                bench.report(Row(f"{label}, {role}", unit, points[index][1][0]))
        bench.report(Row(label, "longest wait for the event loop in ms", stall.result()))


SCENARIOS = {scenario.__name__: scenario for scenario in (tokens, idle, turnover)}


def numbers(text: str) -> list[int]:
    return [int(number) for number in text.split(",")]


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=5, help="length of one run (5)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each contender (11)")
    parser.add_argument("--jobs", type=numbers, default="50,100,1000", metavar="LIST", help="(%(default)s)")
    parser.add_argument("--readers", type=int, default=10_000, help="readers for idle (10000)")
    parser.add_argument("--streams", type=int, default=1_000_000, help="streams for turnover (1000000)")
    parser.add_argument(
        "--engines", type=lambda text: text.split(","), default="embedded,redis", metavar="NAMES", help="(%(default)s)"
    )
    loadlib.add_only_option(parser, SCENARIOS)
    options = parser.parse_args(argv)
    if unknown := set(options.engines) - {"embedded", "redis"}:
        parser.error(f"unknown engine {', '.join(sorted(unknown))}; choose from embedded redis")
    programs.require("redis-server")
    loadlib.raise_file_limit()
    print(loadlib.HEADER)
    for name in options.only:
        bench = Bench(options)
        SCENARIOS[name](bench)
        versions = {package: version(package) for package in PEER_PACKAGES} if name == "tokens" else {}
        loadlib.write_results(f"realtime-streams: {name}", bench.rows, bench.raw, versions, bench.curves)


if __name__ == "__main__":
    main()
