"""Batches: jobs that belong together, and what is pushed when all have run."""

import falcon
from msgspec import UNSET, Struct, UnsetType

from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.job_schemas import SentJob, check_sent_job
from fastcore_services.tasks.control.store_access import Access, known, sent
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.data.extension_commands import Batch, new_group
from fastcore_services.tasks.data.protocol import BadRequest
from fastcore_services.tasks.store.interface import JobStore


class SentBatch(Struct):
    description: str = ""
    complete: SentJob | UnsetType = UNSET
    """Pushed when each of its jobs has ended."""
    success: SentJob | UnsetType = UNSET
    """Pushed when each of its jobs is done."""


class _StrictBatch(Batch, forbid_unknown_fields=True):
    pass


class BatchState(Struct):
    bid: str
    total: int
    pending: int
    failed: int
    created_at: str
    description: str
    complete_st: str
    """ "1": the job for when each has ended was pushed."""
    success_st: str
    """ "1": the job for when each is done was pushed."""


class BatchViews:
    def __init__(self, access: Access):
        self._access = access
        none = {404: "there is no such batch"}
        self.endpoints = (
            Endpoint(
                "/batches",
                "Opens one: push its jobs with its `bid` as `custom.bid`, then commit it.",
                self.open,
                schema=BatchState,
                method="POST",
                body=SentBatch,
            ),
            Endpoint("/batches/{bid}", "How far it is.", self.show, schema=BatchState, errors=none),
            Endpoint(
                "/batches/{bid}/commit",
                "All of its jobs have been pushed.",
                self.commit,
                schema=BatchState,
                method="POST",
                errors=none,
            ),
        )

    def open(self, req: falcon.Request, resp: falcon.Response) -> None:
        asked = sent(req, _StrictBatch)

        def do(store: JobStore, now: int) -> Group:
            check_sent_job(bytes(asked.complete))
            check_sent_job(bytes(asked.success))
            group = new_group(asked, now)
            store.open_group(group, now)
            return group

        try:
            resp.media = self._access.change(do).told()
        except BadRequest as problem:
            raise falcon.HTTPBadRequest(description=str(problem)) from None

    def show(self, req: falcon.Request, resp: falcon.Response, bid: str) -> None:
        resp.media = self._access.read(lambda store, now: known(store.group(bid), "batch").told())

    def commit(self, req: falcon.Request, resp: falcon.Response, bid: str) -> None:
        def do(store: JobStore, now: int) -> Group:
            known(store.group(bid), "batch")
            store.commit_group(bid, now)
            return known(store.group(bid), "batch")

        resp.media = self._access.change(do).told()
