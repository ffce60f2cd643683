"""A child's in-flight jobs: those that it has fetched but not yet reported."""

import functools
import time
from collections.abc import Callable, Sequence

from fastcore_client._internal.durations import YEAR
from fastcore_client._internal.frameworks import Executor, TimeLimit
from fastcore_client._worker.job_table import CAPACITY, END, FREE, ISOLATED, OVERDUE, QUEUED, RUNNING, JobPipe, JobTable
from fastcore_client.context import RESERVE_SECONDS
from fastcore_client.errors import SoftTimeLimitError
from fastcore_client.received_job import ReceivedJob

LEASE_SECONDS_MIN = 60.0  # The broker's minimum lease duration, regardless of the job's timeout.
# Minimum seconds between a job's timeout and the expiry of its lease (its reservation on the broker). The supervisor
# extends the lease during this gap, so that the job is not requeued while the timed-out task cleans up.
LEASE_MARGIN = 2.0


class InFlightJobs:
    """Tracks a child process's fetched jobs in shared memory, and hands them to the pool that runs them.

    Args:
        pipe: Carries the table indexes of jobs that are ready to run.
        slots: Maximum number of jobs that run concurrently.
        idle: Called when the pool could run another job, but none is queued.
        executor: The App's executor, which has time limits of its own.
    """

    def __init__(
        self, table: JobTable, pipe: JobPipe, slots: int, idle: Callable[[], None], executor: Executor | None = None
    ):
        self.table = table
        self.pipe = pipe
        self.slots = slots
        self._idle = idle
        self._executor = executor
        self._timeout_errors: list[type[BaseException]] = [SoftTimeLimitError] * CAPACITY
        self.next = functools.partial(pipe.next, idle)
        """Blocks until a job is queued, claims it, and returns its index. Returns END at shutdown."""
        self.jobs: list[ReceivedJob | None] = [None] * CAPACITY
        self.on_prefetch: Callable[[], None] = lambda: None
        """Called when jobs have been queued for which no slot is free."""

    def enqueue(self, jobs: Sequence[ReceivedJob], start_timeout: float) -> None:
        """Queue fetched jobs for execution in this process.

        The supervisor returns any that have not started after `start_timeout` seconds to the broker.
        """
        table = self.table
        indexes = table.indexes(FREE, len(jobs))
        for index, job in zip(indexes, jobs, strict=True):
            self.jobs[index] = job
            table.write(index, job.jid, job.token or 0, job.jobtype)
        table.times[OVERDUE] = time.monotonic() + start_timeout
        queued, running, _ = self.counts()
        # This comes first, because a job that starts may keep the GIL from this thread.
        if queued + running > self.slots:
            self.on_prefetch()
        self.pipe.put(indexes)

    def hold(self, job: ReceivedJob) -> int:
        """Add a job that this process will not run to the job table, so that it can be reported. Return its index."""
        (index,) = self.table.indexes(FREE, 1)
        self.jobs[index] = job
        self.table.write(index, job.jid, job.token or 0, job.jobtype)
        return index

    def next_nowait(self) -> int | None:
        """Take the next queued job and return its table index, or the sentinel END at shutdown.

        Returns None if no job is queued. The caller should then wait for `pipe.fd` to become readable.
        """
        if taken := self.pipe.take(1):
            return taken[0]
        self._idle()  # This wakes the fetcher.
        return None

    def begin(self, index: int, now: float) -> ReceivedJob:
        """Mark a job as running, set its deadline, and return it. `now` is monotonic time."""
        job = self.jobs[index]
        assert job is not None
        timeout_seconds = job.reserve_for or RESERVE_SECONDS
        # The job must be interrupted LEASE_MARGIN before its lease ends. The lease is as long as the timeout, but at
        # least LEASE_SECONDS_MIN, so a short timeout has that margin already.
        if timeout_seconds >= LEASE_SECONDS_MIN - LEASE_MARGIN:
            timeout_seconds -= LEASE_MARGIN
        cleanup_seconds = job.custom.get("cleanup_for")
        if type(cleanup_seconds) is not int or not 0 < cleanup_seconds <= YEAR:
            cleanup_seconds = 0  # The worker's own cleanup timeout applies.
        if self._executor is not None:
            limit = self._executor.time_limit(job)
            if limit is None or limit.seconds > timeout_seconds:
                limit = TimeLimit(timeout_seconds, SoftTimeLimitError, cleanup_seconds)
            timeout_seconds, self._timeout_errors[index], cleanup_seconds = limit
        self.table.deadlines[index] = now + timeout_seconds
        self.table.cleanups[index] = cleanup_seconds
        self.table.states[index] = RUNNING
        return job

    def interruption(self, index: int) -> type[BaseException] | None:
        """Return the exception that is due in a running job, if any."""
        error = self.table.interruption(index)
        return self._timeout_errors[index] if error is SoftTimeLimitError else error

    @property
    def lent(self) -> int:
        return self.table.lent[0]

    def counts(self) -> tuple[int, int, int]:
        """Return the numbers of queued jobs or slots used elsewhere, running jobs and free table entries."""
        states = self.table.states.tobytes()
        return states.count(QUEUED) + states.count(ISOLATED) + self.lent, states.count(RUNNING), states.count(FREE)

    def jids(self) -> list[str]:
        """Return the ids of all jobs whose outcome the broker has not acknowledged."""
        states = self.table.states.tobytes()
        return [job.jid for state, job in zip(states, self.jobs, strict=True) if state != FREE and job is not None]

    def finish(self) -> None:
        """Make the pool's job runners exit once the queued jobs have run."""
        self.pipe.put([END] * self.slots)
