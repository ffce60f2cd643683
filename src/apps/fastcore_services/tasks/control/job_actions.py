"""HTTP endpoints that retry, kill, cancel or delete jobs, individually or in bulk."""

import re
from collections.abc import Callable
from functools import partial
from typing import Literal

import falcon
import msgspec
from msgspec import Struct

from fastcore_services.common.control.audit import details
from fastcore_services.common.control.inputs import decode_body
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.job_schemas import describe_deferral
from fastcore_services.tasks.control.jobs import build_filter, read_page
from fastcore_services.tasks.control.store_access import (
    INVALID_CURSOR,
    TIME_BUDGET_SECONDS,
    StoreAccess,
    require_found,
    time_slices,
)
from fastcore_services.tasks.store.interface import JobStore

TOLD = "the job is running, and its worker will interrupt it"
CHUNK_SIZE = 50  # Number of jobs changed per acquisition of the store lock.


class NewState(Struct):
    """The response to an action on a job, such as a retry: the job's ID and its new state."""

    jid: str
    state: str


class BulkRequest(Struct, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The request body of a bulk action. It selects the jobs that match all of the given fields."""

    state: Literal["ready", "held_back", "scheduled", "retries", "dead"]
    jids: list[str] | None = None
    queue: str | None = None
    jobtype: str | None = None
    text: str | None = None
    """Substring to search for in the job's JSON."""
    after: str | None = None
    """Cursor from the previous response."""


class BulkResponse(Struct):
    """The number of jobs that a bulk action changed, and a cursor for processing the remaining jobs."""

    changed: int
    after: str | None
    """Cursor to send with the same filter to continue, or null if no jobs remain."""


class JobActionViews:
    """Handlers for actions on one job and for `/bulk`."""

    def __init__(self, access: StoreAccess):
        self._access = access
        not_found = {404: "no such job"}
        running = {**not_found, 409: "the job is running, or is not enqueued yet"}
        not_enqueued = {**not_found, 409: "the job is not enqueued yet"}
        state_change = partial(Endpoint, method="POST", schema=NewState, errors=running)
        self.endpoints = (
            Endpoint(
                "/jobs/{jid}",
                "Delete a waiting or dead job, or cancel a running one.",
                self.discard,
                method="DELETE",
                responses={204: "the job was deleted", 202: TOLD},
                errors=not_enqueued,
            ),
            state_change("/jobs/{jid}/retry", "Make a waiting or dead job ready to run now.", self.retry),
            state_change(
                "/jobs/{jid}/kill",
                "Move a waiting job to the dead set, or cancel a running one.",
                self.kill,
                responses={200: "the job is dead", 202: TOLD},
                errors=not_enqueued,
            ),
            state_change(
                "/jobs/{jid}/cancel",
                "Cancel a job. A running job is interrupted, and is not retried.",
                self.cancel,
                responses={200: "the job was cancelled", 202: TOLD},
                errors={**not_found, 409: "the job is dead, or is a workflow step that is not enqueued yet"},
            ),
            *(
                Endpoint(
                    f"/bulk/{action}",
                    f"{text} Runs for up to {TIME_BUDGET_SECONDS:g} s, then returns the cursor `after` to continue.",
                    partial(self.bulk, action=action),
                    method="POST",
                    body=BulkRequest,
                    schema=BulkResponse,
                )
                for action, text in (
                    ("retry", "Make all matching jobs ready to run now, for example to replay dead jobs."),
                    ("kill", "Move all matching jobs to the dead set."),
                    ("discard", "Delete all matching jobs, for example to purge dead jobs."),
                )
            ),
        )

    def discard(self, req: falcon.Request, resp: falcon.Response, jid: str) -> None:
        if not self._change(jid, lambda store, now: store.discard(jid, now), or_cancel=True):
            resp.status = falcon.HTTP_202
            resp.media = NewState(jid, "leased")

    def retry(self, req: falcon.Request, resp: falcon.Response, jid: str) -> None:
        if not self._change(jid, lambda store, now: store.requeue(jid, now)):
            raise falcon.HTTPConflict(description="the job is running; cancel it or wait until it ends")
        resp.media = NewState(jid, "ready")

    def kill(self, req: falcon.Request, resp: falcon.Response, jid: str) -> None:
        is_dead = self._change(jid, lambda store, now: store.kill(jid, now), or_cancel=True)
        resp.status = falcon.HTTP_200 if is_dead else falcon.HTTP_202
        resp.media = NewState(jid, "dead" if is_dead else "leased")

    def _change(self, jid: str, change: Callable[[JobStore, int], bool], or_cancel: bool = False) -> bool:
        """Apply `change` to a job, and return False if it does not apply because the job is running.

        With `or_cancel`, such a running job is cancelled instead.
        """

        def update(store: JobStore, now: int) -> bool:
            _require_enqueued(store, now, jid)
            is_changed = change(store, now)
            if not is_changed and or_cancel:
                store.cancel([jid], now)
            return is_changed

        return self._access.change(update)

    def cancel(self, req: falcon.Request, resp: falcon.Response, jid: str) -> None:
        """Cancel a job. Respond with 202 if its worker has yet to stop it, and with 409 if it is dead."""

        def update(store: JobStore, now: int) -> str:
            outcome = store.cancel([jid], now)[jid]
            if outcome == "unknown":  # This raises for a job that is missing or not enqueued, which leaves a dead one.
                _require_enqueued(store, now, jid)
            return outcome

        outcome = self._access.change(update)
        if outcome == "unknown":
            raise falcon.HTTPConflict(description="a dead job cannot be cancelled; use DELETE to remove it")
        if outcome == "told":  # The job keeps running until its worker stops it.
            resp.status = falcon.HTTP_202
            resp.media = NewState(jid, "leased")
        else:
            resp.status = falcon.HTTP_200
            resp.media = NewState(jid, "cancelled")

    def bulk(self, req: falcon.Request, resp: falcon.Response, action: str) -> None:
        """Apply `action` to the matching jobs, page by page, until none remain or the time budget is spent.

        The response's cursor includes the time at which the action started, so that a continuation selects the same
        jobs.
        """
        request = decode_body(req, BulkRequest)
        job_filter = build_filter(request.queue, request.jobtype, request.text, request.jids)
        started, after = self._read_cursor(request.after)
        changed = 0

        def change_page(store: JobStore, now: int) -> None:
            nonlocal after, changed
            selected_at = now
            if request.state == "ready" or (request.state, action) == ("held_back", "retry"):
                # These changes can add jobs to the very list that is being processed: removing a ready job can make a
                # held-back job ready, and a retried job waits again. To leave such jobs out, list the jobs as of the
                # start of the request, and date every change later than that.
                selected_at = started
                now = max(now, started + 1)
            change = {"retry": store.requeue, "kill": store.kill, "discard": store.discard}[action]
            page = read_page(store, selected_at, request.state, job_filter, after, CHUNK_SIZE)
            changed += sum(change(job.jid, now) for job in page.jobs)
            after = page.after

        for _ in time_slices():
            self._access.change(change_page)
            if after is None:
                break
        details(req).update(msgspec.to_builtins(request), changed=changed)
        resp.media = BulkResponse(changed, None if after is None else f"{started}/{after}")

    def _read_cursor(self, cursor: str | None) -> tuple[int, str | None]:
        """Return the time at which a bulk action started, and the store's cursor. Raise 400 if `cursor` is invalid."""
        now = self._access.server.clock()
        if not cursor:
            return now, None
        match = re.fullmatch(r"([0-9]{1,15})/(.+)", cursor)
        if match is None:
            raise falcon.HTTPBadRequest(description=INVALID_CURSOR)
        # A time in the future would select scheduled jobs and advance the store's clock.
        return min(int(match[1]), now), match[2]


def _require_enqueued(store: JobStore, now: int, jid: str) -> None:
    """Raise HTTP 404 for an unknown job, or 409 for one that is not in a queue yet, such as a later workflow step."""
    track = store.track(jid, now)
    if track.is_deferred:
        raise falcon.HTTPConflict(description=f"the job cannot be changed yet: {describe_deferral(track)}")
    require_found(store.job(jid), "job")
