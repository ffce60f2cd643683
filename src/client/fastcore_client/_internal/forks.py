"""Ends the processes that application code forks, which would otherwise go on as a second worker."""

import os
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

WORKER_VARIABLE = "FASTCORE_IN_WORKER"
"""Is set in a worker's processes, and so in those that its tasks start."""


def after_fork(function: Callable[[], None]) -> None:
    """Call `function` in each forked child, on the systems that can fork."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=function)


def is_greenlet_exit(error: BaseException | None) -> bool:
    """Return whether `error` is the exception that kills a greenlet, without importing the optional library."""
    return isinstance(error, getattr(sys.modules.get("greenlet"), "GreenletExit", ()))


def exit_process(error: BaseException | None) -> NoReturn:
    """Exit as the interpreter does when a program returns or raises `error`, without running the worker's clean-up."""
    status = 0 if error is None else 1
    try:
        if not isinstance(error, SystemExit):
            if error is not None:
                traceback.print_exception(error)
        elif isinstance(error.code, int | None):
            status = (error.code or 0) & 0xFF  # An exit status has only eight bits.
        else:  # As in `sys.exit("message")`.
            print(error.code, file=sys.stderr)
        for stream in (sys.stdout, sys.stderr):
            with suppress(Exception):
                stream.flush()
    finally:
        os._exit(status)


class ForkBoundary:
    """A context manager that makes a process that is forked inside its block exit when it leaves the block."""

    def __enter__(self) -> None:
        self._pid = os.getpid()

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        # A process that was forked elsewhere raises these two when it collects the coroutine or greenlet of the block.
        if os.getpid() != self._pid and not isinstance(error, GeneratorExit) and not is_greenlet_exit(error):
            exit_process(error)
