"""What can be said of a task, or of one call of it, and what the wire makes of it."""

import math
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import Any, Literal, TypedDict

from msgspec import Struct

from fastcore._internal.plainjson import is_plain
from fastcore.limiter.quota import Quota
from fastcore.tasks.backoff import Backoff, read_backoff

YEAR = 366 * 86_400
RANGES = {
    "priority": (0, 255),
    "retry": (-1, 1_000_000),
    "timeout": (0.001, 86_400),
    "unique_for": (1, YEAR),
    "dedupe_for": (1, YEAR),
    "concurrency": (1, 1_000_000),
    "track": (0, YEAR),
}

Key = str | Callable[..., str]
"""A text, or what makes one of the task's arguments."""


class Said(TypedDict, total=False):
    """The arguments of `App.task` and `Task.options`. Options has what they mean."""

    id: str | None
    dedupe_for: float | None
    queue: str
    priority: int | None
    retry: int | None
    backoff: Backoff | float | Sequence[float] | None
    timeout: float | None
    expires: float | datetime | None
    unique_for: float | None
    unique_until: Literal["success", "start", "end"]
    unique_key: Key | None
    rate: float | str | None
    concurrency: int | None
    limit_key: Key | None
    track: bool | int
    takes_result: bool
    codec: str | None
    custom: Mapping[str, Any]


class Options(Struct, frozen=True, kw_only=True):
    id: str | None = None
    """The job's id; the default is a random one. While that job exists, enqueuing the id again is a duplicate."""
    dedupe_for: float | None = None
    """Seconds after the job has succeeded during which enqueuing its id is still a duplicate."""
    queue: str = "default"
    priority: int | None = None
    """0 to 255, 255 first; 128 without one."""
    retry: int | None = None
    """The number of retries before the job is dead-lettered; the default is 25. 0 and -1 both mean no retries."""
    backoff: Backoff | float | Sequence[float] | None = None
    """How long it waits in between: a policy, seconds, or seconds for each time."""
    timeout: float | None = None
    """Seconds it may take, at most a day; 1800 without one."""
    expires: float | datetime | None = None
    """Seconds, or the moment, after which it is not started any more."""
    unique_for: float | None = None
    """Seconds in which no other like it is taken (NotUnique): of the same task with the same arguments, or the same
    `unique_key`."""
    unique_until: Literal["success", "start", "end"] = "success"
    """Until it is done or gone, until it starts, or for the whole `unique_for`."""
    unique_key: Key | None = None
    rate: float | str | None = None
    """How many start: so many a second, or a text as "100/minute", "10 per 15 s"."""
    concurrency: int | None = None
    """How many run at a time, on all workers."""
    limit_key: Key | None = None
    """Jobs with the same one share `rate` and `concurrency`; without one those of the task do."""
    track: bool | int = False
    """Progress and result can be asked for until so many seconds after its end; True: 1800."""
    takes_result: bool = True
    """In a chain or as a callback: what comes before is its first argument."""
    codec: str | None = None
    """How arguments and result are written, if not in JSON: "msgpack", or one of the App's."""
    custom: Mapping[str, Any] = {}
    """More members of the job's `custom`, for middleware or other programs."""

    def __post_init__(self) -> None:
        for name, (least, most) in RANGES.items():
            value = getattr(self, name)
            if value is not None and not least <= value <= most:
                raise ValueError(f"{name} must be from {least} to {most}, not {value!r}")
        if self.unique_until not in ("success", "start", "end"):
            raise ValueError(f"unique_until must be success, start or end, not {self.unique_until!r}")
        if self.id == "":
            raise ValueError("id must not be empty")
        if self.unique_for is None and (self.unique_key is not None or self.unique_until != "success"):
            raise ValueError("unique_key and unique_until require unique_for")
        if not is_plain(dict(self.custom)):
            raise ValueError("custom must contain only plain JSON values")
        if self.unique_for is not None and self.codec is not None and self.unique_key is None:
            raise ValueError(
                "unique_for needs a unique_key where a codec writes the arguments: nobody else can compare them"
            )
        if self.limit_key is not None and self.rate is None and self.concurrency is None:
            raise ValueError("limit_key says which jobs share a limit: say rate or concurrency as well")

    @property
    def varies(self) -> bool:
        """Whether two jobs of the task may differ in `custom`."""
        return self.id is not None or self.expires is not None or callable(self.unique_key) or callable(self.limit_key)

    @property
    def wire_track(self) -> int:
        """The value of `custom.track`. There, 1 means True, so one second is rounded up to two."""
        return int(self.track) if self.track is True or not self.track else max(2, math.ceil(self.track))

    def wire(self, name: str) -> dict[str, Any]:
        """`custom`, but for what varies. name: the task's."""
        made: dict[str, Any] = dict(self.custom)
        if self.dedupe_for is not None:
            made["dedupe_for"] = math.ceil(self.dedupe_for)
        if self.priority is not None:
            made["priority"] = self.priority
        if self.backoff is not None:
            made["backoff"] = read_backoff(self.backoff)
        if self.unique_for is not None:
            made["unique_for"] = math.ceil(self.unique_for)
            if self.unique_until != "success":
                made["unique_until"] = self.unique_until
            if isinstance(self.unique_key, str):
                made["unique_key"] = self.unique_key
        if self.rate is not None or self.concurrency is not None:
            limit: dict[str, Any] = {"key": name if self.limit_key is None else self.limit_key}
            if self.concurrency is not None:
                limit["concurrency"] = self.concurrency
            if self.rate is not None:
                limit["rate"], limit["per"] = read_rate(self.rate)
            made["limit"] = limit
        if self.track:
            made["track"] = self.wire_track
        return made


def read_rate(said: float | str) -> tuple[int, float]:
    """So many in so many seconds. Raises ValueError."""
    quota = Quota.parse(said) if isinstance(said, str) else Quota(said)
    if quota.burst != Quota(quota.rate).burst:
        raise ValueError(f"{said!r}: a rate of jobs has no burst, for all of a period may start together")
    count, nanoseconds = quota.whole()
    return count, nanoseconds / 1e9
