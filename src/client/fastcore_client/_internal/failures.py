"""The logging of failed attempts."""

import logging
import time

from fastcore_client._internal import sentry
from fastcore_client._shared import logformat
from fastcore_client.context import Context, Retry
from fastcore_client.outcome import Failed
from fastcore_client.received_job import ReceivedJob

log = logging.getLogger("fastcore.tasks.worker")

DEFAULT_RETRIES = 25  # The broker's default.
RETRIED = "will be retried"
DEAD = "is dead"
CANCELLED = "was cancelled"


def log_failure(context: Context, outcome: Failed, error: BaseException) -> None:
    """Log a failed attempt, and send it to Sentry. A retry that the task has requested is not an error."""
    fate = CANCELLED if context.cancelled else _predict_fate(context.job, outcome)
    seconds = round(max(0.0, time.time() - context.started), 3)
    if isinstance(error, Retry) and fate.startswith(RETRIED):
        _log(logging.INFO, context.job, outcome, fate, seconds)
    else:
        sentry.capture(error)
        _log(logging.ERROR, context.job, outcome, fate, seconds, error)


def log_final_failure(job: ReceivedJob, outcome: Failed) -> None:
    """Log a permanent failure for which there is no exception."""
    _log(logging.ERROR, job, outcome, DEAD)


def is_last_attempt(job: ReceivedJob, outcome: Failed) -> bool:
    """Return whether the broker certainly does not retry a job that has failed."""
    retries = DEFAULT_RETRIES if job.retry is None else job.retry
    return outcome.final or job.failures >= retries


def _predict_fate(job: ReceivedJob, outcome: Failed) -> str:
    """Describe what the broker will do with a failed job. Waiting for its reply would delay the log in an outage."""
    if job.retry == 0 and not outcome.final:  # In the Faktory protocol, 0 deletes a failed job, and -1 keeps it.
        return "is discarded"
    if is_last_attempt(job, outcome):
        return DEAD
    backoff = job.custom.get("backoff") or {}
    if backoff.get("max_age") is not None:
        return f"{RETRIED} unless that exceeds its max_age"
    return RETRIED


def _log(
    level: int,
    job: ReceivedJob,
    outcome: Failed,
    fate: str,
    seconds: float | None = None,
    error: BaseException | None = None,
) -> None:
    """Log a failed attempt. `fate` says what happens to the job next, and `seconds` is the attempt's run time."""
    fields = {
        "job_id": job.jid,
        "request_id": job.custom.get("request_id"),
        "trace_id": logformat.parse_trace_id(job.custom.get("traceparent")),
        "seconds": seconds,
    }
    log.log(
        level,
        "%s %s failed on attempt %d and %s: %s: %s",
        job.jobtype,
        job.jid,
        job.attempt,
        fate,
        outcome.errtype,
        outcome.message,
        exc_info=error,
        extra={"fields": fields},
    )
