"""HTTP endpoints that list and inspect finished jobs.

They are not below `/jobs`, because applications expose parts of that path to clients that must not see old arguments.
"""

import re
from collections.abc import Iterator
from typing import Any, get_args

import falcon
import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType

from fastcore_services.common.control.inputs import Parameter, paging
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.job_schemas import (
    ARGS_PREVIEW_CHARS,
    JobDetails,
    add_summary,
    job_details,
    preview_arguments,
    run_seconds,
)
from fastcore_services.tasks.control.jobs import FILTERS, JOBS_MAX, build_filter
from fastcore_services.tasks.control.store_access import (
    StoreAccess,
)
from fastcore_services.tasks.core.finished import FinishedJob, Outcome
from fastcore_services.tasks.core.timestamps import format_time, parse_time
from fastcore_services.tasks.store.interface import JobStore, Track

OUTCOMES = get_args(Outcome)
NOT_KEPT = "no such job: it was never enqueued, or it has finished and is no longer in the job history (limits.history)"

# A bracket, or a string that may be truncated or be followed by the colon that makes it a member's name.
_TOKEN = re.compile(r'[][{}]|(?P<string>"(?:[^"\\]++|\\.)*+"?)(?P<colon>\s*:\s*)?')


class FinishedSummary(Struct):
    """A job in the job history."""

    jid: str
    jobtype: str
    queue: str
    outcome: Outcome
    arguments: str
    """The job's `args` and any `custom.kwargs` as JSON, truncated."""
    attempts: int
    created_at: str
    finished_at: str
    run_seconds: float | UnsetType = UNSET
    failure: dict[str, Any] | UnsetType = UNSET
    """The most recent failure, without its backtrace."""
    workflow: str | UnsetType = UNSET


class JobHistoryViews:
    """Handlers for `/history`."""

    def __init__(self, access: StoreAccess):
        self._access = access
        outcome = Parameter(f"filter by outcome: {', '.join(OUTCOMES)}", Outcome)
        self.endpoints = (
            Endpoint(
                "/history",
                "List recently finished jobs, newest first. The Link header points to the next page.",
                self.list_all,
                schema=list[FinishedSummary],
                query={"outcome": outcome, **FILTERS, **paging(JOBS_MAX)},
            ),
            Endpoint(
                "/history/{jid}",
                "Get the details of a job in any state, including the arguments and last failure of a finished one.",
                self.show,
                schema=JobDetails,
                errors={404: "no such job"},
            ),
        )

    def list_all(
        self,
        req: falcon.Request,
        resp: falcon.Response,
        outcome: Outcome | None,
        limit: int,
        after: str | None,
        **filters: Any,
    ) -> None:
        def read(store: JobStore, now: int, cursor: str | None, count: int) -> tuple[list[FinishedJob], str | None]:
            page = store.history(build_filter(**filters), outcome, now, cursor, count)
            return page.jobs, page.after

        resp.media = list(map(_summarize, self._access.read_pages(req, resp, read, limit, after)))

    def show(self, req: falcon.Request, resp: falcon.Response, jid: str) -> None:
        resp.media = self._access.read(lambda store, now: _inspect(store, now, jid))


def _inspect(store: JobStore, now: int, jid: str) -> JobDetails:
    """Return the details of a job from the store or, if it has finished, from the job history. Raise 404 if unknown."""
    job = store.job(jid)
    track = store.track(jid, now)
    # With PostgreSQL, the job can be enqueued or finish between these reads.
    is_dead_letter = job is not None and job.died and track.state == "dead"
    if not track.is_final or is_dead_letter:  # A dead job has a final status, but is still stored in full.
        return job_details(job or store.job(jid), track, store.explain(jid, now))
    finished = store.finished(track, now)
    if finished is not None:
        return _finished_details(finished, track)
    if track.state == "unknown":
        raise falcon.HTTPNotFound(description=NOT_KEPT)
    return job_details(None, track, None)


def _finished_details(job: FinishedJob, track: Track) -> JobDetails:
    """Describe a job from the history. Fields that were stored incompletely appear as text under `truncated`."""
    if not track.updated_at or parse_time(track.updated_at) < job.finished:
        track = Track(job.jid, "unknown")  # Any status is that of an earlier job with the same id.
    details = job_details(None, track, None)
    add_summary(details, job)
    details.wid = job.wid or UNSET
    details.workflow = job.workflow or UNSET
    details.checkpoints = [checkpoint.to_wire() for checkpoint in job.checkpoints] or UNSET
    details.failure = details.failure or _describe_failure(job, with_backtrace=True)
    truncated = {}
    args = _member(job.members, job.members_truncated, "args")
    if job.members_truncated:
        truncated["args"] = args
    else:
        details.args = Raw(args)
    if job.custom_truncated:
        truncated["custom"] = "{" + job.custom
    else:
        details.custom = Raw("{" + job.custom + "}")
    details.truncated = truncated or UNSET
    return details


def _summarize(job: FinishedJob) -> FinishedSummary:
    """Build the list entry of a job in the history."""
    args = _member(job.members, job.members_truncated, "args", ARGS_PREVIEW_CHARS)
    kwargs = _member(job.custom, job.custom_truncated, "kwargs", ARGS_PREVIEW_CHARS)
    return FinishedSummary(
        jid=job.jid,
        jobtype=job.jobtype,
        queue=job.queue,
        outcome=job.outcome,
        arguments=preview_arguments(args, kwargs),
        attempts=job.attempts,
        created_at=format_time(job.created),
        finished_at=format_time(job.finished),
        run_seconds=run_seconds(job.run_ms),
        failure=_describe_failure(job, with_backtrace=False),
        workflow=job.workflow or UNSET,
    )


def _member(members: str, is_truncated: bool, name: str, max_chars: int | None = None) -> str:
    """Return the JSON of the array or object `name` among an object's `members`, or as much of it as was kept."""
    if not is_truncated:
        values = msgspec.json.decode("{" + members + "}", type=dict[str, Raw])
        return bytes(values.get(name, b"")).decode()[:max_chars]
    # Truncated text is not valid JSON, so it is scanned for the member's name and the end of its value.
    for token in _top_level_tokens(members):
        if token["colon"] and msgspec.json.decode(token["string"]) == name:
            text = members[token.end() :][:max_chars]
            closing_bracket = next(_top_level_tokens(text), None)
            return text[: closing_bracket.end()] if closing_bracket else text
    return ""


def _top_level_tokens(text: str) -> Iterator[re.Match[str]]:
    """Yield the strings and closing brackets of JSON text, which may be truncated, after which no bracket is open."""
    depth = 0
    for token in _TOKEN.finditer(text):
        depth += (token[0] in "[{") - (token[0] in "]}")
        if depth == 0:
            yield token


def _describe_failure(job: FinishedJob, with_backtrace: bool) -> dict[str, Any] | UnsetType:
    """Return a finished job's last failure as the API shows it, or UNSET to omit the field if it has none."""
    failure = job.failure
    if failure is None:
        return UNSET
    fields: dict[str, Any] = {
        "failed_at": format_time(failure.at),
        "errtype": failure.errtype,
        "message": failure.message,
    }
    if with_backtrace and failure.backtrace:
        fields["backtrace"] = failure.backtrace
    return fields
