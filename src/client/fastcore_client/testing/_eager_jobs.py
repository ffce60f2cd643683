"""The state of a job or workflow in eager mode. PROTOCOL.md specifies the states and the steps."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import msgspec

from fastcore_client.commands import JobStatus
from fastcore_client.received_job import ReceivedJob

UNSUCCESSFUL = ("dead", "cancelled", "skipped")


@dataclass(eq=False)
class EagerJob:
    job: ReceivedJob
    status: JobStatus = field(default_factory=lambda: JobStatus("pending"))
    workflow: "EagerWorkflow | None" = None
    is_started: bool = False
    """Whether the job has been enqueued. A workflow's later steps have not."""
    is_cancelled: bool = False
    has_progressed: bool = False
    """Whether the current attempt has finished a step."""
    cause: "EagerJob | None" = None
    """The job whose failure keeps this step from starting."""
    generations: int = 0
    delays: int = 0
    """The numbers of jobs and of skipped delays that have led to this one."""
    ended_at: float = 0.0


class EagerWorkflow:
    def __init__(self, job: ReceivedJob):
        self.whole = EagerJob(job, JobStatus("pending", workflow=job.jid), self)
        self._edges: list[dict[str, Any]] = job.args
        self.steps: list[EagerJob] = []
        # A join has no job of its own, so the workflow's job stands in for it.
        for step in job.args:
            step_job = msgspec.convert(step["job"], ReceivedJob) if "job" in step else job
            self.steps.append(EagerJob(step_job, workflow=self))
        self.jobs = [step for step in self.steps if step.job is not job]
        """The steps that are not joins."""
        for step in self.jobs:
            step.job.custom["workflow_id"] = job.jid
            step.status.workflow = step.job.custom["workflow_id"]

    def advance(self) -> Iterator[EagerJob]:
        """Update the statuses of the workflow and its waiting steps, and yield the jobs that must be enqueued."""
        is_settled: list[bool] = []  # Whether nothing that the step depends on can still run.
        for step, edges in zip(self.steps, self._edges, strict=True):
            needed_indexes = list(edges.get("join", ()))
            if "after" in edges:
                needed_indexes.append(edges["after"])
            trigger = edges.get("on_end", edges.get("on_failure"))
            if not step.is_started:
                inputs = [self.steps[number] for number in needed_indexes]
                has_succeeded_inputs = all(needed.status.state == "success" for needed in inputs)
                step.cause = None
                step.status = JobStatus("pending", workflow=self.whole.job.jid)
                blocker = next((needed for needed in inputs if needed.status.state in UNSUCCESSFUL), None)
                if blocker:
                    step.cause = blocker.cause or blocker
                    step.status = blocker.status
                elif self.whole.is_cancelled or step.is_cancelled:
                    step.status.state = "cancelled"
                elif not has_succeeded_inputs or (trigger is not None and not is_settled[trigger]):
                    pass  # The step keeps waiting.
                elif "on_failure" in edges and self.steps[edges["on_failure"]].status.state == "success":
                    step.status.state = "skipped"
                elif "join" in edges:
                    step.status.state = "success"
                    step.status.result = [self.steps[number].status.result for number in edges["join"]]
                else:
                    if step.job.custom.get("takes_result"):
                        step.job.args.insert(0, self._input(edges))
                    yield step
            has_ended = step.status.state in ("success", *UNSUCCESSFUL)
            is_settled.append(has_ended and all(is_settled[number] for number in needed_indexes))
        self._update_status()

    def _update_status(self) -> None:
        """Give the workflow the status of its result step, with the share of its jobs that have succeeded."""
        result = self.steps[self.whole.job.custom["result"]].status
        succeeded = sum(step.status.state == "success" for step in self.jobs)
        percent = 100 if result.state == "success" else 100 * succeeded // max(len(self.jobs), 1)
        state = result.state if result.is_final else "pending"
        self.whole.status = msgspec.structs.replace(result, state=state, percent=percent, desc=None)

    def _input(self, edges: dict[str, Any]) -> Any:
        """Return a step's first argument: the previous step's result or, for an error callback, the failure."""
        if "on_failure" not in edges:
            return self.steps[edges["after"]].status.result
        failed = self.steps[edges["on_failure"]]
        failed = failed.cause or failed
        failure = failed.status.failure or {}
        error = {name: failure.get(name, "") for name in ("errtype", "message")}
        return {"workflow_id": self.whole.job.jid, "jid": failed.job.jid, "jobtype": failed.job.jobtype, **error}

    def describe_steps(self) -> dict[str, Any]:
        """Return the reply to WORKFLOW GET."""
        steps = []
        for step in self.jobs:
            described: dict[str, Any] = {"jid": step.job.jid, "jobtype": step.job.jobtype}
            if step.cause:
                described["state"] = "blocked"
            else:
                described["state"] = step.status.state
                described.update(step.status.failure or {})
            steps.append(described)
        return {"size": len(steps), "steps": steps}
