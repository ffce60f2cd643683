"""In-memory time series of queue statistics for the web UI's charts. They are lost on restart."""

import time
from array import array
from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from typing import Any

import gevent
from msgspec import Struct

from fastcore.metrics import HistogramValue
from fastcore_services.common.runtime import background
from fastcore_services.tasks.autoscaling import DemandEstimator
from fastcore_services.tasks.store.interface import JobStore, QueueStats, StoreUnavailableError

QUEUES_MAX = 100  # Maximum number of queues with their own series. Each uses about 100 KB.
TIME_FRACTION_MAX = 0.02  # Maximum fraction of time spent sampling. With many queues, samples become less frequent.
NO_DATA = float("nan")  # Encoded as null in JSON.


class Columns(Struct):
    """The columns of a time series row, in storage order."""

    ready: Any
    delayed: Any
    """Includes jobs that are held back by a limit."""
    leased: Any
    pushed: Any
    done: Any
    failed: Any
    """`pushed`, `done` and `failed` are in jobs per second."""
    oldest: Any
    """Age of the oldest ready job, in seconds."""
    wait: Any
    service: Any
    """`wait` and `service` are the 95th percentiles of wait time and run time, in seconds."""


SUMMED_COLUMNS = 6  # Number of leading columns that are summed across queues. The other columns use the maximum.


class QueueSample(Struct, gc=False):
    """A snapshot of one queue's statistics and histograms."""

    stats: QueueStats
    waits: HistogramValue
    runs: HistogramValue


class TimeSeries:
    """A ring buffer of the latest `length` rows, sampled every `step` milliseconds."""

    def __init__(self, step: int, length: int):
        self.step = step
        self.times: deque[int] = deque(maxlen=length)
        self.all: deque[array[float]] = deque(maxlen=length)
        self.queues: dict[str, deque[array[float]]] = {}
        """Rows by queue. A new queue has fewer rows, which align with the end of `times`."""
        self._previous: dict[str, QueueSample] = {}
        self._sampled_at = 0

    def sample(self, now: int, samples: dict[str, QueueSample]) -> None:
        """Append a row for each queue if a new step has begun."""
        if now // self.step == self._sampled_at // self.step:
            return
        since, self._sampled_at = self._sampled_at, now
        rows = {name: _row(self._previous.get(name), sample, now, now - since) for name, sample in samples.items()}
        self._previous.update(samples)
        if not 0 < since < now:  # This is the first sample, or the clock was set back.
            return
        self.times.append(now)
        self.all.append(_aggregate(list(rows.values())))
        for name in self.queues.keys() - rows.keys():
            del self.queues[name]
        for name, row in rows.items():
            if name in self.queues or len(self.queues) < QUEUES_MAX:
                self.queues.setdefault(name, deque(maxlen=self.times.maxlen)).append(row)


def _row(before: QueueSample | None, sample: QueueSample, now: int, elapsed_ms: int) -> "array[float]":
    old, new = QueueStats(name="") if before is None else before.stats, sample.stats
    waits = sample.waits if before is None else sample.waits.since(before.waits)
    runs = sample.runs if before is None else sample.runs.since(before.runs)
    columns = Columns(
        ready=new.ready,
        delayed=new.delayed + new.held_back,
        leased=new.leased,
        pushed=(new.pushed - old.pushed) * 1000 / elapsed_ms,
        done=(new.done - old.done) * 1000 / elapsed_ms,
        failed=(new.failed - old.failed) * 1000 / elapsed_ms,
        oldest=0 if new.oldest is None else max(0, now - new.oldest) / 1000,
        wait=waits.quantile(0.95) if waits.count else NO_DATA,
        service=runs.quantile(0.95) if runs.count else NO_DATA,
    )
    return array("f", [getattr(columns, name) for name in columns.__struct_fields__])


def _aggregate(rows: "list[array[float]]") -> "array[float]":
    columns = list(zip(*rows, strict=True)) or [()] * len(Columns.__struct_fields__)
    maxima = [
        max((value for value in column if value == value), default=NO_DATA) for column in columns[SUMMED_COLUMNS:]
    ]
    return array("f", [sum(column) for column in columns[:SUMMED_COLUMNS]] + maxima)


class History:
    """Samples the queues about once per second, and feeds the samples to the charts and to `demand`."""

    def __init__(
        self, store: JobStore, demand: DemandEstimator, lock: "AbstractContextManager[Any]", clock: Callable[[], int]
    ):
        self._store, self._demand, self._lock, self._clock = store, demand, lock, clock
        self.spans = {"5m": TimeSeries(1000, 300), "1h": TimeSeries(10_000, 360), "24h": TimeSeries(300_000, 288)}
        self._greenlet: Any = None

    def start(self) -> None:
        self._greenlet = background.spawn(self._sample_forever)

    def stop(self) -> None:
        if self._greenlet is not None:
            self._greenlet.kill()

    def _sample_forever(self) -> None:
        while True:
            before = time.monotonic()
            with suppress(StoreUnavailableError):  # /readyz reports the failure, and the database may recover.
                self.sample()
            elapsed = time.monotonic() - before
            gevent.sleep(max(1 - self._clock() % 1000 / 1000, elapsed / TIME_FRACTION_MAX))

    def sample(self) -> None:
        """Read the queue statistics once, and update all time series and the demand estimate."""
        with self._lock:
            now = self._clock()
            counts, queues = self._store.counters, self._store.queues(now)
        samples = {
            queue.name: QueueSample(queue, counts.waits[queue.name].value, counts.runs[queue.name].value)
            for queue in queues
        }
        self._demand.sample(now, queues)
        for span in self.spans.values():
            span.sample(now, samples)
