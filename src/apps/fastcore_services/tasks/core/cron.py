"""Periodic jobs, using cron expressions with Debian cron's semantics (through `cronsim`).

When daylight saving time starts, runs in the skipped hour happen right after it. When it ends, jobs with a fixed hour
run once, while hourly and more frequent jobs also run in the repeated hour. A job's id contains its scheduled time (its
tick), so repeated pushes of one tick are deduplicated.
"""

import hashlib
from collections import deque
from collections.abc import Callable, Iterable
from datetime import datetime
from functools import lru_cache
from typing import Annotated, Any
from zoneinfo import ZoneInfo

import msgspec
from msgspec import Meta, Raw, Struct

from fastcore_client._shared.job_options import YEAR
from fastcore_client._shared.schedule_timing import EVERY_MAX, MISSED_MAX, NAME_MAX, check_schedule, run_times
from fastcore_client.job import WORKFLOW_JOBTYPE
from fastcore_services.tasks.core.job import InvalidJobError, Job, build_job, read_job, to_json
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.core.unreadable import build_dead_job
from fastcore_services.tasks.core.workflow_plan import read_plan

LATE_MS = 60_000
"""A run counts as missed once it is this overdue. That is longer than the replacement of a failed leader takes."""

_members: Callable[[Raw], dict[str, Any]] = msgspec.json.Decoder(dict[str, Raw]).decode


class Declaration(Struct, omit_defaults=True):
    """One version of a schedule, as an application's code declares it. See `declarations`."""

    app: str
    job: Raw
    cron: str = ""
    tz: str = "UTC"
    every: int | None = None
    missed: int = 1
    entries: list[str] = []
    """The import paths from which the declaring workers loaded the application."""
    queues: list[str] = []
    """The queues that those workers serve."""
    challenged: tuple[int, int] | None = None
    """The times of the first and the latest unanswered challenge, in Unix milliseconds."""

    def matches(self, other: Declaration) -> bool:
        """Return whether both are the same definition from the same application."""
        fields = ("app", "job", "cron", "tz", "every", "missed")
        return all(getattr(self, field) == getattr(other, field) for field in fields)

    def applied_to(self, schedule: Schedule) -> Schedule:
        """Return a copy of `schedule` with this definition."""
        return msgspec.structs.replace(
            schedule, job=self.job, cron=self.cron, tz=self.tz, every=self.every, missed=self.missed
        )


class Schedule(Struct, omit_defaults=True):
    """A periodic job, which runs according to a cron expression (`cron`) or at a fixed interval (`every`)."""

    name: Annotated[str, Meta(min_length=1, max_length=NAME_MAX)]
    job: Raw
    """The job to enqueue on each run. It must not set an id (`jid`) or a start time (`at`)."""
    cron: str = ""
    """A five-field cron expression, or a nickname such as `@hourly`."""
    tz: str = "UTC"
    every: Annotated[int, Meta(ge=1, le=EVERY_MAX)] | None = None
    """Interval in seconds, aligned to the Unix epoch: 60 runs at the start of each minute."""
    missed: Annotated[int, Meta(ge=0, le=MISSED_MAX)] = 1
    """Maximum number of missed runs to catch up on after downtime."""
    paused: bool = False
    last: int = 0
    """Time of the last run that was enqueued or skipped, in Unix milliseconds."""
    declarations: list[Declaration] = []
    """The versions that workers declare, of which the last is in effect. Empty unless declared in code."""
    retired: int = 0
    """When the schedule was removed, if it is kept only to remember its pause. Clients do not see such a schedule."""

    @property
    def declared_by(self) -> str:
        """The name of the application whose code declares the schedule, or "" if it was created at run time."""
        return self.declarations[-1].app if self.declarations else ""

    def check(self, now: int) -> None:
        """Raise InvalidJobError if the schedule or its job is invalid."""
        try:
            check_schedule(self.name, self.cron, self.every, self.tz, self.missed)
        except ValueError as error:
            raise InvalidJobError(str(error)) from None
        try:
            members = _members(self.job)
        except (msgspec.DecodeError, RecursionError) as error:
            raise InvalidJobError(f"job: the schedule's job must be a JSON object: {error}") from None
        if "jid" in members or "at" in members:
            raise InvalidJobError(
                "a schedule's job must not have the fields `jid` or `at`, because the scheduler sets the job ID and "
                "start time for each run"
            )
        _check_repeatable(read_job(to_json({**members, "jid": run_id(self.name, now)}), now))
        self.job_members(now)  # This validates `custom.expires_in`.

    def next(self, after: int) -> int | None:
        """Return the schedule's first run time after `after`, or None if there is none. Times are Unix milliseconds."""
        if self.every is not None:
            step = self.every * 1000
            return (after // step + 1) * step
        return _tick(self.cron, self.tz, after)

    def continues(self, old: Schedule) -> bool:
        """Return whether this schedule takes over the overdue runs of `old`, the schedule that it replaces.

        It does so if both have the same timing and `old` was not paused.
        """
        return not old.paused and (old.cron, old.tz, old.every) == (self.cron, self.tz, self.every)

    def due(self, now: int) -> list[int]:
        """Return the scheduled run times that are due at `now`, oldest first, in Unix milliseconds.

        The list has the latest due run, preceded by at most `self.missed` earlier runs that were never enqueued.
        """
        # All schedules are checked whenever one is due, so most calls end here. This lookup is cheap: its argument
        # rarely changes, so the result for a cron expression comes from a cache.
        first = self.next(self.last)
        if first is None or first > now:
            return []
        # Search a growing period before `now`. After the restore of an old backup, millions of runs can be overdue.
        period = 3_600_000  # One hour.
        while True:
            found: deque[int] = deque(maxlen=self.missed + 1)
            start = max(self.last, now - period)
            tick = self.next(start)
            while tick is not None and tick <= now:
                found.append(tick)
                tick = self.next(tick)
            # Stop once the period reaches back to the last run, or holds as many runs as can be returned.
            if start == self.last or len(found) > self.missed:
                return list(found)
            period *= 4

    def to_enqueue(self, due: list[int], now: int) -> list[int]:
        """Return the runs to enqueue out of `due`: up to `self.missed` missed ones, and the latest if it is on time."""
        is_on_time = now - due[-1] < LATE_MS
        if is_on_time:
            return due
        dropped = max(0, len(due) - self.missed)
        return due[dropped:]

    def build_run(self, tick: int, now: int) -> Job:
        """Return the job of the run at `tick`. It is dead if this release cannot read the job that was stored."""
        try:
            job = build_job(self.job_at(tick, now), now)
            if job.is_workflow:
                read_plan(job)  # This only validates the workflow.
        except InvalidJobError as error:
            return build_dead_job(run_id(self.name, tick), bytes(self.job).decode(), str(error), now)
        return job

    def job_at(self, tick: int, now: int) -> bytes:
        """Return the JSON of the run scheduled at `tick`, to enqueue at `now`. Both are Unix milliseconds."""
        return to_json({**self.job_members(now), "jid": run_id(self.name, tick)})

    def job_members(self, now: int) -> dict[str, Any]:
        """Return the members of a job to enqueue at `now`, without an id. Raises InvalidJobError."""
        try:
            return _with_expiry(self.job, now)
        except msgspec.ValidationError as error:
            raise InvalidJobError(f"job: {error}") from None


class _Expiry(Struct):
    expires_in: Annotated[float, Meta(gt=0, le=YEAR)] | None = None


class _Template(Struct):
    jobtype: Any = None
    custom: _Expiry | None = None


def _with_expiry(job: Raw, now: int) -> dict[str, Any]:
    """Return the members of `job`, in which `custom.expires_at` is `custom.expires_in` seconds after `now`."""
    members = _members(job)
    template = msgspec.json.decode(job, type=_Template)

    expires_in = template.custom.expires_in if template.custom is not None else None
    if expires_in is not None:
        expires_at = format_time(now + round(expires_in * 1000))
        members["custom"] = _members(members["custom"]) | {"expires_at": expires_at}
    # The steps of a workflow are jobs too, each with its own expiry.
    if template.jobtype == WORKFLOW_JOBTYPE and "args" in members:
        steps: list[dict[str, Any]] = msgspec.json.decode(members["args"], type=list[dict[str, Raw]])
        for step in steps:
            if "job" in step:
                step["job"] = _with_expiry(step["job"], now)
        members["args"] = steps
    return members


def run_id(name: str, tick: int) -> str:
    """Return the job id of a schedule's run: a UUID of version 7 (RFC 9562), whose random part is the name's hash."""
    digits = f"{tick:012x}{hashlib.sha256(name.encode()).hexdigest()}"
    return f"{digits[:8]}-{digits[8:12]}-7{digits[13:16]}-8{digits[17:20]}-{digits[20:32]}"


ScheduleTable = dict[str, Schedule]
"""All stored schedules, by name."""


def _check_repeatable(job: Job) -> None:
    """Raise InvalidJobError if `job`, or one of its steps, has an option that fits only one run."""
    options = job.options
    if options.expires_at:
        raise InvalidJobError(
            "a schedule's jobs must not have `custom.expires_at`, because all runs would share one expiry time; "
            "use `custom.expires_in`, in seconds"
        )
    if job.is_workflow:
        plan = read_plan(job)
        if plan.chosen_ids:
            raise InvalidJobError(
                "the steps of a schedule's workflow must not have a `jid`, because each run needs its own"
            )
        for step in plan.jobs.values():
            _check_repeatable(step)


def put_schedule(table: ScheduleTable, schedule: Schedule, now: int) -> None:
    """Add or replace a schedule. If that resumes it or changes its timing, runs missed before `now` are skipped."""
    last = now
    old = table.get(schedule.name)
    if old is not None:
        last = old.last if schedule.continues(old) else max(now, old.last)
    table[schedule.name] = msgspec.structs.replace(schedule, last=last)


def earliest_run(schedules: Iterable[Schedule]) -> int | None:
    """Return the earliest next run time of the schedules that are not paused, or None if there is none."""
    ticks = [schedule.next(schedule.last) for schedule in schedules if not schedule.paused]
    return min((tick for tick in ticks if tick is not None), default=None)


# Cache the results: computing a next run time takes 0.3 ms, and is repeated for all schedules whenever one is due.
@lru_cache(maxsize=10_000)
def _tick(cron: str, tz: str, after: int) -> int | None:
    """Return the first run time of `cron` after `after`, in Unix milliseconds, or None if there is none."""
    runs = run_times(cron, datetime.fromtimestamp(after / 1000, ZoneInfo(tz)))
    # From within a repeated hour, cronsim also yields the runs of that hour's first occurrence, which are in the past.
    for run in runs:
        tick = int(run.timestamp()) * 1000
        if tick > after:
            return tick
    return None
