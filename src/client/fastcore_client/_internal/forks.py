"""Ends the processes that application code forks, which would otherwise go on as a second worker."""

import os
import sys
import traceback
from contextlib import suppress
from typing import NoReturn

from greenlet import GreenletExit


def exit_process(error: BaseException | None) -> NoReturn:
    """Exit as the interpreter does when a program returns or raises `error`, without running the worker's clean-up."""
    status = int(error is not None)
    try:
        if not isinstance(error, SystemExit):
            if error is not None:
                traceback.print_exception(error)
        elif isinstance(error.code, int | None):
            status = (error.code or 0) & 0xFF
        else:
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
        if os.getpid() != self._pid and not isinstance(error, GeneratorExit | GreenletExit):
            exit_process(error)
