"""Streaming analytics: events in by HTTP, windows out to a channel as each is complete."""

import atexit
import gc
import logging
import threading
import time
from collections import deque
from typing import Annotated, Any

import falcon
from msgspec import Meta, Struct

from fastcore_services.common.runtime import background
from fastcore_services.demo.backend import Backend, BackendError
from fastcore_services.demo.bodies import read
from fastcore_services.demo.windows import Summary, Window, Windows

CHANNEL = "stats:shop"
STEP, PANES = 2, 30
LATE, AHEAD = 2, 1  # seconds
BODY_BYTES = 1 << 20
WAITING = 100  # windows kept for a backend that does not answer
QUANTILES = 0.5, 0.95, 0.99
PAGES = 8

log = logging.getLogger("fastcore.demo")
Name = Annotated[str, Meta(min_length=1, max_length=100)]


class View(Struct, forbid_unknown_fields=True):
    """Somebody looked at a page."""

    page: Name
    visitor: Name
    ms: Annotated[float, Meta(ge=0, le=1e9)]
    """How long it took to come."""
    at: Annotated[float, Meta(ge=0, le=1e11)] | None = None
    """When, in seconds since 1970; now, if nothing is said."""


class Analytics:
    def __init__(self, backend: Backend):
        self._backend = backend
        self._windows = Windows(time.time(), step=STEP, panes=PANES, late=LATE, ahead=AHEAD)
        self._waiting: deque[dict[str, Any]] = deque(maxlen=WAITING)
        self._refused = 0

    def take(self, views: list[View]) -> int:
        """How many of them came in time."""
        now = time.time()
        taken = sum(
            self._windows.add(now if view.at is None else view.at, now, view.page, view.visitor, view.ms)
            for view in views
        )
        self._refused += len(views) - taken
        return taken

    def on_post(self, req: falcon.Request, resp: falcon.Response) -> None:
        """One view, or a list of them."""
        sent: View | list[View] = read(req, View | list[View], BODY_BYTES)  # type: ignore[arg-type]
        views = sent if isinstance(sent, list) else [sent]
        taken = self.take(views)
        resp.status, resp.media = falcon.HTTP_202, {"taken": taken, "refused": len(views) - taken}

    def start(self) -> None:
        threading.Thread(target=background.run_restarting, args=[self._publish], name="windows", daemon=True).start()
        atexit.register(self._forget)

    def _forget(self) -> None:
        """At the end of the process, when datasketches writes a page of complaints about whatever of it is left."""
        self._windows.clear()
        gc.unfreeze()  # fastcore.worker has frozen what was imported

    def _publish(self) -> None:
        """For ever. What the backend could not take waits, so that its restart leaves no gap."""
        is_well = True
        while True:
            time.sleep(STEP - time.time() % STEP)
            self._waiting += [self._told(window) for window in self._windows.turn(time.time())]
            try:
                while self._waiting:
                    told = self._waiting[0]
                    self._backend.call("publish", channel=CHANNEL, data=told, idempotency_key=str(told["at"]))
                    self._waiting.popleft()
            except BackendError as error:
                if is_well:
                    log.warning("windows wait: %s", error)
                is_well = False
            else:
                is_well = True

    def _told(self, window: Window) -> dict[str, Any]:
        refused, self._refused = self._refused, 0
        sliding = _figures(window.sliding) | {"seconds": STEP * PANES, "pages": window.sliding.top(PAGES)}
        tumbling = _figures(window.tumbling) | {"seconds": STEP, "refused": refused}
        return {"at": int(window.end * 1000), "tumbling": tumbling, "sliding": sliding}


def _figures(summary: Summary) -> dict[str, Any]:
    times = [round(value, 1) for value in summary.quantiles(list(QUANTILES))]
    return {"views": summary.count, "visitors": summary.distinct(), "ms": times}
