"""Threads whose failure terminates the process."""

import logging
import os
import signal
import threading
from collections.abc import Callable

from fastcore_client._internal import sentry

log = logging.getLogger("fastcore.tasks.worker")

FAULTS = ("SIGSEGV", "SIGBUS", "SIGFPE", "SIGILL", "SIGABRT")
TASK_SIGNALS = signal.valid_signals() - {getattr(signal, name, None) for name in FAULTS}
"""The signals that the worker's own threads leave to the threads of tasks, which may block them or wait for them."""


def critical_thread(work: Callable[[], None], name: str) -> threading.Thread:
    """Return an unstarted thread that exits the process if `work` raises, so that the supervisor replaces the child."""

    def run() -> None:
        # Block the signals that are meant for tasks, so that the kernel delivers them to another thread. Under gevent,
        # however, this is a greenlet on the main thread, where the tasks run too.
        is_main_thread = threading.get_native_id() == os.getpid()
        if not is_main_thread and hasattr(signal, "pthread_sigmask"):
            signal.pthread_sigmask(signal.SIG_BLOCK, TASK_SIGNALS)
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
