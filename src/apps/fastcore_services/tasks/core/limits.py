"""Concurrency limits and sliding-window rate limits, enforced when a worker fetches a job."""

import math

from msgspec import Struct

from fastcore_client._shared.job_options import Limit

SLICES = 50
"""Number of time buckets in which a rate limit's sliding window counts job starts.

A limit of at most this many jobs per window is tracked exactly. With a higher limit, a job may be delayed by an extra
2% of the window, but the limit is never exceeded.
"""

Starts = list[tuple[int, int]]
"""Recent job starts as (Unix milliseconds, count), oldest first. There are at most SLICES + 1 entries."""


class Usage(Struct):
    """The usage of a concurrency or rate limit: the number of running jobs, and the times of recent job starts."""

    running: int = 0
    starts: Starts = []


def available(limit: Limit, usage: Usage, now: int) -> int:
    """Return how many more jobs the limit allows to start now."""
    permits = 1 << 30  # In effect, this is unlimited.
    if limit.concurrency is not None:
        permits = max(0, limit.concurrency - usage.running)
    if limit.rate is not None:
        since = now - _window(limit)
        recent_starts = sum(count for at, count in usage.starts if at > since)
        permits = min(permits, max(0, limit.rate - recent_starts))
    return permits


def start(limit: Limit, usage: Usage, now: int) -> None:
    """Record the start of one job in `usage`."""
    usage.running += 1
    if limit.rate is None:
        return
    window = _window(limit)
    last_at, last_count = usage.starts[-1] if usage.starts else (0, 0)
    # Keep `usage.starts` sorted by time. Its last entry may come from another broker whose clock is ahead.
    now = max(now, last_at)
    # The starts within one slice of the window share an entry, which bounds the length of the list.
    # A low rate keeps the list short by itself, so its starts are recorded exactly.
    slice_ms = 1 if limit.rate <= SLICES else math.ceil(window / SLICES)
    usage.starts = [(at, count) for at, count in usage.starts if at > now - window]
    if usage.starts and last_at // slice_ms == now // slice_ms:
        usage.starts[-1] = (now, last_count + 1)
    else:
        usage.starts.append((now, 1))


def next_available_at(limit: Limit, usage: Usage, now: int) -> int | None:
    """Return the earliest time at which another job may start, or None if a running job must end first."""
    if limit.concurrency is not None and usage.running >= limit.concurrency:
        return None
    if limit.rate is None:
        return now
    # Let the oldest starts leave the window, one entry at a time, until there is room for another.
    starts_in_window = sum(count for _, count in usage.starts)
    for at, count in usage.starts:
        if starts_in_window < limit.rate:
            break
        starts_in_window -= count
        now = max(now, at + _window(limit))  # Move on to the time at which this entry leaves the window.
    return now


def window_end(limit: Limit, usage: Usage) -> int:
    """Return the time, in Unix milliseconds, at which the latest job start stops counting against the rate limit."""
    return usage.starts[-1][0] + _window(limit) if usage.starts else 0


def _window(limit: Limit) -> int:
    """Return the length of the rate window in milliseconds."""
    return math.ceil(limit.per * 1000)
