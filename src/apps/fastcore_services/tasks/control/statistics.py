"""HTTP endpoints that serve time series for the web UI's charts."""

from typing import Any

import falcon
from msgspec import Struct

from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.history import Columns, TimeSeries
from fastcore_services.tasks.control.service_state import ServiceState
from fastcore_services.tasks.control.store_access import check_parameters, require_found
from fastcore_services.tasks.core.timestamps import format_time

SPANS = "5m (1 s resolution), 1h (10 s resolution) or 24h (5 min resolution)"
DEPTH_POINTS = 60  # Approximate number of points per queue in a depth chart.


class Statistics(Struct, kw_only=True):
    """Parallel arrays with one element per sample time."""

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
    """`wait` and `service` are null for intervals without observations."""


class Depths(Struct):
    """Time series of queue depths."""

    at: list[str]
    ready: dict[str, list[float]]
    """Number of ready jobs by queue. A new queue has fewer points, which align with the end of `at`."""


class StatisticsViews:
    """Handlers for `/statistics`."""

    def __init__(self, service: ServiceState):
        self._service = service
        self.endpoints = (
            Endpoint(
                "/statistics",
                "Get time series of job counts, rates per second, and p95 wait and run times in seconds.",
                self.statistics,
                schema=Statistics,
                query={
                    "span": SPANS,
                    "queue": "queue name; by default all queues, with the times of the slowest",
                },
                errors={404: "no history is recorded for this queue"},
            ),
            Endpoint(
                "/statistics/depths",
                "Get a time series of the number of ready jobs in each queue.",
                self.depths,
                schema=Depths,
                query={"span": SPANS},
            ),
        )

    def statistics(self, req: falcon.Request, resp: falcon.Response) -> None:
        check_parameters(req, ("span", "queue"))
        span, queue = self._span(req), req.get_param("queue")
        rows = list(span.all if queue is None else require_found(span.queues.get(queue), "queue"))
        columns: Any = {
            name: [round(row[index], 3) for row in rows] for index, name in enumerate(Columns.__struct_fields__)
        }
        resp.media = Statistics(at=[format_time(at) for at in span.times][len(span.times) - len(rows) :], **columns)

    def depths(self, req: falcon.Request, resp: falcon.Response) -> None:
        check_parameters(req, ("span",))
        span = self._span(req)
        stride = max(1, (span.times.maxlen or 0) // DEPTH_POINTS)
        # Downsample by absolute time, so that the chart does not jitter between requests.
        indexes = [index for index, at in enumerate(span.times, -len(span.times)) if at // span.step % stride == 0]
        ready_column = Columns.__struct_fields__.index("ready")
        resp.media = Depths(
            [format_time(span.times[index]) for index in indexes],
            {
                name: [rows[index][ready_column] for index in indexes if -index <= len(rows)]
                for name, rows in span.queues.items()
            },
        )

    def _span(self, req: falcon.Request) -> TimeSeries:
        history = self._service.history
        if history is None:
            raise falcon.HTTPServiceUnavailable(description="the broker is not running in this process")
        span = history.spans.get(req.get_param("span", default="5m"))
        if span is None:
            raise falcon.HTTPBadRequest(description=f"span must be {SPANS}")
        return span
