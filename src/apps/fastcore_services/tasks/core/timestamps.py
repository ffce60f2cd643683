"""Conversion between RFC 3339 timestamps and Unix milliseconds."""

import functools
import time
from datetime import UTC, datetime

TIME_MAX = 253_402_300_799_999  # The end of the year 9999, the latest time that RFC 3339 can represent.


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def time_after(now: int, seconds: float) -> int:
    """Add `seconds` to `now` (Unix milliseconds), clamping the result between `now` and the end of the year 9999."""
    return now + int(min(max(0.0, seconds * 1000), TIME_MAX - now))


@functools.lru_cache(maxsize=256)  # Every fetch formats two times, which are usually equal.
def format_time(ms: int) -> str:
    """Format Unix milliseconds as an RFC 3339 timestamp in UTC."""
    seconds, rest = divmod(ms, 1000)
    return f"{_format_second(seconds)}.{rest:03d}Z"


# A small cache is enough, because most timestamps of active jobs fall within the same few seconds.
@functools.lru_cache(maxsize=256)
def _format_second(seconds: int) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S")


def parse_time(text: str) -> int:
    """Parse an RFC 3339 timestamp into Unix milliseconds. The zone defaults to UTC. Raises ValueError if invalid."""
    moment = datetime.fromisoformat(text)
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    ms = round(moment.timestamp() * 1000)
    if not 0 <= ms <= TIME_MAX:
        raise ValueError("the time must not be before 1970 or after 9999")
    return ms
