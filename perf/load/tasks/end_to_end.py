"""Compare the task queue end to end with Celery and dramatiq. A ratio above 1 favors fastcore.

usage: python -m perf.load.tasks.end_to_end [--seconds S] [--pairs N] [--only NAMES] [--synced-peers] [--directory DIR]

fastcore syncs both enqueues and acknowledgements to disk. The peers' Redis has no persistence, unless --synced-peers
makes it sync every write. Celery acknowledges a job before running it (its default), and dramatiq afterwards. There is
one worker process: Celery prefork with one child and prefetch 64, dramatiq with 8 threads, or fastcore with concurrency
1. The broker runs on one core, and the worker and producer on another.

  enqueue  Enqueue rate of one process: sequential calls, 64 threads, and the library's bulk method.
  done     Tasks started from a full queue, per second and per CPU-second of worker and broker.
  pickup   One enqueue every 20 ms, with an idle worker: the latency of the call, and from the call to the task's first
           line. The peer is always Celery, both on a Redis without persistence and on one that syncs every write.
  recycle  Like done, but each task gets a new child process, and the application takes a second to import.

Each run uses a new broker and worker. Not covered: tasks that do work, results, multiple workers.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Any

from perf.load.tasks import servers
from perf.support import loadlib
from perf.support.loadlib import LOAD_CORE, ROOT, SOURCES, Row, Service

PICKUPS_PER_SECOND = 50
PICKUPS_MIN = 50
RECYCLES_MAX = 500  # Upper estimate of child processes per second.
WARMUP_SECONDS = 0.5  # Warm-up after a worker's first task.
START_TIMEOUT = 60.0  # Seconds allowed for a worker to start its first task.
Results = dict[str, float]


@dataclass
class Queue:
    """A library with its broker and one worker."""

    name: str
    module: str
    broker: Callable[[Path], Service]
    url: str
    """Broker URL with a {port} placeholder."""
    worker: list[str]
    recycle: list[str]
    """The flags that replace the child after each task. Empty if the library has none."""
    rate: int
    """Upper estimate of tasks per second, used to size the backlog."""


def script(name: str) -> str:
    return str(Path(sys.executable).with_name(name))


def queues(synced_peers: bool) -> list[Queue]:
    """Return the contenders, with fastcore first."""

    def redis(directory: Path) -> Service:
        return servers.redis(directory, synced=synced_peers)

    celery = [
        script("celery"), "-A", "perf.load.tasks.noop.with_celery", "worker", "-P", "prefork", "-c", "1", "-l", "error",
        "--without-gossip", "--without-mingle", "--without-heartbeat",
    ]  # fmt: skip
    dramatiq = [script("dramatiq"), "perf.load.tasks.noop.with_dramatiq", "-p", "1", "-t", "8"]
    ours = [*loadlib.fastcore_command(), "worker", "--concurrency", "1", "perf.load.tasks.noop.with_fastcore:app"]
    return [
        Queue("fastcore", "with_fastcore", servers.fastcore, "tcp://127.0.0.1:{port}", ours, ["--max-jobs=1"], 60_000),
        Queue("celery", "with_celery", redis, "redis://127.0.0.1:{port}/0", celery, ["--max-tasks-per-child=1"], 2_500),
        Queue("dramatiq", "with_dramatiq", redis, "redis://127.0.0.1:{port}/0", dramatiq, [], 5_000),
    ]


class Deployment:
    """A newly started broker, and the file in which its tasks record their starts."""

    def __init__(self, queue: Queue, directory: Path, broker: Service):
        self.queue = queue
        self.directory = directory
        self.broker = broker
        self.environ = {
            "PYTHONPATH": f"{ROOT}:{SOURCES['PYTHONPATH']}",
            "TASKS_URL": queue.url.format(port=broker.port),
            "TASKS_RAN": str(directory / "ran"),
        }
        (directory / "ran").write_bytes(bytes(16))

    def progress(self) -> tuple[int, int]:
        """Return the number of started tasks and the last start time in nanoseconds."""
        words = memoryview((self.directory / "ran").read_bytes()).cast("Q")
        return words[0], words[1]

    def send(self, mode: str, amount: float) -> Any:
        """Run perf.load.tasks.producer and return its parsed output."""
        command = ["taskset", "-c", str(LOAD_CORE), sys.executable, "-m", "perf.load.tasks.producer"]
        done = subprocess.run(
            [*command, self.queue.module, mode, str(amount)],
            env={**os.environ, **self.environ},
            stdout=subprocess.PIPE,
            check=True,
        )
        return json.loads(done.stdout or "null")

    @contextmanager
    def worker(self, *flags: str) -> Iterator[Service]:
        """Start a worker and wait until it has begun its first task."""
        # The worker has no port. Passing the broker's port makes the readiness check succeed immediately.
        service = Service(
            "worker", [*self.queue.worker, *flags], self.broker.port, core=LOAD_CORE, environ=self.environ
        )
        with loadlib.running(service, self.directory):
            until = time.monotonic() + START_TIMEOUT
            while self.progress()[0] == 0:
                if time.monotonic() > until:
                    log = (self.directory / "worker.log").read_text(errors="replace")
                    raise RuntimeError(f"the {self.queue.name} worker did not start a task:\n{log[-2000:]}")
                time.sleep(0.05)
            yield service


@dataclass
class Bench:
    seconds: float
    pairs: int
    directory: Path
    queues: list[Queue]
    rows: list[Row] = field(default_factory=list)
    raw: dict[str, Any] = field(default_factory=dict)

    @contextmanager
    def deployment(self, queue: Queue) -> Iterator[Deployment]:
        with tempfile.TemporaryDirectory(dir=self.directory) as name:
            directory = Path(name)
            with loadlib.running(queue.broker(directory), directory) as broker:
                yield Deployment(queue, directory, broker)

    def compare(self, title: str, measure: Callable[[Deployment], Results], *, less_is_better: bool = False) -> None:
        """Run `measure` on each queue, and add a row per metric and peer."""

        def run_once(queue: Queue) -> Results:
            with self.deployment(queue) as deployment:
                return measure(deployment)

        found = loadlib.interleave(self.queues, self.pairs, run_once)
        self.raw[title] = found
        ours, *peers = found
        for unit in found[ours][0]:
            for peer in peers:
                our_values, peer_values = ([run[unit] for run in found[name]] for name in (ours, peer))
                self.rows.append(
                    loadlib.row(f"{title} (peer: {peer})", unit, our_values, peer_values, less_is_better=less_is_better)
                )
                print(self.rows[-1], flush=True)


# --- Scenarios ------------------------------------------------------------------------------------------------------


def enqueue(bench: Bench) -> None:
    for mode, label in (("one", "sequential"), ("threads", "64 threads"), ("many", "bulk")):

        def measure(deployment: Deployment, mode: str = mode) -> Results:
            before = loadlib.cpu_seconds(deployment.broker.pid)
            found = deployment.send(mode, bench.seconds)
            cpu = loadlib.cpu_seconds(deployment.broker.pid) - before + found["cpu"]
            return {"tasks/s": found["rate"], "tasks per CPU-second": found["jobs"] / cpu}

        bench.compare(f"enqueue, {label}", measure)


def measure_backlog(deployment: Deployment, seconds: float, backend: Service | None = None) -> Results:
    """Work off a full queue for `seconds`. The CPU time is that of the worker, the broker and the result `backend`."""
    total = int(deployment.queue.rate * (seconds + WARMUP_SECONDS)) + 1
    deployment.send("fill", total)
    with deployment.worker() as worker:
        time.sleep(WARMUP_SECONDS)
        pids = {worker.pid, deployment.broker.pid, (backend or deployment.broker).pid}
        cpu = sum(map(loadlib.cpu_seconds, pids))
        (first, begin) = deployment.progress()
        until = time.monotonic() + seconds
        while time.monotonic() < until and deployment.progress()[0] < total:
            time.sleep(0.01)
        (last, end) = deployment.progress()
        cpu = sum(map(loadlib.cpu_seconds, pids)) - cpu
    if last == first:
        raise RuntimeError(f"{deployment.queue.name} drained its queue during the warm-up; increase its `rate`")
    return {"tasks/s": (last - first) / (end - begin) * 1e9, "tasks per CPU-second": (last - first) / cpu}


def done(bench: Bench) -> None:
    bench.compare("execute", lambda deployment: measure_backlog(deployment, bench.seconds))


def pickup(bench: Bench) -> None:
    def measure(deployment: Deployment) -> Results:
        deployment.send("fill", 1)
        with deployment.worker():
            latencies = deployment.send("pickup", max(PICKUPS_MIN, int(bench.seconds * PICKUPS_PER_SECOND)))
        percentiles = (50, 99) if bench.seconds >= loadlib.P99_SECONDS_MIN else (50,)
        found = {}
        for name, durations in latencies.items():
            for percentile in percentiles:
                found[f"{name}, p{percentile} in ms"] = sorted(durations)[len(durations) * percentile // 100]
        return found

    ours, celery, _ = queues(synced_peers=False)
    synced = replace(celery, name="celery, appendfsync always", broker=partial(servers.redis, synced=True))
    replace(bench, queues=[ours, celery, synced]).compare("an enqueue every 20 ms", measure, less_is_better=True)


def recycle(bench: Bench) -> None:
    def measure(deployment: Deployment) -> Results:
        deployment.send("fill", int(RECYCLES_MAX * (bench.seconds + WARMUP_SECONDS)))
        deployment.environ["TASKS_RECYCLED"] = "1"
        with deployment.worker(*deployment.queue.recycle) as worker:
            time.sleep(WARMUP_SECONDS)
            cpu = loadlib.cpu_seconds(worker.pid)
            (first, begin) = deployment.progress()
            time.sleep(bench.seconds)
            while deployment.progress()[0] < first + 2:
                time.sleep(0.01)
            (last, end) = deployment.progress()
            cpu = loadlib.cpu_seconds(worker.pid) - cpu
        return {"tasks/s": (last - first) / (end - begin) * 1e9, "tasks per CPU-second": (last - first) / cpu}

    replace(bench, queues=[queue for queue in bench.queues if queue.recycle]).compare("a child per task", measure)


SCENARIOS = {scenario.__name__: scenario for scenario in (enqueue, done, pickup, recycle)}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=3.0, help="length of a run (3)")
    parser.add_argument("--pairs", type=int, default=11, help="interleaved runs of each contender (11)")
    parser.add_argument(
        "--only", default=",".join(SCENARIOS), metavar="NAMES", help="scenarios to run, such as done,pickup"
    )
    parser.add_argument("--synced-peers", action="store_true", help="make the peers' Redis sync every write")
    parser.add_argument(
        "--directory", type=Path, default=ROOT / "build", metavar="DIR", help="parent of the data directories"
    )
    args = parser.parse_args(argv)
    names = args.only.split(",")
    if unknown := set(names) - set(SCENARIOS):
        parser.error(f"unknown scenario {', '.join(sorted(unknown))}; choose from {' '.join(SCENARIOS)}")
    if not shutil.which("redis-server"):
        raise SystemExit("needs redis-server: tools/system-packages bench")
    args.directory.mkdir(exist_ok=True)
    print(loadlib.HEADER)
    bench = Bench(args.seconds, args.pairs, args.directory, queues(args.synced_peers))
    for name in names:
        SCENARIOS[name](bench)
    versions = {name: version(name) for name in ("celery", "dramatiq")} | dict(servers.versions())
    part = f"tasks end to end: {','.join(names)}{', synced peers' if args.synced_peers else ''}"
    loadlib.write_results(part, bench.rows, bench.raw, versions)


if __name__ == "__main__":
    main()
