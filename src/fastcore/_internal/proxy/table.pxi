# Builds a C route table from the gateway's routes.

SPLIT_ON = {
    "random": FC_SPLIT_RANDOM,
    "client_ip": FC_SPLIT_CLIENT_IP,
    "user": FC_SPLIT_USER,
    "header": FC_SPLIT_HEADER,
    "cookie": FC_SPLIT_COOKIE,
    "query": FC_SPLIT_QUERY,
}

# Maximum mirrored requests of a route in flight per worker, which limits the cost of a slow mirror.
cdef uint32_t MIRRORED_MAX = 100


cdef struct owned_table:
    fc_route_table table
    PyObject *owner


@cython.final
@cython.no_gc_clear  # The garbage collector must not clear the attributes, because C code may still point into them.
cdef class _Table:
    """Owns a C route table and all memory that it points to. The C proxy keeps this object alive while it uses the
    table.
    """

    cdef owned_table owned
    cdef fc_route_table *table
    cdef set series  # The _RouteSeries that the routes point to.
    # The proxy's list of route tables that can be freed. This table adds itself once no request uses it.
    cdef list retired
    cdef _Memory memory
    cdef dict cached_query_edits  # The addresses of the distinct query transforms of the routes that cache.

    def __cinit__(self):
        memset(&self.owned, 0, sizeof(owned_table))
        self.owned.owner = <PyObject *>self
        self.table = &self.owned.table
        self.table.release = _release_table
        self.memory = _Memory()
        self.series = set()
        self.cached_query_edits = {}

    def __dealloc__(self):
        if self.table.router is not NULL:
            fc_router_unref(self.table.router)

    cdef int fill(self, object source, Proxy proxy, Limits limits, object maybe_yield) except -1:
        """Build the C routes from the settings of `source`. `maybe_yield` is called after each route."""
        cdef fc_route *out
        cdef fc_route *mirror_target
        cdef size_t capacity = 1
        routes = source.settings.routes
        self.memory.references.append(limits)
        # One C array holds all routes: first those that the router matches, and then the branches of their traffic
        # splits and the routes for their mirrored requests.
        for route in routes:
            capacity += 1
            if route.mirror:
                capacity += 1
            if route.split:
                capacity += len(route.split.shares)
            maybe_yield()
        self.table.routes = <fc_route *>self.memory.allocate(capacity * sizeof(fc_route))
        self.table.routes_len = len(routes)
        for i, route in enumerate(routes):
            out = &self.table.routes[<size_t>i]
            name = source.name(i)
            if route.mirror:
                mirror_target = self.append(name, source.mirrored(route), source, proxy, limits)
                out.mirror = self.mirror(route.mirror, mirror_target)
            if route.split:
                self.split(out, name, route, source, proxy, limits)
            else:
                self.route(out, name, route, source, proxy, limits)
            maybe_yield()
        return self.list_cached_query_edits()

    cdef int note_cached_query_edits(self, object transforms, const fc_edits *edits) except -1:
        # Purges ignore the values of `set` and `add`, so routes that differ only in those need one entry.
        signature = tuple([(edit.kind, edit.name) if edit.kind in ("set", "add") else edit for edit in transforms.edits()])
        self.cached_query_edits[signature] = <size_t>edits
        return 0

    cdef int list_cached_query_edits(self) except -1:
        cdef size_t count = len(self.cached_query_edits)
        cdef const fc_edits **edits = <const fc_edits **>self.memory.allocate(count * sizeof(fc_edits *))
        for i, address in enumerate(self.cached_query_edits.values()):
            edits[i] = <const fc_edits *><size_t>address
        self.table.cached_query_edits = edits
        self.table.cached_query_edits_len = count
        return 0

    cdef fc_route *append(self, str name, object route, object source, Proxy proxy, Limits limits) except NULL:
        cdef fc_route *out = &self.table.routes[self.table.routes_len]
        self.table.routes_len += 1
        self.route(out, name, route, source, proxy, limits)
        return out

    cdef fc_mirror *mirror(self, object spec, fc_route *target) except NULL:
        cdef fc_mirror *mirror = <fc_mirror *>self.memory.allocate(sizeof(fc_mirror))
        mirror.route = target
        mirror.share = <uint64_t>(spec.percent / 100 * 4294967296.0)  # The fraction in units of 2**-32.
        mirror.max_concurrent = MIRRORED_MAX
        return mirror

    cdef int split(self, fc_route *out, str name, object route, object source, Proxy proxy, Limits limits) except -1:
        """Fill `out` as a route that divides its traffic among weighted branches, each of which is appended as a route.
        """
        cdef fc_split *split = <fc_split *>self.memory.allocate(sizeof(fc_split))
        cdef fc_split_branch *branches = <fc_split_branch *>self.memory.allocate(
            len(route.split.shares) * sizeof(fc_split_branch)
        )
        cdef fc_route *branch
        kind, _, key = route.split.by.partition(":")
        split.on = <fc_split_on><int>SPLIT_ON[kind]
        split.name = self.memory.slice(key)
        split.shares = branches
        header_names = source.header_names(route)  # The settings of a branch lack the header that the split reads.
        for i, share in enumerate(route.split.shares):
            branch = self.append(name, source.branch(route, share.upstream), source, proxy, limits)
            branch.mirror = out.mirror
            _header_names(self.memory, branch, header_names)
            branches[i].route = branch
            branches[i].weight = share.weight
            split.total += branches[i].weight
        # The phases that run before a branch is chosen need the route's policies, which all branches have in common.
        # Copy them from the first branch, but without what depends on its upstream.
        out[0] = branches[0].route[0]
        out.upstream = NULL
        out.location.enabled = False
        out.split = split
        return 0

    cdef int route(self, fc_route *out, str name, object route, object source, Proxy proxy, Limits limits) except -1:
        """Fill `out` from the settings of a route without a traffic split."""
        cdef Upstream upstream = None
        out.name = self.memory.slice(name)
        out.pattern = self.memory.slice(source.pattern(route))
        _fill_route(self.memory, out, route, source)
        if route.upstream:
            upstream = source.upstream(route.upstream)
            self.memory.references.append(upstream)
            out.upstream = upstream.handle
            _fill_forwarding(self.memory, out, route, source.settings.upstreams[route.upstream], source)
        if limits is not None:
            out.limits = limits.for_route(route.rate_limits, route.auth is not None)
        out.limit_key = self.memory.slice(source.limit_key(route)) if out.limits else out.name
        if out.cache is not NULL and out.query_edits is not NULL:
            self.note_cached_query_edits(route.request_query, out.query_edits)
        self.table.has_cors |= out.cors is not NULL
        cdef bint lacks_auth = out.auth is not NULL and proxy.authenticator is None
        cdef bint lacks_hooks = out.hooks is not NULL and proxy.hooks is None
        cdef bint lacks_cache = out.cache is not NULL and proxy.cache is None
        if lacks_auth or lacks_hooks or lacks_cache:
            raise ValueError(f"route {name} requires a call of use_auth, use_hooks or use_cache before set_routes")
        if proxy.metrics is not None:
            proxy.register_route_metrics(self, out, name, upstream)
        return 0


cdef void _release_table(fc_route_table *table) noexcept with gil:
    cdef _Table owner = <_Table><object>(<owned_table *>table).owner
    owner.retired.append(owner)
    Py_DECREF(owner)
