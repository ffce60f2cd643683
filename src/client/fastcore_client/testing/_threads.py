"""Chooses the thread and the event loop on which an in-process broker runs jobs.

A synchronous task must not run on the thread of an event loop: Django rejects queries there, and the task could not
wait for an async job. Django also has one database connection per thread, and only the test's connection sees the
test's uncommitted rows. In a Django project, work therefore moves between threads through asgiref, which sends
synchronous code back to the thread that the outermost synchronous caller runs in.
"""

import asyncio
import contextvars
import functools
import sys
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

from fastcore_client._internal import eventloop
from fastcore_client.context import running
from fastcore_client.testing._time_limits import until_deadline

R = TypeVar("R")


def call_off_loop(function: Callable[[], R]) -> R:
    """Call a function that runs jobs. If this thread runs an event loop, block it and use another thread."""
    if not _is_on_loop():
        return contextvars.copy_context().run(_call_with_loop, function, eventloop.current_loop.get())

    async def call() -> R:
        # If the caller is a task, it blocks the loop on which async tasks normally run. They then use this new loop.
        loop = None if running() is None else asyncio.get_running_loop()
        return await _call_in_thread(function, loop)

    coroutine = _keep_sync_thread(call())
    with ThreadPoolExecutor(1) as thread:
        future = thread.submit(contextvars.copy_context().run, asyncio.run, coroutine)
        return future.result()


async def await_off_loop(function: Callable[[], R]) -> R:
    """Call a function that runs jobs in another thread. Async tasks run on the caller's event loop."""
    return await _call_in_thread(function, asyncio.get_running_loop())


async def _call_in_thread(function: Callable[[], R], loop: asyncio.AbstractEventLoop | None) -> R:
    call = functools.partial(contextvars.Context.run, contextvars.copy_context(), _call_with_loop, function, loop)
    if _uses_django():
        from asgiref.sync import sync_to_async

        return await sync_to_async(call)()
    return await _in_new_thread(call)


async def _in_new_thread(function: Callable[[], R]) -> R:
    # Jobs that wait for each other could exhaust a shared pool of threads.
    thread = ThreadPoolExecutor(1)
    try:
        return await asyncio.wrap_future(thread.submit(contextvars.copy_context().run, function))
    finally:
        thread.shutdown(wait=False)


def _call_with_loop(function: Callable[[], R], loop: asyncio.AbstractEventLoop | None) -> R:
    eventloop.current_loop.set(loop)
    eventloop.delegate.set(_run_coroutine)
    return function()


def _run_coroutine(coroutine: Coroutine[Any, Any, R], context: contextvars.Context | None) -> R:
    """Run a coroutine like `eventloop.run`. Under Django, execute its `sync_to_async` calls in this thread."""

    def run(coroutine: Coroutine[Any, Any, R]) -> R:
        eventloop.delegate.set(None)  # Otherwise `eventloop.run` would call this function again.
        return eventloop.run(coroutine, context)

    time_limited = until_deadline(coroutine)
    if not _uses_django():
        return contextvars.copy_context().run(run, time_limited)
    from asgiref.sync import async_to_sync

    from fastcore_client._compat.asgiref import keeping_remembered_loop

    async def bridge() -> R:
        return await _in_new_thread(functools.partial(run, _keep_sync_thread(time_limited)))

    with keeping_remembered_loop():
        return async_to_sync(bridge, force_new_loop=True)()


def _keep_sync_thread(coroutine: Coroutine[Any, Any, R]) -> Coroutine[Any, Any, R]:
    """Prepare a coroutine for another event loop, so that its `sync_to_async` calls use the same thread as here."""
    if not _uses_django():
        return coroutine
    from fastcore_client._compat.asgiref import set_sync_executor, sync_executor

    executor = sync_executor()

    async def with_executor() -> R:
        set_sync_executor(executor)
        return await coroutine

    return with_executor()


def _is_on_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def _uses_django() -> bool:
    return "django.db" in sys.modules
