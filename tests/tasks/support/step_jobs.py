"""Tasks with steps, for worker tests. They write to the same file as those of `worker_jobs`."""

import asyncio
import os
import time
from pathlib import Path

from fastcore_client import App, current
from tests.tasks.support.worker_jobs import note

app = App(timeout=0.5)  # A short outage outlasts this.


def charge(gate: str) -> int:
    """Have an effect once the file `gate` exists."""
    note("waits")
    while not Path(gate).exists():
        time.sleep(0.01)
    note("charged")
    return os.getpid()


@app.task(track=True, backoff=0)
def order(gate: str) -> int:
    try:
        return current().step("charge", charge, gate)
    finally:
        note("left")


@app.task(track=True, backoff=0)
async def order_async(gate: str) -> int:
    try:
        return await current().astep("charge", asyncio.to_thread, charge, gate)
    finally:
        note("left")


@app.task(track=True, timeout=1, retry=1, backoff=3600)
def one_step_per_attempt(steps: int) -> None:
    """Run into the timeout after each new step."""
    finished = len(current().job.checkpoints)
    if finished < steps:
        current().step(f"step {finished}", note, "step", finished)
        while True:
            time.sleep(0.01)
