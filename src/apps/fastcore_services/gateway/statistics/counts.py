"""Reads the request counters and the latency histogram of each route from the metrics of all workers."""

import bisect
import itertools
import logging
import math
import operator
from collections.abc import Iterable
from dataclasses import dataclass, field

from fastcore.metrics import Counter, Histogram, Metrics
from fastcore_services.common.runtime.time_slice import checkpoint

log = logging.getLogger("fastcore.gateway")

OTHER_ROUTES = "#other"
"""The name under which the proxy engine counts the routes whose series do not fit into the registry."""
UNROUTED = ""

COUNTERS = ("requests", "client_errors", "errors", "no_response", "cache_hits", "cache_misses", "rate_limited")
QUANTILES = {"median": 0.5, "p95": 0.95, "p99": 0.99}
COLUMNS = (*COUNTERS, *QUANTILES)

_STATUS_COLUMNS = {"4xx": "client_errors", "5xx": "errors", "none": "no_response"}
_METRIC_COLUMNS = {
    "requests": "requests",
    "route_cache_hits": "cache_hits",
    "route_cache_misses": "cache_misses",
    "route_limited_requests": "rate_limited",
}

Counts = list[int]
"""The values of COUNTERS, followed by the bucket counts of the latency histogram."""


@dataclass(slots=True)
class _RouteSeries:
    latency: Histogram
    counters: list[tuple[int, Counter]] = field(default_factory=list)
    """Each counter with the index of the column to which it contributes."""
    observed: int = 0
    counts: Counts | None = None


class RouteCounts:
    """Reads the routes' metrics. The cost is bounded by the registry's capacity, not by the number of routes."""

    def __init__(self, metrics: Metrics, prefix: str):
        self._metrics, self._prefix = metrics, prefix
        self._routes: dict[str, _RouteSeries] = {}
        self._series_count = 0
        self._known: set[tuple[str, ...]] = set()
        self._unused: list[bytes] = []  # The lines that `remove_unused_series` removes.
        self._has_warned = False
        bounds = [bound for bound, _ in self._latency(UNROUTED).value.buckets()]
        self._bounds = [*bounds[:-1], bounds[-2]]  # The last bound is infinite, which JSON cannot express.
        self.zero: Counts = [0] * (len(COUNTERS) + len(bounds))

    def read(self) -> dict[str, Counts]:
        """Return the counts since the gateway started, for each route that has had a request. Do not modify them."""
        self._discover()
        for name, series in list(self._routes.items()):
            latency = series.latency.value
            # The engine records the latency last, so the other counters of an idle route need not be read again.
            if latency.count != series.observed or name == OTHER_ROUTES:
                counts = [0] * len(COUNTERS)
                for column, counter in series.counters:
                    counts[column] += counter.value
                counts += [count for _, count in latency.buckets()]
                series.observed, series.counts = latency.count, counts if any(counts) else None
            checkpoint()
        return {name: series.counts for name, series in self._routes.items() if series.counts}

    def id_of(self, route: str) -> str | None:
        """Return a short ID of `route` that is the same in all workers, or None if `read` has found no series of it."""
        return str(self._routes[route].latency.cell) if route in self._routes else None

    def measured(self, route: str) -> set[str]:
        """Return the COLUMNS for which `read` has found series of `route`."""
        series = self._routes.get(route)
        return {*QUANTILES, *(COUNTERS[column] for column, _ in series.counters)} if series else set()

    def is_full(self) -> bool:
        """Return whether the registry has run out of space for series."""
        if self._metrics.series_count >= self._metrics.series_max:
            return True
        # Long labels can exhaust the registry before the number of series does.
        return OTHER_ROUTES in self._routes and self._routes[OTHER_ROUTES].latency.value.count > 0

    def warn_if_full(self) -> None:
        """Log once, in one worker, that the registry is full."""
        if not self._has_warned and self._metrics.is_leader() and self.is_full():
            self._has_warned = True
            log.warning(
                'the metrics are full, so further routes are counted together as route="%s"; raise metric_series (%d) '
                "and restart the gateway, which also frees the series of removed routes",
                OTHER_ROUTES,
                self._metrics.series_max,
            )

    def remove_unused_series(self, exposition: bytes) -> bytes:
        """Remove the counters of a route whose histogram did not fit. They stay at zero, as if the route were idle."""
        if self.is_full():
            self._discover()
            for line in self._unused:
                exposition = exposition.replace(line, b"")
        return exposition

    def total(self, routes: Iterable[Counts]) -> Counts:
        """Return the sum of the counts of several routes."""
        total = self.zero
        for counts in routes:
            total = list(map(operator.add, total, counts))
            checkpoint()
        return total

    def row(self, counts: Counts, seconds: float = 1) -> list[float]:
        """Return the values of COLUMNS, with the counters divided by `seconds`. Quantiles of no requests are NaN."""
        ranks = list(itertools.accumulate(counts[len(COUNTERS) :]))
        return [
            *(count / seconds for count in counts[: len(COUNTERS)]),
            *(
                self._bounds[bisect.bisect_left(ranks, quantile * ranks[-1])] if ranks[-1] > 0 else math.nan
                for quantile in QUANTILES.values()
            ),
        ]

    def _latency(self, route: str) -> Histogram:
        return self._metrics.histogram(f"{self._prefix}_request_duration_seconds", route=route)

    def _discover(self) -> None:
        """Find the series that any worker has registered since the last call."""
        if self._metrics.series_count == self._series_count:
            return
        families = {family.name.removeprefix(f"{self._prefix}_"): family.samples for family in self._metrics.collect()}
        for labels, _ in families["request_duration_seconds"]:
            if (route := labels.get("route")) is not None and route not in self._routes:
                self._routes[route] = _RouteSeries(self._latency(route))
            checkpoint()
        self._unused = [
            f'{self._prefix}_requests_total{{code="{labels["code"]}",route="{labels["route"]}"}} 0\n'.encode()
            for labels, _ in families.get("requests", ())
            if "route" in labels and labels["route"] not in self._routes
        ]
        for metric, column in _METRIC_COLUMNS.items():
            for labels, _ in families.get(metric, ()):
                key = (metric, *labels.values())
                if key not in self._known and labels.get("route") in self._routes:
                    self._known.add(key)
                    series = self._routes[labels["route"]]
                    counter = self._metrics.counter(f"{self._prefix}_{metric}", **labels)
                    columns = filter(None, (column, _STATUS_COLUMNS.get(labels.get("code", ""))))
                    series.counters += [(COUNTERS.index(name), counter) for name in columns]
                    series.observed = -1
                checkpoint()
        # Count the series that were found, because the registry's count includes one that is still being added.
        self._series_count = sum("overflow" not in one.labels for samples in families.values() for one in samples)
