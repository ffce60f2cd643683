# Assigns metric series to routes. The registry has space for about 500 routes, but a table may have thousands.

# This many routes get their series at once, so that they start at zero. Further routes get them on their first request.
cdef Py_ssize_t EAGER_ROUTES_MAX = 256


cdef struct owned_route_metrics:
    fc_route_metrics cells
    PyObject *owner


@cython.final
cdef class _RouteSeries:
    """The series of one route. The route tables that use this object keep them from being removed."""

    cdef owned_route_metrics owned
    cdef str name
    cdef dict instruments
    cdef object __weakref__

    def __cinit__(self, str name):
        self.name = name
        self.instruments = {}
        self.owned.owner = <PyObject *>self

    cdef uint32_t keep(self, Instrument instrument, uint32_t fallback):
        """Return the index of `instrument`, or `fallback` if its series did not fit."""
        self.instruments[instrument.cell] = instrument
        return fallback if instrument.overflowed and fallback else instrument.cell


cdef class _RouteMetrics:
    """Registers the series of routes. What does not fit is counted as the route "#other", by status class."""

    cdef Metrics metrics
    cdef str prefix
    cdef object routes  # The _RouteSeries by route name, while a table uses them.
    cdef _RouteSeries unrouted, other

    def __init__(self, Metrics metrics, str prefix):
        self.metrics = metrics
        self.prefix = prefix
        self.routes = weakref.WeakValueDictionary()
        self.other = _RouteSeries("#other")
        self.other.owned.cells.duration_us = self.other.keep(self.histogram("#other"), fallback=0)
        # All statuses of a class share one counter of "#other". Class 0 means that no response was sent.
        for status_class in range(6):
            code = f"{status_class}xx" if status_class else "none"
            cell = self.other.keep(self.counter("#other", code), fallback=0)
            for status in range(status_class * 100, (status_class + 1) * 100):
                self.other.owned.cells.requests[status] = cell
        self.add_counters(self.other, has_cache=True, has_limits=True)
        self.unrouted = self.series("", usual_status=404)  # These count the requests that match no route.

    cdef Histogram histogram(self, str route):
        return self.metrics.histogram(
            f"{self.prefix}_request_duration_seconds",
            "Time from request head to last byte queued, or to the response head of an upgrade or stream", route=route)

    cdef Counter counter(self, str route, str code):
        return self.metrics.counter(f"{self.prefix}_requests", "Requests by route and status", route=route, code=code)

    cdef _RouteSeries series(self, str route, uint32_t usual_status):
        """Return the series of `route`, or those of "#other" if the registry is full.

        New series start with a counter for `usual_status`. The other statuses get theirs when they first occur.
        """
        cdef _RouteSeries series = self.routes.get(route)
        if series is None:
            histogram = self.histogram(route)
            if histogram.overflowed:
                return self.other
            series = _RouteSeries(route)
            self.routes[route] = series
            series.owned.cells.duration_us = series.keep(histogram, fallback=0)
            self.add_status(series, usual_status)
        return series

    cdef int add_status(self, _RouteSeries series, uint32_t status) except -1:
        counter = self.counter(series.name, str(status or "none"))
        series.owned.cells.requests[status] = series.keep(counter, self.other.owned.cells.requests[status])
        return 0

    cdef int add_counters(self, _RouteSeries series, bint has_cache, bint has_limits) except -1:
        """Register a route's cache and rate limit counters. One that does not fit uses the cell of "#other"."""
        cdef fc_route_metrics *cells = &series.owned.cells
        cdef fc_route_metrics *other = &self.other.owned.cells
        counter = functools.partial(self.metrics.counter, route=series.name)
        name = f"{self.prefix}_route"
        if has_cache:
            cells.cache_hits = series.keep(counter(f"{name}_cache_hits", "Cache hits by route"), other.cache_hits)
            cells.cache_misses = series.keep(counter(f"{name}_cache_misses", "Cache misses by route"),
                                             other.cache_misses)
        if has_limits:
            text = "Requests refused by rate limits, by route"
            cells.limited = series.keep(counter(f"{name}_limited_requests", text), other.limited)
        return 0

    cdef int register(self, _Table table, fc_route *out) except -1:
        cdef _RouteSeries series = self.series(out.name.p[:out.name.n].decode(), usual_status=200)
        if series is not self.other:
            self.add_counters(series, out.cache is not NULL, out.limits is not NULL)
            table.series.add(series)
        out.metrics = &series.owned.cells
        return 0

    cdef int register_upstream(self, Upstream upstream) except -1:
        if upstream.duration is None or upstream.duration.overflowed:
            upstream.duration = self.metrics.histogram(
                f"{self.prefix}_upstream_duration_seconds", "Time from obtaining a connection to the response head",
                upstream=upstream.name)
            upstream.handle.duration_us = upstream.duration.cell
        return 0

    cdef int retry(self, _Table table) except -1:
        """Reset the metrics of the routes and upstreams in `table`, so that series that did not fit are tried again."""
        cdef _RouteSeries series
        cdef uint32_t i
        for i in range(table.table.routes_len):
            # The engine registers a route without metrics, or a status without a cell, when it next needs one.
            table.table.routes[i].metrics = NULL
        for series in table.series:
            for i in range(<uint32_t>FC_STATUS_END):
                series.owned.cells.requests[i] = 0
        for reference in table.memory.references:
            if isinstance(reference, Upstream):
                self.register_upstream(reference)
        return 0


cdef void _register_route(void *owner, fc_route_table *table, fc_route *out) noexcept with gil:
    cdef _RouteMetrics metrics = <_RouteMetrics>owner
    try:
        metrics.register(<_Table>(<owned_table *>table).owner, out)
    except (TimeoutError, MemoryError):  # A stopped process may hold the registry's lock.
        out.metrics = &metrics.other.owned.cells


cdef uint32_t _register_status(void *owner, const fc_route_metrics *cells, uint32_t status) noexcept with gil:
    """Return the counter cell for a status that a route sends for the first time, or else that of "#other"."""
    cdef _RouteMetrics metrics = <_RouteMetrics>owner
    cdef _RouteSeries series = <_RouteSeries>(<owned_route_metrics *>cells).owner
    try:
        metrics.add_status(series, status)
    except (TimeoutError, MemoryError):
        series.owned.cells.requests[status] = metrics.other.owned.cells.requests[status]
    return cells.requests[status]
