"""The job that a producer sends to the broker, and helpers for its fields."""

import math
import os
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Any, Literal

from msgspec import Struct

from fastcore_client._shared.masking import masked_repr

WORKFLOW_JOBTYPE = "fastcore.workflow"
"""The type of a job that describes a workflow. Its id is the workflow's id, and its arguments are the steps."""
WORKFLOW_STEPS_MAX = 25_000
"""Maximum number of steps in a workflow. Each job is a step, and so is the end of each group."""
JOB_BYTES_MAX = 16 << 20  # The default of the broker's `limits.line_bytes`.
LARGE_BYTES = 1 << 20  # A larger job or request is never batched with others, and must not delay them.
WORKFLOW_BYTES_MAX = JOB_BYTES_MAX
"""Maximum size of a workflow's JSON, and of the combined results of a group."""
STEPS_MAX = 1000
"""Maximum number of a job's own steps. The broker rewrites the job for each, so their cost grows quadratically."""
TIMEOUT_ERRORS = ("SoftTimeLimitError", "HardTimeLimit", "ReservationExpired")
"""The error types of an attempt that has exceeded the job's timeout."""
TRACE_FIELDS = ("traceparent", "tracestate", "baggage")
"""The fields of `custom` that hold the W3C headers of the same names."""
DEAD_LETTER_TASK = "fastcore.dead_letter"
"""The type of the job that the broker enqueues to report another job's death. Its one argument is the dead job."""
DEAD_LETTER_SUFFIX = "+dead-letters"
"""The suffix of a worker id that requests such a job for each job that dies while it is leased to the worker."""
NoticeEnding = Literal["dead", "cancelled", "interrupted"]
"""The `custom.ending` of such a notice. Only a job with `custom.notify` gets one if it is cancelled while it waits,
or interrupted by a cancellation while it runs.
"""
_VARIANTS = dict(zip("0123456789abcdef", "89ab" * 4, strict=True))


class Job(Struct, omit_defaults=True, kw_only=True):
    """A job in Faktory's wire format. Enqueue middleware receives it before it is sent."""

    jid: str
    jobtype: str
    """The task's name."""
    args: Sequence[Any]
    queue: str = "default"
    at: str | None = None
    reserve_for: float | None = None
    retry: int | None = None
    custom: dict[str, Any] = {}
    """Job metadata. Jobs of one task may share this dictionary, so copy it before modifying it outside middleware."""

    __repr__ = masked_repr


def task_jobs(jobs: Iterable[Job]) -> list[Job]:
    """Return `jobs` with each workflow replaced by the jobs of its steps."""
    found: list[Job] = []
    for job in jobs:
        if job.jobtype == WORKFLOW_JOBTYPE:
            found += [step["job"] for step in job.args if "job" in step]
        else:
            found.append(job)
    return found


def new_jid() -> str:
    """Return a job id: the text of a random UUID (RFC 9562, section 5.4), at a third of the cost of `uuid.uuid4`.

    Applications hand ids to browsers for status polling, so one id must reveal nothing about another.
    """
    digits = os.urandom(16).hex()
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-{_VARIANTS[digits[16]]}{digits[17:20]}-{digits[20:]}"


def new_enqueue_token(timeout: float) -> dict[str, Any]:
    """Return job metadata fields that hold a random idempotency token and its lifetime in seconds.

    The token lets the broker recognize a resent enqueue request. `timeout` is the number of seconds for which the
    client may resend it. The lifetime is `timeout`, capped at one day, plus one minute.
    """
    return {"enqueue_token": new_jid(), "enqueue_token_ttl": 60 + math.ceil(min(timeout, 86_400))}


def format_time(moment: datetime | float) -> str:
    """Format a datetime or Unix time as RFC 3339 with milliseconds. A naive datetime is local time."""
    if isinstance(moment, datetime):
        moment = moment.timestamp()
    return datetime.fromtimestamp(moment, UTC).isoformat(timespec="milliseconds")
