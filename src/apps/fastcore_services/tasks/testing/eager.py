"""Eager mode: an in-process broker that runs jobs before the call that enqueued them returns. See `App.eager`."""

import functools
import heapq
import itertools
import math
import os
import time
from collections import deque
from collections.abc import Callable
from contextvars import ContextVar

import msgspec

from fastcore_client import App, JobFailedError, RejectedError, Retry
from fastcore_client._internal.execution import outcome_from_error
from fastcore_client.outcome import Failed, Outcome
from fastcore_client.received_job import ReceivedJob
from fastcore_client.testing._threads import await_off_loop, call_off_loop
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.timestamps import now_ms
from fastcore_services.tasks.store.interface import StoreRules
from fastcore_services.tasks.testing.in_process import InProcessBroker, to_received

# Limits that end loops. They apply to one line of descent: a job, its later attempts, and the jobs that it enqueues.
DELAYS_MAX, GENERATIONS_MAX = 100, 10_000
# Limits on memory use, for development servers that stay in eager mode.
HISTORY_JOBS_MAX, HISTORY_BYTES_MAX = 10_000, 32 << 20
RULES = StoreRules(jobs_max=1_000_000, dead_days=1)
# Commands that never make a job runnable, or that only the broker's own worker sends.
PASSIVE_COMMANDS = ("TRACK", "FETCHB", "REPORT", "INFO")


class _Run:
    """One call by the application, such as `enqueue`, and the jobs that it runs."""

    def __init__(self, broker: "InlineBroker"):
        self.broker = broker
        self.has_ended = False
        self.error: BaseException | None = None
        self.leased: deque[ReceivedJob] = deque()
        """Jobs that were set aside for this run, so that a run in another thread does not take them."""


_current_run: ContextVar[_Run | None] = ContextVar("fastcore_client.eager.run", default=None)
_lineage: ContextVar[tuple[int, int]] = ContextVar("fastcore_client.eager.lineage", default=(0, 0))
"""The numbers of generations and of skipped delays that have led to the running job."""


class InlineBroker(InProcessBroker):
    """The broker of eager mode. It keeps real time, and skips waits by making jobs due instead of advancing a clock.

    Advancing a clock would expire the results, uniqueness locks and deadlines of unrelated jobs.
    """

    def __init__(self, app: App, run: bool, raises: bool):
        self._runs_jobs, self._raises = run, raises
        super().__init__(app, now_ms, RULES)

    def _open(self) -> None:
        self.jobs: list[ReceivedJob] = []
        """The most recently enqueued jobs, in order."""
        self._sizes: deque[int] = deque()
        self._history_bytes = 0
        self._lineages: dict[str, tuple[int, int]] = {}
        """The value of `_lineage` for each waiting job."""
        self._delayed: list[tuple[int, int, str]] = []
        """A heap of the delayed jobs: start time, sequence number and id."""
        self._sequence = itertools.count()
        self._reporting = ""
        """The id of the job whose outcome is being reported."""
        self._owner: _Run | None = None
        """The run that enqueued the jobs that are waiting in the store."""
        super()._open()
        self._store.runs_schedules = False

    def _on_waiting(self, job: Job) -> None:
        super()._on_waiting(job)
        if self._delayed and self._delayed[0][2] == job.jid and job.run_at <= self._now():
            return  # Its delay is being skipped.
        is_repeat, is_delayed = job.jid == self._reporting, job.run_at > self._now()
        generations, delays = _lineage.get()
        self._lineages[job.jid] = generations + 1, delays + (is_repeat or is_delayed)
        if is_delayed:
            heapq.heappush(self._delayed, (job.run_at, next(self._sequence), job.jid))
        if not is_repeat:
            self._record(job)

    def _record(self, job: Job) -> None:
        self.jobs.append(to_received(job))
        self._sizes.append(len(job.members) + len(job.custom))
        self._history_bytes += self._sizes[-1]
        while len(self._sizes) > HISTORY_JOBS_MAX or self._history_bytes > HISTORY_BYTES_MAX:
            self._history_bytes -= self._sizes.popleft()
            del self.jobs[: max(0, len(self.jobs) - len(self._sizes))]  # The application may have cleared the list.

    # --- protocol commands ---

    def call(self, command: str, argument: bytes = b"") -> bytes | None:
        """Execute a protocol command, run the jobs that it enqueues, and return the broker's reply."""
        if self._starts_run(command):
            return call_off_loop(functools.partial(self._execute_and_run, command, argument))
        with self._mutex:
            if command not in PASSIVE_COMMANDS:
                self._take_over()
            return self._execute(command, argument)

    async def acall(self, command: str, argument: bytes = b"") -> bytes | None:
        """Execute a command like `call`, without blocking the event loop."""
        if self._starts_run(command):
            return await await_off_loop(functools.partial(self._execute_and_run, command, argument))
        return self.call(command, argument)

    def _starts_run(self, command: str) -> bool:
        if self._pid != os.getpid():  # A store cannot be used after a fork.
            self._open()
        return self._runs_jobs and command not in PASSIVE_COMMANDS and self._run() is None

    def _execute_and_run(self, command: str, argument: bytes) -> bytes | None:
        replies = []
        self._in_run(lambda: replies.append(self.call(command, argument)))
        return replies[0]

    # --- running jobs ---

    def _run(self) -> _Run | None:
        run = _current_run.get()
        return run if run is not None and run.broker is self and not run.has_ended else None

    def _drain(self) -> int:
        return super()._drain() if self._run() is not None else self._in_run(lambda: None)

    def _in_run(self, start: Callable[[], None]) -> int:
        """Call `start`, run jobs until none is left, and then raise the first error. Return how many jobs ran."""
        run = _Run(self)
        token = _current_run.set(run)
        try:
            with self._mutex:
                self._store.tick(self._now())
            start()
            count = super()._drain()
        finally:
            run.has_ended = True
            _current_run.reset(token)
        if isinstance(run.error, RejectedError):
            # The caller would take it for the rejection of its own job, and might ignore it or send the job again.
            raise JobFailedError("dead", type(run.error).__name__, str(run.error), []) from run.error
        if run.error is not None:
            raise run.error
        return count

    def _take_over(self) -> None:
        """Set the waiting jobs aside for the run that enqueued them, if that is another thread's."""
        previous, self._owner = self._owner, self._run()
        if previous is not None and previous is not self._owner and not previous.has_ended:
            previous.leased.extend(iter(self._lease, None))

    def _next_job(self) -> ReceivedJob | None:
        run = self._run()
        assert run is not None
        with self._mutex:
            self._take_over()
            return run.leased.popleft() if run.leased else self._lease()

    def _lease(self) -> ReceivedJob | None:
        """Lease a job. Delayed jobs run after the others, in the order of their start times."""
        if (job := super()._next_job()) is None:
            self._store.reset_rate_limits(self._now())
            job = super()._next_job()
        while job is None and self._delayed:
            if (stored := self._store.job(self._delayed[0][2])) is not None and not stored.died:
                self._store.requeue(stored.jid, self._now())
            heapq.heappop(self._delayed)
            job = super()._next_job()
        if job is None and not self._busy:
            self._lineages.clear()  # Those of cancelled and expired jobs are left.
        return job

    def _process(self, job: ReceivedJob) -> None:
        generations, delays = self._lineages.pop(job.jid, (0, 0))
        _lineage.set((generations, delays))
        if generations <= GENERATIONS_MAX and delays < DELAYS_MAX:
            super()._process(job)
            return
        error = RuntimeError(
            f"giving up on task {job.jobtype}: eager mode allows {DELAYS_MAX} retries, snoozes or delayed jobs in a "
            f"row, and {GENERATIONS_MAX} jobs that each enqueue the next; use the test broker's simulated clock instead"
        )
        self._finish(job, _as_final(outcome_from_error(job, error)), error)

    def _finish(self, job: ReceivedJob, outcome: Outcome, error: BaseException | None) -> None:
        raises = self._raises and error is not None and isinstance(outcome, Failed)
        if raises and job.retry is None and "backoff" not in job.custom and not isinstance(error, Retry):
            outcome = _as_final(outcome)  # A bug would otherwise be repeated 25 times before the test sees it.
        with self._mutex:
            self._take_over()
            self._reporting = job.jid
            try:
                super()._finish(job, outcome, error)
            finally:
                self._reporting = ""
            stored = self._store.job(job.jid)
        run = self._run()
        if raises and run is not None and run.error is None and stored is not None and stored.died:
            run.error = error

    def _run_until(self, has_ended: Callable[[], bool], timeout: float) -> None:
        deadline = time.monotonic() + timeout
        while True:
            if self._runs_jobs or self._run() is not None:
                self._drain()
            with self._mutex:
                if has_ended():
                    return
                if not self._wait_for_other_threads(max(0, deadline - time.monotonic())):
                    if timeout != math.inf:
                        self._mutex.wait(max(0, deadline - time.monotonic()))
                    return


def _as_final(outcome: Outcome) -> Outcome:
    return msgspec.structs.replace(outcome, final=True)
