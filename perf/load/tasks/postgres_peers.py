"""Compare the task queue's PostgreSQL store with pgqueuer. A ratio above 1 favors fastcore.

usage: python -m perf.load.tasks.postgres_peers [--seconds S] [--pairs N] [--only NAMES]

Both use the same server, which has a real disk and default settings, so every commit is synced. The server runs on one
core. All other processes share the second core: the producer, the worker and, for fastcore, the broker.

  sequential  Single enqueues per second from one caller, which waits for each commit.
  concurrent  The same from 64 callers: threads for fastcore, and asyncio tasks with a connection each for pgqueuer.
  done        No-op jobs per second that one worker process takes from a full queue and completes. A job counts once its
              completion is committed, which for both libraries deletes its row.
  done-two    The same with two worker processes, so that one runs jobs while the other waits for the database.

pgqueuer also writes a log row for each state change, whereas fastcore keeps only the last finished jobs. Each run uses
new tables. Not covered: tasks that do work, several brokers, and network latency.
"""

import argparse
import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from importlib.metadata import version
from pathlib import Path

import asyncpg
import psycopg
import uvloop
from pgqueuer import AsyncpgDriver, Queries

from perf.load.tasks import servers
from perf.load.tasks.end_to_end import Bench, Deployment, Queue, Results
from perf.support import loadlib
from perf.support.loadlib import LOAD_CORE, ROOT, SERVER_CORE, Service
from tests.support.postgres_server import PostgresServer

TABLES = {"fastcore": "fastcore.jobs", "pgqueuer": "pgqueuer"}
POLL_SECONDS = 0.02
RATE_MAX = 30_000  # Upper estimate of completed jobs per second.


def queues(server: PostgresServer) -> list[Queue]:
    """Return the contenders, with fastcore first. The worker commands still need the number of processes."""
    url = f"postgresql://tester@127.0.0.1:{server.port}/postgres"

    def broker(directory: Path) -> Service:
        service = servers.fastcore(directory, store=url)
        service.core = LOAD_CORE
        return service

    def database(directory: Path) -> Service:
        return Service("postgres", [], server.port, process=server.process)

    ours = [*loadlib.fastcore_command(), "worker", "perf.load.tasks.noop.with_fastcore:app", "--concurrency"]
    peer = [sys.executable, "-m", "perf.load.tasks.noop.with_pgqueuer"]
    return [
        Queue("fastcore", "with_fastcore", broker, "tcp://127.0.0.1:{port}", ours, [], 30_000),
        Queue("pgqueuer", "with_pgqueuer", database, url, peer, [], 15_000),
    ]


async def install_pgqueuer(url: str) -> None:
    connection = await asyncpg.connect(url)
    await Queries(AsyncpgDriver(connection)).install()
    await connection.close()


@dataclass(kw_only=True)
class PostgresBench(Bench):
    server: PostgresServer

    @contextmanager
    def deployment(self, queue: Queue) -> Iterator[Deployment]:
        self.server.run("DROP SCHEMA IF EXISTS fastcore, public CASCADE")
        self.server.run("CREATE SCHEMA public")
        if queue.name == "fastcore":
            with super().deployment(queue) as deployment:
                yield deployment
        else:
            uvloop.run(install_pgqueuer(queue.url))
            with tempfile.TemporaryDirectory(dir=self.directory) as name:
                yield Deployment(queue, Path(name), queue.broker(Path(name)))


def enqueue(title: str, mode: str) -> Callable[[PostgresBench], None]:
    return lambda bench: bench.compare(title, lambda run: {"jobs/s": run.send(mode, bench.seconds)["rate"]})


def drain_rate(dsn: str, table: str) -> float:
    """Wait until `table` is empty, and return how many of its rows were deleted per second."""
    with psycopg.connect(dsn, autocommit=True) as connection:

        def count() -> int:
            [(rows,)] = connection.execute(f"SELECT count(*) FROM {table}".encode())  # noqa: S608
            return int(rows)

        begin = time.monotonic()
        total = count()
        remaining = total
        while remaining:  # Counting takes CPU time from the server, so it is rare until the end is near.
            time.sleep(max(POLL_SECONDS, remaining / RATE_MAX))
            remaining = count()
        return total / (time.monotonic() - begin)


def done(title: str, processes: int) -> Callable[[PostgresBench], None]:
    def measure(bench: PostgresBench, deployment: Deployment) -> Results:
        queue = deployment.queue
        table = TABLES[deployment.queue.name]
        deployment.queue = replace(queue, worker=[*queue.worker, str(processes)])
        deployment.send("fill", int(queue.rate * bench.seconds))
        bench.server.run(f"ANALYZE {table}")  # Autovacuum would do this only within a minute.
        with deployment.worker():
            return {"jobs/s": drain_rate(bench.server.dsn, table)}

    return lambda bench: bench.compare(title, partial(measure, bench))


SCENARIOS = {
    "sequential": enqueue("single enqueues, sequential", "one"),
    "concurrent": enqueue("single enqueues, 64 callers", "threads"),
    "done": done("jobs completed, one worker process", 1),
    "done-two": done("jobs completed, two worker processes", 2),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=3.0, help="approximate length of a run (3)")
    parser.add_argument("--pairs", type=int, default=11, help="interleaved runs of each contender (11)")
    loadlib.add_only_option(parser, SCENARIOS)
    args = parser.parse_args()
    (ROOT / "build").mkdir(exist_ok=True)
    os.sched_setaffinity(0, {SERVER_CORE})  # The server's processes inherit this.
    server = PostgresServer(durable=True)
    os.sync()  # Otherwise, writing back the server's new files would slow down the first runs.
    try:
        bench = PostgresBench(args.seconds, args.pairs, ROOT / "build", queues(server), server=server)
        print(loadlib.HEADER)
        for name in args.only:
            SCENARIOS[name](bench)
        versions = {name: version(name) for name in ("pgqueuer", "asyncpg", "uvloop", "psycopg")}
        versions["postgresql"] = str(server.run("SHOW server_version")[0][0])
    finally:
        server.close()
    loadlib.write_results(f"tasks on PostgreSQL: {','.join(args.only)}", bench.rows, bench.raw, versions)


if __name__ == "__main__":
    main()
