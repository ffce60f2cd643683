"""Finds what the Celery adapter of fastcore 0.1.0 has left in the broker. Only a worker of that version can run it."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from msgspec import DecodeError, Struct

from fastcore_client._shared.broker_address import Brokers
from fastcore_client._shared.requests import to_json
from fastcore_client.client import Client
from fastcore_client.commands import from_json
from fastcore_client.errors import TasksError
from fastcore_client.received_job import Failure

NEEDS_OLD_WORKER = "the job is from the Celery adapter of fastcore 0.1.0, so only a worker of that version can run it"
STATES = ("ready", "held_back", "scheduled", "retries", "leased")
PAGE_JOBS = 20
TIMEOUT_SECONDS = 1.0  # A worker also starts while its broker is away.


class _Custom(Struct):
    celery: Any = None


class _ListedJob(Struct):
    """Only these fields are decoded, so that a job with unreadable arguments cannot keep a worker from starting."""

    custom: _Custom
    failure: Failure | None = None


class _JobPage(Struct):
    jobs: list[_ListedJob]


def is_from_adapter(parts: object) -> bool:
    """Return whether a job's `custom.celery` is the adapter's request, which always has the time limits at its top."""
    return isinstance(parts, dict) and "timelimit" in parts


def describe_remains(brokers: Brokers, queues: Iterable[str]) -> list[str]:
    """Return a phrase for each of the adapter's running schedules in `queues`, and for each queue with its jobs.

    Only the first jobs of each state are read, because every start pays for this. Before an upgrade, all of them are
    the adapter's. One that is missed, or sent later, fails with NEEDS_OLD_WORKER and stays in the broker to be retried.
    """
    remains = []
    with suppress(TasksError, DecodeError), Client(brokers, timeout=TIMEOUT_SECONDS) as client:
        schedules = client.schedules()
        for queue in queues:
            remains += [f"the schedule {each['name']!r}" for each in schedules if _feeds(each, queue)]
            states = [state for state in STATES if _has_jobs(client, queue, state)]
            if states:
                remains.append(f"jobs in the queue {queue!r} ({', '.join(states)})")
    return remains


def _feeds(schedule: Mapping[str, Any], queue: str) -> bool:
    job = schedule["job"]
    custom = job.get("custom") or {}
    return not schedule.get("paused") and job.get("queue") == queue and is_from_adapter(custom.get("celery"))


def _has_jobs(client: Client, queue: str, state: str) -> bool:
    reply = client.call("JOBS", to_json({"state": state, "queue": queue, "limit": PAGE_JOBS}))
    page = from_json(reply or b"", type=_JobPage)
    return any(is_from_adapter(job.custom.celery) and not _came_after_upgrade(job) for job in page.jobs)


def _came_after_upgrade(job: _ListedJob) -> bool:
    """Return whether a worker of this version has failed the job. One such stray must not keep all workers down."""
    return job.failure is not None and job.failure.message == NEEDS_OLD_WORKER
