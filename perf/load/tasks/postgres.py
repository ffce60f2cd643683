"""The task queue's PostgreSQL store while a transaction of somebody else is held open, against itself without one:
`what | ours | peer | ratio`. Held transactions keep the server from removing dead rows, which makes queues in databases
slow.

usage: python -m perf.load.tasks.postgres [--seconds S] [--held S] [--pairs N] [--greenlets N]

64 producers and 64 workers in one process push, claim and report a job at a time; the server answers after fdatasync
(synchronous_commit on). It is one of its own with PostgreSQL's defaults but for 256 MB of shared buffers, on a real
disk. Each pair measures for --seconds, then begins a transaction that reads the queue and writes something, waits until
it has been held for --held seconds, and measures again. What this does not show: several brokers, the wire.
"""

import argparse
import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Iterator

import psycopg

from perf.support import loadlib
from perf.support.loadlib import ROOT, SOURCES, Row
from tests.support.postgres_server import PostgresServer


class Load:
    def __init__(self, server: PostgresServer, greenlets: int):
        self._server = server
        command = [sys.executable, "-m", "gevent.monkey", "--module", "perf.load.tasks.postgres_client"]
        self.process = subprocess.Popen(
            [*command, server.dsn, str(greenlets)],
            cwd=ROOT,
            env={**os.environ, **SOURCES},
            stdout=subprocess.PIPE,
        )

    def _done(self) -> int:
        assert self.process.stdout is not None
        return int(self.process.stdout.readline())

    def run(self, seconds: int) -> tuple[float, float]:
        """Jobs a second, and the server's CPU microseconds for each."""
        first, cpu, started = self._done(), loadlib.cpu_seconds(self._server.process.pid), time.monotonic()
        for _ in range(seconds):
            last = self._done()
        took, cpu = time.monotonic() - started, loadlib.cpu_seconds(self._server.process.pid) - cpu
        return (last - first) / took, cpu / (last - first) * 1e6

    def stop(self) -> None:
        self.process.kill()
        self.process.communicate()


@contextlib.contextmanager
def held(server: PostgresServer) -> Iterator[None]:
    with psycopg.connect(server.dsn) as connection:
        connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        connection.execute("CREATE TABLE IF NOT EXISTS somebody (something integer)")
        connection.execute("INSERT INTO somebody SELECT count(*) FROM fastcore.jobs")
        yield
        connection.rollback()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=10)
    parser.add_argument("--held", type=int, default=300)
    parser.add_argument("--pairs", type=int, default=2)
    parser.add_argument("--greenlets", type=int, default=64)
    options = parser.parse_args()
    server = PostgresServer(durable=True, shared_buffers="256MB")
    load = Load(server, options.greenlets)
    free, hindered = [], []
    try:
        load.run(5)  # warm
        for _ in range(options.pairs):
            free.append(load.run(options.seconds))
            with held(server):
                load.run(max(1, options.held - options.seconds))
                hindered.append(load.run(options.seconds))
            load.run(max(5, options.held // 10))  # the server cleans up
    finally:
        load.stop()
        server.close()
    rows: list[Row] = [
        loadlib.row(f"jobs end to end, a transaction held for {options.held} s", "jobs/s", *columns(hindered, free, 0)),
        loadlib.row("the server's CPU for one", "us", *columns(hindered, free, 1), less_is_better=True),
    ]
    print(loadlib.HEADER, *rows, sep="\n")
    loadlib.write_results("tasks-postgres", rows, {"free": free, "held": hindered}, {"psycopg": psycopg.__version__})


def columns(
    ours: list[tuple[float, float]], peer: list[tuple[float, float]], which: int
) -> tuple[list[float], list[float]]:
    return [run[which] for run in ours], [run[which] for run in peer]


if __name__ == "__main__":
    main()
