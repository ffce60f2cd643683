# Conversion of Route objects to a C route table.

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
    cdef list references
    cdef set route_names
    # The proxy's list of route tables that can be freed. This table adds itself once no request uses it.
    cdef list retired
    cdef _Policies policies

    def __cinit__(self):
        memset(&self.owned, 0, sizeof(owned_table))
        self.owned.owner = <PyObject *>self
        self.table = &self.owned.table

    def __dealloc__(self):
        if self.table.router is not NULL:
            fc_router_unref(self.table.router)

    cdef fc_slice slice(self, str text):
        return self.policies.bytes_of(text.encode())

    cdef int fill(self, Router router, list routes, list identity_headers, list secret, Proxy proxy, Limits limits,
                  object maybe_yield) except -1:
        cdef uint32_t i, n, next_branch, next_mirror, matchable = len(routes)
        self.references = [limits]
        self.route_names = set()
        # Put all routes into one C array: first those that the router matches, then the branches of traffic splits, and
        # then the routes for mirrored requests.
        branches, mirrored, branching = [], [], []
        for i, route in enumerate(routes):
            self.route_names.add(route.name)
            if route.split is not None:
                branches += [share for _, share in route.split.shares]
            if route.mirror is not None:
                mirrored.append(route.mirror.route)
            if route.split is not None or route.mirror is not None:
                branching.append(i)
            if maybe_yield is not None:
                maybe_yield()
        next_branch, next_mirror = matchable, matchable + len(branches)
        routes = routes + branches + mirrored
        n = len(routes)
        self.table.router = fc_router_ref(router.table)
        self.table.release = _release_table
        self.policies = _Policies.__new__(_Policies)
        self.table.routes = <fc_route *>self.policies.allocate((n + 1) * sizeof(fc_route))
        self.table.routes_len = n
        self.table.identity_headers = self.names(identity_headers)
        self.table.identity_headers_len = len(identity_headers)
        self.table.secret_parameters = self.names(secret)
        self.table.secret_parameters_len = len(secret)
        for i in range(n):
            self.route(i, routes[i])
            if limits is not None:
                self.table.routes[i].limits = limits.for_route(routes[i].limits)
            if proxy.metrics is not None:
                proxy.register_route_metrics(&self.table.routes[i], routes[i].name, routes[i].upstream)
            if maybe_yield is not None:
                maybe_yield()
        for i in branching:
            if routes[i].mirror is not None:
                self.table.routes[i].mirror = self.mirror(routes[i], &self.table.routes[next_mirror])
                next_mirror += 1
            if routes[i].split is not None:
                self.table.routes[i].split = self.split(routes[i], &self.table.routes[next_branch])
                for _ in routes[i].split.shares:
                    self.table.routes[next_branch].mirror = self.table.routes[i].mirror
                    next_branch += 1
            if maybe_yield is not None:
                maybe_yield()
        return 0

    cdef fc_mirror *mirror(self, object route, fc_route *target) except NULL:
        cdef fc_mirror *mirror = <fc_mirror *>self.policies.allocate(sizeof(fc_mirror))
        spec = route.mirror
        if spec.route.upstream is None or not 0 <= spec.percent <= 100:
            raise ValueError(f"route {route.name}: a mirror must have an upstream and a percentage between 0 and 100")
        mirror.route = target
        mirror.share = <uint64_t>(spec.percent / 100 * 4294967296.0)
        mirror.max_concurrent = _count(spec.max_concurrent, "max_concurrent")
        return mirror

    cdef fc_split *split(self, object route, fc_route *targets) except NULL:
        cdef fc_split *split = <fc_split *>self.policies.allocate(sizeof(fc_split))
        cdef fc_split_branch *branches
        cdef uint32_t i
        spec = route.split
        split.on = <fc_split_on><int>SPLIT_ON[spec.on[0]]
        if len(spec.on) > 1:
            split.name = self.slice(spec.on[1])
        branches = <fc_split_branch *>self.policies.allocate(len(spec.shares) * sizeof(fc_split_branch))
        for i, (weight, share) in enumerate(spec.shares):
            if share.split is not None or share.upstream is None:
                raise ValueError(
                    f"route {route.name}: each branch of a traffic split must have an upstream and must not contain "
                    "another traffic split"
                )
            branches[i].weight = _count(weight, "weight")
            branches[i].route = &targets[i]
            split.total += branches[i].weight
        if split.total == 0:
            raise ValueError(f"route {route.name}: at least one traffic split branch must have a positive weight")
        split.shares = branches
        return split

    cdef fc_slice *names(self, list names) except NULL:
        cdef fc_slice *slices = <fc_slice *>self.policies.allocate(len(names) * sizeof(fc_slice))
        for i, name in enumerate(names):
            slices[i] = self.slice(name)
        return slices

    cdef int route(self, uint32_t i, object spec) except -1:
        cdef fc_route *r = &self.table.routes[i]
        cdef Upstream upstream = spec.upstream
        cdef fc_path_part *parts
        cdef uint32_t k
        r.name = self.slice(spec.name)
        r.limit_key = self.slice(spec.limit_key) if spec.limit_key else r.name
        if spec.files is not None:
            if spec.fixed is not None or spec.hooks is not None:
                raise ValueError(f"route {spec.name}: files cannot be combined with a direct response or hooks")
            r.files = _static_files(self.policies, spec.files)
        actions = (upstream is not None) + (spec.fixed is not None) + (spec.split is not None)
        if actions > 1 or (actions == 0 and spec.files is None):
            raise ValueError(
                f"route {spec.name}: exactly one of upstream, fixed (a direct response) and split (a traffic split) "
                "must be set"
            )
        if upstream is not None:
            self.references.append(upstream)
            r.upstream = upstream.handle
            if spec.location is not None:
                self.policies.location(&r.location, spec.location)
        r.fixed = self.policies.fixed(spec.fixed)
        r.request_edits = self.policies.edits(spec.request_edits, FC_EDIT_REQUEST_HEADERS)
        r.query_edits = self.policies.edits(spec.query_edits, FC_EDIT_QUERY)
        r.reply_edits = self.policies.edits(spec.reply_edits, FC_EDIT_RESPONSE_HEADERS)
        r.cors = self.policies.cors(spec.cors)
        r.cache = self.policies.policy(spec.cache)
        r.coding = self.policies.coding(spec.coding)
        r.hooks = self.policies.hooks(spec.hooks)
        if spec.hooks is not None and spec.hooks.response is not None and spec.cache is not None:
            raise ValueError(
                f"route {spec.name}: a response hook cannot be combined with cache, because the hook would not run "
                "for cached responses"
            )
        self.table.has_cors |= r.cors is not NULL
        if spec.path is not None:
            parts = <fc_path_part *>self.policies.allocate((len(spec.path) + 1) * sizeof(fc_path_part))
            for k, piece in enumerate(spec.path):
                if isinstance(piece, Literal):
                    parts[k].kind = FC_PART_LITERAL
                    parts[k].text = self.slice(piece.text)
                elif isinstance(piece, Parameter):
                    parts[k].kind = FC_PART_PARAM
                    parts[k].text = self.slice(piece.name)
                else:
                    parts[k].kind = FC_PART_TAIL
                    parts[k].text = self.slice(piece.prefix)
            r.parts = parts
            r.parts_len = len(spec.path)
        if spec.host == "preserve":
            r.host_mode = FC_HOST_PRESERVE
        elif spec.host == "upstream":
            r.host_mode = FC_HOST_UPSTREAM
        else:
            r.host_mode = FC_HOST_LITERAL
            r.host = self.slice(spec.host)
        r.hash_on = <fc_hash_on><int>HASH_ON[spec.hash_on[0]]
        if len(spec.hash_on) > 1:
            r.hash_name = self.slice(spec.hash_on[1])
        r.first_byte_ms = _ms(spec.first_byte_timeout, "first_byte_timeout")
        r.between_bytes_ms = _ms(spec.between_bytes_timeout, "between_bytes_timeout")
        r.total_ms = _ms(spec.total_timeout, "total_timeout")
        r.tunnel_idle_ms = _ms(spec.tunnel_idle_timeout, "tunnel_idle_timeout")
        r.body_bytes_max = spec.body_bytes_max
        r.share_percent = _count(spec.share, "share")
        r.attempts = _count(spec.attempts, "attempts")
        for word in spec.retry.on:
            r.retry.on |= <uint32_t>RETRY_ON[word]
        fill_statuses(&r.retry.statuses, spec.retry.statuses)
        r.retry.any_method = spec.retry.any_method
        if spec.grpc is not None:
            r.grpc.enabled = True
            r.grpc.unlimited_body = spec.grpc.unlimited_body
            r.grpc.first_byte_ms = _ms(spec.grpc.first_byte_timeout, "grpc.first_byte_timeout")
            r.grpc.between_bytes_ms = _ms(spec.grpc.between_bytes_timeout, "grpc.between_bytes_timeout")
            r.grpc.failures = sum({1 << status for status in spec.grpc.failures})
        r.ignore_client_abort = spec.ignore_client_abort
        r.log = spec.log
        r.allows_http = spec.allows_http
        r.buffer_requests = spec.buffer_requests
        r.buffer_responses = spec.buffer_responses
        r.auth = self.policies.auth(spec.auth)
        r.ip_filter = self.policies.bytes_of(spec.ip_filter)
        return 0


cdef void _release_table(fc_route_table *table) noexcept with gil:
    cdef _Table owner = <_Table><object>(<owned_table *>table).owner
    owner.retired.append(owner)
    Py_DECREF(owner)
