"""Handles for querying the state, progress and result of enqueued jobs."""

import contextlib
import math
from collections import deque
from itertools import takewhile
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar
from uuid import UUID

from fastcore_client._internal.durations import Duration, to_seconds
from fastcore_client._internal.operation import Operation, arun, run
from fastcore_client.commands import JobStatus
from fastcore_client.errors import JobFailedError, TooLargeError

if TYPE_CHECKING:
    from fastcore_client.app import App
    from fastcore_client.task import Task

R = TypeVar("R")
T = TypeVar("T")

# Minimum seconds that the broker has for the first status of a job, so that `get(timeout=0)` can return a result.
FIRST_STATUS_SECONDS = 1.0
LAST_STATUS_SECONDS = 0.25  # Seconds that the broker has for the status that is requested when the timeout expires.
LOOKUP_JOBS = 200  # Maximum number of jobs in one bulk status request.


class Progress(NamedTuple):
    """The progress that a task last reported with `Context.progress`."""

    percent: int
    desc: str


class Handle(Generic[R]):
    """A reference to an enqueued job. `Task.enqueue` returns one, and `Task.handle(id)` creates one in any process."""

    __slots__ = ("_task", "created", "id")

    def __init__(self, task: "Task[..., R]", id: str | UUID, created: bool | None = None):
        self._task = task
        self.id = str(id)
        self.created = created
        """True if enqueuing created a new job, and False if the job was a duplicate of an existing one.

        None if this handle was obtained by id with `Task.handle`.
        """

    def __repr__(self) -> str:
        return f"<{self._subject}>"

    @property
    def state(self) -> str:
        """The job's current state, as reported by the broker.

        - "pending": Waiting for an earlier workflow step, or enqueued through SQL and not yet imported by the broker.
        - "scheduled", "enqueued", "working": Waiting for its start time, waiting for a worker, or running.
        - "failed": The last attempt failed, and the job will be retried.
        - "success", "dead", "cancelled": The job has ended. A dead job has failed permanently.
        - "unknown": The job never existed, or it has ended and its status is not kept.
        """
        return self._state_name(run(self._status_op()))

    async def astate(self) -> str:
        """Return the job's `state` without blocking the event loop."""
        return self._state_name(await arun(self._status_op()))

    @property
    def progress(self) -> Progress:
        """The job's most recently reported progress."""
        return _progress(run(self._status_op()))

    async def aprogress(self) -> Progress:
        """Return the job's `progress` without blocking the event loop."""
        return _progress(await arun(self._status_op()))

    def get(self, timeout: Duration | None = None) -> R:
        """Wait for the job to succeed and return its result.

        Args:
            timeout: Maximum time to wait, in seconds or as a timedelta. None waits indefinitely. However short the
                timeout is, the broker has one second to report whether the job has already ended.

        Raises:
            JobFailedError: The job failed permanently, was cancelled, or is unknown to the broker.
            TimeoutError: The job did not end, or no broker responded, within `timeout`.
            UnavailableError: No broker responded within the App's timeout, which expired first.
            ValueError: The task does not store its results, because its `track` option is off and the job is
                not part of a workflow.
        """
        return run(self._get_op(self._deadline(timeout)))

    async def aget(self, timeout: Duration | None = None) -> R:
        """Wait for the job's result like `get`, without blocking the event loop."""
        return await arun(self._get_op(self._deadline(timeout)))

    def cancel(self) -> str:
        """Cancel the job.

        Returns:
            "cancelled" if the job was waiting and will not run, "unknown" if it is dead or no longer exists, or "told"
            if it is running. A running task soon sees `current().cancelled`, and ends as "cancelled" even if it
            returns normally.
        """
        return run(self._cancel_op())

    async def acancel(self) -> str:
        """Cancel the job like `cancel`, without blocking the event loop."""
        return await arun(self._cancel_op())

    def _cancel_op(self) -> Operation[str]:
        self._require_committed("cancel")
        return (yield from self._app.broker.cancel_op(self.id))[self.id]

    def _status_op(self) -> Operation[JobStatus]:
        if self._app.uncommitted_job(self.id) is not None:
            return JobStatus("pending")
        return (yield from self._app.broker.track_op(self.id))

    def _require_committed(self, action: str) -> None:
        if self._app.uncommitted_job(self.id) is not None:
            raise RuntimeError(
                f"cannot {action} {self._subject} inside the transaction that enqueues it; do so "
                "after the commit, or enqueue the job with enqueue_mode('immediate')"
            )

    def _deadline(self, timeout: Duration | None) -> float:
        """Return the time on `App.timer` at which `timeout` seconds have passed, or infinity for None."""
        if timeout is None or timeout == math.inf:
            return math.inf
        return self._app.timer() + to_seconds(timeout, "timeout")

    def _first_request_op(self, deadline: float, request: Operation[T]) -> Operation[T]:
        try:
            seconds = max(deadline - self._app.timer(), FIRST_STATUS_SECONDS)
            return (yield from self._app.broker.within_op(seconds, request))
        except TimeoutError as error:
            raise TimeoutError(f"timed out waiting for the result of {self._subject}: no broker responded") from error

    def _get_op(self, deadline: float, status: JobStatus | None = None) -> Operation[R]:
        """Wait until `deadline`, a time on `App.timer`, for the job's result. Raises the errors of `get`.

        `status` is from an earlier lookup, if there was one. It is used only if it is a success, which cannot change.
        """
        self._require_committed("wait for")
        app = self._app
        if status is None or status.state != "success":
            status = yield from self._first_request_op(deadline, self._status_op())
        self._check_tracked(status)
        while not status.is_final:
            remaining = deadline - app.timer()
            if remaining <= 0:
                state = self._state_name(status)
                raise TimeoutError(f"timed out waiting for the result: {self._subject} is still {state}")
            wait_operation = self._wait_op(remaining)
            try:
                status = yield from app.broker.within_op(remaining + LAST_STATUS_SECONDS, wait_operation)
            except TimeoutError:
                # After the deadline, the next round raises a more informative error. Before it, the error is not this
                # timeout: in eager mode, the task itself may have raised it.
                if app.timer() < deadline:
                    raise
        if status.state == "success":
            result: R = self._decode(status.result)
            return result
        raise _failure_error(self._subject, status)

    # --- overridden by WorkflowHandle ---

    @property
    def _app(self) -> "App":
        return self._task.app

    @property
    def _subject(self) -> str:
        return f"job {self.id} of {self._task.name}"

    def _state_name(self, status: JobStatus) -> str:
        return status.state

    def _wait_op(self, seconds: float) -> Operation[JobStatus]:
        return self._app.broker.wait_op(self.id, seconds)

    def _check_tracked(self, status: JobStatus) -> None:
        """Raise ValueError if the job's result is not stored, because there would be nothing to wait for."""
        if not self._task.job_options.track and status.workflow is None:
            raise ValueError(
                f"results of {self._task.name} are not stored; the task must have track=True or track=<seconds>"
            )

    def _decode(self, result: Any) -> Any:
        return self._task.signature.decode_result(result, self._task.job_options.strict)


class Handles(list[Handle[R]]):
    """The handles of jobs that were enqueued together."""

    def get(self, timeout: Duration | None = None) -> list[R]:
        """Wait for all jobs like `Handle.get`, and return their results in order. `timeout` is the total for all
        jobs.
        """
        return run(self._get_op(timeout))

    async def aget(self, timeout: Duration | None = None) -> list[R]:
        """Wait for all jobs like `get`, without blocking the event loop."""
        return await arun(self._get_op(timeout))

    def _get_op(self, timeout: Duration | None) -> Operation[list[R]]:
        """Wait for each job in turn. The statuses are fetched in bulk, so that a finished job needs no request."""
        deadlines = [handle._deadline(timeout) for handle in self]
        results: list[R] = []
        statuses = deque[JobStatus | None]()
        for handle, deadline in zip(self, deadlines, strict=True):
            if not statuses:
                statuses += yield from self._look_up_op(len(results), deadline)
            result = yield from handle._get_op(deadline, statuses.popleft())
            results.append(result)
        return results

    def _look_up_op(self, start: int, deadline: float) -> Operation[list[JobStatus | None]]:
        """Return the statuses of one or more handles from `start` on. None means that a handle must request its own."""
        first = self[start]
        following = self[start : start + LOOKUP_JOBS]

        def is_job_of_same_app(handle: Any) -> bool:
            return type(handle) is Handle and handle._app is first._app

        # One request can cover only consecutive plain jobs at the same broker.
        job_handles = list(takewhile(is_job_of_same_app, following))
        if len(job_handles) > 1:
            request = first._app.broker.track_many_op([job.id for job in job_handles])
            with contextlib.suppress(TooLargeError):  # The ids exceed the broker's `limits.line_bytes`.
                statuses = yield from first._first_request_op(deadline, request)
                return list(statuses)
        return [None] * max(len(job_handles), 1)


def _progress(status: JobStatus) -> Progress:
    return Progress(status.percent or 0, status.desc or "")


def _failure_error(subject: str, status: JobStatus) -> JobFailedError:
    failure = status.failure or {}
    message = failure.get("message", "")
    if status.state == "unknown":
        message = f"{subject} is unknown: it never existed, or its result has expired"
    elif status.state == "cancelled":
        message = f"{subject} was cancelled, or has expired"
    return JobFailedError(status.state, failure.get("errtype", ""), message, failure.get("backtrace", []))
