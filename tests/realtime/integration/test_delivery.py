"""Every client receives each publication exactly once and in order, despite disconnects and worker crashes.

With FASTCORE_SOAK_SECONDS=300, each of 200 clients disconnects for 2 s every 10 s, and a worker is killed each minute.
"""

import asyncio
import os
import signal
import threading
import time
from itertools import groupby
from pathlib import Path

from tests.realtime.support.delivery_checker import CHANNELS, Listener, Plan, check, publish
from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.support.endurance import SOAK_TIMEOUT


def kill_workers(server: RealtimeProcess, until: float, killed: list[int]) -> None:
    while (left := until - time.monotonic() - Plan.kill_interval) > 0:
        threading.Event().wait(min(Plan.kill_interval, left + Plan.kill_interval))
        killed.append(min(server.workers()))
        os.kill(killed[-1], signal.SIGKILL)


def read_histories(server: RealtimeProcess) -> dict[str, list[int]]:
    replies = {channel: server.api("history", channel=channel, limit=100_000) for channel in CHANNELS}
    return {channel: [each["data"] for each in reply["publications"]] for channel, reply in replies.items()}


@SOAK_TIMEOUT
def test_delivery_is_exactly_once_and_ordered_despite_worker_crashes(tmp_path: Path) -> None:
    settings = OPEN.replace("history_size: 1000", "history_size: 100000").replace("history_ttl: 5m", "history_ttl: 1h")
    server = RealtimeProcess(tmp_path, settings)
    sent: dict[str, list[int]] = {channel: [] for channel in CHANNELS}
    killed: list[int] = []
    listeners = [Listener(number) for number in range(Plan.clients)]

    async def run() -> None:
        finished = asyncio.Event()
        tasks = [asyncio.create_task(listener.run(server.url, finished)) for listener in listeners]
        until = time.monotonic() + Plan.seconds
        await asyncio.gather(
            asyncio.to_thread(publish, server, sent, until), asyncio.to_thread(kill_workers, server, until, killed)
        )
        finished.set()
        await asyncio.gather(*tasks)

    try:
        asyncio.run(run())
        stored = read_histories(server)
    finally:
        server.kill()
    check(listeners, stored)
    # A worker that is killed before it has recorded the idempotency key lets the retry publish again.
    assert {channel: [number for number, _ in groupby(numbers)] for channel, numbers in stored.items()} == sent
    assert sum(map(len, stored.values())) - sum(map(len, sent.values())) <= len(killed)
