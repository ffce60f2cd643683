"""The no-op task on pgqueuer, with asyncpg and uvloop. `python -m MODULE N` starts N worker processes."""

import asyncio
import multiprocessing
import os
import signal
import sys
import time

import asyncpg
import uvloop
from pgqueuer import AsyncpgDriver, AsyncpgPoolDriver, Job, Queries, QueueManager

from perf.load.tasks.noop import record_start

URL = os.environ["TASKS_URL"]
# These were the fastest of the worker settings that were tried.
BATCH_SIZE = 2000
POOL_SIZE = 4


def enqueue_many(n: int) -> None:
    async def send() -> None:
        connection = await asyncpg.connect(URL)
        await Queries(AsyncpgDriver(connection)).enqueue(["noop"] * n, [None] * n, [0] * n)
        await connection.close()

    uvloop.run(send())


def enqueue_for(seconds: float, callers: int) -> tuple[int, float]:
    """Enqueue one job at a time from each of `callers` asyncio tasks, and return the job count and the rate."""

    async def send(queries: Queries, until: float) -> int:
        sent = 0
        while time.monotonic() < until:
            await queries.enqueue("noop", None)
            sent += 1
        return sent

    async def send_all() -> tuple[int, float]:
        # A connection for each caller avoids the pool's overhead, and lets PostgreSQL group their commits.
        connections = [await asyncpg.connect(URL) for _ in range(callers)]
        senders = [Queries(AsyncpgDriver(connection)) for connection in connections]
        await asyncio.gather(*(queries.enqueue("noop", None) for queries in senders))  # Prepare the statement.
        begin = time.monotonic()
        sent = sum(await asyncio.gather(*(send(queries, begin + seconds) for queries in senders)))
        return sent, sent / (time.monotonic() - begin)

    return uvloop.run(send_all())


async def work() -> None:
    async with asyncpg.create_pool(URL, min_size=POOL_SIZE, max_size=POOL_SIZE) as pool:
        manager = QueueManager(Queries(AsyncpgPoolDriver(pool)))

        @manager.entrypoint("noop")
        async def noop(job: Job) -> None:
            record_start()

        await manager.run(batch_size=BATCH_SIZE)


def main() -> None:
    for _ in range(int(sys.argv[1]) - 1):
        multiprocessing.get_context("fork").Process(target=lambda: uvloop.run(work()), daemon=True).start()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # A normal exit also terminates the other processes.
    uvloop.run(work())


if __name__ == "__main__":
    main()
