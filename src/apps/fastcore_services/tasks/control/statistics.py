"""HTTP endpoints that serve time series for the web console's charts."""

import falcon
from msgspec import Struct

from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.common.control.time_series import SPANS, format_time, requested_span
from fastcore_services.tasks.control.history import Columns
from fastcore_services.tasks.control.service_state import ServiceState
from fastcore_services.tasks.control.store_access import check_parameters, require_found

DEPTH_POINTS = 60  # Approximate number of points per queue in a depth chart.


class Statistics(Struct, kw_only=True):
    """The `/statistics` response: time series as parallel arrays, with one element per sample time."""

    at: list[str]
    ready: list[float]
    held_back: list[float]
    delayed: list[float]
    retries: list[float]
    leased: list[float]
    pushed: list[float]
    done: list[float]
    failed: list[float]
    oldest: list[float]
    wait: list[float | None]
    service: list[float | None]
    """The 95th percentiles of queue time (`wait`) and run time (`service`), or null where no job was measured."""


class Depths(Struct):
    """Time series of queue depths."""

    at: list[str]
    ready: dict[str, list[float]]
    """Number of ready jobs over time, by queue name. A new queue's list is shorter and covers only the latest times."""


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
        span, queue = requested_span(req, self._service.history), req.get_param("queue")
        if queue is not None:
            require_found(span.labelled.get(queue), "queue")
        resp.media = Statistics(**span.to_columns(Columns.__struct_fields__, digits=3, label=queue))

    def depths(self, req: falcon.Request, resp: falcon.Response) -> None:
        check_parameters(req, ("span",))
        span = requested_span(req, self._service.history)
        stride = max(1, (span.times.maxlen or 0) // DEPTH_POINTS)
        # Select points by timestamp instead of by list position, so that each chart refresh keeps the same points.
        indexes = [index for index, at in enumerate(span.times, -len(span.times)) if at // span.step % stride == 0]
        ready_column = Columns.__struct_fields__.index("ready")
        resp.media = Depths(
            [format_time(span.times[index]) for index in indexes],
            {
                name: [rows[index][ready_column] for index in indexes if -index <= len(rows)]
                for name, rows in span.labelled.items()
            },
        )
