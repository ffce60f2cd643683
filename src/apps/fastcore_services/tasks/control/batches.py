"""HTTP endpoints for batches: groups of jobs with completion callbacks."""

from typing import Annotated

import falcon
from msgspec import Meta, Struct

from fastcore_services.common.control.inputs import (
    decode_body,
)
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.job_schemas import JobRequest, check_job_request
from fastcore_services.tasks.control.store_access import StoreAccess, require_found
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.data.extension_commands import Batch, new_group
from fastcore_services.tasks.data.protocol import BadRequestError
from fastcore_services.tasks.store.interface import JobStore


class BatchRequest(Struct):
    """The definition of a new batch."""

    description: Annotated[str, Meta(max_length=1000)] | None = None
    complete: JobRequest | None = None
    """Callback job to enqueue when all jobs in the batch have ended, successfully or not."""
    success: JobRequest | None = None
    """Callback job to enqueue when all jobs in the batch have succeeded."""


class _StrictBatch(Batch, forbid_unknown_fields=True):
    pass


class BatchState(Struct):
    """The progress of a batch, which is a set of jobs whose completion is tracked together."""

    bid: str
    total: int
    pending: int
    failed: int
    created_at: str
    description: str
    complete_st: str
    """State of the batch's `complete` callback job, in Faktory's encoding: "" at first, and "1" once it is enqueued."""
    success_st: str
    """State of the batch's `success` callback job, in Faktory's encoding: "" at first, and "1" once it is enqueued."""


class BatchViews:
    """Handlers for `/batches`."""

    def __init__(self, access: StoreAccess):
        self._access = access
        not_found = {404: "no such batch"}
        self.endpoints = (
            Endpoint(
                "/batches",
                "Create a batch. Enqueue its jobs with the returned `bid` as `custom.bid`, then commit it.",
                self.open,
                schema=BatchState,
                method="POST",
                body=BatchRequest,
            ),
            Endpoint("/batches/{bid}", "Get the progress of a batch.", self.show, schema=BatchState, errors=not_found),
            Endpoint(
                "/batches/{bid}/commit",
                "Close a batch to new jobs, which allows its callbacks to run.",
                self.commit,
                schema=BatchState,
                method="POST",
                errors=not_found,
            ),
        )

    def open(self, req: falcon.Request, resp: falcon.Response) -> None:
        """Create a batch with the callback jobs in the request body, and respond with its status."""
        request = decode_body(req, _StrictBatch)

        def update(store: JobStore, now: int) -> Group:
            for callback in (bytes(request.complete), bytes(request.success)):
                self._access.check_size(callback)
                check_job_request(callback)
            group = new_group(request, now)
            store.open_group(group, now)
            return group

        try:
            resp.media = self._access.change(update).status()
        except BadRequestError as error:
            raise falcon.HTTPBadRequest(description=str(error)) from None

    def show(self, req: falcon.Request, resp: falcon.Response, bid: str) -> None:
        resp.media = self._access.read(lambda store, now: require_found(store.group(bid), "batch").status())

    def commit(self, req: falcon.Request, resp: falcon.Response, bid: str) -> None:
        def update(store: JobStore, now: int) -> Group:
            require_found(store.group(bid), "batch")
            store.commit_group(bid, now)
            return require_found(store.group(bid), "batch")

        resp.media = self._access.change(update).status()
