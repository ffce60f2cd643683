"""Periodic jobs, using cron expressions with Debian cron's semantics (through `cronsim`).

When daylight saving time starts, runs in the skipped hour happen right after it. When it ends, jobs with a fixed hour
run once, while hourly and more frequent jobs also run in the repeated hour. A job's id contains its scheduled time (its
tick), so repeated pushes of one tick are deduplicated.
"""

from collections import deque
from collections.abc import Iterable
from datetime import UTC, datetime
from functools import lru_cache
from typing import Annotated
from zoneinfo import ZoneInfo

import msgspec
from cronsim import CronSim, CronSimError
from msgspec import Meta, Raw, Struct

from fastcore_services.tasks.core.job import InvalidJobError, read_job


class Schedule(Struct, omit_defaults=True):
    """A periodic job, which runs according to a cron expression (`cron`) or at a fixed interval (`every`)."""

    name: Annotated[str, Meta(min_length=1, max_length=200)]
    job: Raw
    """The job to enqueue on each run. It must not set an id (`jid`) or a start time (`at`)."""
    cron: str = ""
    """A five-field cron expression."""
    tz: str = "UTC"
    every: Annotated[int, Meta(ge=1, le=366 * 86_400)] | None = None
    """Interval in seconds, aligned to the Unix epoch: 60 runs at the start of each minute."""
    missed: Annotated[int, Meta(ge=0, le=1000)] = 1
    """Maximum number of missed runs to catch up on after downtime."""
    paused: bool = False
    last: int = 0
    """Time of the last enqueued run, in Unix milliseconds."""

    def check(self, now: int) -> None:
        """Raise InvalidJobError if the schedule or its job is invalid."""
        if not self.name.isprintable():
            raise InvalidJobError("the schedule's name must be printable text, without control characters")
        if bool(self.cron) == bool(self.every):
            raise InvalidJobError("a schedule must set exactly one of the fields `cron` and `every`")
        try:
            ZoneInfo(self.tz)
        except (KeyError, ValueError, OSError):
            raise InvalidJobError(
                f"tz: unknown time zone {self.tz!r}; use an IANA name such as Europe/Berlin"
            ) from None
        if self.cron:
            try:
                next(CronSim(self.cron, datetime.now(UTC)))
            except (CronSimError, StopIteration):
                raise InvalidJobError(
                    f"cron: {self.cron!r} must be a five-field cron expression that matches a future time"
                ) from None
        try:
            members = msgspec.json.decode(self.job, type=dict[str, Raw])
        except (msgspec.DecodeError, RecursionError) as error:
            raise InvalidJobError(f"job: the schedule's job must be a JSON object: {error}") from None
        if "jid" in members or "at" in members:
            raise InvalidJobError(
                "a schedule's job must not have the fields `jid` or `at`, because the scheduler sets the job ID and "
                "start time for each run"
            )
        read_job(self.job_at(now), now)

    def next(self, after: int) -> int | None:
        """Return the schedule's first run time after `after`, or None if there is none. Times are Unix milliseconds."""
        if self.every is not None:
            step = self.every * 1000
            return (after // step + 1) * step
        return _tick(self.cron, self.tz, after)

    def continues(self, old: "Schedule") -> bool:
        """Return whether this schedule takes over the overdue runs of `old`, the schedule that it replaces.

        It does so if both have the same timing and `old` was not paused.
        """
        return not old.paused and (old.cron, old.tz, old.every) == (self.cron, self.tz, self.every)

    def due(self, now: int) -> list[int]:
        """Return the scheduled run times that are due at `now`, oldest first, in Unix milliseconds.

        The list has the latest due run, preceded by at most `self.missed` earlier runs that were never enqueued.
        """
        found: deque[int] = deque(maxlen=self.missed + 1)
        tick = self.next(self.last)
        while tick is not None and tick <= now:
            found.append(tick)
            tick = self.next(tick)
        return list(found)

    def job_at(self, tick: int) -> bytes:
        """Return the JSON of the job for the run scheduled at `tick` (Unix time in milliseconds).

        The job ID consists of the schedule's name and that time.
        """
        return msgspec.json.encode({**self.job_members(), "jid": f"cron-{self.name}-{tick // 1000}"})

    def job_members(self) -> dict[str, Raw]:
        """Return the top-level JSON fields of this schedule's job template, except the ID (`jid`) and start time
        (`at`).

        Only schedules stored by older releases can contain those two fields.
        """
        members = msgspec.json.decode(self.job, type=dict[str, Raw])
        return {name: value for name, value in members.items() if name not in ("jid", "at")}


def earliest_run(schedules: Iterable[Schedule]) -> int | None:
    """Return the earliest next run time of the schedules that are not paused, or None if there is none."""
    ticks = [schedule.next(schedule.last) for schedule in schedules if not schedule.paused]
    return min((tick for tick in ticks if tick is not None), default=None)


# Cache the results: computing a next run time takes 0.3 ms, and is repeated for all schedules whenever one is due.
@lru_cache(maxsize=10_000)
def _tick(cron: str, tz: str, after: int) -> int | None:
    try:
        return int(next(CronSim(cron, datetime.fromtimestamp(after / 1000, ZoneInfo(tz)))).timestamp()) * 1000
    except StopIteration:
        return None
