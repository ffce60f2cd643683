"""Control plane endpoints for the traffic of the whole gateway and of each route."""

import math
from collections.abc import Iterator
from typing import Any, Literal, Protocol

import falcon

from fastcore_services.common.control.inputs import Parameter, integer
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.common.control.statistics import series_schema
from fastcore_services.common.control.time_series import SPAN, requested_span
from fastcore_services.common.runtime.time_slice import checkpoint, periodic
from fastcore_services.gateway.config.model import Gateway, Route
from fastcore_services.gateway.config.route_table import route_name
from fastcore_services.gateway.data.routing import describe_route, upstreams_of
from fastcore_services.gateway.statistics.counts import (
    COLUMNS,
    COUNTERS,
    OTHER_ROUTES,
    UNROUTED,
    Counts,
    PackedCounts,
    unpack_counts,
)
from fastcore_services.gateway.statistics.history import TrafficHistory

DIGITS = 6
PATH_KEYS = ("path", "exact", "template", "regex")
PAGE_SIZE = 50
PAGE_SIZE_MAX = 200
SERIES_QUERY = SPAN | {"route": Parameter("the name of a route (default: all requests)")}
ROUTES_QUERY = {
    "name": Parameter("only the route with this name"),
    "search": Parameter("text in the name, host, path, upstream or rate limit of a route, ignoring case", str, ""),
    "sort": Parameter(f"sort by this total, largest first: {', '.join(COLUMNS)}", Literal[COLUMNS]),
    "offset": Parameter("the number of routes to skip", integer(0), 0),
    "limit": Parameter("the maximum number of routes", integer(0, PAGE_SIZE_MAX), PAGE_SIZE),
}


class StatisticsService(Protocol):
    """The parts of the data plane that the statistics endpoints need."""

    @property
    def settings(self) -> Gateway: ...

    @property
    def history(self) -> TrafficHistory: ...


class StatisticsViews:
    """Handlers for /statistics and /statistics/routes."""

    def __init__(self, service: StatisticsService):
        self._service = service
        self.endpoints = (
            Endpoint(
                "/statistics",
                "Time series of equal length: rates per second of requests, 4xx responses (client_errors), 5xx "
                "responses (errors), requests without a response, cache lookups and refusals by rate limits, and "
                "latency percentiles (in seconds; null if there were no requests).",
                self.series,
                schema=series_schema(COLUMNS),
                query=SERIES_QUERY,
                errors={404: "no such route"},
            ),
            Endpoint(
                "/statistics/routes",
                "List one page of routes with their totals since the gateway started and their current rates.",
                self.routes,
                query=ROUTES_QUERY,
                errors={404: "no such route"},
            ),
        )

    @periodic()
    def series(self, req: falcon.Request, resp: falcon.Response, span: str, route: str | None) -> None:
        """Return the time series of one route, or of all requests. A column that was not counted is all null."""
        history = self._service.history
        series = requested_span(span, history)
        label = None
        unknown_columns = set[str]()
        if route is not None:
            settings = self._service.settings
            route_settings = settings.routes[_find_route(settings, route)]
            unknown_columns = self._unknown_columns(settings, route, route_settings, history.counts.read())
            label = history.counts.id_of(route) or ""  # No step has the empty label, so the route appears idle.
        columns = series.to_columns(COLUMNS, DIGITS, label)
        resp.media = columns | {column: [None] * len(columns["at"]) for column in unknown_columns}

    @periodic()
    def routes(self, req: falcon.Request, resp: falcon.Response, offset: int, limit: int, **query: Any) -> None:
        """Search and sort the routes, and respond with one page of their totals and rates."""
        settings = self._service.settings
        history = self._service.history
        counts = history.counts.read()
        latest = history.latest()

        def totals(values: Counts) -> dict[str, float | None]:
            row = dict(zip(COLUMNS, history.counts.row(values or history.counts.zero), strict=True))
            return {key: int(value) if key in COUNTERS else _number(value) for key, value in row.items()}

        def totals_of(name: str) -> dict[str, float | None]:
            return totals(unpack_counts(counts.get(name, b"")))

        def describe(index: int) -> dict[str, Any]:
            route = settings.routes[index]
            name = route_name(index, route)
            route_id = history.counts.id_of(name)
            # A column in which the route may have been counted together with others is shown as null.
            unknown_as_null = dict.fromkeys(self._unknown_columns(settings, name, route, counts), None)
            per_second = latest.get(route_id or "", history.counts.zero)
            rates = dict(zip(COUNTERS, map(_number, per_second), strict=False))
            return {
                "route": describe_route(index, route),
                "rate_limits": route.rate_limits,
                "totals": None if "requests" in unknown_as_null else totals_of(name) | unknown_as_null,
                "rates": None if "requests" in unknown_as_null else rates | unknown_as_null,
            }

        indexes = list(_search(settings, query["search"].lower()))
        if query["name"] is not None:
            wanted = _find_route(settings, query["name"])
            indexes = [index for index in indexes if index == wanted]
        sort = query["sort"]
        if sort is not None:
            sort_values = {}
            for index in indexes:
                name = route_name(index, settings.routes[index])
                if name in counts:
                    sort_values[index] = totals_of(name)[sort] or 0
                checkpoint()
            indexes.sort(key=lambda index: -sort_values.get(index, 0))
        resp.media = {
            "configured": len(settings.routes),
            "matching": len(indexes),
            "routes": [describe(index) for index in indexes[offset : offset + limit]],
            "totals": totals(history.counts.total(counts.values())),
            "unrouted": totals_of(UNROUTED),
            "other": totals_of(OTHER_ROUTES),
        }

    def _unknown_columns(self, settings: Gateway, name: str, route: Route, counts: dict[str, PackedCounts]) -> set[str]:
        """Return the columns in which the route may have been counted together with other routes."""
        source = self._service.history.counts
        # Once the registry is full, routes without their own series are counted as OTHER_ROUTES. So a missing series
        # means zero only in the columns in which OTHER_ROUTES has counted nothing.
        other_counts = unpack_counts(counts.get(OTHER_ROUTES, b""))
        overflowed_columns = {column for column, count in zip(COUNTERS, other_counts, strict=False) if count}
        missing = overflowed_columns - source.measured(name)
        if "requests" in missing:
            return set(COLUMNS)
        applies = {"cache_hits": route.cache, "cache_misses": route.cache, "rate_limited": route.rate_limits}
        return {column for column in missing if applies.get(column)}


def _number(value: float) -> float | None:
    return None if math.isnan(value) else round(value, DIGITS)


def _find_route(settings: Gateway, name: str) -> int:
    """Return the index of the route `name`, or raise an HTTP 404 error."""
    for index, route in enumerate(settings.routes):
        if route_name(index, route) == name:
            return index
        checkpoint()
    raise falcon.HTTPNotFound(description=f"the active configuration has no route named {name!r}")


def _search(settings: Gateway, text: str) -> Iterator[int]:
    """Yield the index of each route that matches the lower-case search `text`."""
    for index, route in enumerate(settings.routes):
        if not text or text in _search_text(settings, index, route):
            yield index
        checkpoint()


def _search_text(settings: Gateway, index: int, route: Route) -> str:
    # Searching a masked path would reveal it one character at a time.
    paths = [getattr(route, key) for key in PATH_KEYS if (key,) not in route.masks]
    words = (route_name(index, route), *route.host, *paths, *upstreams_of(route))
    return "\n".join(filter(None, (*words, *route.rate_limits))).lower()
