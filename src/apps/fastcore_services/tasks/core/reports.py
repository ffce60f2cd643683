"""Job outcomes that workers report, and the resulting state changes. Shared by both stores."""

import logging
from typing import Literal

import msgspec
from msgspec import Raw, Struct

from fastcore_services.tasks.core.job import Failure, Job, retry_policy
from fastcore_services.tasks.core.nesting import TOO_DEEP, is_too_deep
from fastcore_services.tasks.core.retry_backoff import Random
from fastcore_services.tasks.core.timestamps import time_after

RAN_MAX_MS = 30 * 86_400_000

log = logging.getLogger("fastcore.tasks")


class Done(Struct):
    """A job that succeeded."""

    jid: str
    token: int | None = None
    """The lease's fencing token. A report with an outdated token is rejected."""
    result: Raw = Raw(b"")
    """The job's result as JSON. It is kept only for status tracking, or as the input of a later step or callback."""
    ran: float | None = None
    """Run time in seconds, measured by the worker. The broker cannot measure it, as a fetched job may wait to start."""


class Failed(Struct):
    """A failed attempt to run a job."""

    jid: str
    token: int | None = None
    errtype: str = "unknown"
    message: str = ""
    backtrace: list[str] | None = None
    retry_in: float | None = None
    """Seconds until the next attempt, overriding the backoff policy."""
    final: bool = False
    """Whether to move the job to the dead set without retrying."""
    crash: bool = False
    """Whether the job crashed its worker process. Crashes use up no retries; `limits.crashes` caps them instead."""
    ran: float | None = None
    isolate: bool = False
    """Whether the job's next attempt must have a process to itself."""
    shared: bool = False
    """Whether other jobs were running in the process that crashed, so that the crash may not be this job's fault."""


class Released(Struct):
    """A job that the worker returns unfinished, without counting a failure."""

    jid: str
    token: int | None = None
    delay: float = 0.0
    """Seconds until the job is due again."""
    interrupted: bool = False
    """Whether the job had started, and the worker's shutdown stopped it."""


class Report(Struct):
    """A worker's report of the jobs that it has completed, failed or returned unfinished."""

    done: list[Done] = []
    failed: list[Failed] = []
    released: list[Released] = []


NextState = Literal["waiting", "dead", "gone"]


def fail(job: Job, report: Failed, now: int, random: Random, crashes_max: int, claimed: int) -> NextState:
    """Record a failure on `job`, schedule its retry if one is allowed, and return the job's next state.

    A job that has crashed its worker `crashes_max` times is not retried again. `claimed` is when it was leased.
    """
    backtrace = report.backtrace and report.backtrace[: job.backtrace_lines]
    was_isolated = job.failure is not None and job.failure.isolate
    job.failure = Failure.truncated(now, report.errtype or "unknown", report.message, backtrace)
    job.failure.isolate, job.failure.run_ms = report.isolate, run_time_ms(report, claimed, now)
    if report.crash:
        # A shared crash is not counted, unless the worker was told to isolate the job and has not done so.
        job.crashes += was_isolated or not report.shared
        # One lost worker usually means a deploy or a failed machine. Isolating all of its jobs would be slow.
        job.failure.isolate = report.isolate or report.shared or was_isolated or job.crashes > 1
        job.run_at = now
        return "dead" if job.crashes >= crashes_max else "waiting"
    backoff = retry_policy(job)
    seconds = backoff.wait(job.failures, random) if report.retry_in is None else report.retry_in
    job.failures += 1
    if job.retry == 0 and not report.final:
        return "gone"
    run_at = time_after(now, seconds)
    too_old = backoff.max_age is not None and run_at > job.created + backoff.max_age * 1000
    if report.final or too_old or job.failures > job.retry:
        return "dead"
    job.run_at = run_at
    return "waiting"


def reject_result(done: Done) -> Failed | None:
    """Validate a successful job's result. Return None if it is usable, or else a non-retryable failure for the job."""
    if not done.result:
        return None
    text = bytes(done.result)
    if is_too_deep(text):
        return Failed(done.jid, done.token, "BadResult", TOO_DEEP, final=True)
    try:
        msgspec.json.decode(text)
    except msgspec.DecodeError as error:
        return Failed(done.jid, done.token, "BadResult", str(error), final=True)
    return None


def result_too_large(done: Done, reason: str) -> Failed:
    """Return the permanent failure to record for a job that succeeded, but whose result cannot be stored."""
    return Failed(done.jid, done.token, "ResultTooLarge", f"the task succeeded, but {reason}", final=True, ran=done.ran)


def run_time_ms(report: Done | Failed, claimed: int, now: int) -> float:
    """Return a job's run time in milliseconds, clamped to between 0 and RAN_MAX_MS.

    If the worker did not report a run time, use the time since the job was leased (`claimed`).
    """
    ms = now - claimed if report.ran is None else report.ran * 1000
    return ms if 0 < ms < RAN_MAX_MS else min(max(0.0, ms), RAN_MAX_MS)  # The two calls are slow for a hot path.


def worker_lost(worker: str) -> Failed:
    """Return the failure to record for a job whose worker disconnected or timed out."""
    return Failed("", None, "WorkerLost", f"worker {worker} was lost while running the job", crash=True)


def dead_letter_not_unique(job: Job, holder: str, now: int) -> None:
    """Mark the workflow step `job` as dead because another job, with the ID `holder`, has the same uniqueness key.

    The broker enqueues workflow steps itself, so there is no client to return an error to.
    """
    reason = f"could not be enqueued: the unique key is held by job {holder}"
    log.warning("job %s (%s) is dead: %s", job.jid, job.jobtype, reason)
    job.failure, job.died = Failure.truncated(now, "NotUnique", reason), now


def lease_expired(job: Job) -> Failed:
    """Return the failure to record for a job whose lease expired."""
    return Failed(job.jid, None, "ReservationExpired", f"the job did not finish within its {job.reserve} s lease")
