"""Every client gets every message of his channels exactly once and in order: through cuts, and through workers' deaths.

FASTCORE_SOAK_SECONDS=300 makes it 200 clients, each cut every 10 s for 2 s, and a worker killed each minute.
"""

import asyncio
import os
import signal
import threading
import time
from pathlib import Path

from tests.support.endurance import SOAK_TIMEOUT
from tests.support.realtime.delivery_checker import CHANNELS, Listener, Plan, check, publish
from tests.support.realtime.process import OPEN, RealtimeProcess


def kill_workers(backend: RealtimeProcess, until: float) -> None:
    while (left := until - time.monotonic() - Plan.kills_every) > 0:
        threading.Event().wait(min(Plan.kills_every, left + Plan.kills_every))
        os.kill(min(backend.workers()), signal.SIGKILL)


@SOAK_TIMEOUT
def test_exactly_once_and_in_order(tmp_path: Path) -> None:
    settings = OPEN.replace("history_size: 1000", "history_size: 100000").replace("history_ttl: 5m", "history_ttl: 1h")
    backend = RealtimeProcess(tmp_path, settings + "limits: {history: 100000}\n")
    sent: dict[str, list[int]] = {channel: [] for channel in CHANNELS}
    listeners = [Listener(number) for number in range(Plan.clients)]

    async def run() -> None:
        over = asyncio.Event()
        lives = [asyncio.create_task(listener.life(backend.url, over)) for listener in listeners]
        until = time.monotonic() + Plan.seconds
        await asyncio.gather(
            asyncio.to_thread(publish, backend, sent, until), asyncio.to_thread(kill_workers, backend, until)
        )
        over.set()
        await asyncio.gather(*lives)

    try:
        asyncio.run(run())
    finally:
        backend.kill()
    check(listeners, sent)
