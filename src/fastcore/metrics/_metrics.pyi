"""The implementation of `fastcore.metrics`. Import these names from that package."""

from collections.abc import Callable, Container, Iterator
from typing import Final, Literal, NamedTuple, final

from typing_extensions import disjoint_base

from fastcore.shm import Region

SERIES_MAX: Final[int]
SLOTS_MAX: Final[int]
OPENMETRICS: Final[str]
PROMETHEUS: Final[str]

class Layout(NamedTuple):
    """The log-linear bucket layout of a histogram, in stored units.

    Attributes:
        sub: Each power of two has 2**sub buckets, for a relative error of at most 2**-sub. From 0 to 6.
        min_log2: Buckets below 2**min_log2 have equal widths.
        max_log2: Values from 2**max_log2 up share one bucket. Must exceed the other two and be at most 63.
    """

    sub: int
    min_log2: int
    max_log2: int

LATENCY: Final[Layout]
SIZE: Final[Layout]

class Sample(NamedTuple):
    """One series: a dict of labels and its value, which is an int or a HistogramValue."""

    labels: dict[str, str]
    value: int | HistogramValue

class Family(NamedTuple):
    """All series of one metric.

    Attributes:
        name: The metric name, without the `_total` suffix of counters.
        type: "counter", "gauge" or "histogram".
        samples: One Sample per series.
    """

    name: str
    type: Literal["counter", "gauge", "histogram"]
    unit: str
    help: str
    samples: list[Sample]

def section_size(*, series_max: int = ..., slots_max: int = ...) -> int:
    """Return the number of bytes of shared memory that a Metrics registry with these limits reserves.

    Args:
        series_max: Maximum number of time series.
        slots_max: Maximum number of live processes that record values.
    """

@final
class Metrics:
    """A metrics registry in shared memory. Each process records its own values, which are summed on reading.

    Series can be defined in any process, before or after fork, and are identified by name and labels. A process claims
    a worker slot when it first records a value. After it dies, `release(pid)` or a later claim frees the slot: its
    counters stay in the totals and its gauges are dropped. All values are stored as integers.

    Args:
        region: The shared memory. By default a new region is created and shared with children forked later.
        series_max: Maximum number of series (default 4096). Further label combinations are recorded in their metric's
            `{overflow="true"}` series.
        slots_max: Maximum number of live processes that record values (default 32).
        section: Name of the section in `region`. An existing section keeps its limits.

    Raises:
        ValueError: A limit is out of range or differs from that of the existing section.
    """
    def __init__(
        self,
        region: Region | None = None,
        *,
        series_max: int | None = None,
        slots_max: int | None = None,
        section: str = "metrics",
    ) -> None: ...
    @property
    def region(self) -> Region: ...
    @property
    def series_max(self) -> int:
        """The maximum number of time series (combinations of metric name and labels) that the registry can hold."""
    @property
    def slots_max(self) -> int:
        """The maximum number of live processes that can record values."""
    @property
    def series_count(self) -> int:
        """The number of time series that exist.

        This excludes the `{overflow="true"}` series, which collect the label combinations beyond `series_max`.
        """
    @property
    def changes(self) -> int:
        """A number that changes whenever any process adds or removes a series."""
    @property
    def usage(self) -> float:
        """How full the registry is, from 0 to 1. Histograms and long labels can fill it before `series_max` does."""
    @property
    def slot(self) -> int | None:
        """The index of this process's own set of metric values in shared memory, or None if it has not claimed one."""
    def counter(self, name: str, help: str = "", /, **labels: str) -> Counter:
        """Get or create the Counter with this name and labels. The `_total` suffix of `name` is optional."""
    def gauge(self, name: str, help: str = "", /, **labels: str) -> Gauge:
        """Get or create the Gauge with this name and labels. Its exported value is the sum over live processes."""
    def histogram(
        self, name: str, help: str = "", /, *, unit: str = "seconds", layout: Layout | None = None, **labels: str
    ) -> Histogram:
        """Get or create the Histogram with this name and labels.

        Args:
            name: Must end in `_<unit>`, as OpenMetrics requires.
            unit: "seconds" are stored as microseconds; other values are rounded to integers. Use "" for no unit.
            layout: Bucket layout. Defaults to LATENCY for seconds and to SIZE otherwise. The exported text always has
                one bucket per power of two; finer buckets only improve `quantile`.
        """
    def remove(self, is_obsolete: Callable[[dict[str, str]], bool]) -> int:
        """Free the series for whose labels `is_obsolete` returns True, so that others can use their space.

        A series stays while the process that created an instrument for it keeps that instrument. It stays forever if
        that process had not called `claim`.

        Returns:
            The number of obsolete series that a later call may be able to free.

        Raises:
            TimeoutError: Another process has held the registry's lock for too long.
        """
    def claim(self) -> int:
        """Reserve a slot in shared memory for this process's metric values, and return the slot's index.

        Does nothing more if the process already has a slot. Recording a value calls this method automatically.

        Raises:
            RuntimeError: All slots are in use.
        """
    def release(self, pid: int) -> None:
        """Free the shared memory slot that holds the metric values of the dead process `pid`.

        Call this after reaping the process, for example in gunicorn's child_exit hook.
        """
    def is_leader(self) -> bool:
        """Return whether this process is the leader: the live process with the lowest `slot` index in the registry.

        Use it to run a periodic task in only one worker.
        """
    def resign(self) -> None:
        """Leave the leadership to any process that has not resigned. Call this in a worker that begins to stop."""
    def collect(self, names: Container[str] | None = None) -> list[Family]:
        """Return a snapshot of all metrics or of those in `names`, summed over all processes, in definition order.

        A metric's `{overflow="true"}` series, which collects label combinations beyond `series_max`, is included only
        once it has a value.
        """
    def samples(self, name: str) -> Iterator[Sample]:
        """Yield the samples that `collect` would return for the metric `name`, or nothing if it is not defined.

        Each series is read when it is reached, so the caller can pause between them. A series that is added or removed
        in the meantime may be missing.
        """
    def openmetrics(self) -> bytes:
        """Render all metrics as OpenMetrics 1.0 text, whose content type is OPENMETRICS."""
    def prometheus(self) -> bytes:
        """Render all metrics in the Prometheus text format 0.0.4, whose content type is PROMETHEUS."""
    def exposition(self, accept: str | None = None) -> tuple[str, bytes]:
        """Return (content type, body) for a scrape: OpenMetrics if the Accept header lists it, else Prometheus text."""

@disjoint_base
class Instrument:
    """Base class for a handle to one series. Handles with the same name and labels share their value."""
    def __init__(self, *args: object, **kwargs: object) -> None: ...
    @property
    def metrics(self) -> Metrics: ...
    @property
    def cell(self) -> int: ...
    @property
    def overflowed(self) -> bool: ...

@final
class Counter(Instrument):
    """A monotonically increasing integer. Create it with `Metrics.counter`."""
    def inc(self, n: int = 1) -> None:
        """Increase the counter by `n`, a non-negative int."""
    @property
    def value(self) -> int:
        """The total over all processes, including those that have exited."""

@final
class Gauge(Instrument):
    """An integer that can rise and fall, summed over live processes. Create it with `Metrics.gauge`."""
    def inc(self, n: int = 1) -> None:
        """Increase the gauge by the int `n`."""
    def dec(self, n: int = 1) -> None:
        """Decrease the gauge by the int `n`."""
    def set(self, value: int) -> None:
        """Set this process's contribution to the gauge, an int."""
    @property
    def value(self) -> int:
        """The gauge's current value, summed over all live processes."""

@final
class Histogram(Instrument):
    """A distribution of observed values. Create it with `Metrics.histogram`."""
    @property
    def scale(self) -> int: ...
    def observe(self, value: float, times: int = 1) -> None:
        """Record `value`, given in the histogram's unit, `times` times.

        Raises:
            ValueError: `value` is negative, NaN, or at least 2**53 (2**53 microseconds if the unit is seconds).
        """
    @property
    def value(self) -> HistogramValue:
        """A snapshot of the observations of all processes, including those that have exited."""

@final
class HistogramValue:
    """An immutable snapshot of a histogram."""
    def __init__(self, *args: object, **kwargs: object) -> None: ...
    @property
    def count(self) -> int:
        """The number of observations."""
    @property
    def sum(self) -> float:
        """The sum of all observations, in the histogram's unit."""
    def buckets(self) -> list[tuple[float, int]]:
        """Return (inclusive upper bound, count) for each bucket. Counts are not cumulative; the last bound is inf."""
    def quantile(self, q: float) -> float:
        """Estimate the quantile `q` (0 to 1), or return 0 if the histogram is empty.

        For values within the histogram's range, the estimate is never too low, and is too high by at most the width of
        one bucket.
        """
    def since(self, earlier: HistogramValue) -> HistogramValue:
        """Return the observations recorded since `earlier`, an older snapshot of the same series."""
