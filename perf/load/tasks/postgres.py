"""Measure the PostgreSQL task store with (`ours`) and without (`peer`) an unrelated long-running transaction.

usage: python -m perf.load.tasks.postgres [--seconds S] [--held S] [--pairs N] [--greenlets N]

A long transaction keeps VACUUM from removing dead rows, which commonly slows down database queues.

64 producers and 64 workers in one process each handle one job at a time. The dedicated server uses a real disk and
default settings (including synchronous_commit), except for 256 MB of shared buffers. Each pair measures a baseline for
--seconds. It then holds a read-write transaction open for --held seconds, and measures the end of that period. Not
covered: multiple brokers, the wire protocol.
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
        """Measure for `seconds`, and return jobs per second and server CPU microseconds per job."""
        first = self._done()
        cpu = loadlib.cpu_seconds(self._server.process.pid)
        started = time.monotonic()
        for _ in range(seconds):
            last = self._done()
        took = time.monotonic() - started
        cpu = loadlib.cpu_seconds(self._server.process.pid) - cpu
        return (last - first) / took, cpu / (last - first) * 1e6

    def stop(self) -> None:
        self.process.kill()
        self.process.communicate()


@contextlib.contextmanager
def open_transaction(server: PostgresServer) -> Iterator[None]:
    with psycopg.connect(server.dsn) as connection:
        connection.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        connection.execute("CREATE TABLE IF NOT EXISTS unrelated (job_count integer)")
        connection.execute("INSERT INTO unrelated SELECT count(*) FROM fastcore.jobs")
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
    baseline = []
    with_transaction = []
    try:
        load.run(5)  # Warm-up.
        for _ in range(options.pairs):
            baseline.append(load.run(options.seconds))
            with open_transaction(server):
                load.run(max(1, options.held - options.seconds))
                with_transaction.append(load.run(options.seconds))
            load.run(max(5, options.held // 10))  # Let the server remove the dead rows.
    finally:
        load.stop()
        server.close()
    rows: list[Row] = [
        loadlib.row(
            f"jobs end to end, a transaction held for {options.held} s",
            "jobs/s",
            *columns(with_transaction, baseline, 0),
            kind="baseline",
        ),
        loadlib.row(
            "server CPU per job", "us", *columns(with_transaction, baseline, 1), less_is_better=True, kind="baseline"
        ),
    ]
    print(loadlib.HEADER, *rows, sep="\n")
    loadlib.write_results(
        "tasks-postgres", rows, {"baseline": baseline, "held": with_transaction}, {"psycopg": psycopg.__version__}
    )


def columns(
    ours: list[tuple[float, float]], peer: list[tuple[float, float]], index: int
) -> tuple[list[float], list[float]]:
    return [run[index] for run in ours], [run[index] for run in peer]


if __name__ == "__main__":
    main()
