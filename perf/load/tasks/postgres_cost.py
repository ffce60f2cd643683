"""Compare what jobs cost PostgreSQL with fastcore and with River. A ratio above 1 favors fastcore.

usage: python -m perf.load.tasks.postgres_cost [--seconds S] [--pairs N] [--only NAMES] [--peers NAME ...]

All use the same server, which has a real disk and default settings, so every commit is synced. The server runs on one
core. All other processes share the second core: the producer, the worker and, for fastcore, the broker.

  idle           The CPU time of PostgreSQL, the worker and the broker while the worker waits for jobs.
  steady         200 single enqueues a second for a waiting worker: PostgreSQL's CPU time per job, until its completion
                 is committed, and the time from the enqueue call to the job's first line.
  transactional  PostgreSQL's CPU time per job while one connection commits one job after another, without a worker.
                 For fastcore, this includes the broker's import of the jobs into their queue.
  backlog        PostgreSQL's CPU time per job while the worker drains a full queue.

The jobs do nothing. fastcore's worker has 100 threads. River is tuned: it has 2,000 workers, a fetch cooldown of 2 ms
and a poll every 20 ms. In the first two scenarios it also runs with its defaults and 100 workers, which cost less there
but start jobs later. fastcore deletes a completed job and keeps a history of the last ones. River updates its row, and
deletes it a day later, which is not counted.

Each run uses new tables, and measures the scenarios in the order above. Building the program for River requires Go.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import psycopg

from perf.load.tasks import servers
from perf.support import loadlib
from perf.support.loadlib import LOAD_CORE, ROOT, SERVER_CORE, SOURCES, Row, Service
from tests.support.postgres_server import PostgresServer

RIVER = "build/river"
RIVER_MODULE = Path(__file__).parent / "river/go.mod"
RIVER_SETTINGS = ("tuned", "default")
BACKLOG_RATE = 10_000  # Jobs in the backlog per second of --seconds.
HISTORY_SECONDS = 1.2  # Within this time, the broker writes the history of the warm-up's jobs.
POLL_SECONDS = 0.02
TIMEOUT_SECONDS = 30
CPU_PER_JOB = "µs of PostgreSQL's CPU time per job"

Results = dict[str, float]


@dataclass
class Contender:
    """A job queue: the command lines of its programs, and the queries that show whether it has work left."""

    name: str
    producer: list[str]
    worker: list[str]
    table: str
    any_unfinished: str
    skipped: tuple[str, ...] = ()
    """The scenarios in which it takes no part."""


def fastcore() -> Contender:
    module = "perf.load.tasks.noop.with_timestamps"
    worker = [*loadlib.fastcore_command(), "worker", f"{module}:app", "--pool", "threads", "--concurrency", "100"]
    return Contender("fastcore", [sys.executable, "-m", module], worker, "fastcore.jobs", "SELECT FROM fastcore.jobs")


def river(settings: str) -> Contender:
    program = [str(ROOT / RIVER), settings]
    unfinished = "SELECT FROM river_job WHERE state IN ('available', 'running')"
    skipped = () if settings == "tuned" else ("transactional", "backlog")
    return Contender(f"{settings} River", program, [*program, "work"], "river_job", unfinished, skipped)


def wait_until(condition: Callable[[], bool], what: str) -> None:
    until = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > until:
            raise TimeoutError(f"timed out waiting until {what}")
        time.sleep(POLL_SECONDS)


class Deployment:
    """One contender on new tables, with its broker if it has one. `stack` owns the processes and files."""

    def __init__(self, contender: Contender, server: PostgresServer, stack: ExitStack):
        self.contender = contender
        self.server = server
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=ROOT / "build")))
        self.database = stack.enter_context(psycopg.connect(server.dsn, autocommit=True))
        self.database.execute("DROP SCHEMA IF EXISTS fastcore, public CASCADE; CREATE SCHEMA public")
        self.sent = 0
        self._seconds_before = 0.0
        self.broker: Service | None = None
        self._counter = self.directory / "ran"
        self._counter.write_bytes(bytes(16))
        url = f"postgresql://tester@127.0.0.1:{server.port}/postgres"
        self._environ = {**SOURCES, "TASKS_DATABASE": url, "TASKS_RAN": str(self._counter)}
        if contender.name == "fastcore":
            self.broker = servers.fastcore(self.directory, store=url)
            self.broker.core = LOAD_CORE
            stack.enter_context(loadlib.running(self.broker, self.directory))
            self._environ["TASKS_URL"] = f"tcp://127.0.0.1:{self.broker.port}"
        else:
            subprocess.run([*contender.producer, "install"], env=os.environ | self._environ, check=True)

    def send(self, mode: str, amount: float) -> int:
        """Run the producer in one of its modes, and return the number of jobs that it enqueued after its warm-up.

        The count of `database_seconds` also starts at that point.
        """
        command = [*self.contender.producer, mode, str(amount)]
        with subprocess.Popen(command, env=os.environ | self._environ, stdout=subprocess.PIPE) as producer:
            assert producer.stdout is not None
            warmup_jobs = producer.stdout.readline()
            self.reset_database_seconds()
            output = producer.stdout.read()
        if producer.returncode:
            raise subprocess.CalledProcessError(producer.returncode, command)
        jobs = int(output)
        self.sent += int(warmup_jobs) + jobs
        return jobs

    @contextmanager
    def worker(self) -> Iterator[Service]:
        """Run a worker, which counts its starts from 0. The caller must let it complete every job that was sent."""
        self._counter.write_bytes(bytes(16))
        # The worker has no port. Passing the database's port makes the readiness check succeed immediately.
        service = Service("worker", self.contender.worker, self.server.port, core=LOAD_CORE, environ=self._environ)
        with loadlib.running(service, self.directory):
            yield service
        self.sent = 0

    def wait_until_completed(self) -> None:
        """Wait until every job's completion is committed. Queries cost CPU time, so they begin only near the end."""

        def have_all_started() -> bool:
            return memoryview(self._counter.read_bytes()).cast("Q")[0] >= self.sent

        wait_until(have_all_started, f"the worker of {self.contender.name} has started its jobs")
        self.wait_until_empty(self.contender.any_unfinished)

    def wait_until_empty(self, query: str) -> None:
        statement = f"{query} LIMIT 1".encode()
        wait_until(lambda: self.database.execute(statement).rowcount == 0, f"{query} finds nothing")

    def reset_database_seconds(self) -> None:
        self._seconds_before = loadlib.cpu_seconds(self.server.process.pid)

    def database_seconds(self) -> float:
        """Return PostgreSQL's CPU time since `reset_database_seconds`."""
        return loadlib.cpu_seconds(self.server.process.pid) - self._seconds_before

    def delays_ms(self) -> list[float]:
        """Return the time from enqueue to start of each timed job so far, in the order of their starts."""
        return [int(line) / 1e6 for line in self._counter.with_suffix(".delays").read_text().split()]


def measure_idle(deployment: Deployment, worker: Service, seconds: float) -> Results:
    pids = [deployment.server.process.pid, worker.pid]
    if deployment.broker is not None:
        pids.append(deployment.broker.pid)
        time.sleep(HISTORY_SECONDS)
    before = sum(map(loadlib.cpu_seconds, pids))
    begin = time.monotonic()
    time.sleep(seconds)
    used = sum(map(loadlib.cpu_seconds, pids)) - before
    return {"% of a core": 100 * used / (time.monotonic() - begin)}


def measure_steady(deployment: Deployment, seconds: float) -> Results:
    jobs = deployment.send("steady", seconds)
    deployment.wait_until_completed()
    used = deployment.database_seconds()
    delays = sorted(deployment.delays_ms()[-jobs:])
    return {
        CPU_PER_JOB: used / jobs * 1e6,
        "ms until the start, p50": delays[len(delays) // 2],
        "ms until the start, p99": delays[int(len(delays) * 0.99)],
    }


def measure_backlog(deployment: Deployment, seconds: float) -> Results:
    deployment.send("fill", seconds * BACKLOG_RATE)
    jobs = deployment.sent  # This includes the transactional jobs.
    # Autovacuum would do this only within a minute.
    deployment.database.execute(f"ANALYZE {deployment.contender.table}".encode())
    deployment.reset_database_seconds()
    with deployment.worker():
        deployment.wait_until_completed()
        return {CPU_PER_JOB: deployment.database_seconds() / jobs * 1e6}


def measure_transactional(deployment: Deployment, seconds: float) -> Results:
    jobs = deployment.send("transactional", seconds)
    if deployment.broker is not None:
        deployment.wait_until_empty("SELECT FROM fastcore.inbox")
    return {CPU_PER_JOB: deployment.database_seconds() / jobs * 1e6}


TITLES = {
    "idle": "idle, all processes",
    "steady": "200 jobs a second",
    "transactional": "transactional enqueue",
    "backlog": "backlog",
}


def measure(server: PostgresServer, names: list[str], seconds: float, contender: Contender) -> dict[str, Results]:
    """Run the scenarios in `names` on one new deployment, and return the results of each."""
    names = [name for name in names if name not in contender.skipped]
    found = {}
    with ExitStack() as stack:
        deployment = Deployment(contender, server, stack)
        with deployment.worker() as worker:
            deployment.send("steady", 0)  # This sends only the jobs of the warm-up.
            deployment.wait_until_completed()
            if "idle" in names:
                found["idle"] = measure_idle(deployment, worker, seconds)
            if "steady" in names:
                found["steady"] = measure_steady(deployment, seconds)
        if "transactional" in names:
            found["transactional"] = measure_transactional(deployment, seconds)
        if "backlog" in names:
            found["backlog"] = measure_backlog(deployment, seconds)
    return found


def compare(runs: dict[str, list[dict[str, Results]]]) -> Iterator[Row]:
    """Yield a row for each scenario, unit and peer. The first entry of `runs` is fastcore's."""
    ours, *peers = runs
    for scenario, results in runs[ours][0].items():
        rivals = [peer for peer in peers if scenario in runs[peer][0]]
        for unit in results:
            our_values = [run[scenario][unit] for run in runs[ours]]
            for peer in rivals:
                peer_values = [run[scenario][unit] for run in runs[peer]]
                what = f"{TITLES[scenario]} (peer: {peer})"
                yield loadlib.row(what, unit, our_values, peer_values, less_is_better=True)


def river_version() -> str:
    found = re.search(r"riverqueue/river v(\S+)", RIVER_MODULE.read_text())
    assert found, f"{RIVER_MODULE} must require River"
    return found[1]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=4.0, help="approximate length of a scenario (4)")
    parser.add_argument("--pairs", type=int, default=11, help="interleaved runs of each contender (11)")
    parser.add_argument("--peers", nargs="+", choices=RIVER_SETTINGS, default=RIVER_SETTINGS, help="River's settings")
    loadlib.add_only_option(parser, TITLES)
    args = parser.parse_args()
    if subprocess.run(["make", "--silent", RIVER], cwd=ROOT, check=False).returncode:
        raise SystemExit(f"this benchmark needs {RIVER}, which could not be built")
    contenders = [fastcore(), *map(river, args.peers)]
    os.sched_setaffinity(0, {SERVER_CORE})  # The server's processes inherit this.
    with closing(PostgresServer(durable=True)) as server:
        os.sched_setaffinity(0, {LOAD_CORE})  # And the producers inherit this.
        os.sync()  # Otherwise, writing back the server's new files would slow down the first runs.
        runs = loadlib.interleave(contenders, args.pairs, partial(measure, server, args.only, args.seconds))
        versions = {"river": river_version(), "postgresql": str(server.run("SHOW server_version")[0][0])}
    rows = list(compare(runs))
    print(loadlib.HEADER, *rows, sep="\n")
    loadlib.write_results(f"tasks, cost to PostgreSQL: {','.join(args.only)}", rows, runs, versions)


if __name__ == "__main__":
    main()
