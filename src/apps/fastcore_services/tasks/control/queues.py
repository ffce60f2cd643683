"""Queues: how they are, pausing, limiting and removing them."""

import falcon
import msgspec
from msgspec import UNSET, Struct, UnsetType

from fastcore_services.common.control.audit import details
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.store_access import Access, known, pieces, sent
from fastcore_services.tasks.core.limits import Limit
from fastcore_services.tasks.data.faktory_commands import QueueLimit
from fastcore_services.tasks.metrics import fetching
from fastcore_services.tasks.store.interface import Filter, JobStore, State

AT_ONCE = 50  # jobs that are taken away while the broker does nothing else
LINES: tuple[State, ...] = ("ready", "scheduled")


class Queue(Struct, kw_only=True):
    name: str
    ready: int
    """Due, and waiting for a worker."""
    delayed: int
    held_back: int
    """Waiting for room in a limit of their own (`custom.limit`)."""
    leased: int
    workers: int
    """Connected to this broker, and fetching from it."""
    paused: bool
    oldest_seconds: float
    """For so long the first of those that are due has been so; 0 while the queue is paused."""
    service_seconds: float
    """What a job took of late."""
    pushed: int
    done: int
    failed: int
    """Since the broker started."""
    limit: QueueLimit | UnsetType = UNSET


class QueueViews:
    def __init__(self, access: Access):
        self._access = access
        self.endpoints = (
            Endpoint("/queues", "Queues, and how they are.", self.listed, schema=list[Queue]),
            Endpoint("/queues/{queue}", "One of them.", self.show, schema=Queue, errors={404: "there is none"}),
            Endpoint(
                "/queues/{queue}",
                "Takes it away, and the jobs that wait in it. Those that run go on.",
                self.remove,
                method="DELETE",
                responses={204: "it is gone"},
                errors={404: "there is none"},
            ),
            Endpoint(
                "/queues/{queue}/pause",
                "Its jobs wait, also after a restart. Those that run go on.",
                self.pause,
                method="PUT",
                responses={204: "it is paused"},
            ),
            Endpoint(
                "/queues/{queue}/pause",
                "Its jobs run again.",
                self.resume,
                method="DELETE",
                responses={204: "it is not paused"},
            ),
            Endpoint(
                "/queues/{queue}/limit",
                "So many of its jobs run at once (`concurrency`), and so many (`rate`) start in `per` seconds.",
                self.limit,
                method="PUT",
                body=QueueLimit,
                responses={204: "that holds"},
            ),
            Endpoint(
                "/queues/{queue}/limit",
                "It has no limit.",
                self.unlimit,
                method="DELETE",
                responses={204: "it has none"},
            ),
        )

    def listed(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = self._access.read(queues)

    def show(self, req: falcon.Request, resp: falcon.Response, queue: str) -> None:
        resp.media = self._access.read(lambda store, now: known(find(store, now, queue), "queue"))

    def remove(self, req: falcon.Request, resp: falcon.Response, queue: str) -> None:
        self._access.read(lambda store, now: known(find(store, now, queue), "queue"))
        # Its jobs first, some at a time: there may be millions, and the store would do nothing else meanwhile.
        for _ in pieces(to_the_end=True):
            if not self._access.change(lambda store, now: _empty(store, now, queue)):
                break
        self._access.change(lambda store, now: store.remove_queues([queue]))
        resp.status = falcon.HTTP_204

    def pause(self, req: falcon.Request, resp: falcon.Response, queue: str) -> None:
        self._access.change(lambda store, now: store.pause([queue], True))
        resp.status = falcon.HTTP_204

    def resume(self, req: falcon.Request, resp: falcon.Response, queue: str) -> None:
        self._access.change(lambda store, now: store.pause([queue], False))
        resp.status = falcon.HTTP_204

    def limit(self, req: falcon.Request, resp: falcon.Response, queue: str) -> None:
        asked = sent(req, QueueLimit)
        if asked.concurrency is None and asked.rate is None:
            raise falcon.HTTPBadRequest(description="a limit has concurrency, or rate and per, or both")
        made = Limit(queue, asked.concurrency, asked.rate, asked.per)
        self._access.change(lambda store, now: store.limit_queue(queue, made))
        details(req).update(msgspec.to_builtins(asked))
        resp.status = falcon.HTTP_204

    def unlimit(self, req: falcon.Request, resp: falcon.Response, queue: str) -> None:
        self._access.change(lambda store, now: store.limit_queue(queue, None))
        resp.status = falcon.HTTP_204


def _empty(store: JobStore, now: int, queue: str) -> int:
    """Takes some of its jobs away; answers how many."""
    chosen = Filter(queue=queue)
    found = [job for state in LINES for job in store.jobs(state, chosen, now, None, AT_ONCE).jobs]
    return sum(store.discard(job.jid, now) for job in found)


def find(store: JobStore, now: int, name: str) -> Queue | None:
    return next((queue for queue in queues(store, now) if queue.name == name), None)


def queues(store: JobStore, now: int) -> list[Queue]:
    workers = fetching(store.list_workers(now))
    return [
        Queue(
            name=queue.name,
            ready=queue.ready,
            delayed=queue.delayed,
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
