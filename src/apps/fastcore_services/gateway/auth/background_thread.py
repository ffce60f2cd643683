"""A low-priority thread for CPU work that releases the GIL, such as signature verification.

On the gevent hub, verifying 500 new tokens per second blocked all other requests for 10% of the time.
"""

import contextlib
import os
import threading
from collections import deque
from collections.abc import Callable
from typing import Generic, TypeVar

import gevent
from gevent.monkey import get_original

from fastcore_services.common.runtime import background

Job = TypeVar("Job")
Result = TypeVar("Result")

NICE = 10  # Added to the worker's nice value, which gives the thread about 10% of a contended CPU.


class BackgroundThread(Generic[Job, Result]):
    """Processes jobs in order on a native thread, and delivers the results on the gevent hub.

    Args:
        process: Called on the thread with each job. It must not raise or use gevent.
        on_result: Called on the hub with each job and its result. It must not block.
    """

    def __init__(self, process: Callable[[Job], Result], on_result: Callable[[Job, Result], None]):
        self._process, self._on_result = process, on_result
        self._jobs = get_original("queue", "SimpleQueue")()
        self._results: deque[tuple[Job, Result]] = deque()
        self._wakeup = gevent.get_hub().loop.async_()
        self._wakeup.start(self._deliver)
        # Start a native thread with the unpatched low-level function. With gevent's monkey patches,
        # threading.Thread.start would wait forever for the thread to report that it has started.
        get_original("_thread", "start_new_thread")(background.run_critical, (self._run,))

    def submit(self, job: Job) -> None:
        """Queue `job` for the thread without blocking."""
        self._jobs.put((job,))

    def stop(self) -> None:
        """Tell the thread to exit once it has processed the queued jobs. Their results are discarded."""
        self._jobs.put(None)
        # Stop gevent's async watcher without closing it, because the background thread may still call its send().
        self._wakeup.stop()

    def _run(self) -> None:
        with contextlib.suppress(OSError):  # Some platforms have no per-thread priorities.
            os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), os.getpriority(os.PRIO_PROCESS, 0) + NICE)
        while (queued := self._jobs.get()) is not None:
            (job,) = queued
            self._results.append((job, self._process(job)))
            self._wakeup.send()

    def _deliver(self) -> None:
        while self._results:
            self._on_result(*self._results.popleft())
