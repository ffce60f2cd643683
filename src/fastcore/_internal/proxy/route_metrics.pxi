# Assigns metric series to routes. The registry has space for about 500 routes, but a table may have thousands.

# This many routes get their series at once, so that they start at zero. Further routes get them on their first request.
cdef Py_ssize_t EAGER_ROUTES_MAX = 256


cdef class _RouteMetrics:
    """Registers the series of routes. A route whose series do not fit is counted as the route "#other".

    Unlike the registry's overflow series, that route keeps the status classes apart.
    """

    cdef Metrics metrics
    cdef str prefix
    cdef dict cells  # The result of `request_cells` by route name.
    cdef fc_route other

    def __init__(self, Metrics metrics, str prefix):
        self.metrics, self.prefix, self.cells = metrics, prefix, {}
        self.request_cells("")
        self.assign(&self.other, "#other", True, True)

    cdef list request_cells(self, str route):
        """Return the indexes of the route's counter for each status class, and then of its latency histogram."""
        if route not in self.cells:
            series = [
                self.metrics.counter(f"{self.prefix}_requests", "Requests by route and status class",
                                     route=route, code=code)
                for code in CLASSES
            ]
            series.append(self.metrics.histogram(
                f"{self.prefix}_request_duration_seconds", "Time from request head to last byte queued", route=route))
            # The histogram is last and largest, so the counters fit if it does.
            shared = self.cells.get("#other") if series[len(CLASSES)].overflowed else None
            self.cells[route] = shared or [one.cell for one in series]
        return self.cells[route]

    cdef uint32_t counter_cell(self, str name, str text, str route, uint32_t fallback):
        cdef Counter counter = self.metrics.counter(f"{self.prefix}_route_{name}", text, route=route)
        return fallback if counter.overflowed and fallback else counter.cell

    cdef int assign(self, fc_route *r, str route, bint has_cache, bint has_limits) except -1:
        cdef list cells = self.request_cells(route)
        cdef int i
        for i in range(FC_STATUS_CLASSES):
            r.cells[i] = cells[i]
        r.duration_us = cells[FC_STATUS_CLASSES]
        r.cache_hits, r.cache_misses, r.limited = self.other.cache_hits, self.other.cache_misses, self.other.limited
        if has_cache:
            r.cache_hits = self.counter_cell("cache_hits", "Cache hits by route", route, r.cache_hits)
            r.cache_misses = self.counter_cell("cache_misses", "Cache misses by route", route, r.cache_misses)
        if has_limits:
            r.limited = self.counter_cell("limited_requests", "Requests refused by rate limits, by route", route,
                                          r.limited)
        return 0

    cdef int retain(self, set names) except -1:
        """Forget the indexes of all routes except those in `names`."""
        self.cells = {name: cells for name, cells in self.cells.items() if name in names or name == "#other"}
        return 0

    cdef int register(self, fc_route *r) except -1:
        """Store the indexes of the route's series in `r`."""
        return self.assign(r, r.name.p[:r.name.n].decode(), r.cache is not NULL, r.limits is not NULL)


cdef void _register_route(void *owner, fc_route *r) noexcept with gil:
    cdef _RouteMetrics metrics = <_RouteMetrics>owner
    try:
        metrics.register(r)
    except (TimeoutError, MemoryError):  # A stopped process may hold the registry's lock.
        memcpy(r.cells, metrics.other.cells, FC_STATUS_CLASSES * sizeof(uint32_t))
        r.duration_us, r.limited = metrics.other.duration_us, metrics.other.limited
        r.cache_hits, r.cache_misses = metrics.other.cache_hits, metrics.other.cache_misses
