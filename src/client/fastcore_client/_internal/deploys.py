"""Leaves a job that this release cannot run to a worker of another release, for as long as a deploy may last."""

import contextlib
import logging
import time
from datetime import datetime
from typing import TYPE_CHECKING

from fastcore_client.client import Client
from fastcore_client.context import Snooze
from fastcore_client.received_job import ReceivedJob

if TYPE_CHECKING:
    from fastcore_client.app import App

log = logging.getLogger("fastcore.tasks.worker")

DEPLOY_SECONDS = 3600.0
DELAYS = 1.0, 60.0  # The shortest and the longest delay, in seconds.

loaded_at: float | None = None
"""The Unix time at which this worker loaded the application. None outside a worker."""


def postpone(app: "App", job: ReceivedJob, problem: Exception) -> None:
    """Raise Snooze if `problem` may be due to a deploy: either the job or this release is recent.

    The age of the job alone would not do, because a job that an old release has scheduled may be older than the deploy.
    """
    # Outside a worker, or with an in-process broker, no other release could run the job.
    if loaded_at is None or not isinstance(app.broker, Client):
        return
    age = time.time() - loaded_at
    with contextlib.suppress(ValueError):  # Without a valid creation time, only the age of the release counts.
        created = datetime.fromisoformat(job.created_at)
        age = min(age, time.time() - created.timestamp())
    if age < DEPLOY_SECONDS:
        shortest, longest = DELAYS
        # The delay grows with the age, so that a job that no release can run is tried less and less often.
        delay = min(max(shortest, age / 10), longest)
        log.warning(
            "%s %s is requeued for %.0f s, for another release to run: %s", job.jobtype, job.jid, delay, problem
        )
        raise Snooze(delay)
