"""The gRPC Admin service, implemented on top of the broker's HTTP API."""

from typing import Any

import msgspec
from msgspec import Raw, Struct

from fastcore_services.tasks.rpc.control_client import ControlClient
from fastcore_services.tasks.rpc.job_info import Failure
from fastcore_services.tasks.rpc.jobs import job_from_json, job_to_fields, limit_members
from fastcore_services.tasks.rpc.messages import pb
from fastcore_services.tasks.rpc.values import invalid, to_duration, to_timestamp, to_whole_seconds

STATES = {
    pb.JOB_STATE_READY: "ready",
    pb.JOB_STATE_HELD_BACK: "held_back",
    pb.JOB_STATE_SCHEDULED: "scheduled",
    pb.JOB_STATE_RETRYING: "retries",
    pb.JOB_STATE_RUNNING: "leased",
    pb.JOB_STATE_DEAD: "dead",
}
CHANGEABLE_STATES = {state: text for state, text in STATES.items() if state != pb.JOB_STATE_RUNNING}
PROTO_STATES = {text: state for state, text in STATES.items()} | {
    "pending": pb.JOB_STATE_PENDING,
    "success": pb.JOB_STATE_SUCCEEDED,
    "cancelled": pb.JOB_STATE_CANCELLED,
}
PAGE_SIZE = 100
DIRECTIVES = {"quiet": pb.DIRECTIVE_QUIET, "terminate": pb.DIRECTIVE_TERMINATE}


class Limit(Struct):
    concurrency: int | None = None
    rate: int | None = None
    per: float = 1.0


class Queue(Struct):
    name: str
    ready: int
    delayed: int
    held_back: int
    leased: int
    workers: int
    paused: bool
    oldest_seconds: float
    service_seconds: float
    pushed: int
    done: int
    failed: int
    limit: Limit | None = None


class Job(Struct):
    """A job from the HTTP API's list or detail endpoint."""

    jid: str
    state: str = ""
    jobtype: str = ""
    queue: str = ""
    priority: int = 0
    created_at: str | None = None
    run_at: str | None = None
    died_at: str | None = None
    failures: int = 0
    crashes: int = 0
    failure: Failure | None = None
    wid: str = ""
    reasons: list[str] = []
    args: Raw = Raw()
    custom: Raw = Raw()

    def to_proto(self, state: int) -> Any:
        return pb.JobStatus(
            id=self.jid,
            job_type=self.jobtype,
            queue=self.queue,
            state=state,
            priority=self.priority,
            failures=self.failures,
            crashes=self.crashes,
            failure=None if self.failure is None else self.failure.to_proto(),
            worker=self.wid,
            **{
                name: to_timestamp(text)
                for name in ("created_at", "run_at", "died_at")
                if (text := getattr(self, name))
            },
        )


class BulkResponse(Struct):
    changed: int
    after: str | None


class Schedule(Struct):
    name: str
    job: Raw
    cron: str = ""
    tz: str = ""
    every: int | None = None
    missed: int = 1
    paused: bool = False
    declared_by: str = ""
    next_at: str | None = None


class Worker(Struct):
    wid: str
    started: str
    seen: str
    state: str
    queues: list[str]
    jobs: list[str]
    hostname: Any = None
    pid: Any = None
    labels: Any = None
    """`hostname`, `pid` and `labels` are reported by the worker and can have any type."""


class AdminService:
    """Implements the Admin RPCs, which are documented in fastcore_tasks_v1.proto."""

    def __init__(self, control: ControlClient):
        self._control = control

    # --- queues ---

    async def list_queues(self, request: Any) -> Any:
        response = pb.ListQueuesResponse()
        for queue in await self._control.request_json(list[Queue], "queues"):
            message = response.queues.add(
                name=queue.name,
                paused=queue.paused,
                ready=queue.ready,
                delayed=queue.delayed,
                held_back=queue.held_back,
                running=queue.leased,
                workers=queue.workers,
                oldest_wait=to_duration(queue.oldest_seconds),
                service_time=to_duration(queue.service_seconds),
                enqueued_total=queue.pushed,
                done_total=queue.done,
                failed_total=queue.failed,
            )
            if (limit := queue.limit) is not None:
                message.limit.key = queue.name
                message.limit.concurrency = limit.concurrency or 0
                message.limit.rate = limit.rate or 0
                message.limit.per.CopyFrom(to_duration(limit.per))
        return response

    async def pause_queue(self, request: Any) -> Any:
        await self._control.request("PUT", "queues", request.name, "pause")
        return pb.PauseQueueResponse()

    async def resume_queue(self, request: Any) -> Any:
        await self._control.request("DELETE", "queues", request.name, "pause")
        return pb.ResumeQueueResponse()

    async def limit_queue(self, request: Any) -> Any:
        if request.HasField("limit"):
            await self._control.request("PUT", "queues", request.name, "limit", body=limit_members(request.limit))
        else:
            await self._control.request("DELETE", "queues", request.name, "limit")
        return pb.LimitQueueResponse()

    async def remove_queue(self, request: Any) -> Any:
        await self._control.request("DELETE", "queues", request.name)
        return pb.RemoveQueueResponse()

    # --- jobs ---

    async def list_jobs(self, request: Any) -> Any:
        state = _state(request.state, STATES)
        if request.filter.ids:
            raise invalid("filter.ids is not supported by ListJobs; use ExplainJob to get a job by id")
        query = {
            "state": state,
            "limit": request.page_size or PAGE_SIZE,
            "after": request.page_token,
            **_filter_parameters(request.filter),
        }
        jobs, after = await self._control.page(
            list[Job], "jobs", {name: value for name, value in query.items() if value}
        )
        return pb.ListJobsResponse(jobs=[job.to_proto(request.state) for job in jobs], next_page_token=after)

    async def retry_jobs(self, request: Any) -> Any:
        return pb.RetryJobsResponse(count=await self._change("retry", request))

    async def discard_jobs(self, request: Any) -> Any:
        return pb.DiscardJobsResponse(count=await self._change("discard", request))

    async def _change(self, action: str, request: Any) -> int:
        """Apply `action` ("retry" or "discard") to all jobs that match `request`, and return how many were changed."""
        body: dict[str, Any] = {"state": _state(request.state, CHANGEABLE_STATES), **_filter_parameters(request.filter)}
        if request.filter.ids:
            body["jids"] = list(request.filter.ids)
        count = 0
        while True:
            response = await self._control.request("POST", "bulk", action, body=body)
            changed = msgspec.json.decode(response, type=BulkResponse)
            count += changed.changed
            if changed.after is None:
                return count
            body["after"] = changed.after

    async def explain_job(self, request: Any) -> Any:
        job = await self._control.request_json(Job, "jobs", request.id)
        return pb.ExplainJobResponse(
            status=job.to_proto(PROTO_STATES[job.state]),
            reasons=job.reasons,
            args=bytes(job.args),
            custom=bytes(job.custom),
        )

    # --- schedules ---

    async def list_schedules(self, request: Any) -> Any:
        response = pb.ListSchedulesResponse()
        for schedule in await self._control.request_json(list[Schedule], "schedules"):
            message = response.schedules.add(
                name=schedule.name,
                time_zone=schedule.tz,
                job=job_from_json(schedule.job),
                paused=schedule.paused,
                missed=schedule.missed,
                declared_by=schedule.declared_by,
                next_at=to_timestamp(schedule.next_at) if schedule.next_at else None,
            )
            if schedule.every is None:
                message.cron = schedule.cron
            else:
                message.every.CopyFrom(to_duration(schedule.every))
        return response

    async def set_schedule(self, request: Any) -> Any:
        schedule = request.schedule
        fields: dict[str, Any] = {"job": job_to_fields(schedule.job, schedule.job.id), "paused": schedule.paused}
        match schedule.WhichOneof("when"):
            case "cron":
                fields["cron"] = schedule.cron
            case "every":
                fields["every"] = to_whole_seconds(schedule.every)
        if schedule.time_zone:
            fields["tz"] = schedule.time_zone
        if schedule.HasField("missed"):
            fields["missed"] = schedule.missed
        await self._control.request("PUT", "schedules", schedule.name, body=fields)
        return pb.SetScheduleResponse()

    async def remove_schedule(self, request: Any) -> Any:
        await self._control.request("DELETE", "schedules", request.name)
        return pb.RemoveScheduleResponse()

    # --- workers ---

    async def list_workers(self, request: Any) -> Any:
        return pb.ListWorkersResponse(
            workers=[
                pb.WorkerStatus(
                    id=worker.wid,
                    hostname=str(worker.hostname or ""),
                    pid=worker.pid if isinstance(worker.pid, int) and 0 <= worker.pid < 1 << 32 else 0,
                    labels=map(str, worker.labels) if isinstance(worker.labels, list) else (),
                    started_at=to_timestamp(worker.started),
                    seen_at=to_timestamp(worker.seen),
                    directive=DIRECTIVES.get(worker.state, pb.DIRECTIVE_UNSPECIFIED),
                    queues=worker.queues,
                    jobs=worker.jobs,
                )
                for worker in await self._control.request_json(list[Worker], "workers")
            ]
        )

    async def direct_worker(self, request: Any) -> Any:
        for action, directive in DIRECTIVES.items():
            if request.directive == directive:
                await self._control.request("POST", "workers", request.id, action)
                return pb.DirectWorkerResponse()
        raise invalid("the worker directive must be QUIET (stop fetching jobs) or TERMINATE (shut down)")


def _state(state: int, known: dict[int, str]) -> str:
    if state not in known:
        raise invalid(f"state must be one of {', '.join(known.values())}")
    return known[state]


def _filter_parameters(job_filter: Any) -> dict[str, Any]:
    """Convert a job filter, except for its `ids`, into HTTP API parameters."""
    fields = {"queue": job_filter.queue, "jobtype": job_filter.job_type, "text": job_filter.text}
    return {name: text for name, text in fields.items() if text}
