# Upstreams and their endpoints (fc/proxy/upstream.h).

@dataclass(frozen=True)
class Endpoint:
    """One server of an upstream.

    Attributes:
        address: (IP address, port), or the path of a Unix socket.
        label: Name in logs and metrics. Defaults to the address.
        host: Host header for routes with host="upstream", usually the DNS name that resolved to `address`.
        priority: From 0 to 65535. The endpoint is a backup for those with lower values (RFC 2782).
    """

    address: tuple[str, int] | str
    weight: int = 1
    label: str = ""
    host: str = ""
    priority: int = 0

    def name(self):
        """Return the endpoint's name for logs and metrics: its `label` if set, and otherwise its address."""
        if self.label:
            return self.label
        if isinstance(self.address, str):
            return f"unix:{self.address}"
        host, port = self.address
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

    def host_name(self):
        """Return the Host header value for this endpoint."""
        if self.host:
            return self.host
        return "localhost" if isinstance(self.address, str) else self.name()


@dataclass(frozen=True)
class Adaptive:
    """Settings of a per-process concurrency limit that adapts to upstream latency (cext/include/fc/base/adaptive.h).

    Attributes:
        window: Length of a measurement window in seconds.
    """

    maximum: int = 1000
    window: float = 0.5


@cython.final
@cython.no_gc_clear  # The reactor must outlive this object, even when a reference cycle is collected.
cdef class Upstream:
    """A named, load-balanced set of endpoints, created by `Proxy.upstream`."""

    cdef fc_upstream *handle
    cdef object __weakref__
    cdef readonly str name
    cdef readonly str balance
    cdef Histogram duration  # None until a route uses the upstream.
    cdef Reactor reactor
    cdef Region region  # The shared memory that holds the endpoints' health state. This reference keeps it mapped.
    cdef readonly Context tls
    cdef bytes sticky_cookie

    def __dealloc__(self):
        if self.handle is not NULL:
            fc_upstream_free(self.handle)

    def set_endpoints(self, endpoints):
        """Replace the endpoints. Connections to endpoints that remain are kept.

        Raises:
            ValueError: An address is invalid or duplicated, or there are too many endpoints.
        """
        endpoints = list(endpoints)
        cdef size_t count = len(endpoints)
        cdef size_t i
        cdef fc_endpoint_spec *specs = <fc_endpoint_spec *>PyMem_Calloc(count + 1, sizeof(fc_endpoint_spec))
        cdef bytes text
        if specs is NULL:
            raise MemoryError
        try:
            if len({endpoint.address for endpoint in endpoints}) != len(endpoints):
                raise ValueError(f"upstream {self.name}: endpoint addresses must be unique")
            for i, endpoint in enumerate(endpoints):
                if isinstance(endpoint.address, str):
                    text = os.fsencode(endpoint.address)
                    failed = fc_py_sockaddr_unix(&specs[i].addr, &specs[i].addr_len, PyBytes_AS_STRING(text),
                                                 PyBytes_GET_SIZE(text))
                else:
                    host, port = endpoint.address
                    text = host.encode("ascii")
                    failed = fc_py_sockaddr(&specs[i].addr, &specs[i].addr_len, text, port)
                if failed:
                    raise ValueError(f"{self.name}: {endpoint.address!r} is neither a numeric address with a port "
                                     "nor the path of a unix socket")
                specs[i].weight = endpoint.weight
                specs[i].priority = endpoint.priority
                text = endpoint.name().encode()[:107]  # The last byte of `label` remains the terminating NUL.
                memcpy(specs[i].label, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
                text = endpoint.host_name().encode("ascii")
                if PyBytes_GET_SIZE(text) > 255:
                    raise ValueError(f"{self.name}: the Host header for {endpoint.name()} must be at most 255 bytes")
                memcpy(specs[i].host, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))
            self.reactor.sync_clock()
            rc = fc_upstream_set_endpoints(self.handle, specs, count)
            if rc < 0:
                raise ValueError(f"cannot set the endpoints of upstream {self.name}: {os.strerror(-rc)}")
        finally:
            PyMem_Free(specs)

    cdef uint64_t now_ms(self):
        self.reactor.sync_clock()
        return self.reactor.loop.now_ns // 1000000

    def endpoints(self):
        """Return one dict per endpoint with its address, weight and health, and this worker's connection counters."""
        cdef fc_endpoint *endpoint
        found = []
        now_ms = self.now_ms()
        for i in range(self.handle.endpoints_len):
            endpoint = self.handle.endpoints[i]
            view = {
                "address": endpoint.spec.label.decode(errors="replace"),
                "weight": endpoint.spec.weight,
                "priority": endpoint.spec.priority,
                "open": endpoint.open,
                "in_use": endpoint.in_use,
                "idle": endpoint.idle_count,
                "requests": endpoint.requests,
                "connects": endpoint.connects,
                "reuses": endpoint.reuses,
                "connect_failures": endpoint.connect_failures,
                "ping_timeouts": endpoint.ping_timeouts,
                "ejections": endpoint.ejections,
            }
            found.append(view | target_view(&self.handle.health.settings, endpoint.cell, now_ms))
        return found

    def take_events(self):
        """Return this worker's failures, ejections and recoveries since the last call.

        Each is a tuple of the kind ("failed", "ejected" or "restored"), the endpoint (empty for none), the cause, a
        code (an HTTP status, -errno or 0), and the number of occurrences.
        """
        cdef fc_upstream_event event
        found = []
        for event in self.handle.events[:self.handle.events_len]:
            kind = ("failed", "ejected", "restored")[event.kind]
            found.append((kind, event.label.decode(errors="replace"), event.cause.decode(), event.code, event.count))
        self.handle.events_len = 0
        return found

    # --- Health state shared between workers ---

    def health(self):
        """Return the upstream's health state as a dict.

        The counters are per worker: `opened` (times that the circuit breaker opened), `stopped` (requests that it
        rejected) and `denied` (retries over the retry budget). If the upstream has a circuit breaker, `breaker` is its
        state. If it has active health checks, `checker_pid` is the PID of the worker that runs them.
        """
        return upstream_view(&self.handle.health, self.now_ms())

    def touch(self):
        """Keep this upstream's health state in shared memory from expiring. Call this at least every 5 seconds."""
        self.reactor.sync_clock()
        fc_upstream_touch(self.handle)

    def acquire_check_lease(self):
        """Acquire or renew the lease for running active health checks, and return whether this worker holds it."""
        return fc_health_acquire_leader(self.handle.health.cell, self.handle.health.pid, self.now_ms())

    def release_check_lease(self):
        """Give up this worker's exclusive right to run the upstream's health checks, so that another can take over."""
        fc_health_resign(self.handle.health.cell, self.handle.health.pid)

    def record_check(self, str address, bint passed):
        """Record a health check result for the endpoint labelled `address`.

        Returns:
            The resulting state, "healthy" or "unhealthy", or None if there is no such endpoint.
        """
        cdef fc_endpoint *endpoint
        cdef bytes label = address.encode()
        for i in range(self.handle.endpoints_len):
            endpoint = self.handle.endpoints[i]
            if <bytes>endpoint.spec.label == label:
                state = fc_health_record_probe(&self.handle.health.settings.probe, endpoint.cell, self.now_ms(), passed)
                return probe_name(state)
        return None

    def responses(self):
        """Return this worker's finished attempts as tuples of a status, its source and their number.

        The source is "upstream", or "gateway" if the upstream sent no response.
        """
        cdef fc_response_count entry
        found = []
        for entry in self.handle.responses[:self.handle.responses_len]:
            found.append((entry.status, "gateway" if entry.from_gateway else "upstream", entry.count))
        return found

    def grpc_calls(self):
        """Return this worker's number of finished gRPC calls, indexed by status code."""
        return [self.handle.grpc_calls[status] for status in range(FC_GRPC_STATUSES)]

    def adaptive(self):
        """Return the state of this process's adaptive concurrency limit, or None if the upstream has none.

        The dict has the current `limit`, the requests `in_flight`, and the number of requests rejected so far (`shed`).
        """
        if self.handle.adaptive is NULL:
            return None
        return {"limit": fc_adaptive_limit(self.handle.adaptive), "in_flight": self.handle.adaptive.inflight,
                "shed": self.handle.shed}

    @property
    def waiting(self):
        """The number of requests that are waiting for a connection."""
        return self.handle.waiting_len + self.handle.deferred_len
