"""Our task queue from Python code to Python code, against Celery and dramatiq: `what | ours | peer | ratio`, over 1:
ours is better.

usage: python -m perf.load.tasks.end_to_end [--seconds S] [--pairs N] [--only WORDS] [--synced-peers] [--folder DIR]

Durability: ours answers after fdatasync, and a job is gone when its being done is on the disk. The peers' Redis keeps
nothing, which is the fastest they can; with --synced-peers it syncs each write before its answer, as ours does. Celery
forgets a job before it runs it (its default), dramatiq after. One worker process: Celery prefork with one child and
prefetch 64, dramatiq with 8 threads, ours with one job at a time. Broker and Redis have one core, worker and producer
the other.

  enqueue  from one process: one call after the other; 64 threads; the library's way to send many
  done     a queue that is full: tasks started a second, and for each CPU-second of worker and broker together
  pickup   an idle worker: from before the call that sends a task to its first line

Each run has a broker and a worker of its own. What this does not show: tasks that do something, results, several
workers.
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
from dataclasses import dataclass, field
from importlib.metadata import version
from pathlib import Path
from typing import Any

from perf.load.tasks import servers
from perf.support import loadlib
from perf.support.loadlib import LOAD_CORE, ROOT, SOURCES, Row, Service

PICKUPS = 50  # a second, or fewer
WARM = 0.5  # seconds between a worker's first task and those that are counted
START = 60.0  # seconds a worker may take until it has started its first task
Figures = dict[str, float]


@dataclass
class Queue:
    """A library with its broker and one worker."""

    name: str
    module: str
    broker: Callable[[Path], Service]
    url: str
    """With {port}."""
    worker: list[str]
    rate: int
    """Tasks a second that it might do, generously: so many are sent for each second of a run."""


def script(name: str) -> str:
    return str(Path(sys.executable).with_name(name))


def queues(synced_peers: bool) -> list[Queue]:
    """Ours first."""

    def redis(folder: Path) -> Service:
        return servers.redis(folder, synced=synced_peers)

    celery = [
        script("celery"), "-A", "perf.load.tasks.noop.with_celery", "worker", "-P", "prefork", "-c", "1", "-l", "error",
        "--without-gossip", "--without-mingle", "--without-heartbeat",
    ]  # fmt: skip
    dramatiq = [script("dramatiq"), "perf.load.tasks.noop.with_dramatiq", "-p", "1", "-t", "8"]
    ours = [*loadlib.fastcore_command(), "worker", "--concurrency", "1", "perf.load.tasks.noop.with_fastcore:app"]
    return [
        Queue("fastcore", "with_fastcore", servers.fastcore, "tcp://127.0.0.1:{port}", ours, 60_000),
        Queue("celery", "with_celery", redis, "redis://127.0.0.1:{port}/0", celery, 2_500),
        Queue("dramatiq", "with_dramatiq", redis, "redis://127.0.0.1:{port}/0", dramatiq, 5_000),
    ]


class Place:
    """A queue's broker with nothing in it, and the file in which its tasks count."""

    def __init__(self, queue: Queue, folder: Path, broker: Service):
        self.queue, self.folder, self.broker = queue, folder, broker
        self.environ = {
            "PYTHONPATH": f"{ROOT}:{SOURCES['PYTHONPATH']}",
            "TASKS_URL": queue.url.format(port=broker.port),
            "TASKS_RAN": str(folder / "ran"),
        }
        (folder / "ran").write_bytes(bytes(16))

    def ran(self) -> tuple[int, int]:
        """How many tasks have started, and when the last did, in nanoseconds."""
        words = memoryview((self.folder / "ran").read_bytes()).cast("Q")
        return words[0], words[1]

    def send(self, how: str, amount: float) -> Any:
        """What perf.load.tasks.producer prints."""
        command = ["taskset", "-c", str(LOAD_CORE), sys.executable, "-m", "perf.load.tasks.producer"]
        done = subprocess.run(
            [*command, self.queue.module, how, str(amount)],
            env={**os.environ, **self.environ},
            stdout=subprocess.PIPE,
            check=True,
        )
        return json.loads(done.stdout or "null")

    @contextmanager
    def worker(self) -> Iterator[Service]:
        """It has started its first task when the block begins."""
        # It listens nowhere; the broker's port is there, so nobody waits for it.
        service = Service("worker", self.queue.worker, self.broker.port, core=LOAD_CORE, environ=self.environ)
        with loadlib.running(service, self.folder):
            until = time.monotonic() + START
            while self.ran()[0] == 0:
                if time.monotonic() > until:
                    log = (self.folder / "worker.log").read_text(errors="replace")
                    raise RuntimeError(f"the worker of {self.queue.name} has started nothing:\n{log[-2000:]}")
                time.sleep(0.05)
            yield service


@dataclass
class Bench:
    seconds: float
    pairs: int
    folder: Path
    queues: list[Queue]
    rows: list[Row] = field(default_factory=list)
    raw: dict[str, Any] = field(default_factory=dict)

    @contextmanager
    def place(self, queue: Queue) -> Iterator[Place]:
        with tempfile.TemporaryDirectory(dir=self.folder) as name:
            folder = Path(name)
            with loadlib.running(queue.broker(folder), folder) as broker:
                yield Place(queue, folder, broker)

    def compare(self, what: str, measure: Callable[[Place], Figures], *, less: bool = False) -> None:
        """A row for each figure and peer."""

        def once(queue: Queue) -> Figures:
            with self.place(queue) as place:
                return measure(place)

        found = self.raw[what] = loadlib.in_turns(self.queues, self.pairs, once)
        ours, *peers = found
        for unit in found[ours][0]:
            for peer in peers:
                mine, theirs = ([run[unit] for run in found[name]] for name in (ours, peer))
                self.rows.append(loadlib.row(f"{what} (peer: {peer})", unit, mine, theirs, less_is_better=less))
                print(self.rows[-1], flush=True)


# --- what is measured -----------------------------------------------------------------------------------------------


def enqueue(bench: Bench) -> None:
    for how, label in (("one", "one after the other"), ("threads", "by 64 threads"), ("many", "many at once")):

        def sent(place: Place, how: str = how) -> Figures:
            before = loadlib.cpu_seconds(place.broker.pid)
            found = place.send(how, bench.seconds)
            cpu = loadlib.cpu_seconds(place.broker.pid) - before + found["cpu"]
            return {"tasks/s": found["rate"], "tasks per CPU-second": found["jobs"] / cpu}

        bench.compare(f"enqueue, {label}", sent)


def done(bench: Bench) -> None:
    def worked(place: Place) -> Figures:
        total = int(place.queue.rate * (bench.seconds + WARM)) + 1
        place.send("fill", total - 1)
        with place.worker() as worker:
            time.sleep(WARM)
            pids = worker.pid, place.broker.pid
            cpu, (first, begin) = sum(map(loadlib.cpu_seconds, pids)), place.ran()
            until = time.monotonic() + bench.seconds
            while time.monotonic() < until and place.ran()[0] < total:
                time.sleep(0.01)
            (last, end), cpu = place.ran(), sum(map(loadlib.cpu_seconds, pids)) - cpu
        if last == first:
            raise RuntimeError(f"{place.queue.name} was done before it was looked at: its `rate` is too low")
        return {"tasks/s": (last - first) / (end - begin) * 1e9, "tasks per CPU-second": (last - first) / cpu}

    bench.compare("done", worked)


def pickup(bench: Bench) -> None:
    def picked_up(place: Place) -> Figures:
        place.send("fill", 1)
        with place.worker():
            taken = sorted(place.send("pickup", int(bench.seconds * PICKUPS)))
        return {"p50 in ms": taken[len(taken) // 2], "p99 in ms": taken[int(len(taken) * 0.99)]}

    bench.compare("idle, from enqueue to start", picked_up, less=True)


SCENARIOS = {scenario.__name__: scenario for scenario in (enqueue, done, pickup)}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=3.0, help="length of a run (3)")
    parser.add_argument("--pairs", type=int, default=5, help="runs of each, in turns (5)")
    parser.add_argument("--only", default=",".join(SCENARIOS), metavar="WORDS", help="scenarios, as in done,pickup")
    parser.add_argument("--synced-peers", action="store_true", help="their Redis syncs each write, too")
    parser.add_argument("--folder", type=Path, default=ROOT / "build", metavar="DIR", help="where the jobs are kept")
    chosen = parser.parse_args(argv)
    names = chosen.only.split(",")
    if unknown := set(names) - set(SCENARIOS):
        parser.error(f"no scenario called {', '.join(sorted(unknown))}; there are {' '.join(SCENARIOS)}")
    if not shutil.which("redis-server"):
        raise SystemExit("needs redis-server: tools/system-packages bench")
    chosen.folder.mkdir(exist_ok=True)
    print(loadlib.HEADER)
    bench = Bench(chosen.seconds, chosen.pairs, chosen.folder, queues(chosen.synced_peers))
    for name in names:
        SCENARIOS[name](bench)
    versions = {name: version(name) for name in ("celery", "dramatiq")} | dict(servers.versions())
    part = f"tasks end to end: {','.join(names)}{', synced peers' if chosen.synced_peers else ''}"
    file = loadlib.write_results(part, bench.rows, bench.raw, versions)
    print(f"raw results: {file.relative_to(ROOT)}", file=sys.stderr)


if __name__ == "__main__":
    main()
