"""What was, for charts."""

from typing import TYPE_CHECKING, Any

import falcon
from msgspec import Struct

from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.history import Figures, Span
from fastcore_services.tasks.control.store_access import known, only
from fastcore_services.tasks.core.timestamps import text_of

if TYPE_CHECKING:
    from fastcore_services.tasks.service import TaskService

SPANS = "5m (by the second), 1h (by ten seconds) or 24h (by five minutes)"
DEPTHS = 60  # about so many for each queue


class Lines(Struct, kw_only=True):
    """Lists of one length."""

    at: list[str]
    ready: list[float]
    delayed: list[float]
    leased: list[float]
    pushed: list[float]
    done: list[float]
    failed: list[float]
    oldest: list[float]
    wait: list[float | None]
    service: list[float | None]
    """null: no job has told."""


class Depths(Struct):
    at: list[str]
    ready: dict[str, list[float]]
    """By queue. Of one that came later there are fewer: they are the newest."""


class StatisticsViews:
    def __init__(self, service: "TaskService"):
        self._service = service
        self.endpoints = (
            Endpoint(
                "/statistics",
                "How many jobs there were, came and ended (a second), and how long 19 of 20 waited and ran (seconds).",
                self.lines,
                schema=Lines,
                query={
                    "span": SPANS,
                    "queue": "of this one; without it of all, with the times of the slowest",
                },
                errors={404: "that queue is not remembered"},
            ),
            Endpoint(
                "/statistics/depths",
                "How many jobs were due in each queue.",
                self.depths,
                schema=Depths,
                query={"span": SPANS},
            ),
        )

    def lines(self, req: falcon.Request, resp: falcon.Response) -> None:
        only(req, ("span", "queue"))
        span, queue = self._span(req), req.get_param("queue")
        rows = list(span.all if queue is None else known(span.queues.get(queue), "queue"))
        columns: Any = {
            name: [round(row[place], 3) for row in rows] for place, name in enumerate(Figures.__struct_fields__)
        }
        resp.media = Lines(at=[text_of(at) for at in span.times][len(span.times) - len(rows) :], **columns)

    def depths(self, req: falcon.Request, resp: falcon.Response) -> None:
        only(req, ("span",))
        span = self._span(req)
        each = max(1, (span.times.maxlen or 0) // DEPTHS)
        # Always the same ones, whenever somebody asks: or lines would tremble.
        chosen = [place for place, at in enumerate(span.times, -len(span.times)) if at // span.step % each == 0]
        place_of_ready = Figures.__struct_fields__.index("ready")
        resp.media = Depths(
            [text_of(span.times[place]) for place in chosen],
            {
                name: [rows[place][place_of_ready] for place in chosen if -place <= len(rows)]
                for name, rows in span.queues.items()
            },
        )

    def _span(self, req: falcon.Request) -> Span:
        history = self._service.history
        if history is None:
            raise falcon.HTTPServiceUnavailable(description="no broker runs in this process")
        span = history.spans.get(req.get_param("span", default="5m"))
        if span is None:
            raise falcon.HTTPBadRequest(description=f"span is {SPANS}")
        return span
