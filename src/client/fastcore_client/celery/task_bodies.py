"""Lets a Celery task use what our worker offers: `async def`, and `Snooze`."""

import contextlib
import functools
import inspect
from collections.abc import Awaitable, Callable, Generator, Mapping
from contextvars import ContextVar
from types import MappingProxyType
from typing import Any

from celery import Task
from celery.exceptions import Ignore
from celery.utils.threads import LocalStack

from fastcore_client._compat import celery as internals
from fastcore_client._internal import eventloop
from fastcore_client._internal.middleware import RunMiddleware
from fastcore_client.celery.successors import running_successors
from fastcore_client.context import Context, Snooze, current

_requests: ContextVar[Mapping[Any, Any]] = ContextVar("requests", default=MappingProxyType({}))
"""The request of each task that the current coroutine belongs to, by the task's stack of requests."""


class _RequestStack(LocalStack):  # type: ignore[misc]
    """Celery keeps `self.request` per thread. This also finds it in a task's coroutines and `sync_to_async` calls."""

    @property
    def top(self) -> Any:
        request = super().top
        return _requests.get().get(self) if request is None else request


class Snoozed(Ignore):  # type: ignore[misc]
    """Carries a Snooze through Celery's tracer, which would take that for a failure."""

    def __init__(self, seconds: float):
        super().__init__(seconds)
        self.seconds = seconds


def extend(task: Any, middleware: list[RunMiddleware[Context]]) -> None:
    """Make the worker await what `task` returns, on the process's event loop and inside `middleware`.

    A direct call still returns the coroutine. Call this before the task's tracer is built.
    """
    task.request_stack = _RequestStack()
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
                return eventloop.run(_await(result, task, task.request, middleware))
            return result
        except Snooze as snooze:
            if task.request.called_directly:
                raise
            raise Snoozed(snooze.seconds) from None
        finally:
            successors = running_successors.get()
            if successors is not None and _is_job_itself(task):
                successors.has_body_ended = True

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
    """Return whether `result` is awaitable, and has no caller that could await it."""
    is_awaitable = result is not None and inspect.isawaitable(result)
    return is_awaitable and not task.request.called_directly and not _requests.get()


def _is_job_itself(task: Any) -> bool:
    """Return whether the worker has called the task, as opposed to another task."""
    request = task.request
    return not request.called_directly and not request.is_eager


async def _await(result: Awaitable[Any], task: Any, request: Any, middleware: list[RunMiddleware[Context]]) -> Any:
    _requests.set({task.request_stack: request})
    async with contextlib.AsyncExitStack() as stack:
        for each in middleware:
            await each.enter_async(stack, current())
        return await _AsCurrentTask(result, task)


class _AsCurrentTask:
    """Makes `task` Celery's current task during each step of an awaitable. The jobs on a loop share its thread."""

    def __init__(self, awaitable: Awaitable[Any], task: Any):
        self._steps = awaitable.__await__()
        self._task = task

    def __await__(self) -> Generator[Any, Any, Any]:
        stack = internals.current_task_stack()
        resume = functools.partial(self._steps.send, None)
        while True:
            stack.push(self._task)
            try:
                awaited = resume()
            except StopIteration as stop:
                return stop.value
            finally:
                stack.pop()
            try:
                resume = functools.partial(self._steps.send, (yield awaited))
            except BaseException as error:  # The loop cancels a coroutine by raising an exception in it.
                resume = functools.partial(self._steps.throw, error)
