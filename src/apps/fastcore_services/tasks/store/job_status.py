"""Describes a job's state, and explains to operators why the job is not running. Shared by both stores."""

from collections.abc import Iterator
from typing import Any

from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.limits import Limit, Usage, next_available_at
from fastcore_services.tasks.core.timestamps import format_time


def track_state(job: Job, is_leased: bool, now: int) -> Any:
    """Return the job's state as shown to clients: "dead", "working", "failed", "scheduled" or "enqueued"."""
    if job.died:
        return "dead"
    if is_leased:
        return "working"
    return "failed" if job.failures else "scheduled" if job.run_at > now else "enqueued"


def describe_death(job: Job) -> str:
    reason = job.failure.message if job.failure else "killed by an operator"
    return f"the job has been dead since {format_time(job.died)}: {reason}"


def describe_lease(wid: str, until: str, is_cancelled: bool) -> str:
    suffix = "; cancellation was requested" if is_cancelled else ""
    holder = f"worker {wid}" if wid else "a client without a worker ID"
    return f"the job is leased to {holder} until {until}{suffix}"


def describe_limit(subject: str, limit: Limit, usage: Usage, holders: list[str], now: int) -> str:
    """Return a message that explains that a job is waiting because a rate or concurrency limit has been reached.

    Args:
        subject: What the limit applies to, such as "the queue".
        holders: Ids of some running jobs that count against the limit.
    """
    available_at = next_available_at(limit, usage, now)
    when = "until one of them ends" if available_at is None else f"until {format_time(available_at)}"
    by = f", held by {', '.join(holders)}" if holders else ""
    return f"the limit of {subject} is reached: {usage.running} running, {when}{by}"


def waiting_reasons(job: Job, is_queue_paused: bool, now: int) -> Iterator[str]:
    """Yield the reasons why a waiting job cannot start, other than rate and concurrency limits."""
    if job.run_at > now:
        after = f", after failure {job.failures}" if job.failures else ""
        yield f"the job is not due before {format_time(job.run_at)}{after}"
    if job.expires is not None and job.expires <= now:
        yield "the job has expired and will be dropped instead of being fetched"
    if is_queue_paused:
        yield "the queue is paused"
