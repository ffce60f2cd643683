"""Jobs: taking, finding and showing them."""

import glob
from typing import Any

import falcon
import msgspec
from msgspec import Raw

from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.idempotency import identify_job
from fastcore_services.tasks.control.job_schemas import (
    ListedJob,
    SentJob,
    Taken,
    WholeJob,
    check_sent_job,
    describe_deferral,
    listed_job,
    whole_job,
)
from fastcore_services.tasks.control.store_access import Access, body, only, pieces, refusal
from fastcore_services.tasks.core.job import BadJob, Job, read_job
from fastcore_services.tasks.store.duplicates import DUPLICATE
from fastcore_services.tasks.store.interface import STATES, Filter, JobStore, Page, State, Track

JOBS_MAX = 1000  # listed or sent at one time
SENT_BYTES = 16 << 20
NO_SUCH_JOB = "there is no such job: it was done, or never came"

FILTERS = {
    "queue": "only of this queue",
    "jobtype": "only of this type",
    "text": "only those whose JSON has this text in it",
}


class JobViews:
    def __init__(self, access: Access):
        self._access = access
        listed = {
            "state": f"{', '.join(STATES)}; required",
            **FILTERS,
            "order": "newest: of dead jobs, who died last comes first",
            "limit": f"at most so many (100; up to {JOBS_MAX})",
            "after": "the mark in the Link of the answer before",
        }
        none = {404: "there is no such job"}
        self.endpoints = (
            Endpoint(
                "/jobs",
                'Jobs in a state, in the order in which they run or died. Link has the next page (rel="next").',
                self.listed,
                schema=list[ListedJob],
                query=listed,
            ),
            Endpoint(
                "/jobs",
                "Takes a job, or an array of them.",
                self.push,
                responses={200: "which were taken: they are on the disk"},
                errors={
                    409: "one job: it is not unique, or its id belongs to a dead job",
                    507: "one job: there are as many as may be",
                },
                schema=Taken,
                method="POST",
                body=SentJob | list[SentJob],
                body_bytes=SENT_BYTES,
            ),
            Endpoint("/jobs/{jid}", "A job whole.", self.show, schema=WholeJob, errors=none),
            Endpoint(
                "/why",
                "Why does this job not run?",
                self.why,
                query={"jid": "of the job"},
                errors=none,
            ),
        )

    # --- finding ---

    def listed(self, req: falcon.Request, resp: falcon.Response) -> None:
        only(req, ("state", *FILTERS, "order", "limit", "after"))
        limit = req.get_param_as_int("limit", min_value=1, max_value=JOBS_MAX, default=100)
        state: Any = req.get_param("state", required=True)
        if state not in STATES:
            raise falcon.HTTPBadRequest(description=f"state is one of {', '.join(STATES)}")
        order = req.get_param("order")
        if order not in (None, "newest") or (order and state != "dead"):
            raise falcon.HTTPBadRequest(description="order is newest, and of dead jobs only")
        chosen = filter_of(req.get_param("queue"), req.get_param("jobtype"), req.get_param("text"), None, bool(order))
        found, after = self._look(state, chosen, req.get_param("after"), limit)
        workers = self._access.read(lambda store, now: store.list_workers(now, True)) if state == "leased" else []
        holders = {jid: worker.wid for worker in workers for jid in worker.jobs}
        resp.media = [listed_job(job, holders.get(job.jid)) for job in found]
        if after is not None:
            resp.append_link(f"{req.path}?{falcon.to_query_str({**req.params, 'after': after}, prefix=False)}", "next")

    def _look(self, state: State, chosen: Filter, after: str | None, limit: int) -> tuple[list[Job], str | None]:
        found: list[Job] = []
        for _ in pieces():
            most = limit - len(found)
            page = self._access.read(lambda store, now: page_of(store, now, state, chosen, after, most))  # noqa: B023
            found += page.jobs
            after = page.after
            if after is None or len(found) >= limit:
                break
        return found, after

    def show(self, req: falcon.Request, resp: falcon.Response, jid: str) -> None:
        resp.media = whole_job(*self._access.read(lambda store, now: _inspect(store, now, jid)))

    def why(self, req: falcon.Request, resp: falcon.Response) -> None:
        jid = req.get_param("jid", required=True)
        _, track, why = self._access.read(lambda store, now: _inspect(store, now, jid))
        if why is None and not track.is_deferred:
            raise falcon.HTTPNotFound(description=NO_SUCH_JOB)
        resp.media = why or {"jid": jid, "state": track.state, "reasons": [describe_deferral(track)]}

    # --- taking ---

    def push(self, req: falcon.Request, resp: falcon.Response) -> None:
        only(req, ())
        text = body(req)
        is_one = text.lstrip()[:1] != b"["
        try:
            texts = [Raw(text)] if is_one else msgspec.json.decode(text, type=list[Raw])
        except (msgspec.DecodeError, RecursionError) as problem:
            raise falcon.HTTPBadRequest(description=str(problem)) from None
        if len(texts) > JOBS_MAX:
            raise falcon.HTTPBadRequest(description=f"an array has at most {JOBS_MAX} jobs")
        now = self._access.server.clock()
        errors: dict[str, str] = {}
        jobs: dict[int, Job] = {}
        for place, one in enumerate(texts):
            try:
                check_sent_job(bytes(one))
                jobs[place] = read_job(identify_job(req, bytes(one), place), now)
            except BadJob as problem:
                if is_one:
                    raise falcon.HTTPBadRequest(description=str(problem)) from None
                errors[str(place)] = str(problem)
        answers = self._access.change(lambda store, now: store.push(list(jobs.values()), now))
        duplicates = []
        for place, refused in zip(list(jobs), answers, strict=True):
            if refused is not None and refused.code == DUPLICATE:
                duplicates.append(place)
            elif refused is not None:
                if is_one:
                    raise refusal(refused)
                errors[str(place)] = str(refused)
                del jobs[place]
        jids = [jobs[place].jid if place in jobs else None for place in range(len(texts))]
        resp.media = Taken(len(jobs) - len(duplicates), jids, errors, duplicates)


def page_of(store: JobStore, now: int, state: State, chosen: Filter, after: str | None, limit: int) -> Page:
    try:
        return store.jobs(state, chosen, now, after, limit)
    except ValueError:
        raise falcon.HTTPBadRequest(description="after is no mark of this list") from None


def filter_of(
    queue: str | None,
    jobtype: str | None,
    text: str | None,
    jids: list[str] | None = None,
    newest_first: bool = False,
) -> Filter:
    return Filter(
        jids=None if jids is None else frozenset(jids),
        jobtype=jobtype or None,
        queue=queue or None,
        text=f"*{glob.escape(text)}*" if text else None,
        newest_first=newest_first,
    )


def _inspect(store: JobStore, now: int, jid: str) -> tuple[Job | None, Track, dict[str, Any] | None]:
    """Return a job, its state and why it does not run. With PostgreSQL, it can be enqueued or end between two reads."""
    job, track = store.job(jid), store.track(jid, now)
    if track.state == "unknown":
        raise falcon.HTTPNotFound(description=NO_SUCH_JOB)
    if job is None and not track.is_final:
        job = store.job(jid)
    return job, track, store.why(jid, now)
