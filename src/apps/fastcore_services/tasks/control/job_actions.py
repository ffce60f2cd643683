"""Changing jobs by hand: one, or all that a filter chooses."""

from collections.abc import Callable
from typing import Literal

import falcon
import msgspec
from msgspec import Struct

from fastcore_services.common.control.audit import details
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.job_schemas import describe_deferral
from fastcore_services.tasks.control.jobs import filter_of, page_of
from fastcore_services.tasks.control.store_access import SECONDS, Access, known, pieces, sent
from fastcore_services.tasks.store.interface import Filter, JobStore, State

AT_ONCE = 50  # jobs that are changed while the broker does nothing else


class NewState(Struct):
    jid: str
    state: str


class Chosen(Struct, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """All that is said must be so."""

    state: Literal["ready", "scheduled", "retries", "dead"]
    jids: list[str] | None = None
    queue: str | None = None
    jobtype: str | None = None
    text: str | None = None
    """Found anywhere in its JSON."""
    after: str | None = None
    """From an answer: goes on from there."""


class Changed(Struct):
    changed: int
    after: str | None
    """There may be more: send this with the same choice."""


class ChangeViews:
    def __init__(self, access: Access):
        self._access = access
        none = {404: "there is no such job"}
        running = {**none, 409: "it is running, or is not enqueued yet"}
        self.endpoints = (
            Endpoint(
                "/jobs/{jid}",
                "Takes a job away that waits or is dead.",
                self.discard,
                method="DELETE",
                responses={204: "it is gone"},
                errors=running,
            ),
            Endpoint(
                "/jobs/{jid}/retry",
                "It waits for nothing but its turn.",
                self.retry,
                schema=NewState,
                method="POST",
                errors=running,
            ),
            Endpoint(
                "/jobs/{jid}/kill",
                "One that waits is dead.",
                self.kill,
                schema=NewState,
                method="POST",
                errors=running,
            ),
            Endpoint(
                "/jobs/{jid}/cancel",
                "It does not run; one that does is told to stop, and is not tried again.",
                self.cancel,
                schema=NewState,
                method="POST",
                responses={200: "it is gone", 202: "its worker is told"},
                errors={**none, 409: "it is dead, or is a workflow step that is not enqueued yet"},
            ),
            *(
                Endpoint(
                    f"/bulk/{action}",
                    f"{text} For up to {SECONDS:g} seconds; `after` in the answer says where to go on.",
                    self._bulk(action),
                    method="POST",
                    body=Chosen,
                    schema=Changed,
                )
                for action, text in (
                    ("retry", "All chosen jobs wait for nothing but their turn: replays dead ones."),
                    ("kill", "All chosen jobs are dead."),
                    ("discard", "Takes all chosen jobs away: purges dead ones."),
                )
            ),
        )

    def discard(self, req: falcon.Request, resp: falcon.Response, jid: str) -> None:
        self._change(jid, lambda store, now: store.discard(jid, now))
        resp.status = falcon.HTTP_204

    def retry(self, req: falcon.Request, resp: falcon.Response, jid: str) -> None:
        self._change(jid, lambda store, now: store.requeue(jid, now))
        resp.media = NewState(jid, "ready")

    def kill(self, req: falcon.Request, resp: falcon.Response, jid: str) -> None:
        self._change(jid, lambda store, now: store.kill(jid, now))
        resp.media = NewState(jid, "dead")

    def _change(self, jid: str, change: Callable[[JobStore, int], bool]) -> None:
        def do(store: JobStore, now: int) -> bool:
            _require_enqueued(store, now, jid)
            return change(store, now)

        if not self._access.change(do):
            raise falcon.HTTPConflict(description="a worker has it: cancel it, or wait")

    def cancel(self, req: falcon.Request, resp: falcon.Response, jid: str) -> None:
        def do(store: JobStore, now: int) -> str:
            if (outcome := store.cancel([jid], now)[jid]) == "unknown":
                _require_enqueued(store, now, jid)
            return outcome

        done = self._access.change(do)
        if done == "unknown":
            raise falcon.HTTPConflict(description="it is dead and does not run: DELETE takes it away")
        resp.status = falcon.HTTP_202 if done == "told" else falcon.HTTP_200
        resp.media = NewState(jid, "leased" if done == "told" else "cancelled")

    def _bulk(self, action: str) -> Callable[..., None]:
        def answer(req: falcon.Request, resp: falcon.Response) -> None:
            asked = sent(req, Chosen)
            chosen = filter_of(asked.queue, asked.jobtype, asked.text, asked.jids)
            made = Changed(0, asked.after)
            for _ in pieces():
                self._access.change(lambda store, now: _change_page(store, now, action, asked.state, chosen, made))
                if made.after is None:
                    break
            details(req).update(msgspec.to_builtins(asked), changed=made.changed)
            resp.media = made

        return answer


def _change_page(store: JobStore, now: int, action: str, state: State, chosen: Filter, made: Changed) -> None:
    change = {"retry": store.requeue, "kill": store.kill, "discard": store.discard}[action]
    page = page_of(store, now, state, chosen, made.after, AT_ONCE)
    made.changed += sum(change(job.jid, now) for job in page.jobs)
    made.after = page.after


def _require_enqueued(store: JobStore, now: int, jid: str) -> None:
    """Raise 409 for a job that is not enqueued yet, and 404 for one that does not exist."""
    if (track := store.track(jid, now)).is_deferred:
        raise falcon.HTTPConflict(description=f"the job cannot be changed yet: {describe_deferral(track)}")
    known(store.job(jid), "job")
