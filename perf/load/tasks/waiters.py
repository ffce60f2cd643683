"""Measure `aenqueue` while many `aget` calls wait on the same event loop (`ours`), and while none does (`peer`).

usage: python -m perf.load.tasks.waiters [--seconds S] [--pairs N] [--waiters N]

The broker uses the embedded store on a real disk. Each waiter waits for a different job that no worker fetches. One
caller enqueues jobs one at a time. The run fails if the waiters start a thread. Not covered: PostgreSQL, and the time
for which the waiters occupy the event loop when they all start at once.
"""

import argparse
import asyncio
import statistics
import threading
import time
from typing import Any

from fastcore_client import App, Task
from perf.load.tasks import servers
from perf.support import loadlib

SETTLE_SECONDS = 1.0  # Time for the waiters to register with the broker.


async def latencies(task: Task[..., Any], seconds: float) -> tuple[float, float]:
    """Enqueue for `seconds`, and return the median and the 99th percentile of the latency in microseconds."""
    samples = []
    until = time.perf_counter() + seconds
    while (began := time.perf_counter()) < until:
        await task.aenqueue()
        samples.append((time.perf_counter() - began) * 1e6)
    return statistics.median(samples), statistics.quantiles(samples, n=100)[-1]


async def measure_pair(app: App, waiters: int, seconds: float) -> tuple[tuple[float, float], tuple[float, float]]:
    """Return the latencies with and without waiters."""
    noop = app.external_task("noop")
    awaited = app.external_task("awaited", track=True)
    threads = threading.active_count()
    handles = await awaited.aenqueue_many([()] * waiters)
    await asyncio.sleep(SETTLE_SECONDS)
    alone = await latencies(noop, seconds)
    waiting = [asyncio.create_task(handle.aget()) for handle in handles]
    await asyncio.sleep(SETTLE_SECONDS)
    loaded = await latencies(noop, seconds)
    if threading.active_count() > threads or any(task.done() for task in waiting):
        raise RuntimeError("the waiters started a thread or stopped waiting")
    for task in waiting:
        task.cancel()
    await asyncio.wait(waiting)
    await app.broker.acall("FLUSH")
    return loaded, alone


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=3.0)
    parser.add_argument("--pairs", type=int, default=11)
    parser.add_argument("--waiters", type=int, default=5000)
    options = parser.parse_args()
    with loadlib.temp_directory() as directory, loadlib.running(servers.fastcore(directory), directory) as broker:
        app = App(f"tcp://127.0.0.1:{broker.port}")
        pairs = [asyncio.run(measure_pair(app, options.waiters, options.seconds)) for _ in range(options.pairs)]
    rows = [
        loadlib.row(
            f"aenqueue with {options.waiters} waiters and with none, {name}",
            "us",
            [loaded[index] for loaded, _ in pairs],
            [alone[index] for _, alone in pairs],
            less_is_better=True,
            kind="baseline",
        )
        for index, name in enumerate(("median", "p99"))
    ]
    print(loadlib.HEADER, *rows, sep="\n")
    loadlib.write_results("tasks-waiters", rows, {"pairs": pairs}, {})


if __name__ == "__main__":
    main()
