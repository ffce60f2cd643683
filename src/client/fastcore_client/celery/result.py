"""The states and results of tasks."""

import contextlib
import math
import time
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import TYPE_CHECKING, Any

from fastcore_client.celery import exceptions, serialization, states
from fastcore_client.celery.local import get_current_app
from fastcore_client.commands import JobStatus, from_json

if TYPE_CHECKING:
    from fastcore_client.celery.app.base import Celery

CUSTOM_STATE = "__state__"
"""The only key of the result of a job that has ended without a return value. Its value is [state, meta]."""
UNKNOWN_POLL_SECONDS = 0.1

allow_join_result = contextlib.nullcontext
"""Does nothing, because a task may always wait for another."""


class Backend:
    """Reads results from the broker."""

    def __init__(self, app: "Celery"):
        self.app = app

    def get_task_meta(self, task_id: str) -> dict[str, Any]:
        """Return a dict with the keys "task_id", "status", "result", "traceback" and "date_done"."""
        status = JobStatus("unknown") if self.app.conf.task_always_eager else self.app.sdk.broker.track(str(task_id))
        state, result = self._interpret(status, str(task_id))
        backtrace_lines = None
        if status.failure and state in (states.FAILURE, states.RETRY):
            backtrace_lines = status.failure.get("backtrace")
        traceback = backtrace_lines and "".join(
            f"{line}\n" for line in backtrace_lines if not line.startswith(serialization.NOTE)
        )
        ended_at = status.updated_at if state in states.READY_STATES else None
        return {
            "task_id": task_id,
            "status": state,
            "result": result,
            "traceback": traceback,
            "date_done": ended_at and datetime.fromisoformat(ended_at),
        }

    def _interpret(self, status: JobStatus, task_id: str) -> tuple[str, Any]:
        """Translate the broker's status to Celery's state and the result, exception or metadata that goes with it."""
        if status.state == "success":
            encoded = self.app.sdk_task("result").signature.decode_result(status.result, is_strict=False)
            value = serialization.decode(encoded)
            # A task that has raised Ignore succeeds at the broker, with its last [state, meta] as the result.
            is_custom = type(value) is dict and value.keys() == {CUSTOM_STATE}
            return tuple(value[CUSTOM_STATE]) if is_custom else (states.SUCCESS, value)
        if status.state == "cancelled":
            return states.REVOKED, exceptions.TaskRevokedError("revoked")
        # `update_state` stores [state, meta] as JSON in the description of the job's progress.
        if status.state == "working" and (status.desc or "").startswith('["'):
            return tuple(serialization.decode(from_json(status.desc or "")))
        if status.failure:
            error = serialization.restore_exception(status.failure, task_id)
            if status.state == "dead" or status.failure.get("errtype") in serialization.TIME_LIMITS:
                if isinstance(error, exceptions.Ignore):  # An ignored step fails only to stop its workflow.
                    return states.PENDING, None
                return states.FAILURE, error
            # These two are not retries that the task has requested, so the job counts as still pending.
            if not isinstance(error, exceptions.WorkerLostError | exceptions.NotRegistered):
                return states.RETRY, error
        return states.PENDING, None


class AsyncResult:
    """The state and result of the task with this id. An unknown id is PENDING."""

    def __init__(self, id: Any, backend: Any = None, task_name: Any = None, app: Any = None, parent: Any = None):
        if id is None:
            raise ValueError("the id of a result must not be None")
        self.id = id
        self.task_id = id
        self.app = app or (backend.app if backend else get_current_app())
        self.parent = parent
        self._final: dict[str, Any] | None = None

    def __class_getitem__(cls, _: Any) -> Any:
        return cls

    def __str__(self) -> str:
        return str(self.id)

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.id}>"

    def __eq__(self, other: object) -> bool:
        other_id = other.id if isinstance(other, AsyncResult) else other
        return bool(self.id == other_id)

    def __hash__(self) -> int:
        return hash(self.id)

    def __reduce__(self) -> tuple[Any, ...]:
        return result_from_tuple, (self.as_tuple(),)

    def as_tuple(self) -> tuple[Any, Any]:
        """Return the ids that `result_from_tuple` needs. A result that a task returns is stored in this form."""
        return (self.id, self.parent and self.parent.as_tuple()), None

    __json__ = as_tuple

    def _get_task_meta(self) -> dict[str, Any]:
        meta: dict[str, Any] = self._final or self.app.backend.get_task_meta(self.id)
        if meta["status"] in states.READY_STATES:
            self._final = meta
        return meta

    state = property(lambda self: self._get_task_meta()["status"])
    status = state
    result = property(lambda self: self._get_task_meta()["result"])
    info = result
    traceback = property(lambda self: self._get_task_meta()["traceback"])
    date_done = property(lambda self: self._get_task_meta()["date_done"])

    def ready(self) -> bool:
        return self.state in states.READY_STATES

    def successful(self) -> bool:
        return bool(self.state == states.SUCCESS)

    def failed(self) -> bool:
        return bool(self.state == states.FAILURE)

    def get(self, timeout: float | None = None, propagate: bool = True, **_: Any) -> Any:
        """Wait for the task to end, and return its result. Raise its exception, or return it if `propagate` is false.

        Raises:
            celery.exceptions.TimeoutError: The task did not end within `timeout` seconds.
            NotImplementedError: Results are not stored, because the setting `result_backend` is empty.
        """
        if self._final is None and not self.app.conf.result_backend:
            raise NotImplementedError("results are not stored; set result_backend to the URL of the broker")
        deadline = time.monotonic() + (timeout or math.inf)
        while self._final is None and not self.ready():
            if (remaining := deadline - time.monotonic()) <= 0:
                raise exceptions.TimeoutError(f"the task {self.id} did not end within {timeout} s")
            if self.app.sdk.broker.wait(str(self.id), remaining).is_final and not self.ready():
                # The wait has returned at once because the job is unknown. Poll, because it may be enqueued later.
                time.sleep(UNKNOWN_POLL_SECONDS)
        if propagate:
            self.maybe_throw()
        return self.result

    wait = get

    def maybe_throw(self) -> None:
        """Raise the task's exception if it has failed or was revoked."""
        if self.state in states.PROPAGATE_STATES and isinstance(self.result, BaseException):
            raise self.result

    def revoke(self, terminate: bool = False, **_: Any) -> None:
        """Cancel the task if it is waiting. With `terminate`, also interrupt it if it is running."""
        self.app.control.revoke(self.id, terminate=terminate)

    def forget(self) -> None:
        """Do nothing: the broker deletes a result after `result_expires`."""


class IgnoredResult(AsyncResult):
    """The result of a task that was sent with `ignore_result`."""

    def get(self, timeout: float | None = None, propagate: bool = True, **_: Any) -> None:
        return None


class EagerResult(AsyncResult):
    """The result of a task that has run in this process."""

    def __init__(self, id: Any, ret_value: Any, state: str, traceback: str | None = None, name: str | None = None):
        super().__init__(id)
        self._final = {"status": state, "result": ret_value, "traceback": traceback, "date_done": None}

    def revoke(self, terminate: bool = False, **_: Any) -> None:
        """Do nothing, because the task has ended."""


class ResultSet:
    """Several results, in order."""

    def __init__(self, results: Iterable[Any] | None = None, app: Any = None):
        self.results = list(results or ())
        self.children = self.results

    def __iter__(self) -> Iterator[Any]:
        return iter(self.results)

    def __len__(self) -> int:
        return len(self.results)

    def __getitem__(self, index: int) -> Any:
        return self.results[index]

    def add(self, result: AsyncResult) -> None:
        self.results.append(result)

    def ready(self) -> bool:
        return all(result.ready() for result in self)

    def waiting(self) -> bool:
        return not self.ready()

    def successful(self) -> bool:
        return all(result.successful() for result in self)

    def failed(self) -> bool:
        return any(result.failed() for result in self)

    def completed_count(self) -> int:
        return sum(result.successful() for result in self)

    def get(self, timeout: float | None = None, propagate: bool = True, callback: Any = None, **_: Any) -> list[Any]:
        """Return the results like `AsyncResult.get`. With `callback`, pass it each id and result instead."""
        deadline = time.monotonic() + (timeout or math.inf)
        values = []
        for result in self:
            seconds_left = max(deadline - time.monotonic(), 0.001)  # A timeout of 0 would mean no limit.
            value = result.get(seconds_left, propagate)
            if callback is None:
                values.append(value)
            else:
                callback(result.id, value)
        return values

    join = get
    join_native = get

    def revoke(self, terminate: bool = False, **_: Any) -> None:
        for result in self:
            result.revoke(terminate=terminate)

    def forget(self) -> None:
        """Do nothing: the broker deletes results after `result_expires`."""


class GroupResult(ResultSet):
    """The results of a group's members."""

    def __init__(self, id: Any = None, results: Iterable[Any] | None = None, parent: Any = None, app: Any = None):
        super().__init__(results)
        self.id = id
        self.parent = parent

    def __bool__(self) -> bool:
        return bool(self.id or self.results)

    def as_tuple(self) -> tuple[Any, Any]:
        return (self.id, self.parent and self.parent.as_tuple()), [result.as_tuple() for result in self]

    __json__ = as_tuple

    def save(self) -> "GroupResult":
        """Do nothing, because the broker knows the members of a group that was sent on its own."""
        return self

    @classmethod
    def restore(cls, id: str, backend: Any = None, app: Any = None) -> "GroupResult | None":
        """Return the results of all tasks of the group with this id, or None if it is unknown."""
        app = app or get_current_app()
        steps = app.sdk.workflow(id).steps()
        if not steps:
            return None
        return cls(id, [AsyncResult(step.id, app=app) for step in steps])


def result_from_tuple(r: Any, app: Any = None) -> AsyncResult | GroupResult:
    """Reverse `as_tuple`."""
    (id, parent), members = r
    parent = parent and result_from_tuple(parent, app)
    if members is None:
        return AsyncResult(id, app=app, parent=parent)
    return GroupResult(id, [result_from_tuple(member, app) for member in members], parent)
