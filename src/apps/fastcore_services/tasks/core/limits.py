"""How many jobs of a kind may run at once, and how many may start in a time: decided when a worker asks for one."""

import math
from typing import Annotated

from msgspec import Meta, Struct

SLICES = 50
"""Of `per`. Starts are remembered one by one up to this rate, above it by the slice: a place is then free again up to
2 % of `per` late, and never early."""

Starts = list[tuple[int, int]]
"""When, in milliseconds since 1970, and how many; oldest first, and at most SLICES + 1."""


class Limit(Struct, omit_defaults=True, forbid_unknown_fields=True):
    """Jobs with the same `key`, in whatever queues, share it. What the job that came last says holds."""

    key: Annotated[str, Meta(min_length=1, max_length=255)]
    concurrency: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None
    """Jobs that run at the same time."""
    rate: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None
    """Jobs that start within any `per` seconds; all of them may start at once."""
    per: Annotated[float, Meta(gt=0, le=366 * 86_400)] = 1.0


class Usage(Struct):
    """Of one limit."""

    running: int = 0
    starts: Starts = []


def room(limit: Limit, usage: Usage, now: int) -> int:
    """How many jobs may start now."""
    most = 1 << 30
    if limit.concurrency is not None:
        most = max(0, limit.concurrency - usage.running)
    if limit.rate is not None:
        since = now - _window(limit)
        most = min(most, max(0, limit.rate - sum(n for at, n in usage.starts if at > since)))
    return most


def start(limit: Limit, usage: Usage, now: int) -> None:
    """One job starts."""
    usage.running += 1
    if limit.rate is None:
        return
    window = _window(limit)
    last, n = usage.starts[-1] if usage.starts else (0, 0)
    now = max(now, last)  # clocks of several brokers
    slice = 1 if limit.rate <= SLICES else math.ceil(window / SLICES)
    usage.starts = [one for one in usage.starts if one[0] > now - window]
    if usage.starts and last // slice == now // slice:
        usage.starts[-1] = (now, n + 1)
    else:
        usage.starts.append((now, 1))


def opens_at(limit: Limit, usage: Usage, now: int) -> int | None:
    """When its rate lets one more start; None: only the end of a running one does."""
    if limit.concurrency is not None and usage.running >= limit.concurrency:
        return None
    if limit.rate is None:
        return now
    left = sum(n for _, n in usage.starts)
    for at, n in usage.starts:
        if left < limit.rate:
            break
        left -= n
        now = max(now, at + _window(limit))
    return now


def remembered_until(limit: Limit, usage: Usage) -> int:
    """From then on its rate is as if no job had started."""
    return usage.starts[-1][0] + _window(limit) if usage.starts else 0


def _window(limit: Limit) -> int:
    """Milliseconds."""
    return math.ceil(limit.per * 1000)
