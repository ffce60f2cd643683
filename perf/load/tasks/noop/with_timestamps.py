"""A no-op task for fastcore that records how long it took to start, and the producers that enqueue it.

usage: python -m perf.load.tasks.noop.with_timestamps MODE AMOUNT

  steady SECONDS          Enqueue 200 single jobs a second. Only their starts are timed.
  transactional SECONDS   Commit one job after another on one connection to the database TASKS_DATABASE.
  fill JOBS               Enqueue the jobs in bulk.

Each prints a line when it has loaded, and the number of jobs at the end. The worker writes each delay, in nanoseconds,
as a line of the file that TASKS_RAN names with the suffix ".delays".
"""

import os
import sys
import threading
import time
from pathlib import Path

import psycopg

from fastcore_client import App
from perf.load.tasks.noop import record_start

STEADY_RATE = 200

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


def steady(seconds: float) -> int:
    jobs = int(seconds * STEADY_RATE)
    begin = time.monotonic()
    for number in range(jobs):
        time.sleep(max(0.0, begin + number / STEADY_RATE - time.monotonic()))
        noop.enqueue(time.time_ns())
    return jobs


def transactional(seconds: float) -> int:
    jobs = 0
    with psycopg.connect(os.environ["TASKS_DATABASE"]) as connection:
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            noop.enqueue_with(connection, 0)
            connection.commit()
            jobs += 1
    return jobs


def fill(jobs: float) -> int:
    noop.enqueue_many([(0,)] * int(jobs))
    return int(jobs)


if __name__ == "__main__":
    producer = {"steady": steady, "transactional": transactional, "fill": fill}[sys.argv[1]]
    print("loaded", flush=True)
    print(producer(float(sys.argv[2])))
