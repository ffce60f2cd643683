"""Workers: who lives, what they have, and asking them to end."""

from typing import Any, Literal

import falcon
from msgspec import Struct

from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.store_access import Access, known
from fastcore_services.tasks.core.timestamps import text_of
from fastcore_services.tasks.core.workers import Worker as Known


class Worker(Struct, kw_only=True):
    wid: str
    hostname: Any
    pid: Any
    labels: Any
    """These three as it says them of itself."""
    started: str
    seen: str
    connections: int
    state: str
    """running, quiet (it takes no more jobs), terminate (it ends when its jobs have)."""
    rss_kb: int
    queues: list[str]
    jobs: list[str]
    """jids."""


class WorkerViews:
    """The workers of all brokers that share the store."""

    def __init__(self, access: Access):
        self._access = access
        asked = {202: "it hears of it with its next BEAT"}
        none = {404: "there is no such worker"}
        self.endpoints = (
            Endpoint("/workers", "Workers, and what they have.", self.listed, schema=list[Worker]),
            Endpoint("/workers/{wid}", "One of them.", self.show, schema=Worker, errors=none),
            Endpoint(
                "/workers/{wid}/quiet",
                "It is to finish what it has, and to take no more.",
                self.quiet,
                schema=Worker,
                method="POST",
                responses=asked,
                errors=none,
            ),
            Endpoint(
                "/workers/{wid}/terminate",
                "It is to end.",
                self.terminate,
                schema=Worker,
                method="POST",
                responses=asked,
                errors=none,
            ),
        )

    def listed(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = [_told(worker) for worker in self._known().values()]

    def show(self, req: falcon.Request, resp: falcon.Response, wid: str) -> None:
        resp.media = _told(known(self._known().get(wid), "worker"))

    def quiet(self, req: falcon.Request, resp: falcon.Response, wid: str) -> None:
        self._ask(resp, wid, "quiet")

    def terminate(self, req: falcon.Request, resp: falcon.Response, wid: str) -> None:
        self._ask(resp, wid, "terminate")

    def _ask(self, resp: falcon.Response, wid: str, state: Literal["quiet", "terminate"]) -> None:
        known(self._known().get(wid), "worker")
        self._access.change(lambda store, now: store.signal_worker(wid, state))
        resp.status = falcon.HTTP_202
        resp.media = _told(known(self._known().get(wid), "worker"))

    def _known(self) -> dict[str, Known]:
        return {worker.wid: worker for worker in self._access.read(lambda store, now: store.list_workers(now, True))}


def _told(worker: Known) -> Worker:
    return Worker(
        wid=worker.wid,
        hostname=worker.hello.get("hostname"),
        pid=worker.hello.get("pid"),
        labels=worker.hello.get("labels"),
        started=text_of(worker.started),
        seen=text_of(worker.seen),
        connections=worker.connections,
        state=worker.state or "running",
        rss_kb=worker.rss_kb,
        queues=sorted(worker.queues),
        jobs=sorted(worker.jobs),
    )
