"""Threads whose failure terminates the process."""

import os
import threading
import traceback
from collections.abc import Callable

from fastcore import logstream


def critical_thread(work: Callable[[], None], name: str) -> threading.Thread:
    """Return an unstarted thread that exits the process if `work` raises, so that the supervisor replaces the child."""

    def run() -> None:
        try:
            work()
        except BaseException:
            traceback.print_exc()
            logstream.drain()
            os._exit(1)

    return threading.Thread(target=run, name=name, daemon=True)
