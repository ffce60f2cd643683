"""HTTP endpoints that serve time series for the web console's charts."""

import falcon
from msgspec import Struct

from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.common.control.time_series import SPANS, format_time, requested_span
from fastcore_services.tasks.control.history import Columns
from fastcore_services.tasks.control.service_state import ServiceState
from fastcore_services.tasks.control.store_access import StoreAccess, check_parameters, require_found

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


class TaskSummary(Struct):
    """The attempts of a task's jobs that this broker has seen end since it started."""

    name: str
    done: int
    failed: int
    lost: int
    run_seconds: float | None
    """The mean run time."""
    last_done_at: str | None
    last_failed_at: str | None


class TaskStatistics(Struct):
    """A task's successful and unsuccessful attempts per second, and their mean run time in seconds."""

    at: list[str]
    done: list[float]
    failed: list[float]
    run: list[float | None]


class StatisticsViews:
    """Handlers for `/statistics` and `/tasks`."""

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
            Endpoint("/tasks", "List the counts and run times of each task.", self.tasks, schema=list[TaskSummary]),
            Endpoint(
                "/tasks/{name}/statistics",
                "Get time series of a task's successes and failures per second, and of its mean run time in seconds.",
                self.task_statistics,
                schema=TaskStatistics,
                query={"span": SPANS},
                errors={404: "no job of this task has ended"},
            ),
        )

    def statistics(self, req: falcon.Request, resp: falcon.Response) -> None:
        check_parameters(req, ("span", "queue"))
        span, queue = requested_span(req, self._service.history), req.get_param("queue")
        if queue is not None:
            require_found(span.labelled.get(queue), "queue")
        resp.media = Statistics(**span.to_columns(Columns.__struct_fields__, digits=3, label=queue))

    def tasks(self, req: falcon.Request, resp: falcon.Response) -> None:
        check_parameters(req, ())
        resp.media = [
            TaskSummary(
                name,
                **task.attempts,
                run_seconds=task.seconds / task.timed if task.timed else None,
                last_done_at=_format_ms(task.last["done"]),
                last_failed_at=_format_ms(max(task.last["failed"], task.last["lost"])),
            )
            for name, task in sorted(StoreAccess(self._service).read(lambda store, _: store.counters.tasks).items())
        ]

    def task_statistics(self, req: falcon.Request, resp: falcon.Response, name: str) -> None:
        check_parameters(req, ("span",))
        history = self._service.history
        span = requested_span(req, history.tasks if history else None)
        require_found(span.labelled.get(name), "task")
        resp.media = TaskStatistics(**span.to_columns(("done", "failed", "run"), digits=6, label=name))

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


def _format_ms(at: int) -> str | None:
    return format_time(at / 1000) if at else None
