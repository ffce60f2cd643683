"""Pools that run jobs on the main thread or on several threads. Each thread is a slot that runs one job at a time."""

import ctypes
import signal
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

from fastcore_client._internal.execution import execute, fail
from fastcore_client._worker.inflight import InFlightJobs
from fastcore_client._worker.job_table import END
from fastcore_client._worker.messages import TIMEOUT_SIGNAL
from fastcore_client._worker.signals import exit_if_fork
from fastcore_client.app import App
from fastcore_client.context import Context
from fastcore_client.errors import SoftTimeLimitError
from fastcore_client.outcome import Outcome
from fastcore_client.received_job import ReceivedJob

SIGNAL_CHECK_SECONDS = 0.2

OutcomeCallback = Callable[[int, Outcome, float], None]
"""Receives a job's table index, outcome and run time in seconds."""


class Pool(ABC):
    def __init__(self, app: App, inflight: InFlightJobs, on_outcome: OutcomeCallback):
        self._app, self._inflight, self._on_outcome = app, inflight, on_outcome

    @staticmethod
    def prepare_process() -> AbstractContextManager[object]:
        """Return a context manager that encloses the start hooks, `run` and the stop hooks."""
        return nullcontext()

    @staticmethod  # noqa: B027
    def after_fork() -> None:
        """Keep a process that a task has forked from running the pool's other jobs."""

    @abstractmethod
    def run(self) -> None:
        """Run jobs until shutdown. Call it on the main thread, where TIMEOUT_SIGNAL interrupts jobs that have timed
        out.
        """


def fail_job(app: App, job: ReceivedJob, error: BaseException) -> Outcome:
    """Handle an exception that `execute` has let through, such as SystemExit."""
    exit_if_fork(error)
    with Context(app, job) as context:
        return fail(app, context, error)


class Slot:
    def __init__(self, app: App, inflight: InFlightJobs, on_outcome: OutcomeCallback):
        self._app, self._inflight, self._on_outcome = app, inflight, on_outcome
        self._index = END
        self._interrupted = False
        """Whether SoftTimeLimitError has been raised in the current job."""

    def run(self) -> None:
        inflight = self._inflight
        while (index := inflight.next()) != END:
            started = time.monotonic()
            outcome = self.run_job(index, inflight.begin(index, started))
            self._on_outcome(index, outcome, time.monotonic() - started)

    def run_job(self, index: int, job: ReceivedJob) -> Outcome:
        try:
            try:
                self._index = index
                return execute(self._app, job)
            finally:
                self._disarm_timeout()
        except BaseException as error:  # Even SystemExit fails only the job, not the process.
            # Disarm the timeout again, because SoftTimeLimitError may have been raised inside the `finally` block
            # above before that block could disarm it.
            self._disarm_timeout()
            return fail_job(self._app, job, error)

    def _disarm_timeout(self) -> None:
        """Prevent SoftTimeLimitError from being raised after this point."""
        self._index = END
        self._interrupted = False

    def _should_interrupt(self) -> bool:
        """Return True if the current job has timed out, but only once per job."""
        if self._interrupted or self._index == END or not self._inflight.has_timed_out(self._index):
            return False
        self._interrupted = True
        return True


class MainThreadPool(Slot, Pool):
    """Runs jobs on the main thread, where a signal can also interrupt system calls and regular expression matching."""

    def run(self) -> None:
        signal.signal(TIMEOUT_SIGNAL, self._interrupt)
        super().run()

    def _interrupt(self, *_: object) -> None:
        if self._should_interrupt():
            raise SoftTimeLimitError


class ThreadSlot(Slot):
    def __init__(self, app: App, inflight: InFlightJobs, on_outcome: OutcomeCallback):
        super().__init__(app, inflight, on_outcome)
        self._mutex = threading.RLock()  # Reentrant, because signal handlers can nest.
        self._thread_id = 0

    def run_job(self, index: int, job: ReceivedJob) -> Outcome:
        self._thread_id = threading.get_ident()
        return super().run_job(index, job)

    def interrupt(self) -> None:
        """Raise SoftTimeLimitError in the thread if its job has timed out. This cannot interrupt a blocking C call."""
        with self._mutex:
            if self._should_interrupt():
                self._raise(SoftTimeLimitError)

    def _disarm_timeout(self) -> None:
        with self._mutex:
            if self._interrupted:
                self._raise(None)
            super()._disarm_timeout()

    def _raise(self, error: type[BaseException] | None) -> None:
        """Set the thread's pending asynchronous exception. None clears it."""
        thread = ctypes.c_ulong(self._thread_id)
        ctypes.pythonapi.PyThreadState_SetAsyncExc(thread, ctypes.py_object(error) if error else None)


class ThreadPool(Pool):
    def __init__(self, app: App, inflight: InFlightJobs, on_outcome: OutcomeCallback):
        self._slots = [ThreadSlot(app, inflight, on_outcome) for _ in range(inflight.slots)]

    def run(self) -> None:
        signal.signal(TIMEOUT_SIGNAL, self._interrupt)
        threads = [threading.Thread(target=slot.run, name="slot") for slot in self._slots]
        for thread in threads:
            thread.start()
        for thread in threads:
            # Python does not handle a signal that arrives just before the wait begins until the wait has ended.
            while thread.is_alive():
                thread.join(SIGNAL_CHECK_SECONDS)

    def _interrupt(self, *_: object) -> None:
        for slot in self._slots:
            slot.interrupt()
