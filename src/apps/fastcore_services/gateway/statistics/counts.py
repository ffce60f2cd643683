"""Reads the request counters and the latency histogram of each route from the metrics of all workers."""

import base64
import bisect
import itertools
import math
import operator
import zlib
from array import array
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from fastcore.metrics import Counter, Histogram, Metrics
from fastcore_services.common.runtime.time_slice import checkpoint

OTHER_ROUTES = "#other"
"""The name under which the proxy engine counts the routes whose series do not fit into the registry."""
UNROUTED = ""

COUNTERS = ("requests", "client_errors", "errors", "no_response", "cache_hits", "cache_misses", "rate_limited")
QUANTILES = {"median": 0.5, "p95": 0.95, "p99": 0.99}
COLUMNS = (*COUNTERS, *QUANTILES)

_STATUS_COLUMNS = {"4": "client_errors", "5": "errors", "n": "no_response"}  # By the first character of the code.
_METRIC_COLUMNS = {
    "requests": "requests",
    "route_cache_hits": "cache_hits",
    "route_cache_misses": "cache_misses",
    "route_limited_requests": "rate_limited",
}

Counts = list[int]
"""The values of COUNTERS, followed by the bucket counts of the latency histogram."""
PackedCounts = bytes
"""The form in which counts are kept. Lists or arrays of all routes would cause a garbage collection every second."""


def pack_counts(counts: Iterable[int]) -> PackedCounts:
    return array("Q", counts).tobytes()


def unpack_counts(packed: PackedCounts) -> Counts:
    return array("Q", packed).tolist()


@dataclass(slots=True)
class _RouteSeries:
    latency: Histogram
    counters: list[tuple[int, Counter]] = field(default_factory=list)
    """Each counter with the index of the column to which it contributes."""
    known: set[tuple[str, str | None]] = field(default_factory=set)
    """The metric and the status code of each counter."""
    observed: int = 0
    counts: PackedCounts | None = None


class RouteCounts:
    """Reads the routes' metrics. The cost is bounded by the registry's capacity, not by the number of routes."""

    def __init__(self, metrics: Metrics, prefix: str):
        self._metrics = metrics
        self._prefix = prefix
        self._routes: dict[str, _RouteSeries] = {}
        self._changes: int | None = None  # The registry's change count when its series were last searched.
        self.names: Collection[str] = {UNROUTED, OTHER_ROUTES}
        bounds = [bound for bound, _ in self._latency(UNROUTED).value.buckets()]
        # The last bound is infinite, which JSON cannot express, so the largest finite one takes its place.
        self._bounds = [*bounds[:-1], bounds[-2]]
        self.zero: Counts = [0] * (len(COUNTERS) + len(bounds))

    def follow(self, routes: Iterable[str]) -> None:
        """Read only these routes from now on, and release the series of all others."""
        self.names = {UNROUTED, OTHER_ROUTES, *routes}
        self._routes = {name: series for name, series in self._routes.items() if name in self.names}
        self._changes = None

    def read(self) -> dict[str, PackedCounts]:
        """Return the counts since the gateway started, for each route that has had a request."""
        self._discover()
        found = {}
        for name, series in list(self._routes.items()):
            latency = series.latency.value
            # The engine records the latency last, so the other counters of an idle route need not be read again.
            if latency.count != series.observed or name == OTHER_ROUTES:
                counts = [0] * len(COUNTERS)
                for column, counter in series.counters:
                    counts[column] += counter.value
                # Take the number of requests from the histogram. The route's counters may miss some, because a full
                # registry counts a new status under OTHER_ROUTES.
                counts[COUNTERS.index("requests")] = latency.count
                counts += [count for _, count in latency.buckets()]
                series.observed = latency.count
                series.counts = pack_counts(counts) if any(counts) else None
            if series.counts:
                found[name] = series.counts
            checkpoint()
        return found

    def id_of(self, route: str) -> str | None:
        """Return a short ID of `route` that is the same in all workers, or None if `read` has found no series of it."""
        if route not in self._routes:
            return None
        checksum = zlib.crc32(route.encode()).to_bytes(4)
        return base64.b64encode(checksum).decode().rstrip("=")

    def measured(self, route: str) -> set[str]:
        """Return the COLUMNS for which `read` has found series of `route`."""
        series = self._routes.get(route)
        found = {COUNTERS[column] for column, _ in series.counters} if series else set()
        return {*QUANTILES, *_STATUS_COLUMNS.values(), *found} if found else set()

    def total(self, routes: Iterable[PackedCounts]) -> Counts:
        """Return the sum of the counts of several routes."""
        total = self.zero
        for counts in routes:
            total = list(map(operator.add, total, unpack_counts(counts), strict=False))
            checkpoint()
        return total

    def buckets(self, counts: Counts) -> Iterable[tuple[float, int]]:
        """Return the upper bound and the count of each bucket of the latency histogram in `counts`."""
        return zip(self._bounds, counts[len(COUNTERS) :], strict=True)

    def row(self, counts: Counts, seconds: float = 1) -> list[float]:
        """Return the values of COLUMNS, with the counters divided by `seconds`. Quantiles of no requests are NaN."""
        counters = counts[: len(COUNTERS)]
        buckets = counts[len(COUNTERS) :]
        row = [count / seconds for count in counters]
        cumulative_counts = list(itertools.accumulate(buckets))
        requests = cumulative_counts[-1]
        for quantile in QUANTILES.values():
            if requests > 0:
                bucket = bisect.bisect_left(cumulative_counts, quantile * requests)
                row.append(self._bounds[bucket])
            else:
                row.append(math.nan)
        return row

    def _latency(self, route: str) -> Histogram:
        return self._metrics.histogram(f"{self._prefix}_request_duration_seconds", route=route)

    def _discover(self) -> None:
        """Find the series that any worker has registered since the last call."""
        registry_version = self._metrics.changes
        if registry_version == self._changes:
            return
        names = self.names
        for labels, _ in self._metrics.samples(f"{self._prefix}_request_duration_seconds"):
            route = labels.get("route", "")
            if route in self.names and route not in self._routes:
                self._routes[route] = _RouteSeries(self._latency(route))
            checkpoint()
        for metric, column in _METRIC_COLUMNS.items():
            for labels, _ in self._metrics.samples(f"{self._prefix}_{metric}"):
                key = (metric, labels.get("code"))
                series = self._routes.get(labels.get("route", "#overflow"))
                if series and key not in series.known:
                    series.known.add(key)
                    counter = self._metrics.counter(f"{self._prefix}_{metric}", **labels)
                    status_class = labels.get("code", "")[:1]
                    # A counter with a status code contributes to its own column and to that of its status class.
                    columns = filter(None, (column, _STATUS_COLUMNS.get(status_class)))
                    series.counters += [(COUNTERS.index(name), counter) for name in columns]
                    # `read` sums a route's counters again only if its request count differs from `observed`. Force
                    # that with an impossible count.
                    series.observed = -1
                checkpoint()
        if self.names is names:  # Otherwise a reload has interrupted the search.
            self._changes = registry_version
