"""The job outcomes that workers report. `lifecycle.py` decides on their consequences."""

import msgspec
from msgspec import Raw, Struct

from fastcore_services.tasks.core.nesting import TOO_DEEP, is_too_deep

RAN_MAX_MS = 30 * 86_400_000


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
    notified: bool = False
    """Whether the worker has told the application of this failure, so that it needs no dead-letter notice."""


class Released(Struct):
    """A job that the worker returns unfinished, without counting a failure."""

    jid: str
    token: int | None = None
    delay: float = 0.0
    """Seconds until the job is due again."""
    interrupted: bool = False
    """Whether the job had started, and the worker's shutdown stopped it."""


JobReport = Done | Failed | Released


class Report(Struct):
    """A worker's report of the jobs that it has completed, failed or returned unfinished."""

    done: list[Done] = []
    failed: list[Failed] = []
    released: list[Released] = []

    def outcomes(self) -> list[JobReport]:
        return [*self.done, *self.failed, *self.released]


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
