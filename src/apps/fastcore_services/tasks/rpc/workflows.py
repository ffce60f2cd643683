"""The workflow calls of the gRPC Queue service."""

from typing import Any

import msgspec
from msgspec import Struct

from fastcore_client.job import WORKFLOW_JOBTYPE, new_enqueue_token, new_jid
from fastcore_services.tasks.core.trace_context import with_trace_context
from fastcore_services.tasks.rpc.broker_client import TIMEOUT_SECONDS, BrokerClient
from fastcore_services.tasks.rpc.errors import CallError
from fastcore_services.tasks.rpc.handlers import trace_context
from fastcore_services.tasks.rpc.job_info import STATES
from fastcore_services.tasks.rpc.jobs import job_to_fields
from fastcore_services.tasks.rpc.messages import pb
from fastcore_services.tasks.rpc.values import invalid, to_timestamp

STEPS_MAX = 1000  # Maximum number of steps in one response.
WORKFLOW_STATES = {
    "running": pb.WORKFLOW_STATE_RUNNING,
    "success": pb.WORKFLOW_STATE_SUCCEEDED,
    "failed": pb.WORKFLOW_STATE_FAILED,
    "cancelled": pb.WORKFLOW_STATE_CANCELLED,
}
STEP_STATES = STATES | {"blocked": pb.JOB_STATE_BLOCKED, "skipped": pb.JOB_STATE_SKIPPED}

to_json = msgspec.json.encode


class Step(Struct):
    """A step in the reply to the broker's WORKFLOW GET command."""

    number: int
    state: str
    after: list[int]
    updated_at: str
    jid: str = ""
    jobtype: str = ""
    on_end: int | None = None
    on_failure: int | None = None
    errtype: str | None = None
    message: str | None = None

    def to_proto(self) -> Any:
        return pb.StepStatus(
            number=self.number,
            state=STEP_STATES[self.state],
            job_id=self.jid,
            job_type=self.jobtype,
            after=self.after,
            on_end=self.on_end,
            on_failure=self.on_failure,
            updated_at=to_timestamp(self.updated_at),
            failure=None if self.errtype is None else pb.Failure(error_type=self.errtype, message=self.message),
        )


class Workflow(Struct):
    """The reply to the broker's WORKFLOW GET command."""

    name: str
    state: str
    created_at: str
    finished_at: str | None
    size: int
    jobs: int
    succeeded: int
    active: int
    resumable: bool
    steps: list[Step]


class WorkflowCalls:
    """Implements the workflow RPCs, which are documented in fastcore_tasks_v1.proto."""

    _broker: BrokerClient

    async def enqueue_workflow(self, request: Any) -> Any:
        """Start a workflow by pushing its envelope: a job of a reserved type whose arguments are the steps."""
        id = request.id or new_jid()
        options = {name: getattr(request, name) for name in ("run_at", "track", "dedupe_for") if request.HasField(name)}
        fields = job_to_fields(pb.Job(job_type=WORKFLOW_JOBTYPE, **options), id)
        fields["args"] = [_step_to_fields(step) for step in request.steps]
        # The token lets the broker recognize this request if it is resent after a reconnect.
        fields["custom"] = {**fields.get("custom", {}), **new_enqueue_token(TIMEOUT_SECONDS), "name": request.name}
        if request.HasField("result_step"):
            fields["custom"]["result"] = request.result_step
        reply = await self._broker.request("WORKFLOW PUSH", with_trace_context(to_json(fields), trace_context.get({})))
        return pb.EnqueueWorkflowResponse(id=id, duplicate=reply == b"DUPLICATE")

    async def get_workflow(self, request: Any) -> Any:
        limit = request.limit if request.HasField("limit") else STEPS_MAX
        if limit > STEPS_MAX:
            raise invalid(f"limit must be at most {STEPS_MAX}, not {limit}")
        workflow = await self._describe(request.id, request.start, limit)
        return pb.GetWorkflowResponse(
            id=request.id,
            name=workflow.name,
            state=WORKFLOW_STATES[workflow.state],
            created_at=to_timestamp(workflow.created_at),
            finished_at=to_timestamp(workflow.finished_at) if workflow.finished_at else None,
            size=workflow.size,
            jobs=workflow.jobs,
            succeeded=workflow.succeeded,
            active=workflow.active,
            resumable=workflow.resumable,
            steps=[step.to_proto() for step in workflow.steps],
        )

    async def cancel_workflow(self, request: Any) -> Any:
        if (await self._describe(request.id)).state != "success":
            await self._broker.request("WORKFLOW CANCEL", request.id.encode())
        workflow = await self._describe(request.id)
        if workflow.state == "success":
            raise CallError(pb.REASON_OVER, f"workflow {request.id} has succeeded and cannot be cancelled")
        return pb.CancelWorkflowResponse(active=workflow.active)

    async def resume_workflow(self, request: Any) -> Any:
        await self._describe(request.id)
        reply = await self._broker.request("WORKFLOW RESUME", request.id.encode(), default_reason=pb.REASON_OVER)
        return pb.ResumeWorkflowResponse(resumed=int(reply))

    async def _describe(self, id: str, start: int = 0, limit: int = 0) -> Workflow:
        reply = await self._broker.request("WORKFLOW GET", to_json({"id": id, "start": start, "limit": limit}))
        if not reply:
            raise CallError(
                pb.REASON_NOT_FOUND, f"workflow {id} was never enqueued, or its retention period has passed"
            )
        return msgspec.json.decode(reply, type=Workflow)


def _step_to_fields(step: Any) -> dict[str, Any]:
    fields = {name: getattr(step, name) for name in ("after", "on_end", "on_failure") if step.HasField(name)}
    if step.HasField("job"):
        fields["job"] = job_to_fields(step.job, step.job.id)
    if step.HasField("join"):
        fields["join"] = list(step.join.steps)
    return fields
