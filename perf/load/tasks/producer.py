"""Enqueues no-op tasks through one library, and prints the results as one line of JSON.

usage: python -m perf.load.tasks.producer MODULE MODE AMOUNT

  one|threads|many SECONDS   Enqueue for that long, and print the job count, rate and CPU time.
  pickup JOBS                Enqueue each job after the previous one starts, and print the latencies in ms.
  fill JOBS                  Enqueue the jobs and print nothing.

MODULE is a module of perf.load.tasks.noop, which requires TASKS_URL and TASKS_RAN.
"""

import importlib
import json
import random
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from perf.load.tasks.noop import progress

BATCH = 1000
THREADS = 64
PAUSE = 0.02  # Mean seconds between jobs, enough for the broker and worker to become idle.
LOST = 30.0  # Seconds after which a job that has not started counts as lost.


def send_for(send: Callable[[], object], seconds: float, each: int = 1) -> tuple[int, float]:
    """Call `send` repeatedly for `seconds`, and return the job count and the rate per second."""
    begin = time.monotonic()
    sent = 0
    while (elapsed := time.monotonic() - begin) < seconds:
        send()
        sent += each
    return sent, sent / elapsed


def by_threads(send: Callable[[], object], seconds: float) -> tuple[int, float]:
    """Send from THREADS threads. Per-thread rates are summed, so one stalled thread does not distort the result."""
    with ThreadPoolExecutor(THREADS) as threads:
        sent, rates = zip(*threads.map(lambda _: send_for(send, seconds), range(THREADS)), strict=True)
    return sum(sent), sum(rates)


def pickups(n: int, send: Callable[[], object]) -> dict[str, list[float]]:
    """Return the milliseconds of the enqueue call, and from the call to the task's first line, for each of `n` jobs."""
    rng = random.Random(1)
    calls = []
    starts = []
    for _ in range(n + 1):
        before = progress()[0]
        begin = time.monotonic_ns()
        send()
        calls.append((time.monotonic_ns() - begin) / 1e6)
        while progress()[0] == before:
            if time.monotonic_ns() - begin > LOST * 1e9:
                raise TimeoutError("timed out waiting for a job to start")
            time.sleep(0.001)
        starts.append((progress()[1] - begin) / 1e6)
        time.sleep(2 * PAUSE * rng.random())
    return {"the call": calls[1:], "until the start": starts[1:]}  # The first job includes connecting.


def main() -> None:
    name, mode, amount = sys.argv[1:]
    module: Any = importlib.import_module(f"perf.load.tasks.noop.{name}")
    if mode == "pickup":
        print(json.dumps(pickups(int(amount), module.enqueue)))
        return
    if mode == "fill":
        module.enqueue_many(int(amount))
        return
    is_asyncio = hasattr(module, "enqueue_for")
    if not is_asyncio:
        module.enqueue()  # Warm up the connection and lazy imports.
    seconds = float(amount)
    cpu = time.process_time()
    if is_asyncio:
        jobs, rate = module.enqueue_for(seconds, {"one": 1, "threads": THREADS}[mode])
    elif mode == "many":
        jobs, rate = send_for(lambda: module.enqueue_many(BATCH), seconds, BATCH)
    else:
        jobs, rate = (by_threads if mode == "threads" else send_for)(module.enqueue, seconds)
    print(json.dumps({"jobs": jobs, "rate": rate, "cpu": time.process_time() - cpu}))


if __name__ == "__main__":
    main()
