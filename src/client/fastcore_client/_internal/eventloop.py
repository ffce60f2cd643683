"""The process-wide event loop on which `async def` tasks, middleware and hooks run.

Sharing one loop lets tasks run concurrently and share loop-bound resources such as connection pools. The asyncio pool
provides its own loop. Otherwise the loop runs on its own thread, which is a greenlet if gevent has patched threading.
"""

import asyncio
import contextlib
import contextvars
import threading
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar, cast

from fastcore_client._internal.forks import ForkBoundary, after_fork, exit_process

R = TypeVar("R")

# A thread that waits for a lock cannot receive SoftTimeLimitError, so it wakes up at this interval, in seconds.
WAKE_SECONDS = 0.1

_mutex = threading.Lock()
_loop: asyncio.AbstractEventLoop | None = None
_thread: threading.Thread | None = None

current_loop: contextvars.ContextVar[asyncio.AbstractEventLoop | None] = contextvars.ContextVar("loop", default=None)
"""A running loop to use instead of the shared one. In-process brokers set it to the loop of an async test."""
delegate: contextvars.ContextVar[Callable[..., Any] | None] = contextvars.ContextVar("delegate", default=None)
"""A replacement for `run`. In-process brokers use it to keep a coroutine's queries on a Django test's connection."""


def run(coroutine: Coroutine[Any, Any, R], context: contextvars.Context | None = None) -> R:
    """Run a coroutine on the shared loop, and block until it returns.

    If an exception interrupts the wait, the coroutine is cancelled, and the exception propagates once it has ended.

    Args:
        context: The context variables of the coroutine. Defaults to a copy of the caller's.
    """
    # The in-process test brokers can replace this function or its loop.
    replacement = delegate.get()
    if replacement is not None:
        return cast(R, replacement(coroutine, context))
    loop = current_loop.get() or get_loop()
    context = contextvars.copy_context() if context is None else context
    if _thread is None and not loop.is_running():  # The asyncio pool, or one of its start or stop hooks.
        task = loop.create_task(_contain_exit(coroutine), context=context)
        task.add_done_callback(lambda _: loop.stop())
        run_until(loop, task.done)
        return _unwrap(task.result())
    ended = threading.Lock()  # It is held until the task has ended.
    ended.acquire()
    tasks: list[asyncio.Task[R | _Exit]] = []  # It gets its only item when `start` runs on the loop.

    def start() -> None:
        tasks.append(loop.create_task(_contain_exit(coroutine), context=context))
        tasks[0].add_done_callback(lambda _: ended.release())

    def wait() -> None:
        # Wake up regularly, because a thread that waits for a lock cannot receive SoftTimeLimitError.
        while not ended.acquire(timeout=WAKE_SECONDS):
            if tasks and tasks[0].done():  # An interrupted earlier wait may have taken the lock already.
                return

    loop.call_soon_threadsafe(start)
    try:
        wait()
    except BaseException:
        loop.call_soon_threadsafe(lambda: tasks[0].cancel())
        wait()
        raise
    return _unwrap(tasks[0].result())


def run_until(loop: asyncio.AbstractEventLoop, is_done: Callable[[], bool]) -> None:
    """Run `loop` until it stops and `is_done()` is true.

    Jobs share the loop, so it resumes if one of them stops it, or raises SystemExit in an asyncio task. The code that
    awaits that task receives the exception.
    """
    while not is_done():
        with contextlib.suppress(SystemExit, KeyboardInterrupt), ForkBoundary():
            loop.run_forever()


class _Exit:
    """Carries SystemExit or KeyboardInterrupt out of a coroutine. If it were raised, it would stop the loop."""

    def __init__(self, error: BaseException):
        self.error = error


def _unwrap(result: R | _Exit) -> R:
    if isinstance(result, _Exit):
        raise result.error
    return result


async def _contain_exit(coroutine: Coroutine[Any, Any, R]) -> R | _Exit:
    try:
        return await coroutine
    except (SystemExit, KeyboardInterrupt) as error:
        return _Exit(error)


def adopt(loop: asyncio.AbstractEventLoop) -> None:
    """Make `loop`, which the caller runs and closes, the shared loop."""
    global _loop, _thread
    stop()
    _loop = loop
    _thread = None


def get_loop() -> asyncio.AbstractEventLoop:
    """Return the shared loop. If there is none, start one on a new thread."""
    global _loop, _thread
    with _mutex:
        if _loop is None:
            loop = asyncio.new_event_loop()
            _loop = loop
            # The thread runs the loop until `stop` has removed it from `_loop`.
            _thread = threading.Thread(
                target=run_until, args=(loop, lambda: _loop is not loop), name="fastcore_client event loop", daemon=True
            )
            _thread.start()
        return _loop


def stop() -> None:
    """Stop the loop if it is running. The next task starts a new one."""
    global _loop, _thread
    with _mutex:
        loop = _loop
        thread = _thread
        _loop = None
        _thread = None
    if loop is not None and thread is not None:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def _exit_fork(loop: asyncio.AbstractEventLoop, report: dict[str, Any]) -> None:
    """End a forked child whose asyncio task has returned to the parent's loop.

    Recent Pythons refuse to finish that task with a RuntimeError, whose context is the task's own exception. The loop
    would then run forever, and take the parent's events.
    """
    error = report.get("exception")
    if isinstance(error, RuntimeError):
        exit_process(error.__context__ or error)
    loop.default_exception_handler(report)


def _after_fork() -> None:
    """Discard the parent's loop, whose thread does not exist in a forked child."""
    global _mutex, _loop, _thread
    if _loop is not None:
        _loop.set_exception_handler(_exit_fork)
    _mutex = threading.Lock()
    _loop = None
    _thread = None


after_fork(_after_fork)
