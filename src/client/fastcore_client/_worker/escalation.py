"""Decides when a running job is notified, interrupted and killed: at its time limit, cancellation or a shutdown."""

import enum
import logging
import math
from collections.abc import Collection, Iterator

from fastcore_client._worker.job_table import RUNNING, Entry, JobTable
from fastcore_client.errors import JobCancelled, SoftTimeLimitError, WorkerShutdown

log = logging.getLogger("fastcore.tasks.worker")

NOTICE_SECONDS = 2.0  # Time for a cancelled job to end by itself.
STACK_SECONDS = 0.2  # Time for a process to dump its stacks before it is killed.
SHUTDOWN_CLEANUP_SECONDS = (
    5.0  # Jobs are interrupted this long before the grace period ends, but not before its middle.
)
HURRIED_CLEANUP_SECONDS = 1.0  # Time for jobs to clean up after a second stop signal.


class Step(enum.Enum):
    NOTIFY = enum.auto()
    """Set `current().cancelled`."""
    RAISE = enum.auto()
    """Raise the exception that the job table names in the job."""
    DUMP_STACKS = enum.auto()
    KILL = enum.auto()


class Shutdown:
    """The monotonic times at which a shutdown interrupts the remaining jobs, and at which it kills them."""

    def __init__(self) -> None:
        self.raise_at = math.inf
        self.kill_at = math.inf

    @property
    def has_begun(self) -> bool:
        return self.kill_at < math.inf

    def request(self, now: float, grace: float, cause: str) -> None:
        """Begin the shutdown, with `grace` seconds until the kill. If it has begun already, skip the wait."""
        if self.has_begun:
            self.raise_at = now
            self.kill_at = min(self.kill_at, now + HURRIED_CLEANUP_SECONDS)
            return
        # The end of the grace period, at most half of it, is left for the interrupted jobs to clean up.
        wait = grace - min(SHUTDOWN_CLEANUP_SECONDS, grace / 2)
        self.raise_at = now + wait
        self.kill_at = now + grace
        log.info("%s: shutting down; running jobs have %g s to finish, and a second signal ends them", cause, wait)


class Escalation:
    """Watches the jobs of one process. `cleanup` is the time from the exception to the kill, in seconds."""

    def __init__(self, table: JobTable, cleanup: float, shutdown: Shutdown):
        self._table = table
        self._cleanup = cleanup
        self._shutdown = shutdown
        self._cancelled: Collection[str] = ()
        self._plans: dict[tuple[int, float], tuple[type[BaseException], list[tuple[float, Step]]]] = {}
        """The exception and the remaining steps of each job that is being ended, by its index and deadline."""

    def poll(self, now: float, cancelled: Collection[str]) -> Iterator[tuple[Step, Entry, type[BaseException]]]:
        """Yield the steps that are due at monotonic time `now`. `cancelled` is the last heartbeat's list of jobs."""
        # Each list is used once, because a new job may reuse the id of a cancelled one.
        is_repeated = cancelled is self._cancelled
        self._cancelled = cancelled
        if is_repeated:
            cancelled = ()
        table = self._table
        # The plans are rebuilt from the running jobs, which drops those of the jobs that have ended.
        previous_plans = self._plans
        self._plans = {}
        for index in table.indexes(RUNNING):
            deadline = table.deadlines[index]
            if (index, deadline) in previous_plans:
                error, steps = previous_plans[index, deadline]
            elif now >= deadline:
                error = SoftTimeLimitError
                steps = self._steps_from(now, self.cleanup(index, SoftTimeLimitError))
            elif now >= self._shutdown.raise_at:
                # The whole worker is killed at `kill_at`.
                error = WorkerShutdown
                steps = [(now, Step.RAISE)]
            elif cancelled and table.read(index).jid in cancelled:
                raise_at = min(now + NOTICE_SECONDS, deadline, self._shutdown.raise_at)
                error = JobCancelled
                steps = [(now, Step.NOTIFY), *self._steps_from(raise_at, self._cleanup)]
            else:
                continue
            self._plans[index, deadline] = error, steps
            if not steps:
                continue
            due_at, step = steps[0]
            if now < due_at:
                continue
            del steps[0]
            job = table.read(index)
            if step is Step.RAISE:
                table.interrupt(index, deadline, error)
                if error is not SoftTimeLimitError:  # That is logged as the job's failure.
                    extra = {"fields": {"job_id": job.jid}}
                    log.info("%s %s is interrupted with %s", job.jobtype, job.jid, error.__name__, extra=extra)
            yield step, job, error

    def cleanup(self, index: int, error: type[BaseException]) -> float:
        """Return the seconds from raising `error` in a job to the kill. A job may choose them for its time limit."""
        if error is SoftTimeLimitError:
            return self._table.cleanups[index] or self._cleanup
        return self._cleanup

    def _steps_from(self, raise_at: float, cleanup: float) -> list[tuple[float, Step]]:
        end = raise_at + cleanup
        return [(raise_at, Step.RAISE), (end, Step.DUMP_STACKS), (end + STACK_SECONDS, Step.KILL)]
