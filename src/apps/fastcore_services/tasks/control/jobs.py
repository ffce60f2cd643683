"""HTTP endpoints that enqueue, list and inspect jobs."""

from typing import Any, Literal

import falcon
from msgspec import Raw

from fastcore._internal import redis_glob
from fastcore_services.common.control.inputs import Parameter, decode_body, paging, read_body
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.idempotency import identify_job
from fastcore_services.tasks.control.job_schemas import (
    EnqueueResponse,
    JobDetails,
    JobRequest,
    JobSummary,
    add_summary,
    check_job_request,
    describe_deferral,
    job_details,
    job_summary,
)
from fastcore_services.tasks.control.store_access import (
    BODY_BYTES_MAX,
    INVALID_CURSOR,
    StoreAccess,
    to_http_error,
)
from fastcore_services.tasks.core.duplicates import DUPLICATE
from fastcore_services.tasks.core.job import InvalidJobError, Job, read_job
from fastcore_services.tasks.core.trace_context import read_trace_context, with_trace_context
from fastcore_services.tasks.store.interface import STATES, Filter, JobStore, Page, State, Track

JOBS_MAX = 1000  # Maximum number of jobs listed or enqueued per request.
NO_SUCH_JOB = "no such job: it has finished or was never enqueued"

FILTERS = {
    "queue": Parameter("filter by queue"),
    "jobtype": Parameter("filter by job type"),
    "text": Parameter("filter by a substring of the job's JSON"),
}


class JobViews:
    """HTTP handlers that list, enqueue and inspect jobs (`/jobs`), and explain why jobs are not running (`/why`)."""

    def __init__(self, access: StoreAccess):
        self._access = access
        list_parameters = {
            "state": Parameter(f"one of {', '.join(STATES)}", State, required=True),
            **FILTERS,
            "order": Parameter("`newest` lists dead jobs in reverse chronological order", Literal["newest"]),
            **paging(JOBS_MAX),
        }
        not_found = {404: "no such job"}
        self.endpoints = (
            Endpoint(
                "/jobs",
                "List jobs in a state, in run order or by time of death. The Link header points to the next page.",
                self.list_all,
                schema=list[JobSummary],
                query=list_parameters,
            ),
            Endpoint(
                "/jobs",
                "Enqueue a job or an array of jobs.",
                self.push,
                responses={200: "the outcome for each job; accepted jobs are durable"},
                errors={
                    409: "single job only: it violates uniqueness, or its id belongs to a dead job",
                    507: "single job only: the store is full",
                },
                schema=EnqueueResponse,
                method="POST",
                body=JobRequest | list[JobRequest],
                body_bytes=BODY_BYTES_MAX,
            ),
            Endpoint(
                "/jobs/{jid}",
                "Get the details of a job. Of a finished job, only the status and a summary are returned.",
                self.show,
                schema=JobDetails,
                errors=not_found,
            ),
            Endpoint(
                "/why",
                "Explain why a job is not running.",
                self.why,
                query={"jid": Parameter("job id", required=True)},
                errors=not_found,
            ),
        )

    # --- queries ---

    def list_all(
        self, req: falcon.Request, resp: falcon.Response, state: State, limit: int, after: str | None, **query: Any
    ) -> None:
        """Respond with one page of the jobs in `state`. A leased job is listed with the id of its worker."""
        if query["order"] and state != "dead":
            raise falcon.HTTPBadRequest(description="order=newest requires state=dead")
        job_filter = build_filter(query["queue"], query["jobtype"], query["text"], newest_first=bool(query["order"]))
        wid_by_jid: dict[str, str] = {}
        if state == "leased":
            for worker in self._access.read(lambda store, now: store.list_workers(now, with_jobs=True)):
                wid_by_jid |= dict.fromkeys(worker.jobs, worker.wid)

        def read(store: JobStore, now: int, cursor: str | None, count: int) -> tuple[list[JobSummary], str | None]:
            page = store.jobs(state, job_filter, now, cursor, count)
            # Only the summaries are collected, because the jobs of all pages may not fit into memory.
            return [job_summary(job, wid_by_jid.get(job.jid)) for job in page.jobs], page.after

        resp.media = self._access.read_pages(req, resp, read, limit, after)

    def show(self, req: falcon.Request, resp: falcon.Response, jid: str) -> None:
        # Applications expose this route to clients that poll for a result. It must not reveal the arguments of a
        # finished job, or an untracked one at all. `/history/{jid}` does that.
        def read(store: JobStore, now: int) -> JobDetails:
            job, track, explanation = _inspect(store, now, jid)
            details = job_details(job, track, explanation)
            if job is None:
                finished = store.finished(track, now, in_history=False)
                if finished is not None:
                    add_summary(details, finished)
            return details

        resp.media = self._access.read(read)

    def why(self, req: falcon.Request, resp: falcon.Response, jid: str) -> None:
        _, track, explanation = self._access.read(lambda store, now: _inspect(store, now, jid))
        if explanation is None and not track.is_deferred:
            raise falcon.HTTPNotFound(description=NO_SUCH_JOB)
        resp.media = explanation or {"jid": jid, "state": track.state, "reasons": [describe_deferral(track)]}

    # --- enqueueing ---

    def push(self, req: falcon.Request, resp: falcon.Response) -> None:
        """Enqueue one job or an array of jobs.

        A single job that is rejected fails the request. In an array, it is reported by its index, and the others are
        enqueued.
        """
        body = read_body(req)
        is_single = body.lstrip()[:1] != b"["
        job_jsons = [Raw(body)] if is_single else decode_body(req, list[Raw])
        if len(job_jsons) > JOBS_MAX:
            raise falcon.HTTPBadRequest(description=f"the array in the request body must have at most {JOBS_MAX} jobs")
        now = self._access.server.clock()
        trace = read_trace_context(req.get_header)
        errors: dict[str, str] = {}
        jobs: dict[int, Job] = {}
        for index, job_json in enumerate(job_jsons):
            try:
                job_text = bytes(job_json)
                self._access.check_size(job_text)
                check_job_request(job_text)
                identified = identify_job(req, job_text, index)
                jobs[index] = read_job(with_trace_context(identified, trace), now)
            except InvalidJobError as error:
                if is_single:
                    raise falcon.HTTPBadRequest(description=str(error)) from None
                errors[str(index)] = str(error)
        rejections = self._access.change(lambda store, now: store.push(list(jobs.values()), now))
        duplicates = []
        for index, rejection in zip(list(jobs), rejections, strict=True):
            if rejection is None:
                continue
            if rejection.code == DUPLICATE:
                duplicates.append(index)
            elif is_single:
                raise to_http_error(rejection)
            else:
                errors[str(index)] = str(rejection)
                del jobs[index]
        jids = [jobs[index].jid if index in jobs else None for index in range(len(job_jsons))]
        resp.media = EnqueueResponse(len(jobs) - len(duplicates), jids, errors, duplicates)


def read_page(store: JobStore, now: int, state: State, job_filter: Filter, after: str | None, limit: int) -> Page:
    """Return one page of jobs from the store. Raise 400 if the cursor is invalid."""
    try:
        return store.jobs(state, job_filter, now, after, limit)
    except ValueError:
        raise falcon.HTTPBadRequest(description=INVALID_CURSOR) from None


def build_filter(
    queue: str | None,
    jobtype: str | None,
    text: str | None,
    jids: list[str] | None = None,
    newest_first: bool = False,
) -> Filter:
    """Build a store filter from request parameters. `text` is matched as a literal substring."""
    return Filter(
        jids=None if jids is None else frozenset(jids),
        jobtype=jobtype or None,
        queue=queue or None,
        text=f"*{redis_glob.escape(text)}*" if text else None,
        newest_first=newest_first,
    )


def _inspect(store: JobStore, now: int, jid: str) -> tuple[Job | None, Track, dict[str, Any] | None]:
    """Return a job, its status and the reasons why it is not running. Raises HTTP 404 for an unknown job.

    With PostgreSQL, these reads are not atomic: the job can be enqueued or finish between them.
    """
    job = store.job(jid)
    track = store.track(jid, now)
    if track.state == "unknown":
        raise falcon.HTTPNotFound(description=NO_SUCH_JOB)
    if job is None and not track.is_final:  # The job may have been enqueued since the first read.
        job = store.job(jid)
    return job, track, store.explain(jid, now)
