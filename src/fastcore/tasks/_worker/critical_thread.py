"""Threads without which a process is of no use."""

import os
import threading
import traceback
from collections.abc import Callable

from fastcore import logstream


def vital(work: Callable[[], None], name: str) -> threading.Thread:
    """Not started yet. When `work` raises, the process ends, and its supervisor starts another: better than one that
    lives and does nothing."""

    def run() -> None:
        try:
            work()
        except BaseException:
            traceback.print_exc()
            logstream.drain()
            os._exit(1)

    return threading.Thread(target=run, name=name, daemon=True)
