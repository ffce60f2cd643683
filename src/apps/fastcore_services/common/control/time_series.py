"""In-memory time series for the charts of the web console. They start empty whenever a worker starts."""

import math
import time
from abc import ABC, abstractmethod
from array import array
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Literal

import falcon
import gevent

from fastcore_services.common.control.inputs import Parameter
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.time_slice import periodic

SPAN = {"span": Parameter("5m (1-second steps), 1h (10 s) or 24h (5 min)", Literal["5m", "1h", "24h"], "5m")}
_SPAN_SHAPES = {"5m": (1, 300), "1h": (10, 360), "24h": (300, 288)}
WINDOW_SECONDS = 10
"""The rates and percentiles of a shorter step cover this much time. At a few events per second, they would be noise."""
LABELS_MAX = 100  # Maximum number of labels, such as queue names, that get their own series. Each uses about 100 KB.

Rows = tuple[Sequence[float], Mapping[str, Sequence[float]]]
"""The metric values of one sampling interval, as (overall values, values per label such as a queue name). NaN marks a
missing value.
"""


class TimeSeries:
    """A ring buffer of the last `length` rows of metric values, recorded every `step` seconds."""

    def __init__(self, step: int, length: int, labels_max: int | None = None):
        self.step = step
        self._labels_max = labels_max
        self.times: deque[float] = deque(maxlen=length)
        self.rows: deque[array[float]] = deque(maxlen=length)
        self.labelled: dict[str, deque[array[float]]] = {}
        """The recorded metric values for each label, such as a queue name. A label that appeared recently has fewer
        rows than there are timestamps; they belong to the newest ones.
        """

    def append(self, at: float, total: Sequence[float], labelled: Mapping[str, Sequence[float]]) -> None:
        """Append one sample, taken at Unix time `at`.

        Args:
            total: The overall value of each metric.
            labelled: The metric values for each label, such as a queue name. If a previously recorded label is missing
                here, its history is deleted.
        """
        self.times.append(at)
        self.rows.append(array("f", total))
        for label in self.labelled.keys() - labelled.keys():
            del self.labelled[label]
        for label, row in labelled.items():
            labels_max = self._labels_max or LABELS_MAX
            if label in self.labelled or len(self.labelled) < labels_max:
                label_rows = self.labelled.setdefault(label, deque(maxlen=self.times.maxlen))
                label_rows.append(array("f", row))

    def to_columns(self, names: Sequence[str], digits: int, label: str | None = None) -> dict[str, Any]:
        """Return the samples for JSON, as {"at": [timestamps], metric name: [values], ...}.

        `names` are the metric names, in the order in which each sample stores them. Values are rounded to `digits`
        decimal places. `label`, such as a queue name, selects that label's samples instead of the totals.
        """
        rows = self.rows if label is None else self.labelled[label]
        # A label that appeared later has samples only for the most recent times.
        skipped = len(self.times) - len(rows)
        times = [format_time(at) for at in self.times]
        columns: dict[str, Any] = {"at": times[skipped:]}
        for index, name in enumerate(names):
            values = [row[index] for row in rows]
            columns[name] = [None if math.isnan(value) else round(value, digits) for value in values]
        return columns


class Recorder[Sample](ABC):
    """A base class that samples a service's metrics every second, for the charts of its web console.

    It keeps three time series, which cover the last 5 minutes, hour and day. `clock` returns the Unix time.
    """

    time_fraction_max = 0.02
    """The maximum fraction of wall time spent on sampling. If sampling is slow, the interval grows accordingly."""

    def __init__(self, clock: Callable[[], float], labels_max: int | None = None):
        self._clock = clock
        self.spans = {name: TimeSeries(step, length, labels_max) for name, (step, length) in _SPAN_SHAPES.items()}
        self._previous: dict[str, tuple[float, Sample]] = {}
        self._window: list[tuple[float, Sample]] = []
        self._greenlet: gevent.Greenlet[[], None] | None = None

    @abstractmethod
    def sample(self) -> None:
        """Take one sample of the service's metrics. Implementations must store it by calling `_record`."""

    @abstractmethod
    def _make_rows(self, previous: Sample, current: Sample, seconds: float) -> Rows:
        """Compute the chart values, overall and per label, from two metric samples that were taken `seconds` apart."""

    def start(self) -> None:
        """Start sampling in a background greenlet."""
        self._greenlet = background.spawn(self._sample_forever)

    def stop(self) -> None:
        """Stop sampling."""
        if self._greenlet is not None:
            self._greenlet.kill()

    def _sample_forever(self) -> None:
        """Sample at each full second, or less often if sampling would exceed `time_fraction_max` of the time."""
        while True:
            started = time.monotonic()
            with periodic():
                self.sample()
            until_next_second = 1 - self._clock() % 1
            sampling_seconds = time.monotonic() - started
            gevent.sleep(max(until_next_second, sampling_seconds / self.time_fraction_max))

    def _record(self, at: float, sample: Sample) -> None:
        """Append a row to each span whose step has ended. Short steps are averaged over the last WINDOW_SECONDS."""
        for name, span in self.spans.items():
            since, previous = self._previous.setdefault(name, (at, sample))
            has_step_ended = at // span.step != since // span.step
            if has_step_ended:
                self._previous[name] = at, sample
                if span.step < WINDOW_SECONDS:
                    # Compare with the oldest sample in the window. Half a step allows for jitter in the sampling times.
                    window_start = at - WINDOW_SECONDS - span.step / 2
                    recent = [(taken_at, old) for taken_at, old in self._window if window_start < taken_at < since]
                    self._window = [*recent, (since, previous)]
                    since, previous = self._window[0]
                if at > since:  # Skip the interval if the system clock has been set back.
                    span.append(at, *self._make_rows(previous, sample, at - since))


def requested_span(span: str, recorder: Recorder[Any] | None) -> TimeSeries:
    """Return the history for a value of SPAN. Raises HTTP 503 if there is no `recorder` before the service starts."""
    if recorder is None:
        raise falcon.HTTPServiceUnavailable(
            description="statistics are unavailable until the service has started; try again when it is ready"
        )
    return recorder.spans[span]


def format_time(at: float) -> str:
    """Format a Unix time as RFC 3339 with milliseconds."""
    return datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
