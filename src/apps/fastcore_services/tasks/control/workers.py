"""HTTP endpoints that list workers and signal them to stop."""

from functools import partial
from typing import Any

import falcon
from msgspec import Struct

from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.store_access import StoreAccess, require_found
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.core.workers import Worker as WorkerRecord


class Worker(Struct, kw_only=True):
    """A worker's identity, state and running jobs."""

    wid: str
    hostname: Any
    pid: Any
    labels: Any
    """`hostname`, `pid` and `labels` are reported by the worker and are not validated."""
    started: str
    seen: str
    connections: int
    state: str
    """One of running, quiet (fetches no new jobs) or terminate (exits after its current jobs)."""
    rss_kb: int
    queues: list[str]
    jobs: list[str]
    """Ids of the jobs leased to the worker."""


class WorkerViews:
    """Endpoints for the workers of all brokers that share the store."""

    def __init__(self, access: StoreAccess):
        self._access = access
        accepted = {202: "the worker receives the signal with its next heartbeat"}
        not_found = {404: "no such worker"}
        signal = partial(Endpoint, method="POST", schema=Worker, responses=accepted, errors=not_found)
        quiet = partial(self.signal, state="quiet")
        terminate = partial(self.signal, state="terminate")
        self.endpoints = (
            Endpoint("/workers", "List workers and their running jobs.", self.list_all, schema=list[Worker]),
            Endpoint("/workers/{wid}", "Get a worker.", self.show, schema=Worker, errors=not_found),
            signal("/workers/{wid}/quiet", "Signal a worker to finish its current jobs and stop fetching.", quiet),
            signal("/workers/{wid}/terminate", "Signal a worker to exit.", terminate),
        )

    def list_all(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = [_to_response(worker) for worker in self._workers_by_id().values()]

    def show(self, req: falcon.Request, resp: falcon.Response, wid: str) -> None:
        resp.media = _to_response(require_found(self._workers_by_id().get(wid), "worker"))

    def signal(self, req: falcon.Request, resp: falcon.Response, wid: str, state: str) -> None:
        require_found(self._workers_by_id().get(wid), "worker")
        self._access.change(lambda store, now: store.signal_worker(wid, state))
        resp.media = _to_response(require_found(self._workers_by_id().get(wid), "worker"))

    def _workers_by_id(self) -> dict[str, WorkerRecord]:
        return {worker.wid: worker for worker in self._access.read(lambda store, now: store.list_workers(now, True))}


def _to_response(worker: WorkerRecord) -> Worker:
    return Worker(
        wid=worker.wid,
        hostname=worker.hello.get("hostname"),
        pid=worker.hello.get("pid"),
        labels=worker.hello.get("labels"),
        started=format_time(worker.started),
        seen=format_time(worker.seen),
        connections=worker.connections,
        state=worker.state or "running",
        rss_kb=worker.rss_kb,
        queues=sorted(worker.queues),
        jobs=sorted(worker.jobs),
    )
