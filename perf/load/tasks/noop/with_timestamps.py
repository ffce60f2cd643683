"""A no-op task for fastcore that records how long it took to start, and the producers that enqueue it.

usage: python -m perf.load.tasks.noop.with_timestamps MODE AMOUNT

  steady SECONDS          Enqueue 200 single jobs a second. Only their starts are timed.
  transactional SECONDS   Commit one job after another on one connection to the database TASKS_DATABASE.
  fill JOBS               Enqueue the jobs in bulk.

Each prints the number of jobs in its warm-up when that has ended, and finally the number of the others. The worker
writes each delay, in nanoseconds, as a line of the file that TASKS_RAN names with the suffix ".delays".
"""

import os
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

import psycopg

from fastcore_client import App
from perf.load.tasks.noop import record_start

STEADY_RATE = 200
WARMUP_JOBS = 20
WARMUP_PAUSE = 0.015

app = App(os.environ["TASKS_URL"])
_counter_lock = threading.Lock()
_delays = Path(f"{os.environ['TASKS_RAN']}.delays").open("ab", buffering=0)  # noqa: SIM115


@app.task(name="noop")
def noop(sent: int) -> None:
    """Record the start. `sent` is when the enqueue call began, in Unix nanoseconds, or 0 if that is not timed."""
    if sent:
        _delays.write(b"%d\n" % (time.time_ns() - sent))
    with _counter_lock:
        record_start()


def warm_up(enqueue: Callable[[], object]) -> None:
    """Let the connections open, and PostgreSQL compile and plan their statements."""
    for _ in range(WARMUP_JOBS):
        enqueue()
        time.sleep(WARMUP_PAUSE)
    print(WARMUP_JOBS, flush=True)


def steady(seconds: float) -> int:
    warm_up(lambda: noop.enqueue(0))
    jobs = int(seconds * STEADY_RATE)
    begin = time.monotonic()
    for number in range(jobs):
        time.sleep(max(0.0, begin + number / STEADY_RATE - time.monotonic()))
        noop.enqueue(time.time_ns())
    return jobs


def transactional(seconds: float) -> int:
    with psycopg.connect(os.environ["TASKS_DATABASE"]) as connection:

        def commit_job() -> None:
            noop.enqueue_with(connection, 0)
            connection.commit()

        warm_up(commit_job)
        jobs = 0
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            commit_job()
            jobs += 1
    return jobs


def fill(jobs: float) -> int:
    print(0)
    noop.enqueue_many([(0,)] * int(jobs))
    return int(jobs)


if __name__ == "__main__":
    producer = {"steady": steady, "transactional": transactional, "fill": fill}[sys.argv[1]]
    print(producer(float(sys.argv[2])))
