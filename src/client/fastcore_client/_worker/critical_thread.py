"""Threads whose failure terminates the process."""

import logging
import os
import threading
from collections.abc import Callable

from fastcore_client._internal import sentry
from fastcore_client._internal.thread_signals import leave_signals_to_other_threads

log = logging.getLogger("fastcore.tasks.worker")


def critical_thread(work: Callable[[], None], name: str) -> threading.Thread:
    """Return an unstarted thread that exits the process if `work` raises, so that the supervisor replaces the child."""

    def run() -> None:
        leave_signals_to_other_threads()
        try:
            work()
        except BaseException as error:
            try:
                sentry.capture(error)
                log.critical("the worker process is exiting, because its %s thread has failed", name, exc_info=error)
                sentry.flush()
            finally:
                os._exit(1)

    return threading.Thread(target=run, name=name, daemon=True)
