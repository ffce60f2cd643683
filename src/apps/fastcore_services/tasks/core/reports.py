"""What workers say of jobs they have, and what that makes of a job: decided alike by every store."""

import logging
from typing import Literal

import msgspec
from msgspec import Raw, Struct

from fastcore_services.tasks.core.job import Failure, Job, policy
from fastcore_services.tasks.core.nesting import TOO_DEEP, is_too_deep
from fastcore_services.tasks.core.retry import Random
from fastcore_services.tasks.core.timestamps import time_after

RAN_MAX_MS = 30 * 86_400_000

log = logging.getLogger("fastcore.tasks")


class Done(Struct):
    jid: str
    token: int | None = None
    """Of the lease; a report with the token of an earlier one is refused."""
    result: Raw = Raw(b"")
    """JSON; kept when the job is tracked or somebody takes it."""
    ran: float | None = None
    """Seconds, from who has several jobs at a time: they wait there for each other."""


class Failed(Struct):
    jid: str
    token: int | None = None
    errtype: str = "unknown"
    message: str = ""
    backtrace: list[str] | None = None
    retry_in: float | None = None
    """Seconds until the next try, in place of its policy's."""
    final: bool = False
    """Trying again is of no use: it is dead."""
    crash: bool = False
    """It ended its process. So many crashes make it dead, whatever its policy."""
    ran: float | None = None


class Released(Struct):
    """Given back: not done, and nobody's fault."""

    jid: str
    token: int | None = None
    delay: float = 0.0
    """Seconds until it waits again."""


class Report(Struct):
    done: list[Done] = []
    failed: list[Failed] = []
    released: list[Released] = []


Fate = Literal["waiting", "dead", "gone"]


def fail(job: Job, told: Failed, now: int, random: Random, crashes_max: int) -> Fate:
    """Changes the job as its failure does."""
    job.failure = Failure.cut(now, told.errtype or "unknown", told.message, told.backtrace)
    if told.crash:
        job.crashes += 1
        job.run_at = now
        return "dead" if job.crashes >= crashes_max else "waiting"
    backoff = policy(job)
    seconds = backoff.wait(job.failures, random) if told.retry_in is None else told.retry_in
    job.failures += 1
    if job.retry == 0 and not told.final:
        return "gone"
    run_at = time_after(now, seconds)
    too_old = backoff.max_age is not None and run_at > job.created + backoff.max_age * 1000
    if told.final or too_old or job.failures > job.retry:
        return "dead"
    job.run_at = run_at
    return "waiting"


def reject_result(done: Done) -> Failed | None:
    """Return a final failure if the result is unreadable, so that it cannot be stored or passed to another job."""
    if not done.result:
        return None
    text = bytes(done.result)
    if is_too_deep(text):
        return Failed(done.jid, done.token, "BadResult", TOO_DEEP, final=True)
    try:
        msgspec.json.decode(text)
    except msgspec.DecodeError as problem:
        return Failed(done.jid, done.token, "BadResult", str(problem), final=True)
    return None


def took(told: Done | Failed, claimed: int, now: int) -> float:
    """Return the milliseconds that the job ran, within the range that the metrics can record."""
    return min(max(0.0, now - claimed if told.ran is None else told.ran * 1000), RAN_MAX_MS)


def lost(worker: str) -> Failed:
    """What is said for a worker that is gone and says nothing."""
    return Failed("", None, "WorkerLost", f"its worker was lost while it ran: {worker}", crash=True)


def not_unique(job: Job, like: str, now: int) -> None:
    """It follows another job, so that no producer is there to be refused: it is dead, where operators find it."""
    why = f"it could not follow: a job like it is there: {like}"
    log.warning("job %s (%s) is dead: %s", job.jid, job.jobtype, why)
    job.failure, job.died = Failure.cut(now, "NotUnique", why), now


def overdue(job: Job) -> Failed:
    return Failed(job.jid, None, "ReservationExpired", f"not done within the {job.reserve} s it had")
