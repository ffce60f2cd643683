"""Sends the task that does nothing, through one library, in a process of its own. Prints one line of JSON.

usage: python -m perf.load.tasks.producer MODULE one|threads|many SECONDS     sends for so long: jobs, rate, cpu
       python -m perf.load.tasks.producer MODULE pickup JOBS                   one after the other has started: milliseconds
       python -m perf.load.tasks.producer MODULE fill JOBS                     sends so many, and prints nothing

MODULE is one of perf.load.tasks.noop; TASKS_URL and TASKS_RAN are set as it wants them.
"""

import importlib
import json
import random
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from perf.load.tasks.noop import seen

BATCH = 1000
THREADS = 64
PAUSE = 0.01  # seconds, on average, between the start of a job and the next: everybody is idle again
LOST = 30.0  # seconds after which a job that has not started never will


def keep_on(send: Callable[[], object], seconds: float, each: int = 1) -> tuple[int, float]:
    """How many were sent in so long, and how many a second."""
    begin, sent = time.monotonic(), 0
    while (passed := time.monotonic() - begin) < seconds:
        send()
        sent += each
    return sent, sent / passed


def by_threads(send: Callable[[], object], seconds: float) -> tuple[int, float]:
    """The sums of theirs: one that hangs does not make the others slow."""
    with ThreadPoolExecutor(THREADS) as threads:
        sent, rates = zip(*threads.map(lambda _: keep_on(send, seconds), range(THREADS)), strict=True)
    return sum(sent), sum(rates)


def pickups(n: int, send: Callable[[], object]) -> list[float]:
    """Milliseconds from before the call that sends a job to the first line of its task."""
    chance, taken = random.Random(1), []
    for _ in range(n):
        before, begin = seen()[0], time.monotonic_ns()
        send()
        while seen()[0] == before:
            if time.monotonic_ns() - begin > LOST * 1e9:
                raise TimeoutError("a job has not started")
            time.sleep(0.001)
        taken.append((seen()[1] - begin) / 1e6)
        time.sleep(2 * PAUSE * chance.random())
    return taken


def main() -> None:
    name, how, amount = sys.argv[1:]
    module: Any = importlib.import_module(f"perf.load.tasks.noop.{name}")
    if how == "pickup":
        print(json.dumps(pickups(int(amount) + 1, module.enqueue)[1:]))  # the first one connects
        return
    module.enqueue()  # connects, imports what it needs
    if how == "fill":
        module.enqueue_many(int(amount))
        return
    seconds, cpu = float(amount), time.process_time()
    if how == "many":
        jobs, rate = keep_on(lambda: module.enqueue_many(BATCH), seconds, BATCH)
    else:
        jobs, rate = (by_threads if how == "threads" else keep_on)(module.enqueue, seconds)
    print(json.dumps({"jobs": jobs, "rate": rate, "cpu": time.process_time() - cpu}))


if __name__ == "__main__":
    main()
