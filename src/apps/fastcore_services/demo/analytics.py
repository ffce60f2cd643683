"""Streaming analytics demo: receives page views over HTTP and publishes each completed window to a channel."""

import atexit
import logging
import threading
import time
from collections import deque
from typing import Annotated, Any

import falcon
from msgspec import Meta, Struct

from fastcore_client.realtime import RealtimeError
from fastcore_services.common.runtime import background
from fastcore_services.demo.backend import Backend
from fastcore_services.demo.bodies import read
from fastcore_services.demo.windows import Summary, Window, Windows

CHANNEL = "stats:shop"
STEP = 2
PANES = 30
# A time window still accepts events for ALLOWED_LATENESS seconds after its end. An event's timestamp may be up to
# MAX_CLOCK_SKEW seconds in the future.
ALLOWED_LATENESS = 2
MAX_CLOCK_SKEW = 1
BODY_BYTES = 1 << 20
PENDING_MAX = 100  # Maximum number of windows buffered while the backend is unreachable.
QUANTILES = 0.5, 0.95, 0.99
TOP_PAGES = 8

log = logging.getLogger("fastcore.demo")
Name = Annotated[str, Meta(min_length=1, max_length=100)]


class View(Struct, forbid_unknown_fields=True):
    """A page view event."""

    page: Name
    visitor: Name
    ms: Annotated[float, Meta(ge=0, le=1e9)]
    """The page load time, in milliseconds."""
    at: Annotated[float, Meta(ge=0, le=1e11)] | None = None
    """The event time, in seconds since the Unix epoch. The default is the time of arrival."""


class Analytics:
    """Handles /views: collects page view events, and publishes their statistics for each time window."""

    def __init__(self, backend: Backend):
        self._backend = backend
        self._windows = Windows(time.time(), step=STEP, panes=PANES, late=ALLOWED_LATENESS, ahead=MAX_CLOCK_SKEW)
        self._pending: deque[dict[str, Any]] = deque(maxlen=PENDING_MAX)
        self._rejected = 0

    def record(self, views: list[View]) -> int:
        """Add page views to the statistics of their time windows, and return how many were accepted.

        A view is rejected if its window has already closed, or if its timestamp is too far in the future.
        """
        now = time.time()
        accepted = 0
        for view in views:
            viewed_at = now if view.at is None else view.at
            if self._windows.add(viewed_at, now, view.page, view.visitor, view.ms):
                accepted += 1
        self._rejected += len(views) - accepted
        return accepted

    def on_post(self, req: falcon.Request, resp: falcon.Response) -> None:
        """Record the page view events in the JSON request body, which holds one event or a list of them."""
        body: View | list[View] = read(req, View | list[View], BODY_BYTES)  # type: ignore[arg-type]
        views = body if isinstance(body, list) else [body]
        accepted = self.record(views)
        resp.status = falcon.HTTP_202
        resp.media = {"accepted": accepted, "rejected": len(views) - accepted}

    def start(self) -> None:
        """Start a thread that publishes the page view statistics of each time window when it closes."""
        threading.Thread(target=background.run_restarting, args=[self._publish], name="windows", daemon=True).start()
        atexit.register(self._windows.clear)  # datasketches reports each sketch that remains at exit as a leak.

    def _publish(self) -> None:
        """Publish completed windows forever. Failed publications are retried, so a backend restart leaves no gap."""
        is_healthy = True
        while True:
            time.sleep(STEP - time.time() % STEP)
            self._pending += [self._to_payload(window) for window in self._windows.advance(time.time())]
            try:
                while self._pending:
                    payload = self._pending[0]
                    self._backend.call("publish", channel=CHANNEL, data=payload, idempotency_key=str(payload["at"]))
                    self._pending.popleft()
            except RealtimeError as error:
                if is_healthy:
                    log.warning("cannot publish analytics windows, will retry: %s", error)
                is_healthy = False
            else:
                is_healthy = True

    def _to_payload(self, window: Window) -> dict[str, Any]:
        """Return the publication for a closed window, with the number of views rejected since the previous one."""
        rejected = self._rejected
        self._rejected = 0
        sliding = _statistics(window.sliding) | {"seconds": STEP * PANES, "pages": window.sliding.top(TOP_PAGES)}
        tumbling = _statistics(window.tumbling) | {"seconds": STEP, "rejected": rejected}
        return {"at": int(window.end * 1000), "tumbling": tumbling, "sliding": sliding}


def _statistics(summary: Summary) -> dict[str, Any]:
    times = [round(value, 1) for value in summary.quantiles(list(QUANTILES))]
    return {"views": summary.count, "visitors": summary.distinct(), "ms": times}
