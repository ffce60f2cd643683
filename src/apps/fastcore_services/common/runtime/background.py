"""Supervision of long-lived greenlets and threads. Every background loop of a service starts through this module.

A loop that raises is never lost silently. Use `spawn` if the loop can simply start again, and `spawn_critical` if its
failure may have lost work that clients are waiting for. A loop that returns, or is killed, has ended on purpose.
"""

import logging
import math
import os
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NoReturn

import gevent
from cachetools import TLRUCache

from fastcore._internal import logstream
from fastcore_client._shared.exits import FAILED

if TYPE_CHECKING:
    import asyncio

log = logging.getLogger("fastcore")

RESTART_DELAY = 1.0  # Seconds before a failed background loop is restarted.
STABLE_SECONDS = 10.0  # A restarted background loop counts as recovered once it has run for this long without failing.
CRASH_LOOP_FAILURES = 3
_INTENDED = (gevent.GreenletExit, SystemExit, KeyboardInterrupt)

_crash_loops: TLRUCache[str, None] = TLRUCache(math.inf, lambda name, _, now: now + RESTART_DELAY + STABLE_SECONDS)
"""The names of the loops that keep failing. A name expires once its loop is stable again."""


def spawn(loop: Callable[..., object], *args: Any) -> gevent.Greenlet[..., None]:
    """Run `loop(*args)` in a new greenlet, and restart it whenever it raises an exception."""
    return gevent.spawn(run_restarting, loop, *args)


def spawn_critical(loop: Callable[..., object], *args: Any) -> gevent.Greenlet[..., None]:
    """Run `loop(*args)` in a new greenlet, and exit the process if it raises an exception."""
    return gevent.spawn(run_critical, loop, *args)


def wait_for_tick(seconds: float = 1.0) -> None:
    """Sleep until the next multiple of `seconds` on the clock, so that all periodic work shares one wake-up."""
    gevent.sleep(seconds - time.time() % seconds)


def run_restarting(loop: Callable[..., object], *args: Any) -> None:
    """Call `loop(*args)`, and call it again after each exception until it returns normally.

    Each exception is logged. Repeated exceptions also fail the readiness check; see `failures`.
    """
    consecutive_failures = 0
    while True:
        started = time.monotonic()
        try:
            loop(*args)
        except _INTENDED:
            raise
        except BaseException:  # Catch BaseException to include gevent.Timeout, which does not derive from Exception.
            log.exception("background task %s failed; restarting it in %g s", loop.__qualname__, RESTART_DELAY)
        else:
            return
        if time.monotonic() - started >= STABLE_SECONDS:
            consecutive_failures = 0
        consecutive_failures += 1
        if consecutive_failures >= CRASH_LOOP_FAILURES:
            _crash_loops[loop.__qualname__] = None  # Only the key matters. It expires once the loop is stable again.
        gevent.sleep(RESTART_DELAY)


def run_critical(loop: Callable[..., object], *args: Any) -> None:
    """Call `loop`, and end the process if it raises."""
    try:
        loop(*args)
    except _INTENDED:
        raise
    except BaseException as error:
        _exit_after_failure(loop.__qualname__, error)


def exit_if_failed(task: asyncio.Task[Any]) -> None:
    """End the process if `task` has raised. Use it as the done callback of a critical asyncio task."""
    if task.cancelled():
        return
    error = task.exception()
    if error is not None:
        _exit_after_failure(repr(task.get_coro()), error)


def _exit_after_failure(name: str, error: BaseException) -> NoReturn:
    """Log that the background task `name` failed with `error`, and exit at once so that the process is restarted.

    A graceful shutdown is skipped because it may depend on the failed task. The storage engines are crash-safe.
    """
    try:
        log.critical("critical background task %s failed; process %d exits", name, os.getpid(), exc_info=error)
        logstream.drain()
    finally:
        os._exit(FAILED)


def failures() -> list[str]:
    """Return one message for each background loop of this process that keeps failing, for the readiness check."""
    return [f"background task {name} keeps failing; see the log" for name in _crash_loops]
