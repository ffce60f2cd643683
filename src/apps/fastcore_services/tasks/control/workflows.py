"""HTTP endpoints that submit, list, describe, cancel and resume workflows."""

from typing import Annotated, Any, get_args

import falcon
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from fastcore_client._shared.job_options import Name
from fastcore_client.job import WORKFLOW_BYTES_MAX, WORKFLOW_JOBTYPE, WORKFLOW_STEPS_MAX
from fastcore_services.common.control.audit import details
from fastcore_services.common.control.inputs import Parameter, decode_body, integer, link_next_page, paging
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.idempotency import identify_job
from fastcore_services.tasks.control.job_schemas import API_STATES, JobRequest, check_job_request
from fastcore_services.tasks.control.store_access import (
    StoreAccess,
    require_found,
    to_http_error,
)
from fastcore_services.tasks.core.duplicates import DUPLICATE
from fastcore_services.tasks.core.job import InvalidJobError, read_job, to_json
from fastcore_services.tasks.core.trace_context import read_trace_context, with_trace_context
from fastcore_services.tasks.core.workflow_records import WorkflowState
from fastcore_services.tasks.store.interface import JobStore, WorkflowInfo

PAGE_MAX = 1000  # Maximum number of workflows or steps in one response.
STATES = get_args(WorkflowState)


class StepRequest(Struct):
    """A step of a workflow, with either `job` or `join`. It refers to earlier steps by their numbers, from 0."""

    job: JobRequest | UnsetType = UNSET
    join: list[int] | UnsetType = UNSET
    """The steps that must all succeed. The result is the array of their results."""
    after: int | UnsetType = UNSET
    """The step that must succeed first. `custom.takes_result` passes its result as the job's first argument."""
    on_end: int | UnsetType = UNSET
    """Makes the job a callback, which runs when that step has ended or is blocked."""
    on_failure: int | UnsetType = UNSET
    """Like `on_end`, but the job runs only if that step has not succeeded."""


class WorkflowRequest(Struct):
    """A request to start a workflow. Unknown fields are rejected. A workflow without an `id` gets a random one.

    `custom` holds the options `name`, `result` (the number of the result step), `track` and `dedupe_for`.
    """

    steps: Annotated[list[StepRequest], Meta(min_length=1, max_length=WORKFLOW_STEPS_MAX)]
    id: Name | UnsetType = UNSET
    at: str | UnsetType = UNSET
    """Earliest start time, in RFC 3339 format."""
    custom: dict[str, Any] = {}


class _RawRequest(Struct, forbid_unknown_fields=True):
    """A `WorkflowRequest` whose values are not decoded, so that the jobs' arguments stay exactly as they were sent."""

    steps: list[Raw]
    id: str | UnsetType = UNSET
    at: str | UnsetType = UNSET
    custom: dict[str, Raw] = {}


class SubmitResponse(Struct):
    """The outcome of submitting a workflow."""

    id: str
    duplicate: bool
    """Whether nothing was created, because a workflow with this id exists."""


class ResumeResponse(Struct):
    """The outcome of resuming a workflow."""

    id: str
    resumed: int
    """The number of failed and cancelled steps that run again."""


class WorkflowViews:
    """Handlers for `/workflows`."""

    def __init__(self, access: StoreAccess):
        self._access = access
        not_found = {404: "no such workflow"}
        self.endpoints = (
            Endpoint(
                "/workflows",
                "List workflows without their steps, newest first. The Link header points to the next page.",
                self.list_all,
                schema=list[WorkflowInfo],
                query={"state": Parameter(f"filter by state: {', '.join(STATES)}", WorkflowState), **paging(PAGE_MAX)},
            ),
            Endpoint(
                "/workflows",
                "Submit a workflow. It is accepted whole or not at all.",
                self.submit,
                responses={200: "the workflow is durable"},
                errors={409: "an id is in use, or a first step violates uniqueness", 507: "the store is full"},
                schema=SubmitResponse,
                method="POST",
                body=WorkflowRequest,
                body_bytes=WORKFLOW_BYTES_MAX,
            ),
            Endpoint(
                "/workflows/{id}",
                "Describe a workflow and its steps, which have the states of /jobs/{jid}, or `blocked` or `skipped`. "
                "The Link header points to the next page of steps.",
                self.show,
                schema=WorkflowInfo,
                query={
                    "start": Parameter("the number of the first step", integer(0, WORKFLOW_STEPS_MAX), 0),
                    "limit": Parameter("the number of steps", integer(0, PAGE_MAX), PAGE_MAX),
                },
                errors=not_found,
            ),
            Endpoint(
                "/workflows/{id}/cancel",
                "Cancel a workflow permanently. Its running jobs are signalled to stop, and no further step runs.",
                self.cancel,
                responses={200: "the workflow was cancelled", 202: "the workflow was cancelled, but jobs still run"},
                errors={**not_found, 409: "the workflow has succeeded"},
                schema=WorkflowInfo,
                method="POST",
            ),
            Endpoint(
                "/workflows/{id}/resume",
                "Run a workflow's failed and cancelled steps again. Steps that have succeeded are not repeated.",
                self.resume,
                errors={**not_found, 409: "the workflow was cancelled as a whole"},
                schema=ResumeResponse,
                method="POST",
            ),
        )

    # --- queries ---

    def list_all(
        self, req: falcon.Request, resp: falcon.Response, state: WorkflowState | None, limit: int, after: str | None
    ) -> None:
        def read(store: JobStore, now: int, cursor: str | None, count: int) -> tuple[list[WorkflowInfo], str | None]:
            page = store.workflows(state, cursor, count)
            return page.workflows, page.after

        resp.media = self._access.read_pages(req, resp, read, limit, after)

    def show(self, req: falcon.Request, resp: falcon.Response, id: str, start: int, limit: int) -> None:
        """Respond with a workflow and one page of its steps, whose states are given their names in the HTTP API."""
        workflow = require_found(
            self._access.read(lambda store, now: store.workflow(id, now, start, limit)), "workflow"
        )
        for step in workflow.steps:
            step.state = API_STATES.get(step.state, step.state)
        resp.media = workflow
        if limit and start + limit < workflow.size:
            link_next_page(req, resp, start=str(start + limit))

    # --- changes ---

    def submit(self, req: falcon.Request, resp: falcon.Response) -> None:
        """Start a workflow by pushing its envelope: a job of a reserved type whose arguments are the steps."""
        request = decode_body(req, _RawRequest)
        fields = {"jid": request.id, "at": request.at, "args": request.steps, "custom": request.custom}
        given_fields = {name: value for name, value in fields.items() if value is not UNSET}
        envelope_json = to_json({"jobtype": WORKFLOW_JOBTYPE} | given_fields)
        try:
            check_job_request(envelope_json)
            envelope_json = identify_job(req, envelope_json, index=0)
            envelope_json = with_trace_context(envelope_json, read_trace_context(req.get_header))
            envelope = read_job(envelope_json, self._access.server.clock())
        except InvalidJobError as error:
            raise falcon.HTTPBadRequest(description=str(error)) from None
        [refused] = self._access.change(lambda store, now: store.push([envelope], now))
        if refused is not None and refused.code == "ERR":
            # The error names the envelope's `args`, which the client has sent as `steps`.
            raise falcon.HTTPBadRequest(description=str(refused).replace("`$.args[", "`$.steps[", 1))
        if refused is not None and refused.code != DUPLICATE:
            raise to_http_error(refused)
        resp.media = SubmitResponse(envelope.jid, duplicate=refused is not None)

    def cancel(self, req: falcon.Request, resp: falcon.Response, id: str) -> None:
        """Cancel a workflow, unless it has succeeded. Respond with 202 while some of its jobs still run."""

        def update(store: JobStore, now: int) -> WorkflowInfo:
            if _summarize(store, now, id).state != "success":
                store.cancel_workflow(id, now)
            return _summarize(store, now, id)

        workflow = self._access.change(update)
        if workflow.state == "success":
            raise falcon.HTTPConflict(description=f"workflow {id} has succeeded and cannot be cancelled")
        resp.status = falcon.HTTP_202 if workflow.active else falcon.HTTP_200
        resp.media = workflow

    def resume(self, req: falcon.Request, resp: falcon.Response, id: str) -> None:
        def update(store: JobStore, now: int) -> int:
            _summarize(store, now, id)  # This raises 404 for an unknown workflow.
            return store.resume_workflow(id, now)

        resumed = self._access.change(update)
        details(req)["resumed"] = resumed
        resp.media = ResumeResponse(id, resumed)


def _summarize(store: JobStore, now: int, id: str) -> WorkflowInfo:
    """Return a workflow without its steps. Raises HTTP 404 if it is unknown."""
    return require_found(store.workflow(id, now, limit=0), "workflow")
