"""The handle for polling, cancelling and resuming an enqueued workflow."""

from typing import TYPE_CHECKING, Any, TypeVar

from fastcore_client._internal.operation import Operation, arun, run
from fastcore_client._internal.signature import Signature
from fastcore_client.commands import JobStatus, StepStatus
from fastcore_client.errors import IdInUseError
from fastcore_client.handle import Handle

if TYPE_CHECKING:
    from fastcore_client.app import App

R = TypeVar("R")

_STATES = {"pending": "running", "dead": "failed"}
"""The workflow states that have another name in the status of a job."""


class WorkflowHandle(Handle[R]):
    """A reference to an enqueued workflow. `App.workflow(id)` creates one in any process.

    `get` needs no `track` option, and raises JobFailedError as soon as a step that the result depends on has failed.
    `cancel` ends the whole workflow for good: waiting steps never run, and running ones are told to stop. `progress` is
    the percentage of jobs that have succeeded.
    """

    __slots__ = ("_own_app",)

    def __init__(self, app: "App", id: str):
        self._own_app = app
        self.id = id
        self.created = None

    @staticmethod
    def without_jobs(id: str, result: Any) -> "WorkflowHandle[Any]":
        """Return the handle of a workflow that has no task, and therefore no App whose broker could store it."""
        return _EmptyWorkflowHandle(id, result)

    def __repr__(self) -> str:
        return f"<{self._subject}>"

    @property
    def state(self) -> str:
        """The workflow's current state, as reported by the broker.

        - "running": It has steps that are waiting or running, and none has failed.
        - "success": Its result is available.
        - "failed": A step has failed permanently. Steps that do not depend on that one continue.
        - "cancelled": The workflow or one of its steps was cancelled, or a step has expired or was deleted.
        - "unknown": The workflow never existed, or its retention period has passed.
        """
        return super().state

    def steps(self) -> list[StepStatus]:
        """Return the status of each of the workflow's jobs, in the order of definition. It is empty if unknown."""
        return run(self._steps_op())

    async def asteps(self) -> list[StepStatus]:
        """Return the status of the jobs like `steps`, without blocking the event loop."""
        return await arun(self._steps_op())

    def resume(self) -> int:
        """Run the steps again that have failed, expired or were cancelled individually, and return their number.

        Steps that have succeeded keep their results and do not run again.

        Raises:
            RejectedError: The workflow is unknown, or was cancelled as a whole.
        """
        return run(self._resume_op())

    async def aresume(self) -> int:
        """Resume the workflow like `resume`, without blocking the event loop."""
        return await arun(self._resume_op())

    def _status_op(self) -> Operation[JobStatus]:
        return self._own_status_op(super()._status_op())

    def _wait_op(self, seconds: float) -> Operation[JobStatus]:
        return self._own_status_op(super()._wait_op(seconds))

    def _own_status_op(self, request: Operation[JobStatus]) -> Operation[JobStatus]:
        """Return the status from `request`, unless it is that of a job with the same id."""
        status = yield from request
        # A workflow that was enqueued in a transaction is "pending" before the broker has read it.
        if status.workflow == self.id or status.state in ("pending", "unknown"):
            return status
        steps = yield from self._steps_op()
        if steps:  # The workflow exists as well as the job.
            raise IdInUseError(
                f"a job was enqueued with the id of {self._subject}, and hides its state and result; use steps(), "
                "and give jobs and workflows distinct ids"
            )
        return JobStatus("unknown")

    def _cancel_op(self) -> Operation[str]:
        self._require_committed("cancel")
        return self._app.broker.cancel_workflow_op(self.id)

    def _steps_op(self) -> Operation[list[StepStatus]]:
        self._require_committed("list the steps of")
        return self._app.broker.workflow_steps_op(self.id)

    def _resume_op(self) -> Operation[int]:
        return self._app.broker.resume_op(self.id)

    @property
    def _app(self) -> "App":
        return self._own_app

    @property
    def _subject(self) -> str:
        return f"workflow {self.id}"

    def _state_name(self, status: JobStatus) -> str:
        return _STATES.get(status.state, status.state)

    def _check_tracked(self, status: JobStatus) -> None:
        """Do nothing, because a workflow always keeps its result."""

    def _decode(self, result: Any) -> Any:
        return Signature(self._app, lambda: None, self._subject).decode_result(result, is_strict=False)


class _EmptyWorkflowHandle(WorkflowHandle[Any]):
    __slots__ = ("_result",)

    def __init__(self, id: str, result: Any):
        self.id = id
        self._result = result
        self.created = True

    def _status_op(self) -> Operation[JobStatus]:
        return _constant(JobStatus("success", 100))

    def _get_op(self, deadline: float, status: JobStatus | None = None) -> Operation[Any]:
        return _constant(self._result)

    def _deadline(self, timeout: object) -> float:
        return 0

    def _cancel_op(self) -> Operation[str]:
        return _constant("unknown")

    def _steps_op(self) -> Operation[list[StepStatus]]:
        return _constant([])

    def _resume_op(self) -> Operation[int]:
        return _constant(0)


def _constant(value: R) -> Operation[R]:
    yield from ()
    return value
