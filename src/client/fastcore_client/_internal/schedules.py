"""Converts an application's schedules to the form that the broker accepts."""

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from fastcore_client._shared.requests import to_json
from fastcore_client._shared.schedule_timing import check_schedule
from fastcore_client.commands import from_json
from fastcore_client.task import Task
from fastcore_client.workflow import Part, Workflow

if TYPE_CHECKING:
    from fastcore_client.app import App


@dataclass
class Schedule:
    """A periodic job. The constructor raises ValueError if a field is invalid; see `App.schedule`."""

    name: str
    job: Task[..., Any] | Part[Any]
    cron: str | None
    every: int | timedelta | None
    tz: str
    missed: int

    def __post_init__(self) -> None:
        try:
            check_schedule(self.name, self.cron, self._seconds(), self.tz, self.missed)
            for step in self._draft().calls():
                if isinstance(step.task.job_options.expires, datetime):
                    raise ValueError("expires must be a number of seconds after each run, not a datetime")
                if step.task.job_options.id is not None:
                    raise ValueError("the job must not have an id, because a new one is generated for each run")
            if isinstance(self.job, Workflow) and self.job.workflow_options and self.job.workflow_options.id:
                raise ValueError("the workflow must not have an id, because a new one is generated for each run")
        except ValueError as error:
            raise ValueError(f"schedule {self.name!r}: {error}") from None

    def _draft(self) -> Part[Any]:
        return self.job.job() if isinstance(self.job, Task) else self.job

    def _seconds(self) -> Any:
        seconds = self.every.total_seconds() if isinstance(self.every, timedelta) else self.every
        if isinstance(seconds, float) and seconds.is_integer():
            return int(seconds)
        return seconds

    def to_wire(self) -> dict[str, Any]:
        """Return the schedule's protocol fields. Raises the errors of `Task.enqueue` for invalid arguments."""
        draft_job, _ = self._draft().build()
        template = from_json(to_json(draft_job), type=dict[str, Any])
        steps = template["args"] if isinstance(self.job, Workflow) else []
        jobs = [step["job"] for step in steps if "job" in step]
        # Each run needs its own expiry time, so the absolute time is replaced by the duration.
        call_jobs = jobs or [template]  # Unless it is a workflow, the template itself is the job of the only call.
        for job, call in zip(call_jobs, self._draft().calls(), strict=False):
            if job.get("custom", {}).pop("expires_at", None):
                job["custom"]["expires_in"] = call.task.job_options.expires
        for job in (template, *jobs):
            del job["jid"]  # The broker generates a new job ID for each run.
            for member in ("enqueue_token", "enqueue_token_ttl"):
                job.get("custom", {}).pop(member, None)
        timing = {"cron": self.cron, "tz": self.tz} if self.cron else {"every": self._seconds()}
        return {"name": self.name, "job": template, **timing, "missed": self.missed}


def build_manifest(app: "App") -> dict[str, Any]:
    """Return the argument of the CRON DECLARE command, which lists the schedules that the App declares.

    Raises ValueError if the job of a schedule cannot be built. Unlike the timing, it cannot be checked at import,
    because the types of its arguments may be defined or registered later.
    """
    schedules = []
    for schedule in app.declared_schedules.values():
        try:
            schedules.append(schedule.to_wire())
        except Exception as error:
            raise ValueError(f"schedule {schedule.name!r}: {error}") from error
    return {"app": app.name, "queues": app.queues, "schedules": schedules}
