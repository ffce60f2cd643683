"""Applies a job's `timeout` option, in real time, to a task that runs in the application's own process."""

import asyncio
import contextlib
import ctypes
import signal
import threading
import time
from collections.abc import Coroutine, Iterator
from contextvars import ContextVar
from typing import Any, TypeVar

from fastcore_client.errors import SoftTimeLimitError

R = TypeVar("R")

_deadline: ContextVar[float | None] = ContextVar("fastcore_client.testing.deadline", default=None)
"""The `time.monotonic()` at which the running async task times out."""


@contextlib.contextmanager
def time_limit(seconds: float | None, is_async: bool) -> Iterator[None]:
    """Raise SoftTimeLimitError in the block after `seconds`. For an async task, `until_deadline` does that."""
    if seconds is None:
        _deadline.set(None)
        yield
    elif is_async:
        _deadline.set(time.monotonic() + seconds)
        yield
    else:
        _deadline.set(None)
        with _interrupt_after(seconds):
            yield


def until_deadline(coroutine: Coroutine[Any, Any, R]) -> Coroutine[Any, Any, R]:
    """Wrap the coroutine of the running job, so that it is cancelled when the job times out."""
    deadline = _deadline.get()
    if deadline is None:
        return coroutine
    return _cancel_after(deadline - time.monotonic(), coroutine)


async def _cancel_after(seconds: float, coroutine: Coroutine[Any, Any, R]) -> R:
    try:
        async with asyncio.timeout(seconds) as timeout:
            return await coroutine
    except TimeoutError:
        if timeout.expired():
            raise SoftTimeLimitError from None
        raise


@contextlib.contextmanager
def _interrupt_after(seconds: float) -> Iterator[None]:
    """Interrupt the calling thread as the worker's pools do. Only on the main thread does that end a system call."""
    thread = threading.get_ident()
    is_main = threading.current_thread() is threading.main_thread() and hasattr(signal, "pthread_kill")
    expired = threading.Event()
    is_armed = True

    def on_signal(*_: object) -> None:
        if is_armed and expired.is_set():
            raise SoftTimeLimitError

    def interrupt() -> None:
        expired.set()
        if is_main:
            signal.pthread_kill(thread, signal.SIGVTALRM)
        else:
            _set_pending_exception(thread, SoftTimeLimitError)

    def cancel_pending_exception() -> None:
        if expired.is_set():
            _set_pending_exception(thread, None)

    timer = threading.Timer(seconds, interrupt)
    timer.daemon = True
    with contextlib.ExitStack() as stack:
        if is_main:
            old_handler = signal.signal(signal.SIGVTALRM, on_signal)
            stack.callback(signal.signal, signal.SIGVTALRM, old_handler)
        else:
            stack.callback(cancel_pending_exception)
        # The stack unwinds in reverse: it cancels the timer, waits for it, and only then undoes the step above.
        timer.start()
        stack.callback(timer.join)
        stack.callback(timer.cancel)
        try:
            yield
        finally:
            is_armed = False


def _set_pending_exception(thread: int, error: type[BaseException] | None) -> None:
    exception = ctypes.py_object(error) if error else None
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), exception)
