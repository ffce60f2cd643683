"""In-memory time series for the charts of the web UIs.

Each worker samples the metrics of all workers once per second, so any worker can serve the series. A worker's history
starts when the worker does.
"""

import time
from array import array
from collections import deque
from collections.abc import Callable, Mapping
from typing import NamedTuple

import gevent

from fastcore.metrics import HistogramValue, Metrics
from fastcore_services.common.runtime import background

LATENCIES = {"median": 0.5, "p99": 0.99}
MISSING = float("nan")  # A missing value, sent as null in JSON.


class Columns(NamedTuple):
    """The metrics to record, named without the service's prefix."""

    prefix: str
    levels: tuple[str, ...]
    rates: tuple[str, ...]
    """Counters, which are recorded as rates per second."""
    latency: str
    """A latency histogram, in seconds."""

    @property
    def names(self) -> tuple[str, ...]:
        """The column names, in row order."""
        return (*self.levels, *self.rates, *LATENCIES)


class Sample(NamedTuple):
    """The values of the recorded metrics at one point in time."""

    at: float
    """Seconds since the Unix epoch."""
    sums: Mapping[str, int]
    """The value of each metric by name, summed over all workers and labels."""
    latency: HistogramValue


class Span:
    """A time series that keeps the last `length` rows, at intervals of `step` seconds."""

    def __init__(self, columns: Columns, step: int, length: int):
        self._columns, self.step = columns, step
        self.times: deque[float] = deque(maxlen=length)
        self.rows: deque[array[float]] = deque(maxlen=length)
        self._previous: Sample | None = None

    def add(self, sample: Sample) -> None:
        """Append a row if `sample` is the first one in a new interval."""
        previous = self._previous
        if previous is not None and sample.at // self.step == previous.at // self.step:
            return
        self._previous = sample
        if previous is None or sample.at <= previous.at:  # This is the first sample, or the clock was set back.
            return
        elapsed, latency = sample.at - previous.at, sample.latency.since(previous.latency)
        self.times.append(sample.at)
        self.rows.append(
            array(
                "f",
                [
                    *(sample.sums[name] for name in self._columns.levels),
                    *((sample.sums[name] - previous.sums[name]) / elapsed for name in self._columns.rates),
                    *(latency.quantile(quantile) if latency.count else MISSING for quantile in LATENCIES.values()),
                ],
            )
        )


class History:
    """Records a service's metrics for the last 5 minutes, hour and day."""

    def __init__(
        self,
        metrics: Metrics,
        columns: Columns,
        publish: Callable[[], None] = lambda: None,
        clock: Callable[[], float] = time.time,
    ):
        """Create an empty history. `publish` is called before each sample to update metrics that are set on demand."""
        self._metrics, self._columns, self._publish, self._clock = metrics, columns, publish, clock
        self.spans = {"5m": Span(columns, 1, 300), "1h": Span(columns, 10, 360), "24h": Span(columns, 300, 288)}
        self._greenlet: gevent.Greenlet[[], None] | None = None

    def start(self) -> None:
        """Start sampling once per second in a background greenlet."""
        self._greenlet = background.spawn(self._sample_forever)

    def stop(self) -> None:
        """Stop sampling."""
        if self._greenlet is not None:
            self._greenlet.kill()

    def _sample_forever(self) -> None:
        while True:
            self.sample()
            gevent.sleep(1 - self._clock() % 1)

    def sample(self) -> None:
        """Read the metrics and add them to each time series."""
        self._publish()
        prefix, levels, rates, latency = self._columns
        families = {family.name.removeprefix(f"{prefix}_"): family.samples for family in self._metrics.collect()}
        sums = {
            name: sum(item.value for item in families.get(name, ()) if isinstance(item.value, int))
            for name in (*levels, *rates)
        }
        [histogram] = families[latency]
        assert isinstance(histogram.value, HistogramValue)
        sample = Sample(self._clock(), sums, histogram.value)
        for span in self.spans.values():
            span.add(sample)
