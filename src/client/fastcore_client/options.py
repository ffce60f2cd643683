"""Task and job options, their validation and their wire encoding."""

import math
import re
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from fractions import Fraction
from typing import Any, Literal, TypedDict, cast
from uuid import UUID

from msgspec import Struct
from msgspec.structs import force_setattr

from fastcore_client._internal.durations import YEAR, Duration, to_seconds, to_timestamp
from fastcore_client._internal.values import is_plain
from fastcore_client._shared.job_options import NAME_MAX
from fastcore_client.retry_policies import Backoff, parse_backoff

RATE_JOBS_MAX = 1_000_000
INTEGER_RANGES = {"priority": (0, 255), "retry": (-1, 1_000_000), "concurrency": (1, 1_000_000)}
DURATION_RANGES = {"timeout": (0.001, YEAR), "unique_for": (1, YEAR), "dedupe_for": (1, YEAR), "track": (0, YEAR)}

Key = str | Callable[..., str]
"""A string, or a function that computes one from the task's arguments."""
FairnessKey = str | Callable[..., object]
"""A string, or a function of the task's arguments. Its result is converted with `str`, and None means no key."""
FAIRNESS_KEY_MAX = 255

_RATE = re.compile(r"\s*([\d.]+)\s*(?:/|per)\s*([\d.]*)\s*([a-z]+)\s*")
_RATE_UNITS = {
    name: seconds
    for seconds, names in {1: "second sec", 60: "minute min", 3600: "hour hr", 86_400: "day", 604_800: "week"}.items()
    for word in names.split()
    for name in (word[0], word, f"{word}s")
}


class OptionArgs(TypedDict, total=False):
    """The keyword arguments of `App.task` and `Task.options`. `Options` documents them."""

    id: str | UUID | None
    dedupe_for: Duration | None
    queue: str
    priority: int | None
    retry: int | None
    backoff: Backoff | Duration | Sequence[Duration] | None
    timeout: Duration | None
    expires: Duration | datetime | None
    unique_for: Duration | None
    unique_until: Literal["success", "start", "end"]
    unique_key: Key | None
    rate: float | str | None
    concurrency: int | None
    limit_key: Key | None
    fairness_key: FairnessKey | None
    track: bool | Duration
    takes_result: bool
    codec: str | None
    strict: bool
    custom: Mapping[str, Any]


class Options(Struct, frozen=True, kw_only=True):
    """Job options. Pass them as keyword arguments to `App.task` or `Task.options`.

    Wherever an option takes seconds, it also takes a timedelta, which is stored as seconds.
    """

    id: str | None = None
    """The job's id; the default is a random UUID. While the job exists, the same id creates no second job."""
    dedupe_for: float | None = None
    """Seconds after the job has succeeded during which enqueuing the same `id` still creates no new job."""
    queue: str = "default"
    priority: int | None = None
    """Priority within the queue, from 0 to 255. Higher values run first; the default is 128."""
    retry: int | None = None
    """The number of retries before the job is dead-lettered; the default is 25. 0 and -1 both mean no retries."""
    backoff: Backoff | Duration | Sequence[Duration] | None = None
    """Delay between retries: a backoff policy, a number of seconds, or a list of seconds for each retry."""
    timeout: float | None = None
    """Maximum run time in seconds, up to 366 days. The default is 1800."""
    expires: float | datetime | None = None
    """The deadline for starting the job: a datetime, or a number of seconds after its scheduled start time."""
    unique_for: float | None = None
    """Seconds during which enqueuing an equivalent job raises NotUniqueError.

    Two jobs of a task are equivalent if they have the same `unique_key` or, without that option, the same arguments.
    """
    unique_until: Literal["success", "start", "end"] = "success"
    """When an equivalent job may be enqueued again, if `unique_for` is set.

    "success" allows it once this job has succeeded or was removed, "start" once this job has started, and "end" only
    after the full `unique_for` period.
    """
    unique_key: Key | None = None
    rate: float | str | None = None
    """Maximum rate of job starts: a number per second, or a string such as "100/minute" or "10 per 15 s"."""
    concurrency: int | None = None
    """Maximum number of jobs that run concurrently across all workers."""
    limit_key: Key | None = None
    """Jobs with the same key share the `rate` and `concurrency` limits. The default is the task's name."""
    fairness_key: FairnessKey | None = None
    """Jobs in the same queue and priority are served in turn by this key, such as a tenant's ID.

    It has at most 255 characters. The jobs without a key count as one key.
    """
    track: bool | int = False
    """Seconds to keep the job's progress and result after it ends. True means 1800."""
    takes_result: bool = True
    """Whether a chain step or chord callback receives the preceding result as its first argument."""
    codec: str | None = None
    """Codec for arguments and results: "msgpack" or a name in `App(codecs=...)`. The default is JSON."""
    strict: bool = False
    """Whether arguments and results must match the task's annotations."""
    custom: Mapping[str, Any] = {}
    """Additional entries for the job's `custom` metadata, for middleware or other programs."""

    def __post_init__(self) -> None:
        self._check_numbers()
        if self.unique_until not in ("success", "start", "end"):
            raise ValueError(f"unique_until must be 'success', 'start' or 'end', not {self.unique_until!r}")
        if isinstance(cast(object, self.id), UUID):
            # The class is frozen, so a plain assignment would fail.
            force_setattr(self, "id", str(self.id))
        if self.id == "":
            raise ValueError("the job id must not be empty")
        if self.id is not None:
            check_name(self.id, "the job id")
        check_name(self.queue, "the queue name")
        for name in ("unique_key", "limit_key"):
            key = getattr(self, name)
            if key is not None and not callable(key):
                check_key(key, name)
        if self.unique_for is None and (self.unique_key is not None or self.unique_until != "success"):
            raise ValueError(
                "the task options unique_key and unique_until require unique_for, the duration of the uniqueness lock"
            )
        if not is_plain(dict(self.custom)):
            raise ValueError(
                "the task option `custom` must contain only plain JSON values: strings, numbers, booleans, None, "
                "lists and dicts"
            )
        if self.unique_for is not None and self.codec is not None and self.unique_key is None:
            raise ValueError(
                "unique_for with a codec requires unique_key, because the broker cannot compare encoded arguments"
            )
        if self.limit_key is not None and self.rate is None and self.concurrency is None:
            raise ValueError("the task option limit_key requires rate or concurrency to be set as well")

    def _check_numbers(self) -> None:
        """Validate the numeric options, and convert durations to seconds."""
        for name, (minimum, maximum) in INTEGER_RANGES.items():
            value = getattr(self, name)
            if value is not None:
                if not isinstance(value, int) or isinstance(value, bool):
                    raise TypeError(f"{name} must be an integer, not {value!r}")
                if not minimum <= value <= maximum:
                    raise ValueError(f"{name} must be from {minimum} to {maximum}, not {value!r}")
        for name, bounds in DURATION_RANGES.items():
            value = getattr(self, name)
            is_switch = name == "track" and isinstance(value, bool)
            if value is not None and not is_switch:
                force_setattr(self, name, to_seconds(value, name, *bounds))
        if isinstance(self.expires, datetime):
            to_timestamp(self.expires, "expires")  # This only checks the range.
        elif self.expires is not None:
            force_setattr(self, "expires", to_seconds(self.expires, "expires"))

    @property
    def varies(self) -> bool:
        """Whether these options require per-job metadata, so that it cannot be computed once for the whole task.

        That is the case if `id` or `expires` is set, or if `unique_key`, `limit_key` or `fairness_key` is a function.
        """
        keys = self.unique_key, self.limit_key, self.fairness_key
        return self.id is not None or self.expires is not None or any(map(callable, keys))

    @property
    def wire_track(self) -> int:
        """How long the broker keeps the job's result (the `track` option), as the number that is sent to the broker.

        0 means not at all, 1 means the default duration, and higher values are seconds. Because 1 is reserved, a
        duration of one second or less is sent as 2.
        """
        if not self.track:
            return 0
        if self.track is True:
            return 1
        return max(2, math.ceil(self.track))

    def static_custom(self, name: str) -> dict[str, Any]:
        """Return the job metadata (the `custom` field) that is the same for all jobs of the task called `name`."""
        custom: dict[str, Any] = dict(self.custom)
        if self.dedupe_for is not None:
            custom["dedupe_for"] = math.ceil(self.dedupe_for)
        if self.priority is not None:
            custom["priority"] = self.priority
        if not callable(self.fairness_key):
            custom |= fairness_custom(self.fairness_key)
        if self.backoff is not None:
            custom["backoff"] = parse_backoff(self.backoff)
        if self.unique_for is not None:
            custom["unique_for"] = math.ceil(self.unique_for)
            if self.unique_until != "success":
                custom["unique_until"] = self.unique_until
            if isinstance(self.unique_key, str):
                custom["unique_key"] = self.unique_key
        if self.rate is not None or self.concurrency is not None:
            limit: dict[str, Any] = {"key": name if self.limit_key is None else self.limit_key}
            if self.concurrency is not None:
                limit["concurrency"] = self.concurrency
            if self.rate is not None:
                limit["rate"], limit["per"] = parse_rate(self.rate)
            custom["limit"] = limit
        if self.track:
            custom["track"] = self.wire_track
        return custom


def fairness_custom(key: object) -> dict[str, str]:
    """Return the entries of a job's `custom` field for this fairness key. Raises ValueError if it is too long."""
    text = "" if key is None else str(key)
    if len(text) > FAIRNESS_KEY_MAX:
        raise ValueError(f"fairness_key must have at most {FAIRNESS_KEY_MAX} characters, not {len(text)}")
    return {"fairness_key": text} if text else {}


def check_name(name: str, subject: str) -> None:
    """Raise TypeError or ValueError unless the broker accepts `name` as a job id, task name or queue name."""
    if not isinstance(name, str):
        raise TypeError(f"{subject} must be a string, not {name!r}")
    if not (name.isprintable() and 1 <= len(name.encode()) <= NAME_MAX):
        raise ValueError(f"{subject} must be printable text of 1 to {NAME_MAX} bytes, not {name!r:.80}")


def check_key(key: str, option: str) -> str:
    """Return the value of a key option. Raises TypeError or ValueError if the broker would not accept it."""
    if not isinstance(key, str):
        raise TypeError(f"{option} must be a string, not {key!r}")
    if not 1 <= len(key) <= NAME_MAX:
        raise ValueError(f"{option} must have 1 to {NAME_MAX} characters, not {len(key)}")
    return key


def check_defaults(defaults: Mapping[str, Any]) -> Options:
    """Validate options that apply to all tasks, and return them. Raises ValueError or TypeError."""
    if "id" in defaults:
        raise ValueError("the option 'id' must not have a default, because all jobs would share it")
    options = Options(**defaults)
    options.static_custom("")  # This validates `rate`, `backoff` and `fairness_key`.
    return options


def parse_rate(rate: float | str) -> tuple[int, float]:
    """Parse a rate, given as jobs per second or as text such as "100/minute", into (job count, period in seconds).

    Raises ValueError if the rate is invalid.
    """
    count = rate
    period = 1.0
    if isinstance(rate, str):
        found = _RATE.fullmatch(rate.lower())
        if found is None or found[3] not in _RATE_UNITS:
            raise ValueError(f"rate must be like '100/minute' or '10 per 15 s', in s, m, h, d or w, not {rate!r}")
        count, number_of_units, unit = found.groups()
        period = float(number_of_units or 1) * _RATE_UNITS[unit]
    if not (0 < float(count) < math.inf and period):
        raise ValueError(f"the task's rate must be positive, not {rate!r}")
    # A fraction becomes whole jobs in a longer period: 0.1 per second is one in ten seconds.
    jobs, periods = Fraction(count).limit_denominator(RATE_JOBS_MAX).as_integer_ratio()
    if not 0 < jobs <= RATE_JOBS_MAX or period * periods > YEAR:
        raise ValueError(f"rate must allow at most {RATE_JOBS_MAX} jobs in a period of at most 366 days, not {rate!r}")
    return jobs, period * periods
