"""HTTP endpoints that serve time series for the web console's charts."""

import falcon
from msgspec import Struct

from fastcore_services.common.control.inputs import (
    Parameter,
)
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.common.control.statistics import series_schema
from fastcore_services.common.control.time_series import SPAN, format_time, requested_span
from fastcore_services.tasks.control.history import Columns
from fastcore_services.tasks.control.service_state import ServiceState
from fastcore_services.tasks.control.store_access import StoreAccess, require_found

TASK_COLUMNS = ("done", "failed", "run")
DEPTH_POINTS = 60  # Approximate number of points per queue in a depth chart.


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


class StatisticsViews:
    """Handlers for `/statistics` and `/tasks`."""

    def __init__(self, service: ServiceState):
        self._service = service
        self.endpoints = (
            Endpoint(
                "/statistics",
                "Get time series of job counts, rates per second, and p95 wait and run times in seconds.",
                self.statistics,
                schema=series_schema(Columns.__struct_fields__),
                query=SPAN | {"queue": Parameter("queue name; by default all queues, with the times of the slowest")},
                errors={404: "no history is recorded for this queue"},
            ),
            Endpoint(
                "/statistics/depths",
                "Get a time series of the number of ready jobs in each queue.",
                self.depths,
                schema=Depths,
                query=SPAN,
            ),
            Endpoint("/tasks", "List the counts and run times of each task.", self.tasks, schema=list[TaskSummary]),
            Endpoint(
                "/tasks/{name}/statistics",
                "Get time series of a task's successes and failures per second, and of its mean run time in seconds.",
                self.task_statistics,
                schema=series_schema(TASK_COLUMNS, "TaskLines"),
                query=SPAN,
                errors={404: "no job of this task has ended"},
            ),
        )

    def statistics(self, req: falcon.Request, resp: falcon.Response, span: str, queue: str | None) -> None:
        series = requested_span(span, self._service.history)
        if queue is not None:
            require_found(series.labelled.get(queue), "queue")
        resp.media = series.to_columns(Columns.__struct_fields__, digits=3, label=queue)

    def tasks(self, req: falcon.Request, resp: falcon.Response) -> None:
        """Respond with a summary of each task's attempts. A lost attempt counts as a failure in `last_failed_at`."""
        tasks = StoreAccess(self._service).read(lambda store, _: store.counters.tasks)
        summaries = []
        for name, task in sorted(tasks.items()):
            last_failed = max(task.last["failed"], task.last["lost"])
            summary = TaskSummary(
                name,
                **task.attempts,
                run_seconds=task.seconds / task.timed if task.timed else None,
                last_done_at=_format_ms(task.last["done"]),
                last_failed_at=_format_ms(last_failed),
            )
            summaries.append(summary)
        resp.media = summaries

    def task_statistics(self, req: falcon.Request, resp: falcon.Response, name: str, span: str) -> None:
        history = self._service.history
        series = requested_span(span, history.tasks if history else None)
        require_found(series.labelled.get(name), "task")
        resp.media = series.to_columns(TASK_COLUMNS, digits=6, label=name)

    def depths(self, req: falcon.Request, resp: falcon.Response, span: str) -> None:
        """Respond with each queue's number of ready jobs over `span`, thinned out to about DEPTH_POINTS points."""
        series = requested_span(span, self._service.history)
        stride = max(1, (series.times.maxlen or 0) // DEPTH_POINTS)
        # Select points by timestamp instead of by list position, so that each chart refresh keeps the same points.
        # The indexes are negative. They count from the end, because a newer queue has fewer rows than there are times.
        indexes = []
        for index, at in enumerate(series.times, -len(series.times)):
            if (at // series.step) % stride == 0:
                indexes.append(index)
        ready_column = Columns.__struct_fields__.index("ready")
        depths = {}
        for name, rows in series.labelled.items():
            depths[name] = [rows[index][ready_column] for index in indexes if -index <= len(rows)]
        times = [format_time(series.times[index]) for index in indexes]
        resp.media = Depths(times, depths)


def _format_ms(at: int) -> str | None:
    return format_time(at / 1000) if at else None
