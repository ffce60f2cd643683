"""Schedules: jobs that come by the clock."""

import falcon
import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType

from fastcore.tasks.masking import MASKED, mask_secrets
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.idempotency import identify_job
from fastcore_services.tasks.control.job_schemas import check_sent_job
from fastcore_services.tasks.control.store_access import Access, known, refusal, sent
from fastcore_services.tasks.core.cron import Schedule as Kept
from fastcore_services.tasks.core.job import read_job, to_json
from fastcore_services.tasks.core.timestamps import text_of
from fastcore_services.tasks.store.interface import JobStore


class Schedule(Struct, kw_only=True, forbid_unknown_fields=True):
    """Either `cron` or `every` says when. What GET answers may be sent back: `name`, `last_at` and `next_at` say
    nothing then."""

    name: str | UnsetType = UNSET
    job: Raw
    """Without `jid` and `at`."""
    cron: str | UnsetType = UNSET
    """Five fields, as `30 2 * * *`, or @hourly and its like."""
    tz: str = "UTC"
    """As Europe/Berlin."""
    every: int | UnsetType = UNSET
    """Seconds, counted from 1970 on."""
    missed: int = 1
    """Ticks for which no broker was there: so many of the newest are made up for."""
    paused: bool = False
    last_at: str | UnsetType = UNSET
    next_at: str | UnsetType = UNSET


class ScheduleViews:
    def __init__(self, access: Access):
        self._access = access
        path, none = "/schedules/{name}", {404: "there is none"}
        done = {204: "that holds"}
        self.endpoints = (
            Endpoint("/schedules", "All, by name.", self.listed, schema=list[Schedule]),
            Endpoint(path, "One of them.", self.show, schema=Schedule, errors=none),
            Endpoint(path, "Makes it or changes it.", self.put, method="PUT", body=Schedule, responses=done),
            Endpoint(path, "Takes it away.", self.remove, method="DELETE", responses=done, errors=none),
            Endpoint(f"{path}/pause", "Its ticks pass.", self.pause, method="PUT", responses=done, errors=none),
            Endpoint(f"{path}/pause", "It goes on.", self.resume, method="DELETE", responses=done, errors=none),
            Endpoint(f"{path}/run", "Pushes its job now as well.", self.run, method="POST", errors=none),
        )

    def listed(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = self._access.read(lambda store, now: [_told(schedule, now) for schedule in store.schedules()])

    def show(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        resp.media = self._access.read(lambda store, now: _told(_find(store, name), now))

    def put(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        asked = sent(req, Schedule)
        members = {
            member: value
            for member, value in msgspec.structs.asdict(asked).items()
            if member not in ("last_at", "next_at") and value is not UNSET
        }

        def do(store: JobStore, now: int) -> None:
            schedule = msgspec.convert(members | {"name": name}, Kept)
            schedule.check(now)
            if (stored := _stored_job_if_unchanged(store, schedule)) is not None:
                schedule.job = stored
            else:
                check_sent_job(bytes(schedule.job))
            store.set_schedule(schedule, now)

        try:
            self._access.change(do)
        except msgspec.ValidationError as problem:
            raise falcon.HTTPBadRequest(description=str(problem)) from None
        resp.status = falcon.HTTP_204

    def remove(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        self._access.change(lambda store, now: known(store.remove_schedule(name) or None, "schedule"))
        resp.status = falcon.HTTP_204

    def pause(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        self._pause(resp, name, True)

    def resume(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        self._pause(resp, name, False)

    def _pause(self, resp: falcon.Response, name: str, paused: bool) -> None:
        def do(store: JobStore, now: int) -> None:
            schedule = msgspec.structs.replace(_find(store, name), paused=paused)
            store.set_schedule(schedule, now)

        self._access.change(do)
        resp.status = falcon.HTTP_204

    def run(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        def do(store: JobStore, now: int) -> str:
            text = to_json(_find(store, name).job_members())
            job = read_job(identify_job(req, text, 0, f"cron-{name}-"), now)
            [refused] = store.push([job], now)
            if refused is not None:
                raise refusal(refused)
            return job.jid

        resp.media = {"jid": self._access.change(do)}


def _find(store: JobStore, name: str) -> Kept:
    return known(next((schedule for schedule in store.schedules() if schedule.name == name), None), "schedule")


def _stored_job_if_unchanged(store: JobStore, sent: Kept) -> Raw | None:
    """Return the stored job if `sent` repeats what GET returned, so that saving a schedule keeps its secrets."""
    for stored in store.schedules():
        if stored.name == sent.name and MASKED.encode() in bytes(sent.job):
            shown = msgspec.json.decode(mask_secrets(bytes(stored.job).decode()))
            # Comparing text distinguishes 1 from 1.0 and true.
            if len({msgspec.json.encode(job, order="sorted") for job in (shown, msgspec.json.decode(sent.job))}) == 1:
                return stored.job
    return None


def _told(schedule: Kept, now: int) -> Schedule:
    next_at = None if schedule.paused else schedule.next(max(now, schedule.last))
    return Schedule(
        name=schedule.name,
        job=schedule.job,
        cron=schedule.cron or UNSET,
        tz=schedule.tz,
        every=schedule.every or UNSET,
        missed=schedule.missed,
        paused=schedule.paused,
        last_at=text_of(schedule.last) if schedule.last else UNSET,
        next_at=UNSET if next_at is None else text_of(next_at),
    )
