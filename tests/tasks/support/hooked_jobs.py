"""An App with hooks and middleware, for worker tests. Everything notes its events in the file named by $RAN."""

import asyncio
import ctypes
import os
import threading
import time
from collections.abc import AsyncIterator, Iterator
from contextvars import ContextVar
from pathlib import Path

from asgiref.sync import sync_to_async
from django.utils.asyncio import async_unsafe

from fastcore_client import App, Fixed, ReceivedJob, current
from fastcore_client.context import Context
from tests.tasks.support.worker_jobs import note

app = App()
tenant: ContextVar[str] = ContextVar("tenant")
thread = threading.local()
loops: list[asyncio.AbstractEventLoop] = []


@async_unsafe  # type: ignore[misc]
def query() -> str:
    """Like Django's ORM, refuse to run in a thread that has a running event loop."""
    return "rows"


@app.on_worker_start
def start() -> None:
    if Path("refuse to start").exists():
        raise RuntimeError("the database is not ready")
    note("start", query())


@app.on_worker_start
async def start_async() -> None:
    loops.append(asyncio.get_running_loop())


@app.on_worker_stop
async def stop_async() -> None:
    note("stop", loops == [asyncio.get_running_loop()])


@app.on_worker_stop
def fail_to_stop() -> None:
    raise RuntimeError("this stop hook fails")


@app.on_failure
def failure(job: ReceivedJob, error: BaseException) -> None:
    note("failure", job.attempt, type(error).__name__, query())


@app.on_dead_letter
async def dead_letter(job: ReceivedJob) -> None:
    assert job.failure is not None
    note("dead", job.jid, job.failure.errtype)


@app.around_run
async def set_tenant(context: Context) -> AsyncIterator[None]:
    await asyncio.sleep(0)
    token = tenant.set(context.id)
    try:
        yield
    finally:
        tenant.reset(token)


def mark_thread(context: Context) -> Iterator[None]:
    thread.job = context.id
    yield


async def mark_coroutine(context: Context) -> AsyncIterator[None]:
    task = asyncio.current_task()
    assert task is not None
    task.set_name(context.id)
    yield


app.around_run(mark_thread, for_async=mark_coroutine)


@app.task(track=True, retry=0)
def inspect_sync() -> str:
    assert current().id == tenant.get() == thread.job
    return str(query())


@app.task(track=True, retry=0)
async def inspect_async() -> str:
    task = asyncio.current_task()
    assert task is not None
    assert current().id == tenant.get() == task.get_name()
    assert loops == [asyncio.get_running_loop()]
    return str(await sync_to_async(query)())


@app.task(track=True)
def meet(directory: str, count: int) -> None:
    """Return once `count` jobs are running at the same time."""
    (Path(directory) / current().id).touch()
    while len(os.listdir(directory)) < count:  # noqa: PTH208
        time.sleep(0.01)


@app.task(retry=1, backoff=Fixed(delay=0))
def broken() -> None:
    raise KeyError("customer")


@app.task(retry=0, timeout=0.2)
async def too_slow() -> None:
    await asyncio.sleep(600)


@app.task(track=True)
def until_cancelled() -> None:
    note("begins")
    while not current().cancelled:
        time.sleep(0.01)


@app.task(track=True, retry=0)
def healthy(gate: str) -> None:
    note("healthy")
    while not Path(gate).exists():
        time.sleep(0.01)


@app.task(retry=0)
def crash() -> None:
    ctypes.string_at(0)
