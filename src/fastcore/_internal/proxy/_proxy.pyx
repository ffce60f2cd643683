"""The implementation of `fastcore._internal.proxy`. Import these names from that package."""

import functools
import os
import re
import sys
import weakref
from dataclasses import dataclass, field
from urllib.parse import unquote_to_bytes

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Calloc, PyMem_Free
from cpython.ref cimport Py_DECREF, Py_INCREF, PyObject
from libc.errno cimport errno
from libc.stdint cimport INT32_MAX, UINT32_MAX, UINT64_MAX
from libc.stdlib cimport calloc, free
from libc.string cimport memcpy, memset

from fastcore._internal.logstream cimport reserves_capacity
from fastcore.metrics cimport Counter, Histogram, Instrument, Metrics
from fastcore._internal.proxy.limits cimport Limits, QuotaQueue
from fastcore._internal.proxy.meter cimport FC_METER_DAY, FC_METER_MONTH, Meter
from fastcore.reactor cimport Reactor
from fastcore._internal.proxy.resilience cimport (
    fc_health_acquire_leader,
    fc_health_open,
    fc_health_record_probe,
    fc_health_resign,
    fc_health_settings,
    fc_health_size,
    fc_health_table,
    fill,
    fill_statuses,
    probe_name,
    target_view,
    upstream_view,
)
from fastcore._internal.proxy.router cimport Router, fc_router_ref, fc_router_unref
from fastcore.sharedcache cimport SharedCache
from fastcore.shm cimport Region
from fastcore._internal.proxy.spans cimport SpanQueue
from fastcore._internal.tls cimport Context

from fastcore.shm import RegionError


BALANCE = {"round_robin": FC_BALANCE_ROUND_ROBIN, "least_connections": FC_BALANCE_LEAST_CONN,
           "p2c_ewma": FC_BALANCE_P2C_EWMA, "consistent_hash": FC_BALANCE_HASH}

RETRY_ON = {"reset": FC_RETRY_RESET, "timeout": FC_RETRY_TIMEOUT, "unavailable": FC_RETRY_UNAVAILABLE}

# Number of entries in the 1 MB table through which workers share health state. Each upstream and each endpoint needs
# one entry, and during a reload the old configuration's entries count too. If the table is full, each worker tracks the
# health of the remaining upstreams and endpoints on its own.
cdef uint32_t HEALTH_CELLS = 8192
HEALTH_SECTION = "gateway.health"

# While this many bytes wait to be written to a connection, further ones are spooled, or reading pauses.
cdef uint32_t BUFFER_BYTES = 128 * 1024

# The ratio of current to baseline latency above which an adaptive concurrency limit falls.
cdef double LATENCY_TOLERANCE = 1.1

cdef dict PURGE_KINDS = {"url": FC_PURGE_URL, "prefix": FC_PURGE_PREFIX, "tag": FC_PURGE_TAG, "all": FC_PURGE_ALL}

HASH_ON = {
    "client_ip": FC_HASH_CLIENT_IP,
    "path": FC_HASH_PATH,
    "header": FC_HASH_HEADER,
    "cookie": FC_HASH_COOKIE,
    "query": FC_HASH_QUERY,
}

include "sockaddr.pxi"
include "counters.pxi"
include "route_metrics.pxi"
include "memory.pxi"
include "auth.pxi"


@dataclass(frozen=True)
class SpoolLimits:
    """Limits, in bytes, on the storage in which a proxy buffers request and response bodies.

    Attributes:
        directory: Where temporary files are created. If empty, large requests with a declared length are streamed.
        total_memory_bytes: Memory for the buffers of all clients on the proxy's reactor.
        total_disk_bytes: Disk space for all bodies.
    """

    directory: str = "/var/tmp"
    total_memory_bytes: int = 536870912
    total_disk_bytes: int = 4294967296


cdef uint32_t _ms(object seconds, str name) except? 0xffffffff:
    value = float(seconds) * 1000
    if not 0 <= value <= INT32_MAX:
        raise ValueError(f"{name} must be between 0 and {INT32_MAX // 1000} seconds, not {seconds!r}")
    return <uint32_t>round(value)


cdef uint32_t _count(object value, str name) except? 0xffffffff:
    if not 0 <= value < UINT32_MAX:
        raise ValueError(f"{name} must be between 0 and {UINT32_MAX - 1}, not {value!r}")
    return <uint32_t>value


include "hooks.pxi"
include "upstream.pxi"
include "policies.pxi"
include "route.pxi"
include "table.pxi"
include "cache_peers.pxi"


@cython.final
cdef class _Listener:
    """The settings of a listening socket, with the objects that they point into."""

    cdef fc_http_listener_settings settings
    cdef Context tls
    cdef bytes name


@cython.final
# __dealloc__ stops the proxy, which uses the event loop, so the garbage collector must not clear self.reactor first.
@cython.no_gc_clear
cdef class Proxy:
    """A reverse proxy that runs on a reactor in the current process.

    Sizes are in bytes and timeouts in seconds.

    Args:
        name: The proxy's pseudonym in the Via header.
        trusted: Networks, such as "10.0.0.0/8", whose forwarding headers are trusted.
        hops_max: How often Via may name this proxy before the request is rejected as a loop (508).
        log_sample: Fraction of requests to write to the access log, from 0 to 1.
        log_subject: Include the authenticated user in the access log.
        header_bytes: Maximum size of a request head. The request target may use a quarter of it.
        connections: Maximum number of client connections.
        drain_idle: How long idle connections stay open after `drain`.
        http2: Serve HTTP/2 in addition to HTTP/1.1.
        spool: Limits for buffered bodies. None uses the defaults of SpoolLimits.
    """

    cdef fc_proxy *handle
    cdef readonly Reactor reactor
    cdef Metrics metrics
    cdef str prefix
    cdef bytes spool_directory
    cdef Region region
    cdef fc_health_table health
    cdef readonly Authenticator authenticator
    cdef list listeners  # The listeners' settings, kept alive for the C server.
    cdef _RouteMetrics route_metrics
    cdef list retired   # Replaced route tables whose last request has ended. `sweep` frees them.
    cdef readonly SharedCache cache
    cdef readonly SpanQueue spans
    cdef readonly Hooks hooks
    cdef QuotaQueue quotas
    cdef Meter meter
    cdef CachePeers peers
    cdef bytes acme_domains, acme_thumbprint

    def __init__(self, Reactor reactor, *, name="fastcore", trusted=(), forwarded=False,
                 hops_max=10, log_sample=1.0, log_subject=False, lenient=0, header_bytes=32768, body_bytes=0,
                 connections=65536, header_timeout=10.0, idle_timeout=75.0, body_timeout=30.0, write_timeout=30.0,
                 drain_idle=1.0, http2=False, spool=None):
        cdef fc_proxy_settings settings
        cdef bytes name_bytes = name.encode("ascii")
        cdef bytes text
        cdef fc_net *nets
        cdef uint32_t i
        trusted = list(trusted)
        memset(&settings, 0, sizeof(fc_proxy_settings))
        settings.http = fc_http_settings_default()
        settings.http.parse.flags = lenient
        settings.http.parse.head_bytes_max = _count(header_bytes, "header_bytes")
        settings.http.parse.target_bytes_max = settings.http.parse.head_bytes_max // 4
        settings.http.body_bytes_max = body_bytes
        settings.http.connections_max = _count(connections, "connections")
        settings.http.out_high = BUFFER_BYTES
        settings.http.out_low = settings.http.out_high // 2
        settings.http.header_timeout_ms = _ms(header_timeout, "header_timeout")
        settings.http.idle_timeout_ms = _ms(idle_timeout, "idle_timeout")
        settings.http.body_timeout_ms = _ms(body_timeout, "body_timeout")
        settings.http.write_timeout_ms = _ms(write_timeout, "write_timeout")
        settings.http.drain_idle_ms = _ms(drain_idle, "drain_idle")
        settings.http.h2 = http2
        settings.name = name_bytes
        settings.forwarded = forwarded
        settings.hops_max = _count(hops_max, "hops_max")
        settings.log_sample = log_sample
        settings.log_subject = log_subject
        nets = <fc_net *>PyMem_Calloc(len(trusted) + 1, sizeof(fc_net))
        if nets is NULL:
            raise MemoryError
        try:
            for i, network in enumerate(trusted):
                text = str(network).encode("ascii")
                if not fc_net_parse(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text), &nets[i]):
                    raise ValueError(f"invalid network {network!r}: it must look like 10.0.0.0/8 or 2001:db8::/32")
            settings.trusted = nets
            settings.trusted_len = len(trusted)
            self.handle = <fc_proxy *>calloc(1, sizeof(fc_proxy))
            seed = int.from_bytes(os.urandom(8), "little")
            if self.handle is NULL or fc_proxy_init(self.handle, reactor.loop, &settings, seed) < 0:
                raise MemoryError
        finally:
            PyMem_Free(nets)
        # Seed the hash function with a constant, so that every worker's consistent hashing sends a given request to the
        # same endpoint.
        self.handle.hash_key.k0 = 0x6761746577617920
        self.handle.hash_key.k1 = 0x616666696e697479
        self.reactor = reactor
        self.listeners = []
        spool = spool or SpoolLimits()
        self.spool_directory = os.fsencode(spool.directory)
        self.handle.spool.directory = self.spool_directory
        fc_bufpool_budget(reactor.loop.bufs).total = spool.total_memory_bytes
        self.handle.spool.disk_bytes_max = spool.total_disk_bytes
        self.retired = []

    def __dealloc__(self):
        if self.region is not None:
            self.region.unpin()
        if self.handle is NULL:
            return
        fc_proxy_stop(self.handle)
        fc_logfile_close(self.handle.log)
        self.handle.log = NULL
        # Free the C proxy only if it has no connections or streams. Otherwise leak it deliberately, because connections
        # that are still closing will access it in the next event loop iteration.
        if self.handle.server.stats.open == 0 and self.handle.server.stats.streams == 0:
            fc_proxy_close(self.handle)
            free(self.handle)
            self.retired.clear()

    # --- Configuration ---

    def upstream(self, str name, *, balance="round_robin", load_factor=0.0, keepalive=64, connections=0, pending=1024,
                 connect_timeout=5.0, idle_timeout=60.0, health=None,
                 Context tls=None, adaptive=None, http2=False, ping_interval=0.0, str sticky_cookie=""):
        """Create an upstream without endpoints. Timeouts are in seconds.

        Args:
            balance: Load-balancing policy, a key of BALANCE.
            connections: Maximum connections per endpoint (concurrent requests with `http2`). 0 means unlimited.
            pending: Maximum number of requests that wait for a connection.
            health: A `proxy.resilience.Health`. After `use_region`, processes share the health state.
            tls: A ClientContext for all connections, or None for plaintext.
            adaptive: Adaptive concurrency settings, or None to disable that limit.
            http2: Multiplex requests over a few HTTP/2 connections per endpoint.
            ping_interval: Time without input after which an HTTP/2 connection in use is checked. 0 means never.
            sticky_cookie: Name of a cookie that keeps each client on one endpoint, or empty for none.
        """
        cdef fc_adaptive_options adaptive_options
        cdef fc_upstream_settings settings = fc_upstream_settings_default()
        cdef fc_health_settings health_settings
        cdef Upstream upstream = Upstream.__new__(Upstream)
        cdef bytes encoded = name.encode()
        settings.balance = <fc_balance_policy><int>BALANCE[balance]
        settings.load_factor = load_factor
        settings.keepalive = _count(keepalive, "keepalive")
        settings.connections_max = _count(connections, "connections")
        settings.pending_max = _count(pending, "pending")
        settings.connect_timeout_ms = _ms(connect_timeout, "connect_timeout")
        settings.idle_timeout_ms = _ms(idle_timeout, "idle_timeout")
        settings.out_high = BUFFER_BYTES
        settings.out_low = settings.out_high // 2
        settings.securer = &tls.slot.securer if tls is not None else NULL
        settings.h2 = http2
        settings.ping_interval_ms = _ms(ping_interval, "ping_interval")
        settings.streams.head_bytes_max = self.handle.server.settings.parse.head_bytes_max
        upstream.sticky_cookie = sticky_cookie.encode()
        if sticky_cookie:
            settings.sticky_cookie = upstream.sticky_cookie
        upstream.tls = tls
        upstream.name = name
        upstream.balance = balance
        upstream.reactor = self.reactor
        seed = int.from_bytes(os.urandom(8), "little")
        upstream.handle = fc_upstream_new(self.reactor.loop, encoded, &settings, seed)
        if upstream.handle is NULL:
            raise MemoryError
        if adaptive is not None:
            adaptive_options = FC_ADAPTIVE_OPTIONS
            adaptive_options.maximum = _count(adaptive.maximum, "maximum")
            adaptive_options.initial = min(adaptive_options.initial, adaptive_options.maximum)
            adaptive_options.minimum = min(adaptive_options.minimum, adaptive_options.maximum)
            adaptive_options.tolerance = LATENCY_TOLERANCE
            adaptive_options.window_ns = <uint64_t>_ms(adaptive.window, "window") * 1000000
            adaptive_options.probe_ns = 0  # The limit never drops to its minimum to measure the unloaded latency.
            error = fc_upstream_adapt(upstream.handle, &adaptive_options)
            if error:
                raise ValueError(
                    f"upstream {name}: cannot enable the adaptive concurrency limit: {os.strerror(-error)}"
                )
        if health is not None:
            fill(&health_settings, health)
            upstream.region = self.region
            fc_upstream_track_health(upstream.handle, &health_settings, &self.health, os.getpid())
        return upstream

    def use_region(self, Region region):
        """Share the health state of subsequently created upstreams with the other processes that use `region`."""
        cdef uint64_t size = fc_health_size(HEALTH_CELLS)
        cdef char *base
        if self.region is not None:
            raise ValueError("use_region must be called only once per proxy")
        base = region.address(HEALTH_SECTION, size, align=64)
        self.region = region
        if fc_health_open(&self.health, base, size, HEALTH_CELLS) < 0:
            raise RegionError(
                f"cannot share upstream health between processes: shared memory section {HEALTH_SECTION!r} has an "
                "incompatible layout or is locked by another process"
            )

    def use_hooks(self, Hooks hooks):
        """Set the queue that passes requests and responses to Python hooks.

        Call this after `use_metrics` and before `set_routes`.
        """
        self.hooks = hooks
        self.handle.hooks = &hooks.owned.hooks
        if self.handle.metrics.row is not NULL:  # `use_metrics` has been called.
            hooks.owned.hooks.calls = &self.handle.metrics.row[self.handle.metrics.cell[<int>FC_CELL_HOOKS]]

    def use_quotas(self, QuotaQueue queue not None):
        """Set the queue in which requests wait while their rate limit quota is fetched from Redis.

        Call this before `set_routes`.
        """
        self.quotas = queue
        self.handle.quotas = &queue.owned.queue

    def use_meter(self, Meter meter not None):
        """Count the requests of identities that have a plan in `meter`, and enforce the plans' quotas."""
        self.meter = meter
        self.handle.meter = &meter.c

    def use_metrics(self, Metrics metrics, str prefix):
        """Record metrics with names that begin with `prefix`. Call this in the serving process, before `set_routes`."""
        cdef uint32_t i
        cdef Counter counter
        self.metrics = metrics
        self.prefix = prefix
        for i, (name, text) in enumerate(CELLS):
            counter = metrics.counter(f"{prefix}_{name}", text)
            self.handle.metrics.cell[i] = counter.cell
        self.route_metrics = _RouteMetrics(metrics, prefix)
        self.handle.metrics.unrouted = &self.route_metrics.unrouted.owned.cells
        self.handle.metrics.register_status = _register_status
        self.handle.metrics.register_route = _register_route
        self.handle.metrics.owner = <void *>self.route_metrics
        self.handle.metrics.row = metrics.row()

    cdef int register_route_metrics(self, _Table table, fc_route *out, str route, Upstream upstream) except -1:
        if len(table.series) < EAGER_ROUTES_MAX or route in self.route_metrics.routes:
            self.route_metrics.register(table, out)
        if upstream is not None:
            self.route_metrics.register_upstream(upstream)
        return 0

    def retry_metrics(self):
        """Give series to the routes and upstreams that found the registry full. Call this when it has space again."""
        if self.handle.table is not NULL:
            self.route_metrics.retry(<_Table>(<owned_table *>self.handle.table).owner)

    def use_auth(self, Authenticator authenticator):
        """Set the authenticator. Call this once, after `use_metrics` and before `set_routes`."""
        if self.authenticator is not None:
            raise RuntimeError("use_auth must be called only once per proxy")
        if self.metrics is not None:
            authenticator.register_metrics(self.metrics, self.prefix)
        self.authenticator = authenticator
        self.handle.auth = &authenticator.owned.auth

    @property
    def last_cache_key(self):
        """The unhashed cache key of the latest lookup: the route's 16-byte ID, followed by parts of the request."""
        return self.handle.last_cache_key.p[:self.handle.last_cache_key.len]

    def use_cache(self, SharedCache cache, *, bint record_keys=False):
        """Set the response cache. Call this once, before `set_routes`. `record_keys` enables `last_cache_key`."""
        if self.cache is not None:
            raise RuntimeError("use_cache must be called only once per proxy")
        self.cache = cache
        self.handle.cache = &cache.c
        # A buffer whose maximum size is 0 records nothing.
        self.handle.last_cache_key.max = UINT32_MAX if record_keys else 0
        # Use the cache's random hash key as the secret, because all workers have it in common.
        memcpy(&self.handle.cache_secret, &cache.c.options.key, sizeof(fc_hash_key))

    def purge_cache(self, str kind, str text, *, bint soft=False):
        """Invalidate cached responses on all routes and in all workers, including responses being fetched.

        Args:
            kind: "url", "prefix", "tag", or "all", which ignores the other arguments.
            text: For "url", an absolute URL. For "prefix", an absolute URL that ends with "/". For "tag",
                comma-separated values of the Cache-Tag response header.
            soft: Mark the responses stale instead of removing them.

        Raises:
            ValueError: `text` is malformed or too long.
        """
        cdef bytes data = text.encode()
        if self.cache is None or self.handle is NULL:
            raise RuntimeError("purge_cache requires an open proxy on which use_cache was called")
        if not fc_proxy_purge(self.handle, <fc_purge><int>PURGE_KINDS[kind], fc_slice(data, len(data)), soft):
            raise ValueError(
                f"cannot purge {kind} {text[:200]!r} from the cache: expected a URL such as https://example.com/path "
                "(at most 8192 bytes), a URL prefix that ends with /, or a non-blank tag"
            )

    def use_tracing(self, SpanQueue queue=None, *, double sample=0.0, bint trust=True):
        """Enable W3C Trace Context: continue the client's trace if there is one, and otherwise start a new trace.

        Args:
            queue: Receives the sampled spans.
            sample: Fraction of new traces to sample, from 0 to 1.
            trust: Accept the trace context of any client. If False, only that of trusted proxies is accepted.
        """
        if not 0 <= sample <= 1:
            raise ValueError(f"the trace sampling rate `sample` must be between 0 and 1, not {sample!r}")
        self.spans = queue
        self.handle.tracing.on = True
        self.handle.tracing.trust = trust
        # The engine takes the fraction times 2**64, which would overflow for a fraction of 1.
        self.handle.tracing.sample = UINT64_MAX if sample == 1 else <uint64_t>(sample * 18446744073709551616.0)
        self.handle.tracing.spans = &queue.q if queue is not None else NULL

    def set_routes(self, Router router, source, Limits limits=None, *, identity_headers=(), secret_parameters=(),
                   https_redirect=None, bytes ip_filter=b"", quotas=(), maybe_yield=None):
        """Activate a new route table.

        Requests in flight finish on the old table. Once they have finished, calling `sweep` frees the old table and any
        upstreams that are no longer used.

        Args:
            router: Maps each request to an index into the routes.
            source: The gateway's `RouteSource`, whose settings must have passed validation.
            limits: The limits that the routes refer to by name.
            identity_headers: Headers that identify the user to upstreams. They are removed from client requests on
                every route.
            secret_parameters: Query parameters whose values must not be logged.
            https_redirect: The status and the port with which to redirect HTTP requests to HTTPS.
            ip_filter: A result of `compile_ip_filter` that applies to all requests.
            quotas: For each plan, its units per day and per month. 0 means no limit.
            maybe_yield: Called after each route is built, so that the caller can yield to other work.

        Raises:
            KeyError: A route names an unknown limit.
            ValueError: A route is invalid, or requires a prior call of `use_auth`, `use_hooks` or `use_cache`.
            RuntimeError: A limit is distributed, and `use_quotas` has not been called.
        """
        cdef _Table table = _Table.__new__(_Table)
        if limits is not None and limits.has_shared and self.quotas is None:
            raise RuntimeError(
                "a rate limit is distributed, but distributed limits are not enabled on this proxy; call "
                "use_quotas() before set_routes()"
            )
        table.table.router = fc_router_ref(router.table)
        table.fill(source, self, limits, maybe_yield or (lambda: None))
        table.table.identity_headers = table.memory.slices(identity_headers)
        table.table.identity_headers_len = len(identity_headers)
        table.table.secret_parameters = table.memory.slices(secret_parameters)
        table.table.secret_parameters_len = len(secret_parameters)
        table.table.ip_filter = table.memory.bytes_of(ip_filter)
        cdef fc_plan *plans = <fc_plan *>table.memory.allocate((len(quotas) + 1) * sizeof(fc_plan))
        for number, (per_day, per_month) in enumerate(quotas):
            plans[number].quotas[<int>FC_METER_DAY] = per_day
            plans[number].quotas[<int>FC_METER_MONTH] = per_month
        table.table.plans = plans
        table.table.plans_len = len(quotas)
        table.retired = self.retired
        # A status of 0 disables the redirect.
        table.table.https_redirect_status, table.table.https_port = https_redirect or (0, 0)
        if fc_proxy_set_table(self.handle, table.table) < 0:
            raise MemoryError
        Py_INCREF(table)  # The C proxy owns this reference until the table is retired.
        table.table.refs = 1

    def sweep(self):
        """Free the old route tables that no request uses any more.

        Call this periodically, but never in a callback from the C proxy engine, which may still be using an upstream
        that would be freed.
        """
        self.retired.clear()

    def listen(self, sock, Context tls=None, *, str name=None, bint https=False, bint proxy_protocol=False):
        """Accept connections on `sock`, over TLS if `tls` is given. The caller owns the socket and must keep it
        open.

        Args:
            name: The name that routes match with `listeners`.
            https: Treat requests as HTTPS even without `tls`, because a load balancer has terminated TLS.
            proxy_protocol: Accept only trusted peers, and take the client's address from their PROXY header.
        """
        cdef _Listener listener = _Listener()
        listener.tls = tls
        listener.name = (name or "").encode()
        listener.settings.securer = &tls.slot.securer if tls is not None else NULL
        listener.settings.name.p = listener.name
        listener.settings.name.n = len(listener.name)
        listener.settings.https = https or tls is not None
        listener.settings.proxy_protocol = proxy_protocol
        self.listeners.append(listener)
        sock.setblocking(False)
        rc = fc_http_server_listen(&self.handle.server, sock.fileno(), &listener.settings)
        if rc < 0:
            raise OSError(-rc, os.strerror(-rc))

    def serve_acme_challenges(self, domains, str thumbprint):
        """Respond to ACME HTTP-01 challenges for `domains` before routing, as the account with this key thumbprint."""
        self.acme_domains = ",".join(domains).encode()
        self.acme_thumbprint = thumbprint.encode()
        self.handle.acme_domains = fc_slice(<const char *>self.acme_domains, len(self.acme_domains))
        self.handle.acme_thumbprint = fc_slice(<const char *>self.acme_thumbprint, len(self.acme_thumbprint))

    @property
    def proxy_protocol_error(self):
        """The peer and the reason of the latest rejection on a PROXY protocol listener."""
        return self.handle.server.proxy_protocol_error.decode()

    # --- Access log ---

    def open_log(self, path, buffer_bytes=1 << 20):
        """Write the access log to `path`; "-" is standard output. Raises OSError if it cannot be opened."""
        # Pass "-" so that the C logger uses the existing stdout descriptor. Opening /dev/stdout fails if stdout is a
        # socket.
        if path in ("-", "/dev/stdout"):
            # Without a stdout, descriptor 1 may be an unrelated file.
            path = os.devnull if sys.__stdout__ is None else "-"
        cdef bytes encoded = os.fsencode(path)
        cdef fc_logfile *log = fc_logfile_open(encoded, buffer_bytes)
        if log is NULL:
            raise OSError(errno, os.strerror(errno), path)
        if reserves_capacity():
            fc_logfile_reserve_capacity(log)
        fc_logfile_release(self.handle.log)
        self.handle.log = log

    def reopen_log(self):
        """Reopen the access log after rotation. On failure, raise OSError and keep using the old file."""
        if self.handle.log is not NULL:
            rc = fc_logfile_reopen(self.handle.log)
            if rc < 0:
                raise OSError(-rc, os.strerror(-rc))

    def close_log(self):
        """Flush and close the access log.

        Waits up to five seconds for buffered lines to be written, but gives up after one second without progress.
        """
        cdef fc_logfile *log = self.handle.log
        self.handle.log = NULL
        with nogil:
            fc_logfile_close(log)

    def take_recent(self, *, bint slow):
        """Remove and return the last 100 requests that failed, or else were slow, as JSON objects in no order."""
        cdef fc_recent *ring = &self.handle.recent[slow]
        count = min(ring.count, <uint64_t>FC_RECENT_LINES)
        ring.count = 0
        return [<bytes>ring.lines[i] for i in range(count) if ring.lines[i][0]]

    def log_stats(self):
        """Return access log statistics, or None if no log is open.

        They include the numbers of lines accepted and dropped, and the errno of the last write.
        """
        if self.handle.log is NULL:
            return None
        return fc_logfile_get_stats(self.handle.log)

    # --- Shutdown and statistics ---

    def drain(self):
        """Begin a graceful shutdown: stop accepting connections, add `Connection: close` to responses, and close idle
        connections after `drain_idle` seconds.
        """
        self.reactor.sync_clock()
        fc_http_server_drain(&self.handle.server)

    def stop(self):
        """Close every connection now."""
        self.reactor.sync_clock()
        fc_proxy_stop(self.handle)

    @property
    def connections(self):
        """The number of open client connections."""
        return self.handle.server.stats.open

    @property
    def active(self):
        """The number of requests in flight."""
        return self.handle.active

    @property
    def draining(self):
        return bool(self.handle.server.draining)

    def spool_stats(self):
        """Return the memory, disk space and files that clients hold, and the counts of failures and refusals."""
        cdef fc_spool_storage *storage = &self.handle.spool
        return {"memory_bytes": fc_bufpool_budget(self.reactor.loop.bufs).used, "disk_bytes": storage.disk.used,
                "files": storage.files.used, "failures": storage.failures, "last_errno": storage.last_errno,
                "over_share": self.handle.server.stats.over_share,
                "over_share_client": self.handle.server.over_share_client.decode()}

    def stats(self):
        """Return this worker's connection, request and HTTP/2 counters, and the errno of the last failed accept."""
        cdef fc_http_stats s = self.handle.server.stats
        return {"accepted": s.accepted, "requests": s.requests, "refused": s.refused, "open": s.open, "idle": s.idle,
                "http2_sessions": s.h2_sessions, "http2_failed": s.h2_failed, "streams": s.streams,
                "proxy_protocol_errors": s.proxy_protocol_errors,
                "accept_errors": s.accept_errors, "accept_errno": self.handle.server.accept_errno}
