"""HTTP endpoints that list, pause, limit and delete queues."""

from typing import Annotated

import falcon
import msgspec
from msgspec import UNSET, Struct, UnsetType

from fastcore_client._shared.job_options import Limit
from fastcore_services.common.control.audit import details
from fastcore_services.common.control.inputs import decode_body
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.store_access import StoreAccess, require_found
from fastcore_services.tasks.data.faktory_commands import QueueLimit
from fastcore_services.tasks.metrics import workers_per_queue
from fastcore_services.tasks.store.interface import JobStore

SETS_LIMIT = [{"required": [name], "properties": {name: {"type": "integer"}}} for name in ("concurrency", "rate")]


class Queue(Struct, kw_only=True):
    """A queue's settings and statistics."""

    name: str
    ready: int
    """Number of jobs that are due and waiting for a worker."""
    delayed: int
    """Number of jobs that are not due yet."""
    retries: int
    """Number of delayed jobs that wait for a retry. The others are scheduled."""
    held_back: int
    """Number of due jobs that cannot start because their own rate or concurrency limit is exhausted."""
    leased: int
    workers: int
    """Number of workers that fetch from the queue."""
    paused: bool
    oldest_seconds: float
    """How long the oldest ready job has been due; 0 while the queue is paused."""
    service_seconds: float
    """Moving average of job run time."""
    pushed: int
    done: int
    failed: int
    """`pushed`, `done` and `failed` count jobs since the broker started."""
    limit: QueueLimit | UnsetType = UNSET


class QueueViews:
    """Handlers for `/queues`."""

    def __init__(self, access: StoreAccess):
        self._access = access
        self.endpoints = (
            Endpoint("/queues", "List queues with their statistics.", self.list_all, schema=list[Queue]),
            Endpoint(
                "/queues/{queue}", "Get a queue's statistics.", self.show, schema=Queue, errors={404: "no such queue"}
            ),
            Endpoint(
                "/queues/{queue}",
                "Delete a queue and its waiting jobs. Running jobs are not affected.",
                self.remove,
                method="DELETE",
                responses={204: "the queue was deleted"},
                errors={404: "no such queue"},
            ),
            Endpoint(
                "/queues/{queue}/pause",
                "Pause a queue. The pause survives restarts. Running jobs are not affected.",
                self.pause,
                method="PUT",
                responses={204: "the queue is paused"},
            ),
            Endpoint(
                "/queues/{queue}/pause",
                "Resume a paused queue.",
                self.resume,
                method="DELETE",
                responses={204: "the queue is not paused"},
            ),
            Endpoint(
                "/queues/{queue}/limit",
                "Limit a queue to `concurrency` running jobs and to `rate` job starts in `per` seconds.",
                self.limit,
                method="PUT",
                body=Annotated[QueueLimit, msgspec.Meta(extra_json_schema={"anyOf": SETS_LIMIT})],
                responses={204: "the limit was set"},
            ),
            Endpoint(
                "/queues/{queue}/limit",
                "Remove a queue's limit.",
                self.remove_limit,
                method="DELETE",
                responses={204: "the limit was removed"},
            ),
        )

    def list_all(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = self._access.read(list_queues)

    def show(self, req: falcon.Request, resp: falcon.Response, queue: str) -> None:
        resp.media = self._access.read(lambda store, now: require_found(find_queue(store, now, queue), "queue"))

    def remove(self, req: falcon.Request, resp: falcon.Response, queue: str) -> None:
        self._access.read(lambda store, now: require_found(find_queue(store, now, queue), "queue"))
        self._access.change(lambda store, now: store.remove_queues([queue], wildcard=False))

    def pause(self, req: falcon.Request, resp: falcon.Response, queue: str) -> None:
        self._access.change(lambda store, now: store.pause([queue], True))

    def resume(self, req: falcon.Request, resp: falcon.Response, queue: str) -> None:
        self._access.change(lambda store, now: store.pause([queue], False))

    def limit(self, req: falcon.Request, resp: falcon.Response, queue: str) -> None:
        request = decode_body(req, QueueLimit)
        limit = request.to_limit(queue)
        if limit is None:
            raise falcon.HTTPBadRequest(description="a limit must set concurrency, rate, or both")
        self._access.change(lambda store, now: store.limit_queue(queue, limit))
        details(req).update(msgspec.to_builtins(request))

    def remove_limit(self, req: falcon.Request, resp: falcon.Response, queue: str) -> None:
        self._access.change(lambda store, now: store.limit_queue(queue, None))


def find_queue(store: JobStore, now: int, name: str) -> Queue | None:
    """Return the API representation of a queue, or None if it does not exist."""
    return next((queue for queue in list_queues(store, now) if queue.name == name), None)


def list_queues(store: JobStore, now: int) -> list[Queue]:
    """Return the API representation of all queues."""
    workers = workers_per_queue(store.list_workers(now))
    return [
        Queue(
            name=queue.name,
            ready=queue.ready,
            delayed=queue.delayed,
            retries=queue.retries,
            held_back=queue.held_back,
            leased=queue.leased,
            workers=workers[queue.name],
            paused=queue.paused,
            oldest_seconds=0.0 if queue.oldest is None else max(0, now - queue.oldest) / 1000,
            service_seconds=round(queue.service_seconds, 3),
            pushed=queue.pushed,
            done=queue.done,
            failed=queue.failed,
            limit=_limit(queue.limit),
        )
        for queue in store.queues(now)
    ]


def _limit(limit: Limit | None) -> QueueLimit | UnsetType:
    return UNSET if limit is None else QueueLimit(limit.concurrency, limit.rate, limit.per)
