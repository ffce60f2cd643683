"""Times as the wire writes them (RFC 3339) and as the broker counts them: milliseconds since 1970."""

import functools
from datetime import UTC, datetime

TIME_MAX = 253_402_300_799_999  # the end of the year 9999, which RFC 3339 can say; the index could hold more


def time_after(now: int, seconds: float) -> int:
    """Return the time that is `seconds` after `now`, but not before `now` or after TIME_MAX."""
    return now + int(min(max(0.0, seconds * 1000), TIME_MAX - now))


def text_of(ms: int) -> str:
    """RFC 3339 in UTC, to the millisecond."""
    seconds, rest = divmod(ms, 1000)
    return f"{_second(seconds)}.{rest:03d}Z"


@functools.lru_cache(maxsize=256)  # of jobs that come and go now, nearly all times are in the same few seconds
def _second(seconds: int) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S")


def ms_of(text: str) -> int:
    """Raises ValueError. A time without a zone is in UTC."""
    moment = datetime.fromisoformat(text)
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=UTC)
    ms = round(moment.timestamp() * 1000)
    if not 0 <= ms <= TIME_MAX:
        raise ValueError("before 1970")
    return ms
