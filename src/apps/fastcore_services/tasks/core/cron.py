"""Jobs that come by the clock: cron expressions in a time zone, as Debian's cron reads them (`cronsim`).

Where clocks are set forward, what would have come in the lost hour comes right behind it; where they are set back, a
job that comes at certain hours comes once, one of every hour or minute each time. A tick's job has the tick in its jid,
so that it is pushed once whoever pushes it, and however often.
"""

from collections import deque
from datetime import UTC, datetime
from functools import lru_cache
from typing import Annotated
from zoneinfo import ZoneInfo

import msgspec
from cronsim import CronSim, CronSimError
from msgspec import Meta, Raw, Struct

from fastcore_services.tasks.core.job import BadJob, read_job

Name = Annotated[str, Meta(min_length=1, max_length=200)]


class Schedule(Struct, omit_defaults=True):
    """Either `cron` or `every` says when."""

    name: Name
    job: Raw
    """Without `jid` and `at`."""
    cron: str = ""
    """Five fields, or @hourly and its like."""
    tz: str = "UTC"
    every: Annotated[int, Meta(ge=1, le=366 * 86_400)] | None = None
    """Seconds, counted from 1970 on: all 60 is at each full minute, whenever the broker was started."""
    missed: Annotated[int, Meta(ge=0, le=1000)] = 1
    """Ticks that nobody was there for: so many of the newest are made up for."""
    paused: bool = False
    last: int = 0
    """The last tick that was pushed, in milliseconds since 1970: what came before is over."""

    def check(self, now: int) -> None:
        """Raises BadJob."""
        if not self.name.isprintable():
            raise BadJob("name must be printable")
        if bool(self.cron) == bool(self.every):
            raise BadJob("a schedule has either cron or every")
        try:
            ZoneInfo(self.tz)
        except (KeyError, ValueError, OSError):
            raise BadJob(f"tz: {self.tz!r} is no time zone, as Europe/Berlin is one") from None
        if self.cron:
            try:
                next(CronSim(self.cron, datetime.now(UTC)))
            except (CronSimError, StopIteration):
                raise BadJob(f"cron: {self.cron!r} is no cron expression of five fields that ever comes") from None
        try:
            members = msgspec.json.decode(self.job, type=dict[str, Raw])
        except (msgspec.DecodeError, RecursionError) as problem:
            raise BadJob(f"job: {problem}") from None
        if "jid" in members or "at" in members:
            raise BadJob("a schedule's job must have neither jid nor at, because each tick sets them")
        read_job(self.job_at(now), now)

    def next(self, after: int) -> int | None:
        """The first tick later than `after`."""
        if self.every is not None:
            step = self.every * 1000
            return (after // step + 1) * step
        return _tick(self.cron, self.tz, after)

    def due(self, now: int) -> list[int]:
        """Ticks to be pushed now, at most `missed` and the one whose time it is; the last of them is the new `last`."""
        found: deque[int] = deque(maxlen=self.missed + 1)
        tick = self.next(self.last)
        while tick is not None and tick <= now:
            found.append(tick)
            tick = self.next(tick)
        return list(found)

    def job_at(self, tick: int) -> bytes:
        """The job's JSON, with a jid that is this tick's."""
        return msgspec.json.encode({**self.job_members(), "jid": f"cron-{self.name}-{tick // 1000}"})

    def job_members(self) -> dict[str, Raw]:
        """Return the job's members, without the `jid` and `at` that a schedule from an earlier version may have."""
        members = msgspec.json.decode(self.job, type=dict[str, Raw])
        return {name: value for name, value in members.items() if name not in ("jid", "at")}


@lru_cache(maxsize=10_000)  # to find one takes 0.3 ms, and at each tick all schedules are asked for theirs
def _tick(cron: str, tz: str, after: int) -> int | None:
    try:
        return int(next(CronSim(cron, datetime.fromtimestamp(after / 1000, ZoneInfo(tz)))).timestamp()) * 1000
    except StopIteration:
        return None
