"""HTTP endpoints for periodic job schedules."""

from functools import partial
from typing import Annotated

import falcon
import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType

from fastcore_client._shared.masking import MASKED, mask_secrets
from fastcore_client._shared.schedule_timing import EVERY_MAX, MISSED_MAX
from fastcore_services.common.control.inputs import decode_body
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.idempotency import identify_job
from fastcore_services.tasks.control.job_schemas import check_job_request
from fastcore_services.tasks.control.store_access import BODY_BYTES_MAX, StoreAccess, require_found, to_http_error
from fastcore_services.tasks.core.cron import Schedule as StoredSchedule
from fastcore_services.tasks.core.job import read_job, to_json
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.store.interface import JobStore


class Schedule(Struct, kw_only=True, forbid_unknown_fields=True):
    """A periodic job, timed by either `cron` or `every`. PUT ignores `name`, `declared_by`, `last_at` and `next_at`, so
    a GET response can be sent back unchanged.
    """

    name: str | UnsetType = UNSET
    job: Raw
    """The job to enqueue on each run. It must not set an id (`jid`) or a start time (`at`)."""
    cron: str | UnsetType = UNSET
    """A five-field cron expression such as `30 2 * * *`, or a nickname such as `@hourly`."""
    tz: str = "UTC"
    """IANA time zone of `cron`, such as Europe/Berlin."""
    every: Annotated[int, msgspec.Meta(ge=1, le=EVERY_MAX)] | UnsetType = UNSET
    """Interval in seconds, aligned to the Unix epoch."""
    missed: Annotated[int, msgspec.Meta(ge=0, le=MISSED_MAX)] = 1
    """Maximum number of missed runs to catch up on after downtime."""
    paused: bool = False
    declared_by: str | UnsetType = UNSET
    """The application whose code declares the schedule. Only `paused` of such a schedule can be changed here."""
    last_at: str | UnsetType = UNSET
    next_at: str | UnsetType = UNSET


class ScheduleViews:
    """Handlers for `/schedules`."""

    def __init__(self, access: StoreAccess):
        self._access = access
        path = "/schedules/{name}"
        not_found = {404: "no such schedule"}
        declared = {409: "the schedule is declared in code"}
        done = {204: "the change was applied"}
        change = partial(Endpoint, responses=done, errors=not_found)
        put = partial(change, method="PUT", body=Schedule, body_bytes=BODY_BYTES_MAX)
        pause = partial(self.set_paused, paused=True)
        resume = partial(self.set_paused, paused=False)
        self.endpoints = (
            Endpoint("/schedules", "List schedules, sorted by name.", self.list_all, schema=list[Schedule]),
            Endpoint(path, "Get a schedule.", self.show, schema=Schedule, errors=not_found),
            put(path, "Create or replace a schedule.", self.put, errors=declared),
            change(path, "Delete a schedule.", self.remove, method="DELETE", errors=not_found | declared),
            change(f"{path}/pause", "Pause a schedule, skipping its runs.", pause, method="PUT"),
            change(f"{path}/pause", "Resume a schedule.", resume, method="DELETE"),
            Endpoint(f"{path}/run", "Enqueue a schedule's job now.", self.run, method="POST", errors=not_found),
        )

    def list_all(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = self._access.read(
            lambda store, now: [_to_response(schedule, now) for schedule in store.schedules()]
        )

    def show(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        resp.media = self._access.read(lambda store, now: _to_response(_find(store, name), now))

    def put(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        """Create or replace the schedule `name`. The body may be a GET response, with its masked secrets."""
        request = decode_body(req, Schedule)
        members = {}
        for member, value in msgspec.structs.asdict(request).items():
            is_read_only = member in ("declared_by", "last_at", "next_at")
            if not is_read_only and value is not UNSET:
                members[member] = value

        def update(store: JobStore, now: int) -> None:
            schedule = msgspec.convert(members | {"name": name}, StoredSchedule)
            schedule.check(now)
            unmasked_job = _stored_job_if_unchanged(store, schedule)
            if unmasked_job is not None:
                schedule.job = unmasked_job
            else:
                self._access.check_size(bytes(schedule.job))
                check_job_request(bytes(schedule.job))
            # Of a schedule that an application declares in its code, only the pause can be changed.
            declared = [old for old in store.schedules() if old.declared_by]
            if any(_definition(old) == _definition(schedule) for old in declared):
                store.pause_schedule(name, schedule.paused, now)
            else:
                store.set_schedule(schedule, now)

        try:
            self._access.change(update)
        except msgspec.ValidationError as error:
            raise falcon.HTTPBadRequest(description=str(error)) from None

    def remove(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        def update(store: JobStore, now: int) -> None:
            was_found = store.remove_schedule(name, now)
            require_found(was_found or None, "schedule")

        self._access.change(update)

    def set_paused(self, req: falcon.Request, resp: falcon.Response, name: str, paused: bool) -> None:
        def update(store: JobStore, now: int) -> None:
            was_found = store.pause_schedule(name, paused, now)
            require_found(was_found or None, "schedule")

        self._access.change(update)

    def run(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        """Enqueue the schedule's job once, outside its timetable, and respond with the job's id."""

        def update(store: JobStore, now: int) -> str:
            text = to_json(_find(store, name).job_members(now))
            job = read_job(identify_job(req, text, index=0), now)
            [refused] = store.push([job], now)
            if refused is not None:
                raise to_http_error(refused)
            return job.jid

        resp.media = {"jid": self._access.change(update)}


def _find(store: JobStore, name: str) -> StoredSchedule:
    return require_found(next((schedule for schedule in store.schedules() if schedule.name == name), None), "schedule")


def _definition(schedule: StoredSchedule) -> tuple[object, ...]:
    job = msgspec.json.decode(schedule.job)
    job = {"queue": "default"} | {member: value for member, value in job.items() if value not in ({}, "")}
    return schedule.name, schedule.cron, schedule.tz, schedule.every, schedule.missed, job


def _stored_job_if_unchanged(store: JobStore, sent: StoredSchedule) -> Raw | None:
    """Return the stored schedule's job if the client sent it back unchanged, with placeholders for its secrets.

    GET responses replace secrets with placeholders. A client that PUTs such a response must not overwrite the real
    secrets. Returns None if the job in `sent` was edited or has no placeholders.
    """
    for stored in store.schedules():
        if stored.name == sent.name and MASKED.encode() in bytes(sent.job):
            shown = msgspec.json.decode(mask_secrets(bytes(stored.job).decode()))
            # Compare the encoded JSON, because Python's == treats 1, 1.0 and True as equal.
            received = msgspec.json.decode(sent.job)
            if msgspec.json.encode(shown, order="sorted") == msgspec.json.encode(received, order="sorted"):
                return stored.job
    return None


def _to_response(schedule: StoredSchedule, now: int) -> Schedule:
    next_at = None if schedule.paused else schedule.next(max(now, schedule.last))
    return Schedule(
        name=schedule.name,
        job=schedule.job,
        cron=schedule.cron or UNSET,
        tz=schedule.tz if schedule.cron else "UTC",
        every=schedule.every or UNSET,
        missed=schedule.missed,
        paused=schedule.paused,
        declared_by=schedule.declared_by or UNSET,
        last_at=format_time(schedule.last) if schedule.last else UNSET,
        next_at=UNSET if next_at is None else format_time(next_at),
    )
