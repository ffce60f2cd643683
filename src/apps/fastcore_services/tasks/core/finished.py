"""The description of a job that remains after the job itself has been deleted. Times are Unix milliseconds."""

from typing import Literal

import msgspec
from msgspec import Struct

from fastcore_client._shared.masking import mask_secrets
from fastcore_services.tasks.core.job import Checkpoint, Failure, Job, to_json

Outcome = Literal["success", "failed", "cancelled", "expired", "discarded"]
"""A `failed` job has `retry: 0`, so it does not enter the dead set. A `discarded` job was deleted by an operator."""

TRACK_STATES: dict[Outcome, str] = {
    "success": "success",
    "failed": "dead",
    "cancelled": "cancelled",
    "expired": "cancelled",
    "discarded": "cancelled",
}
"""The state that clients see for each outcome."""

CHECKPOINTS_MAX = 50
TEXT_BYTES_MAX = 8192
"""Number of bytes that are kept of a job's fields, and of its `custom` object."""
STEP_TEXT_BYTES_MAX = 1024
"""The same for the record of a workflow step. It is smaller, because all steps of a workflow may be read at once."""
DETAILS_BYTES_MAX = 4 << 20
"""Maximum total size of the descriptions in one transaction, which must not become too large to be written."""


class Tracked(Struct, array_like=True):
    """The stored progress or final outcome of a job whose status clients can query."""

    updated: int
    state: str = ""
    """The final state, or empty while the job has not ended."""
    percent: int | None = None
    desc: str | None = None
    result: bytes = b""
    """The job's result, as JSON."""
    failure: bytes = b""
    details: bytes = b""
    """The `FinishedJob`, as JSON."""


class FinishedJob(Struct, array_like=True):
    """A finished job, without its result and its secrets.

    Fields are serialized by position, so new fields must come last and have defaults.
    """

    jid: str
    jobtype: str
    queue: str
    outcome: Outcome
    created: int
    started: int
    """When the attempt that ended the job began, or 0 if the job was not running when it ended."""
    finished: int
    attempts: int
    run_ms: float | None
    """The run time of the last attempt."""
    wid: str
    failure: Failure | None
    workflow: str
    members: str
    custom: str
    """As in `Job`, but not valid JSON if they are truncated."""
    members_truncated: bool
    custom_truncated: bool
    checkpoints: tuple[Checkpoint, ...] = ()
    """The last steps that the job has finished, without their results."""


class Ending(Struct, gc=False):
    """The end of a job. It is cheap to create, because most are never described when jobs end at a high rate."""

    job: Job
    outcome: Outcome
    at: int
    started: int = 0
    wid: str = ""
    run_ms: float | None = None
    """The run time of the attempt that ended the job. It is None if there was none, or if `job.failure` records it."""
    row_id: int = 0
    """The `id` of the job's row in the PostgreSQL store."""

    def describe(self, text_bytes: int = TEXT_BYTES_MAX) -> FinishedJob:
        """Return the record of the ended job, with its JSON truncated to `text_bytes` and its secrets masked."""
        job = self.job
        attempts = job.failures + job.crashes
        run_ms = self.run_ms
        if run_ms is not None:
            attempts += 1  # The attempt that ended the job is not among the failures and crashes.
        elif job.failure:  # Use the run time of the last failed attempt instead.
            run_ms = job.failure.run_ms
        return FinishedJob(
            jid=job.jid,
            jobtype=job.jobtype,
            queue=job.queue,
            outcome=self.outcome,
            created=job.created,
            started=self.started,
            finished=self.at,
            attempts=attempts,
            run_ms=run_ms,
            wid=self.wid,
            failure=job.failure,
            workflow=job.workflow,
            members=mask_secrets(job.members[:text_bytes].decode(errors="ignore")),
            custom=mask_secrets(job.custom[:text_bytes].decode(errors="ignore")),
            members_truncated=len(job.members) > text_bytes,
            custom_truncated=len(job.custom) > text_bytes,
            checkpoints=_without_results(job.checkpoints),
        )

    def describe_step(self) -> FinishedJob:
        """Return the shorter description that is kept in the record of a workflow step."""
        finished = self.describe(STEP_TEXT_BYTES_MAX)
        if finished.failure is not None:
            finished.failure = msgspec.structs.replace(finished.failure, backtrace=[])
        return finished


class DetailsBudget:
    """Limits the size of the descriptions that one transaction stores with job statuses."""

    def __init__(self, size: int = DETAILS_BYTES_MAX):
        self.remaining = size

    def for_step(self, ending: Ending) -> FinishedJob | None:
        """Return the description to keep with a workflow step, or None if the budget is exhausted."""
        finished = ending.describe_step()
        return finished if self.encode(finished) else None

    def encode(self, finished: FinishedJob) -> bytes:
        """Return the JSON of `finished`, or nothing if the budget is exhausted."""
        text = to_json(finished)
        self.remaining -= len(text)
        return text if self.remaining >= 0 else b""


def trimmed(job: Job) -> Job:
    """Return `job`, or a smaller copy that is good only for an `Ending`."""
    if len(job.members) <= TEXT_BYTES_MAX and len(job.custom) <= TEXT_BYTES_MAX and not job.checkpoints:
        return job
    # The extra byte lets `describe` detect the truncation.
    size = TEXT_BYTES_MAX + 1
    checkpoints = _without_results(job.checkpoints)
    return msgspec.structs.replace(job, members=job.members[:size], custom=job.custom[:size], checkpoints=checkpoints)


def _without_results(checkpoints: tuple[Checkpoint, ...]) -> tuple[Checkpoint, ...]:
    return tuple(Checkpoint(each.name, each.at) for each in checkpoints[-CHECKPOINTS_MAX:])
