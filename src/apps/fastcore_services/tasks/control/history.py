"""In-memory time series of queue and task statistics for the web console's charts. They are lost on restart."""

import math
import operator
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from typing import Any

from msgspec import Struct

from fastcore.metrics import HistogramValue
from fastcore_services.common.control.time_series import Recorder, Rows
from fastcore_services.tasks.store.counters import TASKS_MAX, QueueCounters
from fastcore_services.tasks.store.interface import JobStore, QueueStats, StoreUnavailableError


class Columns(Struct):
    """The columns of a time series row, in storage order."""

    ready: Any
    held_back: Any
    delayed: Any
    retries: Any
    leased: Any
    pushed: Any
    done: Any
    failed: Any
    """`pushed`, `done` and `failed` are in jobs per second."""
    oldest: Any
    """Age of the oldest ready job, in seconds."""
    wait: Any
    service: Any
    """The 95th percentiles, in seconds, of the time that jobs spent queued (`wait`) and running (`service`)."""


# Number of leading `Columns` fields that are summed when all queues are combined into one chart. For the remaining
# fields, the chart shows the maximum across queues.
SUMMED_COLUMNS = 8


class QueueSample(Struct, gc=False):
    """A snapshot of one queue's statistics and histograms."""

    stats: QueueStats
    waits: HistogramValue
    runs: HistogramValue


class Sample(Struct):
    """The statistics of all queues at one point in time. `now` is that time, in Unix milliseconds."""

    now: int
    queues: dict[str, QueueSample]
    last_seen: dict[str, QueueSample]
    """The latest sample of every queue, including deleted ones.

    Rates are computed from counter differences, and a queue's counters continue if it is deleted and then recreated.
    """


def _row(before: QueueSample | None, sample: QueueSample, now: int, seconds: float) -> list[float]:
    """Return a queue's values in the order of `Columns`. Rates and quantiles cover the `seconds` since `before`."""
    new = sample.stats
    if before is None:
        old = QueueStats(name="")
        waits = sample.waits
        runs = sample.runs
    else:
        old = before.stats
        waits = sample.waits.since(before.waits)
        runs = sample.runs.since(before.runs)
    columns = Columns(
        ready=new.ready,
        held_back=new.held_back,
        delayed=new.delayed,
        retries=new.retries,
        leased=new.leased,
        pushed=(new.pushed - old.pushed) / seconds,
        done=(new.done - old.done) / seconds,
        failed=(new.failed - old.failed) / seconds,
        oldest=0 if new.oldest is None else max(0, now - new.oldest) / 1000,
        wait=waits.quantile(0.95) if waits.count else math.nan,
        service=runs.quantile(0.95) if runs.count else math.nan,
    )
    return [getattr(columns, name) for name in columns.__struct_fields__]


def _aggregate(rows: list[list[float]]) -> list[float]:
    """Combine the rows of several queues: add up the first SUMMED_COLUMNS, and take the maximum of the others."""
    combined: list[float] = []
    for position in range(len(Columns.__struct_fields__)):
        values = [row[position] for row in rows]
        if position < SUMMED_COLUMNS:
            combined.append(sum(values))
        else:
            known = [value for value in values if not math.isnan(value)]
            combined.append(max(known, default=math.nan))
    return combined


TaskTotals = dict[str, tuple[int, int, int, float]]
"""By task: the numbers of successful, unsuccessful and timed attempts, and the run time of the last kind."""


class TaskHistory(Recorder[TaskTotals]):
    """The successes and failures per second, and the mean run time in seconds, of each task."""

    def __init__(self, counters: QueueCounters, clock: Callable[[], float]):
        super().__init__(clock, TASKS_MAX + 1)
        self._counters = counters

    def sample(self) -> None:
        totals = {
            name: (task.attempts["done"], task.attempts["failed"] + task.attempts["lost"], task.timed, task.seconds)
            for name, task in self._counters.tasks.items()
        }
        self._record(self._clock(), totals)

    def _make_rows(self, previous: TaskTotals, current: TaskTotals, seconds: float) -> Rows:
        """Return each task's rates and mean run time over the last `seconds`. There is no row for all tasks."""
        rows = {}
        for name, totals in current.items():
            earlier = previous.get(name, (0, 0, 0, 0))  # The totals of a new task start at zero.
            # Subtract element by element. `timed` counts the attempts whose run time is known.
            done, failed, timed, run_seconds = map(operator.sub, totals, earlier, strict=False)
            mean_seconds = run_seconds / timed if timed else math.nan
            rows[name] = [done / seconds, failed / seconds, mean_seconds]
        return (), rows


class History(Recorder[Sample]):
    """Samples queue statistics about once per second, for the console's charts."""

    def __init__(self, store: JobStore, lock: AbstractContextManager[Any], clock: Callable[[], int]):
        super().__init__(lambda: clock() / 1000)
        self._store = store
        self._lock = lock
        self._clock_ms = clock
        self._last_seen: dict[str, QueueSample] = {}
        self.tasks = TaskHistory(store.counters, self._clock)

    def sample(self) -> None:
        """Read the queue statistics once, and update all time series."""
        self.tasks.sample()
        # Skip this sample if the store is unavailable. The /readyz endpoint already reports the outage.
        with suppress(StoreUnavailableError):
            with self._lock:
                now = self._clock_ms()
                counts = self._store.counters
                queues = self._store.queues(now)
            samples = {
                queue.name: QueueSample(queue, counts.waits[queue.name].value, counts.runs[queue.name].value)
                for queue in queues
            }
            # Make a new dict, because earlier samples refer to the old one.
            self._last_seen = self._last_seen | samples
            self._record(now / 1000, Sample(now, samples, self._last_seen))

    def _make_rows(self, previous: Sample, current: Sample, seconds: float) -> Rows:
        rows = {
            name: _row(previous.last_seen.get(name), queue, current.now, seconds)
            for name, queue in current.queues.items()
        }
        return _aggregate(list(rows.values())), rows
