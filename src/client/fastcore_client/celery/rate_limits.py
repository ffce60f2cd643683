"""Enforces a task's `rate_limit` in the broker, for all workers together.

The limit is an option of each job, and the broker applies that of a task's newest job to all of them. A sender adds it
if it knows the task. As in Celery, the worker's value decides, so the worker corrects a missing or outdated one.
"""

import math
import time
from datetime import datetime
from typing import Any

import msgspec
from celery.utils.time import rate

from fastcore_client._shared.job_options import YEAR, Limit
from fastcore_client.celery.messages import further_job_id
from fastcore_client.celery.successors import TOKEN_SECONDS, Successors
from fastcore_client.job import Job
from fastcore_client.received_job import ReceivedJob

BURST_SECONDS = 0.1  # A rate limit admits the jobs of this period at once, because each admission takes a round trip.
UNLIMITED_RATE = 1_000_000  # The highest that the broker accepts, per second.


def _key_of(task: Any) -> str:
    return f"celery:{task.name}"[:255]


def rate_limit_of(task: Any) -> Limit | None:
    """Return the limit that enforces a task's `rate_limit`, or None if it has none."""
    per_second = rate(task.rate_limit)
    if not per_second or task.app.conf.worker_disable_rate_limits:
        return None
    burst = math.ceil(per_second * BURST_SECONDS)
    return Limit(_key_of(task), rate=burst, per=min(burst / per_second, YEAR))


class RateLimit:
    """One task's limit, as a worker's process knows it."""

    def __init__(self, task: Any):
        self._limit = rate_limit_of(task)
        self._key = _key_of(task)
        self._corrected_at = 0.0
        """The Unix time at which this process last gave the broker its value."""

    def correct(self, job: ReceivedJob, task_id: object) -> Job | None:
        """Return the job to enqueue in place of `job`, or None if that may run."""
        sent = job.custom.get("limit")
        if sent is None and self._limit is None:
            return None
        limit = self._limit or Limit(self._key, rate=UNLIMITED_RATE)
        if sent is not None and not self._is_outdated(msgspec.convert(sent, Limit), limit, job):
            return None
        self._corrected_at = time.time()
        custom = {name: value for name, value in job.custom.items() if name not in ("fencing_token", "redelivered")}
        token = Successors(job).rate_limit_token(task_id)
        return Job(
            jid=further_job_id(task_id, token),
            jobtype=job.jobtype,
            args=job.args,
            queue=job.queue,
            reserve_for=job.reserve_for,
            retry=job.retry,
            custom=custom | {"limit": limit, "enqueue_token": token, "enqueue_token_ttl": TOKEN_SECONDS},
        )

    def _is_outdated(self, sent: Limit, own: Limit, job: ReceivedJob) -> bool:
        """Return whether the broker may be applying another release's value. A correction covers all older jobs."""
        if sent == own or sent.key != own.key:
            return False
        return datetime.fromisoformat(job.created_at).timestamp() > self._corrected_at
