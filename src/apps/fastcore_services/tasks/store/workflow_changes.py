"""The changes that one transaction makes to workflows. Shared by both stores."""

import logging
from collections.abc import Sequence
from typing import Protocol

from fastcore_services.tasks.core.duplicates import DUPLICATE, ID_IN_USE
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.workflow_plan import Plan
from fastcore_services.tasks.core.workflow_records import Workflow, WorkflowReader
from fastcore_services.tasks.core.workflow_run import StepEvent, StepJobs, WorkflowRun
from fastcore_services.tasks.store.interface import RejectedError, StoreRules

BUDGET_BYTES = 2 << 20
"""Approximate size of the steps that one transaction starts. Further steps wait in their workflow's backlog."""

log = logging.getLogger("fastcore.tasks")


class WorkflowTransaction(StepJobs, Protocol):
    """A store's transaction, as workflows use it."""

    step_events: list[StepEvent]
    """The events that have not been applied to their workflows yet."""

    def unique_holder(self, job: Job) -> str:
        """Return the id of the job that holds the uniqueness lock that `job` needs, or "" if it is free."""

    def ids_in_use(self, jobs: Sequence[Job]) -> list[str]:
        """Return those ids of `jobs` that belong to a stored job, or to an ended one that is still deduplicated."""


class WorkflowChanges:
    """Collects changes to workflows. After `finish`, the store deletes `deleted` and then writes `runs`."""

    def __init__(self, reader: WorkflowReader, txn: WorkflowTransaction, rules: StoreRules, now: int):
        self._reader = reader
        self._txn = txn
        self._rules = rules
        self._now = now
        self.runs: dict[str, WorkflowRun] = {}
        self.deleted: dict[str, Workflow] = {}

    def _open(self, id: str) -> WorkflowRun | None:
        if id not in self.runs and id not in self.deleted:
            workflow = self._reader.workflow(id)
            if workflow is not None:
                self.runs[id] = WorkflowRun(workflow, self._reader, self._txn, self._now)
        return self.runs.get(id)

    # --- new workflows ---

    def accept(self, plan: Plan, full: RejectedError | None = None) -> RejectedError | None:
        """Create a whole workflow, or nothing of it. Return None on success or for a resent request, or else the error.

        Args:
            full: The error for a new workflow, if the store has no capacity for it.
        """
        existing = self._existing(plan)
        is_resent = existing is not None and existing.token and existing.token == plan.workflow.token
        if is_resent:
            return None
        error = self._id_conflict(existing) or full or self._job_conflict(plan)
        if error is None:
            self._create(plan, existing)
        return error

    def accept_committed(self, plan: Plan) -> None:
        """Create a workflow whose producer cannot receive an error. If it is refused, store it as failed."""
        error = self.accept(plan)
        if error is None or error.code == DUPLICATE:
            return
        log.warning("workflow %s could not be enqueued: %s", plan.workflow.id, error)
        existing = self._existing(plan)
        # The failed workflow can be stored only if its own id is free. The refusal was then caused by one of its jobs.
        if self._id_conflict(existing) is None:
            errtype = "IdInUse" if error.code == ID_IN_USE else "NotUnique"
            self._create(plan, existing, (errtype, str(error)))

    def _existing(self, plan: Plan) -> Workflow | None:
        run = self.runs.get(plan.workflow.id)
        return self._reader.workflow(plan.workflow.id) if run is None else run.workflow

    def _id_conflict(self, existing: Workflow | None) -> RejectedError | None:
        """Return the error for a new workflow with the id of `existing`, or None if it may replace that one."""
        if existing is None:
            return None
        if existing.is_resumable:
            message = f"workflow {existing.id} has failed; resume it, or cancel it before you reuse its id"
            return RejectedError(ID_IN_USE, message)
        if existing.is_cancelled and not existing.is_finished:
            message = (
                f"workflow {existing.id} was cancelled; wait for its running steps to stop before you reuse its id"
            )
            return RejectedError(ID_IN_USE, message)
        # `runs` has the workflows that this transaction has already created or changed.
        if existing.id in self.runs or self._now < existing.blocks_until:
            return RejectedError(DUPLICATE, "a workflow with this id exists or has recently succeeded")
        return None

    def _job_conflict(self, plan: Plan) -> RejectedError | None:
        """Return an error if an id in `plan`, or the unique key of one of its first jobs, is already taken."""
        chosen = set(plan.chosen_ids)
        taken = self._txn.ids_in_use([job for job in plan.jobs.values() if job.jid in chosen])
        # The workflow's own id must not be that of a job. The result is a dict, whose keys are added.
        taken += self._reader.job_states([plan.workflow.id], self._now)
        # A step of another workflow that has not run yet has no job, but it has reserved its id.
        steps = self._reader.find_steps([plan.workflow.id, *chosen])
        taken += [jid for jid, (_, _, step) in steps.items() if step.state in ("pending", "blocked")]
        if taken:
            return RejectedError(ID_IN_USE, f"the id {taken[0]} belongs to a job outside this workflow; use another id")
        first_job_by_key: dict[bytes, str] = {}
        for number, job in plan.jobs.items():
            if job.unique and not plan.steps[number].waits:
                holder = first_job_by_key.get(job.unique) or self._txn.unique_holder(job)
                if holder:
                    message = f"job {job.jid} ({job.jobtype}) is not unique: the unique key is held by job {holder}"
                    return RejectedError("NOTUNIQUE", message)
                first_job_by_key[job.unique] = job.jid
        return None

    def _create(self, plan: Plan, replaced: Workflow | None, error: tuple[str, str] | None = None) -> None:
        plan = plan.copy()  # A transaction that is retried needs the unchanged plan.
        if replaced is not None:
            self.deleted[replaced.id] = replaced
        run = WorkflowRun(plan.workflow, self._reader, self._txn, self._now)
        self.runs[plan.workflow.id] = run
        run.create(plan, error)

    # --- existing workflows ---

    def cancel(self, id: str) -> bool:
        """Cancel a workflow. Return False if it does not exist or has succeeded."""
        workflow = self._reader.workflow(id)
        if workflow is None or workflow.has_result:
            return False
        run = None if workflow.is_cancelled else self._open(id)
        if run is not None:
            run.cancel()
        elif workflow.backlog:  # An earlier request was interrupted. Opening the workflow continues with its backlog.
            self._open(id)
        return True

    def cancel_step(self, id: str, number: int) -> bool:
        """Cancel a step that is not enqueued yet. Return whether it was pending."""
        run = self._open(id)
        return run is not None and run.cancel_step(number)

    def resume(self, id: str) -> int:
        """Run a workflow's failed and cancelled steps again, and return their number. Raises RejectedError."""
        run = self._open(id)
        if run is None:
            raise RejectedError("ERR", f"no such workflow: {id}")
        if run.workflow.is_cancelled:
            raise RejectedError("ERR", f"workflow {id} was cancelled and cannot be resumed; enqueue it again")
        return run.resume()

    def maintain(self, id: str) -> None:
        """Continue with a workflow's backlog, or delete the workflow if its retention period has passed."""
        run = self._open(id)
        if run is None:
            return
        workflow = run.workflow
        if workflow.backlog:  # `finish` starts the backlog of every open workflow that is not cancelled.
            if workflow.is_cancelled:
                run.cancel_jobs(BUDGET_BYTES)
            return
        del self.runs[id]  # Nothing has changed, and writing the workflow would restart its retention period.
        if workflow.wake_at is not None and workflow.wake_at <= self._now:
            self.deleted[id] = workflow

    def finish(self) -> None:
        """Apply the transaction's step events, and start the steps that have become ready."""
        by_workflow: dict[str, list[StepEvent]] = {}
        for event in self._txn.step_events:
            by_workflow.setdefault(event.job.workflow, []).append(event)
        for id, events in by_workflow.items():
            run = self._open(id)
            if run is not None:
                run.apply(events)
        budget = BUDGET_BYTES
        for run in self.runs.values():
            budget = run.advance(budget)
            run.finish(dead_ms=int(self._rules.dead_days * 86_400_000))
        # A run accounts for the jobs that it starts, so the events that those have caused are not needed.
        self._txn.step_events.clear()
