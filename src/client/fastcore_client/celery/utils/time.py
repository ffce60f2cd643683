"""Delays and points in time, in the forms that Celery's options take."""

import random
from datetime import UTC, datetime, timedelta


def get_exponential_backoff_interval(factor: int, retries: int, maximum: int, full_jitter: bool = False) -> int:
    """Return the seconds until the next retry. With `full_jitter`, return a random number up to that."""
    seconds: int = max(0, min(maximum, factor * 2**retries))
    return random.randint(0, seconds) if full_jitter else seconds  # noqa: S311


def to_datetime(value: datetime | timedelta | float | str) -> datetime:
    """Convert a datetime, its ISO 8601 text, or a delay from now. A naive datetime is in UTC."""
    if isinstance(value, str):
        value = datetime.fromisoformat(value)
    if isinstance(value, datetime):
        return value if value.tzinfo else value.replace(tzinfo=UTC)
    delay = value if isinstance(value, timedelta) else timedelta(seconds=float(value))
    return datetime.now(UTC) + delay
