"""A child's in-flight jobs: those that it has fetched but not yet reported."""

import os
import time
from collections.abc import Callable, Sequence

from fastcore_client._worker.job_table import CAPACITY, END, FREE, ISOLATED, OVERDUE, QUEUED, RUNNING, JobPipe, JobTable
from fastcore_client.context import RESERVE_SECONDS
from fastcore_client.received_job import ReceivedJob

LEASE_SECONDS_MIN = 60.0  # The broker's minimum lease duration, regardless of the job's timeout.
# Minimum seconds between a job's timeout and the expiry of its lease (its reservation on the broker). The supervisor
# extends the lease during this gap, so that the job is not requeued while the timed-out task cleans up.
LEASE_MARGIN = 2.0


class InFlightJobs:
    """Tracks a child process's fetched jobs in shared memory, and hands them to the pool that runs them.

    Args:
        memory: File descriptor of the shared memory that holds the `JobTable`.
        pipe: Read and write ends of the pipe that carries the table indexes of jobs that are ready to run.
        slots: Maximum number of jobs that run concurrently.
        idle: Called when the pool could run another job, but none is queued.
    """

    def __init__(self, memory: int, pipe: tuple[int, int], slots: int, idle: Callable[[], None]):
        self.table, self.pipe, self.slots = JobTable(memory), JobPipe(*pipe), slots
        self._blocking, self._idle = pipe[0], idle
        self.jobs: list[ReceivedJob | None] = [None] * CAPACITY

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
        self.pipe.put(indexes)

    def hold(self, job: ReceivedJob) -> int:
        """Add a job that this process will not run to the job table, so that it can be reported. Return its index."""
        (index,) = self.table.indexes(FREE, 1)
        self.jobs[index] = job
        self.table.write(index, job.jid, job.token or 0, job.jobtype)
        return index

    def next(self) -> int:
        """Block until a job is queued, claim it, and return its index. Return END at shutdown."""
        try:
            data = os.read(self.pipe.fd, 2)
        except BlockingIOError:
            self._idle()
            data = os.read(self._blocking, 2)
        return int.from_bytes(data, "little")

    def next_nowait(self) -> int | None:
        """Take the next queued job and return its table index, or the sentinel END at shutdown.

        Returns None if no job is queued. The caller should then wait for `pipe.fd` to become readable.
        """
        if taken := self.pipe.take(1):
            return taken[0]
        self._idle()
        return None

    def begin(self, index: int, now: float) -> ReceivedJob:
        """Mark a job as running, set its deadline, and return it. `now` is monotonic time."""
        job = self.jobs[index]
        assert job is not None
        seconds = job.reserve_for or RESERVE_SECONDS
        self.table.deadlines[index] = now + (
            seconds if seconds < LEASE_SECONDS_MIN - LEASE_MARGIN else seconds - LEASE_MARGIN
        )
        self.table.states[index] = RUNNING
        return job

    def has_timed_out(self, index: int) -> bool:
        """Return whether the job at `index` is running and has passed its deadline."""
        return self.table.states[index] == RUNNING and self.table.deadlines[index] <= time.monotonic()

    def counts(self) -> tuple[int, int, int]:
        """Return the numbers of queued or isolated jobs, running jobs and free table entries."""
        states = self.table.states.tobytes()
        return states.count(QUEUED) + states.count(ISOLATED), states.count(RUNNING), states.count(FREE)

    def jids(self) -> list[str]:
        """Return the ids of all jobs whose outcome the broker has not acknowledged."""
        states = self.table.states.tobytes()
        return [job.jid for state, job in zip(states, self.jobs, strict=True) if state != FREE and job is not None]

    def finish(self) -> None:
        """Make the pool's job runners exit once the queued jobs have run."""
        self.pipe.put([END] * self.slots)
