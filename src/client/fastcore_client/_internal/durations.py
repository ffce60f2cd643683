"""Validation of the durations and times that applications pass to the SDK."""

import math
from datetime import UTC, datetime, timedelta
from numbers import Real

YEAR = 366 * 86_400
# The range of start times that the broker accepts, in Unix seconds: from 1970 to the year 9999.
TIME_RANGE = 0.0, datetime(9999, 1, 1, tzinfo=UTC).timestamp()

Duration = float | timedelta
"""A number of seconds, or a timedelta."""


def to_seconds(value: Duration, name: str, minimum: float = -math.inf, maximum: float = math.inf) -> float:
    """Return a duration in seconds. `name` identifies it in errors.

    Raises:
        TypeError: The value is neither a number nor a timedelta.
        ValueError: The value is NaN, infinite or out of range.
    """
    if isinstance(value, timedelta):
        seconds = value.total_seconds()
    elif isinstance(value, Real) and not isinstance(value, bool):
        seconds = value if type(value) is int else float(value)
    else:
        raise TypeError(f"{name} must be a number of seconds or a timedelta, not {value!r}")
    if not -math.inf < seconds < math.inf:
        raise ValueError(f"{name} must be a finite number of seconds, not {value!r}")
    if not minimum <= seconds <= maximum:
        raise ValueError(f"{name} must be from {minimum} to {maximum} seconds, not {value!r}")
    return seconds


def time_after(now: float, delay: Duration, name: str = "the delay") -> float:
    """Return the Unix time that is `delay` after `now`. Raises like `to_seconds`."""
    seconds = to_seconds(delay, name)
    if seconds > TIME_RANGE[1] - now:
        raise ValueError(f"{name} must end before the year 9999, not after {delay!r}")
    return max(TIME_RANGE[0], now + max(seconds, -now))


def to_timestamp(moment: datetime, name: str = "the start time") -> float:
    """Return a datetime as Unix time. A naive datetime is local time.

    Raises:
        TypeError: The value is not a datetime.
        ValueError: It is before 1970 or after 9998.
    """
    if not isinstance(moment, datetime):
        raise TypeError(f"{name} must be a datetime, not {moment!r}")
    if 1969 <= moment.year < 9999:  # `timestamp()` can fail for years further out.
        timestamp = moment.timestamp()
        earliest, _ = TIME_RANGE
        if timestamp >= earliest:
            return timestamp
    raise ValueError(f"{name} must be in the years 1970 to 9998, not {moment!r}")
