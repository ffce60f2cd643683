"""The base class of the brokers that run an App's jobs inside its own process."""

import functools
import logging
import math
import weakref
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from fastcore_client._internal import django_commits, execution, sentry, streaming
from fastcore_client._internal.commits import after_commit_op
from fastcore_client._internal.operation import Operation
from fastcore_client._shared.requests import to_json
from fastcore_client.commands import Commands, JobStatus, from_json
from fastcore_client.context import Context
from fastcore_client.job import Job
from fastcore_client.outcome import Outcome
from fastcore_client.received_job import ReceivedJob
from fastcore_client.testing._threads import await_off_loop, call_off_loop
from fastcore_client.testing._time_limits import time_limit

if TYPE_CHECKING:
    from fastcore_client.app import App

log = logging.getLogger("fastcore.tasks")

R = TypeVar("R")


class _UncommittedId:
    """Shared by the uncommitted jobs that have the same id, of which only the first to commit is enqueued."""

    is_delivered = False


class LocalBroker(Commands):
    """Chooses the thread on which jobs run, and holds back the jobs of open transactions. Subclasses store the jobs."""

    def __init__(self, app: "App"):
        self._app = app
        self._is_closed = False
        self._uncommitted: weakref.WeakValueDictionary[str, _UncommittedId] = weakref.WeakValueDictionary()
        """The ids of the jobs that wait for a transaction to commit. A rollback drops the strong references."""
        django_commits.observe_atomic_blocks(self)

    def close(self) -> None:
        """Discard all jobs and free the broker's memory."""
        self._is_closed = True
        django_commits.stop_observing(self)

    def run_until_idle(self) -> int:
        """Run all due jobs, including those that they enqueue, and return how many ran."""
        return self._run_jobs_with(self._drain)

    async def arun_until_idle(self) -> int:
        """Run jobs like `run_until_idle`, without blocking the event loop. Async tasks run on the caller's loop."""
        return await await_off_loop(self._drain)

    def wait(self, jid: str, timeout: float = math.inf) -> JobStatus:
        """Run jobs until this one ends or `timeout` seconds have passed, and return its status.

        Raises:
            RuntimeError: No timeout was given, and the job cannot end.
        """
        return self._run_jobs_with(functools.partial(self._wait, jid, timeout))

    async def await_job(self, jid: str, timeout: float = math.inf) -> JobStatus:
        """Wait for a job like `wait`, without blocking the event loop."""
        return await await_off_loop(functools.partial(self._wait, jid, timeout))

    def push_with_op(self, connection: Any, jobs: Sequence[Job], schema: str | None) -> Operation[list[bool]]:
        """Enqueue jobs when the transaction of `connection` commits, and return whether each will be created."""
        created = []
        pending = []
        # All jobs are checked first, so that an invalid one raises before any id is reserved.
        duplicates = [self._is_duplicate(job) for job in jobs]
        for job, is_duplicate in zip(jobs, duplicates, strict=True):
            created.append(not is_duplicate and job.jid not in self._uncommitted)
            if not is_duplicate:
                pending.append((to_json(job), self._uncommitted.setdefault(job.jid, _UncommittedId())))

        def delivery() -> Operation[None]:
            """Enqueue the pending jobs, except those whose id another commit has already delivered."""
            undelivered_jobs = []
            for job_json, uncommitted in pending:
                if not uncommitted.is_delivered and not self._is_closed:
                    uncommitted.is_delivered = True
                    undelivered_jobs.append(from_json(job_json, type=Job))
                    self._uncommitted.pop(undelivered_jobs[-1].jid, None)
            # As with a real broker, the application has committed and cannot receive these errors.
            errors = yield from self.push_many_op(undelivered_jobs)
            for jid, error in errors.items():
                log.warning("job %s was not enqueued after the commit: %s", jid, error)

        yield from after_commit_op(connection, delivery)
        return created

    def _run_jobs_with(self, function: Callable[[], R]) -> R:
        """Call a function that runs jobs, on a thread that tasks may use: one without an event loop."""
        return call_off_loop(function)

    def _has_task(self, name: str) -> bool:
        try:
            self._app.tasks[name]
        except KeyError:
            return False
        return True

    def _attempt(self, job: ReceivedJob) -> tuple[Outcome, BaseException | None]:
        """Run a job, and return its outcome and the exception that it raised. KeyboardInterrupt propagates."""
        outcome, error = self._run_job(job)
        streaming.end_stream(outcome)
        return outcome, error

    def _run_job(self, job: ReceivedJob) -> tuple[Outcome, BaseException | None]:
        with Context(self._app, job) as context, sentry.job_scope(job), execution.attempt_span(self._app, job):
            try:
                with time_limit(job.reserve_for, execution.is_async(self._app, job)):
                    return execution.attempt(self._app, context), None
            except KeyboardInterrupt:
                raise
            except BaseException as error:
                return execution.fail(self._app, context, error), error

    def _is_duplicate(self, job: Job) -> bool:
        """Return whether the job's id is in use. Raises RejectedError if the job is invalid."""
        raise NotImplementedError

    def _drain(self) -> int:
        """Implement `run_until_idle`, on a thread without an event loop."""
        raise NotImplementedError

    def _wait(self, jid: str, timeout: float) -> JobStatus:
        """Implement `wait`, on a thread without an event loop."""
        raise NotImplementedError
