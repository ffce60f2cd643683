"""How a service was: what the charts of its pages show. Each worker looks at the figures of all once a second, so any
can answer; what it remembers begins with it."""

import time
from array import array
from collections import deque
from collections.abc import Callable, Mapping
from typing import NamedTuple

import gevent

from fastcore.metrics import HistogramValue, Metrics
from fastcore_services.common.runtime import background

LATENCIES = {"median": 0.5, "p99": 0.99}
NONE = float("nan")  # null in JSON


class Columns(NamedTuple):
    """Names of figures, without the service's prefix."""

    prefix: str
    levels: tuple[str, ...]
    rates: tuple[str, ...]
    """Counters; the charts show how much was counted in a second."""
    latency: str
    """A histogram in seconds."""

    @property
    def names(self) -> tuple[str, ...]:
        """Of a row."""
        return (*self.levels, *self.rates, *LATENCIES)


class Look(NamedTuple):
    at: float
    """Seconds since 1970."""
    sums: Mapping[str, int]
    """By name of the figure, over all workers and labels."""
    latency: HistogramValue


class Span:
    """The newest `length` rows, one each `step` seconds."""

    def __init__(self, columns: Columns, step: int, length: int):
        self._columns, self.step = columns, step
        self.times: deque[float] = deque(maxlen=length)
        self.rows: deque[array[float]] = deque(maxlen=length)
        self._before: Look | None = None

    def take(self, look: Look) -> None:
        before = self._before
        if before is not None and look.at // self.step == before.at // self.step:
            return
        self._before = look
        if before is None or look.at <= before.at:  # the clock was set back
            return
        passed, latency = look.at - before.at, look.latency.since(before.latency)
        self.times.append(look.at)
        self.rows.append(
            array(
                "f",
                [
                    *(look.sums[name] for name in self._columns.levels),
                    *((look.sums[name] - before.sums[name]) / passed for name in self._columns.rates),
                    *(latency.quantile(part) if latency.count else NONE for part in LATENCIES.values()),
                ],
            )
        )


class History:
    def __init__(
        self,
        metrics: Metrics,
        columns: Columns,
        publish: Callable[[], None] = lambda: None,
        clock: Callable[[], float] = time.time,
    ):
        """publish: puts into `metrics` what is not there by itself."""
        self._metrics, self._columns, self._publish, self._clock = metrics, columns, publish, clock
        self.spans = {"5m": Span(columns, 1, 300), "1h": Span(columns, 10, 360), "24h": Span(columns, 300, 288)}
        self._greenlet: gevent.Greenlet[[], None] | None = None

    def start(self) -> None:
        self._greenlet = background.spawn(self._look_forever)

    def stop(self) -> None:
        if self._greenlet is not None:
            self._greenlet.kill()

    def _look_forever(self) -> None:
        while True:
            self.look()
            gevent.sleep(1 - self._clock() % 1)

    def look(self) -> None:
        self._publish()
        prefix, levels, rates, latency = self._columns
        families = {family.name.removeprefix(f"{prefix}_"): family.samples for family in self._metrics.collect()}
        sums = {
            name: sum(sample.value for sample in families.get(name, ()) if isinstance(sample.value, int))
            for name in (*levels, *rates)
        }
        [taken] = families[latency]
        assert isinstance(taken.value, HistogramValue)
        look = Look(self._clock(), sums, taken.value)
        for span in self.spans.values():
            span.take(look)
