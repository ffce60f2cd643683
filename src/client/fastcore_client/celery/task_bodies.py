"""Lets a Celery task use what our worker offers: `async def`, and `Snooze`."""

import asyncio
import contextlib
import functools
import inspect
from collections.abc import Awaitable, Callable
from typing import Any

from celery import Task
from celery.exceptions import Ignore

from fastcore_client._compat import celery as internals
from fastcore_client._internal.eventloop import WAKE_SECONDS
from fastcore_client._internal.middleware import RunMiddleware
from fastcore_client.context import Context, Snooze, current

_idle_loops: list[asyncio.AbstractEventLoop] = []
"""A coroutine runs on its job's thread, because `self.request` is local to that. Later jobs reuse its event loop."""


class Snoozed(Ignore):  # type: ignore[misc]
    """Carries a Snooze through Celery's tracer, which would take that for a failure."""

    def __init__(self, seconds: float):
        super().__init__(seconds)
        self.seconds = seconds


def extend(task: Any, middleware: list[RunMiddleware[Context]]) -> None:
    """Make the worker await what `task` returns, inside `middleware`. A direct call still returns the coroutine."""
    if type(task).__call__ is not Task.__call__:
        _extend_call(task, middleware)
    else:
        internals.wrap_body(task, functools.partial(_finishing, task, middleware))


def _finishing(task: Any, middleware: list[RunMiddleware[Context]], function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a wrapper of `function` that awaits its result, and that passes a Snooze through the tracer."""

    @functools.wraps(function)
    def finish(*args: Any, **kwargs: Any) -> Any:
        try:
            result = function(*args, **kwargs)
            if _must_await(task, result):
                return _run_on_this_thread(_await(result, middleware))
            return result
        except Snooze as snooze:
            if task.request.called_directly:
                raise
            raise Snoozed(snooze.seconds) from None

    return finish


def _extend_call(task: Any, middleware: list[RunMiddleware[Context]]) -> None:
    """Extend a task whose class has its own `__call__`.

    That method may be the project's way of running coroutines, and must then receive them. Only if it passes one on
    is the body awaited for it, inside what it sets up, such as Flask's application context.
    """
    own_call = type(task).__call__
    is_body_wrapped = False

    def call(self: Any, *args: Any, **kwargs: Any) -> Any:
        nonlocal is_body_wrapped
        result = own_call(self, *args, **kwargs)
        if not inspect.iscoroutine(result) or self is not task or task.request.called_directly:
            return result
        if not is_body_wrapped:
            is_body_wrapped = True
            internals.wrap_body(task, functools.partial(_finishing, task, middleware))
        # None of the body has run. The repetition happens once per process, because later calls return a value.
        result.close()
        internals.allow_another_call(task)
        return own_call(self, *args, **kwargs)

    type(task).__call__ = _finishing(task, middleware, call)


def _must_await(task: Any, result: Any) -> bool:
    return result is not None and inspect.isawaitable(result) and not task.request.called_directly


async def _await(result: Awaitable[Any], middleware: list[RunMiddleware[Context]]) -> Any:
    async with contextlib.AsyncExitStack() as stack:
        for each in middleware:
            await each.enter_async(stack, current())
        return await result


def _run_on_this_thread(coroutine: Any) -> Any:
    """Run a coroutine to its end. If an exception interrupts the thread, cancel the coroutine and raise that."""
    try:
        loop = _idle_loops.pop()
    except IndexError:
        loop = asyncio.new_event_loop()
    running = loop.create_task(coroutine)
    try:
        while not running.done():  # A thread that waits in a system call cannot receive an exception.
            loop.run_until_complete(asyncio.wait([running], timeout=WAKE_SECONDS))
        return running.result()
    finally:
        if not running.done():
            running.cancel()
            loop.run_until_complete(asyncio.wait([running]))
        _idle_loops.append(loop)
