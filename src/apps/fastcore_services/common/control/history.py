"""Records metrics for the charts of the web console.

Each worker samples the metrics of all workers, so any worker can serve a chart.
"""

import math
import time
from collections.abc import Callable, Mapping
from typing import NamedTuple

from fastcore.metrics import HistogramValue, Metrics
from fastcore_services.common.control.time_series import Recorder, Rows

LATENCIES = {"median": 0.5, "p99": 0.99}


class Columns(NamedTuple):
    """The names of the metrics that a service's web console shows in charts.

    `prefix` is the common start of the metric names, which the other fields leave out. `levels` names the gauges.
    """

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

    sums: Mapping[str, int]
    """The value of each metric by name, summed over all workers and labels."""
    latency: HistogramValue


class History(Recorder[Sample]):
    """Records a service's metrics for the last 5 minutes, hour and day."""

    def __init__(
        self,
        metrics: Metrics,
        columns: Columns,
        publish: Callable[[], None] = lambda: None,
        clock: Callable[[], float] = time.time,
    ):
        """Create an empty history. `publish` is called before each sample to update metrics that are set on demand."""
        super().__init__(clock)
        self._metrics = metrics
        self._columns = columns
        self._publish = publish

    def sample(self) -> None:
        """Read the metrics and add them to each time series."""
        self._publish()
        prefix, levels, rates, latency = self._columns
        found = self._metrics.collect({f"{prefix}_{name}" for name in (*levels, *rates, latency)})
        families = {family.name.removeprefix(f"{prefix}_"): family.samples for family in found}
        sums = {}
        for name in (*levels, *rates):
            samples = families.get(name, ())
            sums[name] = sum(sample.value for sample in samples if isinstance(sample.value, int))
        [histogram] = families[latency]
        assert isinstance(histogram.value, HistogramValue)
        self._record(self._clock(), Sample(sums, histogram.value))

    def _make_rows(self, previous: Sample, current: Sample, seconds: float) -> Rows:
        latency = current.latency.since(previous.latency)
        levels = [current.sums[name] for name in self._columns.levels]
        rates = [(current.sums[name] - previous.sums[name]) / seconds for name in self._columns.rates]
        quantiles = [latency.quantile(quantile) if latency.count else math.nan for quantile in LATENCIES.values()]
        return [*levels, *rates, *quantiles], {}
