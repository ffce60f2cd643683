"""The service Admin, over the broker's control plane."""

from typing import Any

import msgspec
from msgspec import Raw, Struct

from fastcore_services.tasks.rpc.control_client import Control
from fastcore_services.tasks.rpc.job_info import Failure
from fastcore_services.tasks.rpc.jobs import job_of, limit_members, sent
from fastcore_services.tasks.rpc.messages import pb
from fastcore_services.tasks.rpc.values import duration_of, invalid, moment_of, whole_seconds_of

STATES = {
    pb.JOB_STATE_READY: "ready",
    pb.JOB_STATE_SCHEDULED: "scheduled",
    pb.JOB_STATE_RETRYING: "retries",
    pb.JOB_STATE_RUNNING: "leased",
    pb.JOB_STATE_DEAD: "dead",
}
CHANGED = {state: text for state, text in STATES.items() if state != pb.JOB_STATE_RUNNING}
STATE_OF = {text: state for state, text in STATES.items()} | {
    "pending": pb.JOB_STATE_PENDING,
    "success": pb.JOB_STATE_SUCCEEDED,
    "cancelled": pb.JOB_STATE_CANCELLED,
}
PAGE = 100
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
    """Of a list, or whole."""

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

    def told(self, state: int) -> Any:
        return pb.JobStatus(
            id=self.jid,
            job_type=self.jobtype,
            queue=self.queue,
            state=state,
            priority=self.priority,
            failures=self.failures,
            crashes=self.crashes,
            failure=None if self.failure is None else self.failure.told(),
            worker=self.wid,
            **{name: moment_of(text) for name in ("created_at", "run_at", "died_at") if (text := getattr(self, name))},
        )


class Changed(Struct):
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
    """These three as it says them of itself, whatever that is."""


class Admin:
    def __init__(self, control: Control):
        self._control = control

    # --- queues ---

    async def list_queues(self, request: Any) -> Any:
        response = pb.ListQueuesResponse()
        for queue in await self._control.ask_for(list[Queue], "queues"):
            told = response.queues.add(
                name=queue.name,
                paused=queue.paused,
                ready=queue.ready,
                delayed=queue.delayed,
                held_back=queue.held_back,
                running=queue.leased,
                workers=queue.workers,
                oldest_wait=duration_of(queue.oldest_seconds),
                service_time=duration_of(queue.service_seconds),
                enqueued_total=queue.pushed,
                done_total=queue.done,
                failed_total=queue.failed,
            )
            if (limit := queue.limit) is not None:
                told.limit.key, told.limit.concurrency, told.limit.rate = (
                    queue.name,
                    limit.concurrency or 0,
                    limit.rate or 0,
                )
                told.limit.per.CopyFrom(duration_of(limit.per))
        return response

    async def pause_queue(self, request: Any) -> Any:
        await self._control.ask("PUT", "queues", request.name, "pause")
        return pb.PauseQueueResponse()

    async def resume_queue(self, request: Any) -> Any:
        await self._control.ask("DELETE", "queues", request.name, "pause")
        return pb.ResumeQueueResponse()

    async def limit_queue(self, request: Any) -> Any:
        if request.HasField("limit"):
            await self._control.ask("PUT", "queues", request.name, "limit", body=limit_members(request.limit))
        else:
            await self._control.ask("DELETE", "queues", request.name, "limit")
        return pb.LimitQueueResponse()

    async def remove_queue(self, request: Any) -> Any:
        await self._control.ask("DELETE", "queues", request.name)
        return pb.RemoveQueueResponse()

    # --- jobs ---

    async def list_jobs(self, request: Any) -> Any:
        state = _state(request.state, STATES)
        if request.filter.ids:
            raise invalid("filter.ids: ask ExplainJob for a job")
        query = {
            "state": state,
            "limit": request.page_size or PAGE,
            "after": request.page_token,
            **_chosen(request.filter),
        }
        jobs, after = await self._control.page(
            list[Job], "jobs", {name: value for name, value in query.items() if value}
        )
        return pb.ListJobsResponse(jobs=[job.told(request.state) for job in jobs], next_page_token=after)

    async def retry_jobs(self, request: Any) -> Any:
        return pb.RetryJobsResponse(count=await self._change("retry", request))

    async def discard_jobs(self, request: Any) -> Any:
        return pb.DiscardJobsResponse(count=await self._change("discard", request))

    async def _change(self, action: str, request: Any) -> int:
        """The control plane works for a while at a time, and says where to go on."""
        chosen: dict[str, Any] = {"state": _state(request.state, CHANGED), **_chosen(request.filter)}
        if request.filter.ids:
            chosen["jids"] = list(request.filter.ids)
        count = 0
        while True:
            answer = await self._control.ask("POST", "bulk", action, body=chosen)
            changed = msgspec.json.decode(answer, type=Changed)
            count += changed.changed
            if changed.after is None:
                return count
            chosen["after"] = changed.after

    async def explain_job(self, request: Any) -> Any:
        job = await self._control.ask_for(Job, "jobs", request.id)
        return pb.ExplainJobResponse(
            status=job.told(STATE_OF[job.state]), reasons=job.reasons, args=bytes(job.args), custom=bytes(job.custom)
        )

    # --- schedules ---

    async def list_schedules(self, request: Any) -> Any:
        response = pb.ListSchedulesResponse()
        for schedule in await self._control.ask_for(list[Schedule], "schedules"):
            told = response.schedules.add(
                name=schedule.name,
                time_zone=schedule.tz,
                job=job_of(schedule.job),
                paused=schedule.paused,
                missed=schedule.missed,
                next_at=moment_of(schedule.next_at) if schedule.next_at else None,
            )
            if schedule.every is None:
                told.cron = schedule.cron
            else:
                told.every.CopyFrom(duration_of(schedule.every))
        return response

    async def set_schedule(self, request: Any) -> Any:
        schedule = request.schedule
        told: dict[str, Any] = {"job": sent(schedule.job, schedule.job.id), "paused": schedule.paused}
        match schedule.WhichOneof("when"):
            case "cron":
                told["cron"] = schedule.cron
            case "every":
                told["every"] = whole_seconds_of(schedule.every)
        if schedule.time_zone:
            told["tz"] = schedule.time_zone
        if schedule.HasField("missed"):
            told["missed"] = schedule.missed
        await self._control.ask("PUT", "schedules", schedule.name, body=told)
        return pb.SetScheduleResponse()

    async def remove_schedule(self, request: Any) -> Any:
        await self._control.ask("DELETE", "schedules", request.name)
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
                    started_at=moment_of(worker.started),
                    seen_at=moment_of(worker.seen),
                    directive=DIRECTIVES.get(worker.state, pb.DIRECTIVE_UNSPECIFIED),
                    queues=worker.queues,
                    jobs=worker.jobs,
                )
                for worker in await self._control.ask_for(list[Worker], "workers")
            ]
        )

    async def direct_worker(self, request: Any) -> Any:
        for word, directive in DIRECTIVES.items():
            if request.directive == directive:
                await self._control.ask("POST", "workers", request.id, word)
                return pb.DirectWorkerResponse()
        raise invalid("directive: QUIET or TERMINATE")


def _state(state: int, known: dict[int, str]) -> str:
    if state not in known:
        raise invalid(f"state: one of {', '.join(known.values())}")
    return known[state]


def _chosen(chosen: Any) -> dict[str, Any]:
    """But for its ids."""
    told = {"queue": chosen.queue, "jobtype": chosen.job_type, "text": chosen.text}
    return {name: text for name, text in told.items() if text}
