"""The workflow methods of `JobStore`. Shared by both stores."""

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from itertools import groupby
from typing import Any, TypeVar

import msgspec

from fastcore_client.job import new_jid
from fastcore_services.tasks.core.finished import FinishedJob
from fastcore_services.tasks.core.job import InvalidJobError, Job
from fastcore_services.tasks.core.timestamps import TIME_MAX, format_time
from fastcore_services.tasks.core.workflow_plan import read_plan
from fastcore_services.tasks.core.workflow_records import BROKEN, Step, Workflow, WorkflowReader, WorkflowState
from fastcore_services.tasks.store.interface import RejectedError, StepInfo, Track, WorkflowInfo, WorkflowPage
from fastcore_services.tasks.store.trace_log import log_pushed
from fastcore_services.tasks.store.workflow_changes import WorkflowChanges

SCAN_MAX = 1000  # Maximum number of workflows that one page of a listing examines.

T = TypeVar("T")


class WorkflowMixin:
    """Implements workflows on top of the methods that a store overrides."""

    def push(self, jobs: Sequence[Job], now: int) -> list[RejectedError | None]:
        raise NotImplementedError

    def cancel(self, jids: Iterable[str], now: int) -> dict[str, str]:
        raise NotImplementedError

    def _read_workflows(self, read: Callable[[WorkflowReader], T]) -> T:
        """Call `read`, again if a workflow changes while it runs."""
        raise NotImplementedError

    def _change_workflow(self, id: str, now: int, change: Callable[[WorkflowChanges], T]) -> T:
        """Call `change` in a transaction, again if that conflicts with another one, and work off the backlog."""
        raise NotImplementedError

    def _check_capacity(self, jobs: Collection[Job], now: int) -> RejectedError | None:
        """Return the error for enqueueing `jobs`, if the store cannot take them all."""
        raise NotImplementedError

    # --- changes ---

    def _push_with_workflows(self, jobs: Sequence[Job], now: int) -> list[RejectedError | None]:
        """Enqueue jobs of which some are workflows, in order. Each workflow gets its own transaction."""
        replies: list[RejectedError | None] = []
        for is_workflow, group in groupby(jobs, lambda job: job.is_workflow):
            run = list(group)
            try:
                replies += [self._push_workflow(job, now) for job in run] if is_workflow else self.push(run, now)
            except RejectedError as error:  # The earlier jobs are already enqueued.
                replies += [error] * len(run)
        return replies

    def _push_workflow(self, envelope: Job, now: int) -> RejectedError | None:
        """Create the workflow that the job `envelope` describes. Return None on success, or else the error."""
        try:
            plan = read_plan(envelope)
            # If the database's result is lost, the change is repeated, and the token identifies its first attempt.
            plan.workflow.token = plan.workflow.token or new_jid()
            # `accept` decides whether to return this error, because a resent request succeeds even in a full store.
            capacity_error = self._check_capacity(plan.jobs.values(), now)
            refusal = self._change_workflow(envelope.jid, now, lambda changes: changes.accept(plan, capacity_error))
        except InvalidJobError as error:
            refusal = RejectedError("ERR", str(error))
        except RejectedError as error:
            refusal = error
        log_pushed([envelope], [refusal])
        return refusal

    def _cancel_in_workflows(self, outcomes: dict[str, str], now: int) -> dict[str, str]:
        """Cancel the workflows and pending steps among the ids whose outcome is "unknown", and update `outcomes`."""
        unknown = [id for id, outcome in outcomes.items() if outcome == "unknown"]
        if not unknown:
            return outcomes
        steps = self._read_workflows(lambda reader: reader.find_steps(unknown))
        pending_steps = {
            jid: (workflow_id, number) for jid, (workflow_id, number, step) in steps.items() if step.state == "pending"
        }
        for id in unknown:
            if id in pending_steps:
                workflow_id, number = pending_steps[id]
                cancel_step = partial(WorkflowChanges.cancel_step, id=workflow_id, number=number)
                # If the step is no longer pending, its job has just been enqueued.
                is_cancelled = self._change_workflow(workflow_id, now, cancel_step)
                outcomes |= {id: "cancelled"} if is_cancelled else self.cancel([id], now)
            else:
                outcomes[id] = self.cancel_workflow(id, now)
        return outcomes

    def cancel_workflow(self, id: str, now: int) -> str:
        if not self._change_workflow(id, now, partial(WorkflowChanges.cancel, id=id)):
            return "unknown"
        info = self.workflow(id, now, limit=0)
        return "told" if info is not None and info.active else "cancelled"

    def resume_workflow(self, id: str, now: int) -> int:
        return self._change_workflow(id, now, lambda changes: changes.resume(id))

    # --- queries ---

    def workflow(self, id: str, now: int, start: int = 0, limit: int = 1000) -> WorkflowInfo | None:
        def read(reader: WorkflowReader) -> WorkflowInfo | None:
            workflow = reader.workflow(id)
            if workflow is None:
                return None
            info = _summarize(workflow)
            if numbers := range(start, min(start + limit, workflow.size)):
                info.steps = _describe_steps(reader, id, numbers, now)
            return info

        return self._read_workflows(read)

    def workflows(self, state: WorkflowState | None = None, after: str | None = None, limit: int = 100) -> WorkflowPage:
        """Return a page of workflows, newest first. The cursor is "created:id" of the last one that was examined."""
        created, _, id = (after or "").partition(":")
        if after and not 0 <= int(created) <= TIME_MAX:
            raise ValueError(f"invalid cursor {after!r}")
        before = (int(created), id) if after else None
        # With a filter on the state, more than `limit` workflows may have to be examined to fill the page.
        scan_max = SCAN_MAX if state else min(limit, SCAN_MAX)
        found: list[WorkflowInfo] = []
        for scanned, workflow in enumerate(self._read_workflows(lambda reader: reader.page(before, scan_max)), 1):
            if state in (None, workflow.state):
                found.append(_summarize(workflow))
            if len(found) == limit or scanned == scan_max:
                return WorkflowPage(found, f"{workflow.created}:{workflow.id}")
        return WorkflowPage(found, None)

    def _finished_step(self, jid: str) -> FinishedJob | None:
        found = self._read_workflows(lambda reader: reader.find_steps([jid]))
        return found[jid][2].finished if found else None

    def _track_in_workflows(self, known: Track) -> Track:
        """Return the status of the workflow or step with the id `known.jid`, for which no job is stored.

        `known` is what the other records say. It is returned if there is no such workflow or step, or if it is newer.
        """
        found = self._read_workflows(lambda reader: _track(reader, known.jid))
        candidates = [track for track in (*found, known) if track.state != "unknown"]
        # An id can be reused. Prefer a status that has not ended yet, and then the most recently updated one.
        return max(candidates, key=lambda track: (not track.is_final, track.updated_at or ""), default=known)


def _summarize(workflow: Workflow) -> WorkflowInfo:
    return WorkflowInfo(
        id=workflow.id,
        name=workflow.name,
        state=workflow.state,
        created_at=format_time(workflow.created),
        finished_at=format_time(workflow.updated) if workflow.is_finished else None,
        size=workflow.size,
        jobs=workflow.jobs,
        succeeded=workflow.succeeded,
        active=workflow.active,
        resumable=workflow.is_resumable,
    )


def _describe_steps(reader: WorkflowReader, id: str, numbers: range, now: int) -> list[StepInfo]:
    """Describe the steps `numbers` of a workflow. An active step is shown with the state of its job."""
    steps = dict(zip(numbers, reader.steps(id, numbers), strict=True))
    job_states = reader.job_states([step.jid for step in steps.values() if step.state == "active"], now)
    failed = [number for number, step in steps.items() if step.state in BROKEN and step.output_bytes]
    failures = dict(zip(failed, map(_decode_failure, reader.outputs(id, failed)), strict=True))
    described = []
    for (number, step), definition in zip(steps.items(), reader.definitions(id, numbers), strict=True):
        state: str = step.state
        if state == "active":
            state = job_states.get(step.jid, "working")
        elif state == "failed":
            state = "dead"
        info = StepInfo(number, state, definition.after, format_time(step.updated), step.jid, step.jobtype)
        if definition.on_failure:
            info.on_failure = definition.watches
        else:
            info.on_end = definition.watches
        if failure := failures.get(number):
            info.errtype = failure["errtype"]
            info.message = failure["message"]
        described.append(info)
    return described


def _track(reader: WorkflowReader, jid: str) -> list[Track]:
    found = []
    workflow = reader.workflow(jid)
    if workflow is not None:
        found.append(_track_workflow(reader, workflow))
    for id, number, step in reader.find_steps([jid]).values():
        found.append(_track_step(reader, jid, id, number, step))
    return found


def _track_workflow(reader: WorkflowReader, workflow: Workflow) -> Track:
    """Return a workflow's status: that of its result step, or of the first required step that has stopped it."""
    id = workflow.id
    track = Track(id, "cancelled" if workflow.is_cancelled else "pending", workflow=id)
    if workflow.has_result:
        [result_step] = reader.steps(id, [workflow.result_step])
        track = _track_step(reader, jid=id, id=id, number=workflow.result_step, step=result_step)
    elif workflow.state != "running" and not workflow.is_cancelled:
        for number, step in enumerate(reader.steps(id, range(workflow.size))):
            if step.is_required and step.state == workflow.state:
                track = _track_step(reader, jid=id, id=id, number=number, step=step)
                break
    # Progress is the share of the jobs that have succeeded. Callbacks may still be pending after the result.
    track.percent = 100 * workflow.succeeded // max(1, workflow.jobs)
    track.updated_at = format_time(workflow.updated)
    if workflow.has_result:
        track.percent = 100
    return track


def _track_step(reader: WorkflowReader, jid: str, id: str, number: int, step: Step) -> Track:
    """Return the status of step `number` of the workflow `id`, under the name `jid`.

    A blocked step reports the end of the step that has caused this.
    """
    track = Track(jid, "pending", updated_at=format_time(step.updated), workflow=id)
    if step.cause is not None:
        number = step.cause
        [step] = reader.steps(id, [step.cause])
        track.waits_for = step.jid or id  # A join has no job, so name the workflow instead.
    if step.state in ("pending", "active"):
        return track
    output = reader.outputs(id, [number])[0] if step.output_bytes else b""
    if step.state == "success":
        track.state = "success"
        track.percent = 100
        track.result = msgspec.Raw(output) if output else None
    else:
        track.state = "dead" if step.state == "failed" else "cancelled"
        track.failure = _decode_failure(output) if output else None
    return track


_decode_failure = msgspec.json.Decoder(dict[str, Any]).decode
