"""Logs the enqueueing of jobs that belong to a sampled trace."""

from collections.abc import Iterable, Sequence

import msgspec

from fastcore_client._shared.trace_log import log_step, sampled_parent
from fastcore_services.tasks.core.job import Job

TRACE_MARKER = b'"traceparent"'
"""JSON that does not contain this has no traced job, and need not be decoded."""


class _Custom(msgspec.Struct):
    traceparent: object = None  # `custom` is user data, so the field can have any type.


class _Summary(msgspec.Struct):
    jid: str
    jobtype: str
    queue: str = "default"
    custom: _Custom | None = None


_read_custom = msgspec.json.Decoder(_Custom).decode
_read_summary = msgspec.json.Decoder(_Summary).decode


def log_pushed(jobs: Sequence[Job], refusals: Sequence[Exception | None]) -> None:
    """Log the result of a push for the jobs that belong to a sampled trace."""
    accepted = []
    for job, refusal in zip(jobs, refusals, strict=True):
        if TRACE_MARKER not in job.custom:
            continue
        try:
            custom = _read_custom(b"{%b}" % job.custom)
        except ValueError, RecursionError:
            continue
        if refusal is None:
            accepted.append(_Summary(job.jid, job.jobtype, job.queue, custom))
        elif parent := sampled_parent(custom.traceparent):
            message = f"did not enqueue {job.jobtype} {job.jid}: {refusal}"
            log_step(parent.trace_id, message, job_id=job.jid, queue=job.queue)
    if accepted:
        _log_enqueued(accepted)


def log_enqueued_texts(texts: Iterable[bytes | msgspec.Raw], skipped: Iterable[int]) -> None:
    """Log the JSON jobs of sampled traces that have been enqueued. `skipped` has the indexes of the other jobs."""
    accepted = []
    skipped = set(skipped)
    for index, text in enumerate(texts):
        if index not in skipped:
            try:
                accepted.append(_read_summary(text))
            except ValueError, RecursionError:
                continue
    _log_enqueued(accepted)


def _log_enqueued(jobs: Iterable[_Summary]) -> None:
    """Log one line for each sampled trace among `jobs`."""
    jobs_by_trace: dict[str, list[_Summary]] = {}
    for job in jobs:
        parent = None if job.custom is None else sampled_parent(job.custom.traceparent)
        if parent:
            jobs_by_trace.setdefault(parent.trace_id, []).append(job)
    for trace_id, (job, *others) in jobs_by_trace.items():
        more = f" and {len(others)} more" if others else ""
        log_step(trace_id, f"enqueued {job.jobtype} {job.jid}{more}", job_id=job.jid, queue=job.queue)
