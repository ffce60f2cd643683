"""A slot runs one job at a time on its thread, and can raise an exception in that job."""

import ctypes
import threading
import time
from collections.abc import Callable

from fastcore_client._internal.execution import execute, fail
from fastcore_client._internal.forks import exit_process
from fastcore_client._worker.inflight import InFlightJobs
from fastcore_client._worker.job_table import END
from fastcore_client.app import App
from fastcore_client.context import Context
from fastcore_client.outcome import Outcome
from fastcore_client.received_job import ReceivedJob

OutcomeCallback = Callable[[int, Outcome, float], None]
"""Receives a job's table index, outcome and monotonic start time."""

is_fork = False
"""Whether this process was forked from one that runs jobs. It must exit instead of going on as a second worker."""


def fail_job(app: App, job: ReceivedJob, error: BaseException) -> Outcome:
    """Handle an exception that `execute` has let through, such as SystemExit."""
    if is_fork:
        exit_process(error)
    with Context(app, job) as context:
        return fail(app, context, error)


class Slot:
    def __init__(self, app: App, inflight: InFlightJobs, on_outcome: OutcomeCallback):
        self._app = app
        self._inflight = inflight
        self._on_outcome = on_outcome
        self._index = END
        self._interrupted = False
        """Whether the current job has been interrupted."""

    def run(self) -> None:
        inflight = self._inflight
        while (index := inflight.next()) != END:
            started = time.monotonic()
            outcome = self.run_job(index, inflight.begin(index, started))
            self._on_outcome(index, outcome, started)

    def run_job(self, index: int, job: ReceivedJob) -> Outcome:
        """Run a job and return its outcome. The job can be interrupted only while `_index` names its table entry."""
        try:
            try:
                self._index = index
                return execute(self._app, job)
            finally:
                self._disarm()
        except BaseException as error:  # Even SystemExit fails only the job, not the process.
            # Disarm again, because the interruption may have been raised inside the `finally` block
            # above before that block could disarm it.
            self._disarm()
            return fail_job(self._app, job, error)

    def _disarm(self) -> None:
        """Prevent an interruption after this point."""
        self._index = END
        self._interrupted = False

    def _take_interruption(self) -> type[BaseException] | None:
        """Return the exception that is to be raised in the current job, but only once per job."""
        index = self._index
        if self._interrupted or index == END:  # Here, END means that no job is running.
            return None
        error = self._inflight.interruption(index)
        self._interrupted = error is not None
        return error


class ThreadSlot(Slot):
    def __init__(self, app: App, inflight: InFlightJobs, on_outcome: OutcomeCallback):
        super().__init__(app, inflight, on_outcome)
        self._mutex = threading.RLock()  # Reentrant, because signal handlers can nest.
        self._thread_id = 0

    def run_job(self, index: int, job: ReceivedJob) -> Outcome:
        self._thread_id = threading.get_ident()
        return super().run_job(index, job)

    def interrupt(self) -> None:
        """Raise the exception that is due in the thread's job, if any. This cannot interrupt a blocking C call."""
        with self._mutex:
            if error := self._take_interruption():
                self._raise(error)

    def _disarm(self) -> None:
        with self._mutex:
            if self._interrupted:
                self._raise(None)
            super()._disarm()

    def _raise(self, error: type[BaseException] | None) -> None:
        """Set the thread's pending asynchronous exception. None clears it."""
        thread = ctypes.c_ulong(self._thread_id)
        ctypes.pythonapi.PyThreadState_SetAsyncExc(thread, ctypes.py_object(error) if error else None)
