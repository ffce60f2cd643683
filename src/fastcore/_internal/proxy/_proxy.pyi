"""The implementation of `fastcore._internal.proxy`. Import these names from that package."""

import socket
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final, final

from fastcore._internal.proxy.limits import Limits, QuotaQueue
from fastcore._internal.proxy.resilience import Health
from fastcore._internal.proxy.router import Router
from fastcore._internal.proxy.spans import SpanQueue
from fastcore._internal.tls import Context
from fastcore.metrics import Metrics
from fastcore.reactor import Reactor
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region

BALANCE: Final[dict[str, int]]
RETRY_ON: Final[dict[str, int]]
HEALTH_SECTION: Final[str]
HASH_ON: Final[dict[str, int]]
CELLS: Final[tuple[tuple[str, str], ...]]
REASONS: Final[tuple[str, ...]]
SOURCES: Final[dict[str, int]]
VALUE_PARTS: Final[dict[str, int]]
EDITS: Final[dict[str, int]]
PATH_PARTS: Final[dict[str, int]]
HOOK_BODIES: Final[dict[str, int]]
IMPORTANCE_PERCENT: Final[dict[str, int]]

@dataclass(frozen=True)
class Endpoint:
    """One server of an upstream.

    Attributes:
        address: (IP address, port), or the path of a Unix socket.
        label: Name in logs and metrics. Defaults to the address.
        host: Host header for routes with host="upstream", usually the DNS name that resolved to `address`.
    """

    address: tuple[str, int] | str
    weight: int = 1
    label: str = ""
    host: str = ""
    def name(self) -> str:
        """Return the endpoint's name for logs and metrics: its `label` if set, and otherwise its address."""
    def host_name(self) -> str:
        """Return the Host header value for this endpoint."""

@dataclass(frozen=True)
class Credential:
    """Specifies where a request carries a credential, and which auth provider (such as a JWT verifier) checks it.

    Attributes:
        id: A number that identifies the provider. `Authenticator.take` returns it with each credential to verify.
        fingerprint: A 16-byte hash of all settings that affect the auth result.
        source: "bearer", "bearer_key", "header", "query", "certificate", "basic", or "request" for forward auth.
        name: Name of the header or query parameter, or the realm for "basic".
        forward: Pass the credential on to the upstream.
        cookie: A cookie that may also carry the "bearer" token.
        query: A query parameter that may also carry the "bearer" token.
        service: The provider's `ForwardAuth` settings. Without them, the "request" credential is empty.
        upstream: The name of the upstream that reaches the service.
        headers: The service's response headers that form the credential.
        verify: Called on the reactor with the cache key and a credential that is not cached, and must not block. It
            returns a result from `pack_auth_result`, or None to queue the credential for `Authenticator.take`.
        is_costly: `verify` takes longer than a request, so an address that sends forged tokens waits before the call.
        authority: The provider's name, which separates its users from those of other providers in limits and caches.
        key_set: 16 bytes that identify the current signing keys. The engine reads them for each cache key, so changing
            them in place hides the results of the previous keys.
    """

    id: int
    fingerprint: bytes
    source: str
    name: str = ""
    forward: bool = True
    cookie: str = ""
    query: str = ""
    service: object = None
    upstream: str = ""
    headers: tuple[str, ...] = ()
    verify: object = None
    is_costly: bool = False
    authority: str = ""
    key_set: bytearray | None = None

@dataclass(frozen=True)
class RouteAuth:
    """The authentication requirements of a route.

    Attributes:
        credentials: Accepted credentials, in the order in which they are tried.
        required: Reject requests without a credential.
        grants: The bits that the credential's grants must have.
        scope_text: The space-separated scope names for the WWW-Authenticate challenge.
    """

    credentials: tuple[Credential, ...]
    required: bool = True
    grants: bytes = b""
    scope_text: str = ""

def pack_auth_result(
    reason: str,
    expires: float = 0,
    subject: bytes = b"",
    grants: bytes = b"",
    claims: bytes = b"",
    fields: bytes = b"",
    user_id: bytes = b"",
    plan: int = 0,
) -> bytes:
    """Serialize the result of verifying a credential, for caching and for `Authenticator.complete`.

    Args:
        reason: "ok", or the reason for rejecting the credential, such as "expired". See REASONS.
        expires: Expiry as Unix time in seconds.
        subject: The authenticated user.
        grants: A bit mask of the rules that the credential meets.
        claims: For each claim that templates and rate limits may use, its path, a tab, its value and a line feed.
        plan: The number of the consumer's plan, from 1.
        fields: Header lines for the upstream, each ending with CRLF.
        user_id: 16 bytes that identify the user in per-user cache keys. Without them, such a cache is bypassed.

    Raises:
        ValueError: The result is too large, or a header line is malformed.
    """

@final
class Authenticator:
    """Looks up credentials in the shared auth caches, and queues unknown ones for verification.

    For each credential from `take`, store the result in a cache under its key and then call `complete`.

    Args:
        verified: Cache of accepted credentials.
        refused: Cache of rejected credentials.
        wake: Called on the reactor, without arguments, when the queue becomes non-empty.
        pending: Maximum number of distinct credentials that await verification. A client over its share gets a 503.
    """

    reactor: Reactor
    verified: SharedCache
    refused: SharedCache
    def __init__(
        self,
        reactor: Reactor,
        verified: SharedCache,
        refused: SharedCache,
        wake: Callable[[], object],
        *,
        pending: int = 1024,
    ) -> None: ...
    def take(self) -> tuple[int, bytes, int] | None:
        """Return the next credential to verify as (provider ID, auth cache key, hash of the client's address), or None."""
    def credential(self, key: bytes) -> bytes | None:
        """Return the credential for a `key` from `take`, or None if no request waits for it any more."""
    def complete(self, key: bytes, result: bytes) -> bool:
        """Report the result of verifying a credential. The requests that sent it resume in the next loop iteration.

        `key` is the credential's cache key from `take`, and `result` is built with `pack_auth_result`.

        Returns:
            False if no verification of `key` is in progress.
        """
    @property
    def waiting(self) -> int:
        """The number of credentials that await verification."""

@dataclass(frozen=True)
class RouteHooks:
    """Selects a route's hooks: Python functions that inspect or change requests and responses in transit.

    Attributes:
        request: ID of the request hook, or None.
        response: ID of the response hook, or None.
        request_body: Maximum request body to buffer for the hook, in bytes. With 0, the hook sees no body.
        response_body: The same limit for response bodies.
        fail_open: Forward the request or response unchanged if the hook fails.
        request_types: The bodies to buffer: "all", or "json" for those whose Content-Type mentions JSON.
        response_types: Likewise, or "possible_json" for all but media and event streams. Of a larger body, the hook
            then gets the start.
    """

    request: int | None = None
    response: int | None = None
    request_body: int = 0
    response_body: int = 0
    fail_open: bool = False
    request_types: str = "all"
    response_types: str = "all"

@final
class HookCall:
    """A request or response that is waiting for its hook.

    Call exactly one of `proceed`, `change`, `respond` and `fail`. A call that is garbage-collected first counts as
    failed.
    """
    def proceed(self) -> None:
        """Let the proxy forward the request or response unchanged."""
    def change(self, head: bytes, body: bytes = b"") -> None:
        """Forward the request or response with new headers and, if its body was buffered, a new body.

        `head` holds the start line, the headers and the final empty line. The hook counts as failed if Content-Length
        or Transfer-Encoding does not match the body.
        """
    def respond(self, head: bytes, body: bytes = b"") -> None:
        """Respond to the client instead of forwarding the request.

        `head` holds the status line and headers, without the final empty line.
        """
    def fail(self) -> None:
        """Report that the hook failed. The request then fails too, unless the route sets `fail_open`."""
    @property
    def function(self) -> int:
        """The ID of the hook function to run: the route's `RouteHooks.request` or `RouteHooks.response`."""
    @property
    def cancelled(self) -> bool:
        """Whether the client's request has already ended, so that the hook's result would be discarded."""
    @property
    def response(self) -> bool:
        """Whether the message that waits for the hook is a response (True) or a request (False)."""
    @property
    def head(self) -> bytes:
        """The start line and headers of the HTTP request or response, as bytes."""
    @property
    def body(self) -> bytes | None:
        """The body of the request or response, or None if the proxy did not buffer it for the hook."""
    @property
    def body_start(self) -> bytes | None:
        """The start of a response body that is too large to buffer, or else None."""
    @property
    def client(self) -> str:
        """The client's IP address, taking trusted proxies into account."""
    @property
    def log_fields(self) -> dict[str, object]:
        """A dict with the request's `request_id` and `trace_id`, as in the access log. The trace ID may be None."""
    @property
    def subject(self) -> bytes:
        """The authenticated user, or empty bytes for an anonymous request."""

@final
class Hooks:
    """The queue of requests and responses that are waiting for hooks.

    Args:
        start: Called on the reactor with each HookCall. It must not block.
        max_pending: Maximum number of queued and running calls. Further requests get a 503.
    """

    reactor: Reactor
    def __init__(self, reactor: Reactor, start: Callable[[HookCall], object], *, max_pending: int = 1024) -> None: ...

@dataclass(frozen=True)
class SpoolLimits:
    """Limits, in bytes, on the storage in which a proxy buffers request and response bodies.

    Attributes:
        directory: Where temporary files are created. If empty, large requests with a declared length are streamed.
        total_memory_bytes: Memory for the buffers of all clients on the proxy's reactor.
        total_disk_bytes: Disk space for all bodies.
    """

    directory: str = ...
    total_memory_bytes: int = 536870912
    total_disk_bytes: int = 4294967296

@dataclass(frozen=True)
class Adaptive:
    """Settings of a per-process concurrency limit that adapts to upstream latency (cext/include/fc/base/adaptive.h).

    Attributes:
        window: Length of a measurement window in seconds.
    """

    maximum: int = 1000
    window: float = 0.5

@final
class Upstream:
    """A named, load-balanced set of endpoints, created by `Proxy.upstream`."""

    name: str
    balance: str
    tls: Context | None
    def set_endpoints(self, endpoints: Iterable[Endpoint]) -> None:
        """Replace the endpoints. Connections to endpoints that remain are kept.

        Raises:
            ValueError: An address is invalid or duplicated, or there are too many endpoints.
        """
    def endpoints(self) -> list[dict[str, Any]]:
        """Return one dict per endpoint with its address, weight and health, and this worker's connection counters."""
    def take_events(self) -> list[tuple[str, str, str, int, int]]:
        """Return this worker's failures, ejections and recoveries since the last call.

        Each is a tuple of the kind ("failed", "ejected" or "restored"), the endpoint (empty for none), the cause, a
        code (an HTTP status, -errno or 0), and the number of occurrences.
        """
    def health(self) -> dict[str, Any]:
        """Return the upstream's health state as a dict.

        The counters are per worker: `opened` (times that the circuit breaker opened), `stopped` (requests that it
        rejected) and `denied` (retries over the retry budget). If the upstream has a circuit breaker, `breaker` is its
        state. If it has active health checks, `checker_pid` is the PID of the worker that runs them.
        """
    def touch(self) -> None:
        """Keep this upstream's health state in shared memory from expiring. Call this at least every 5 seconds."""
    def acquire_check_lease(self) -> bool:
        """Acquire or renew the lease for running active health checks, and return whether this worker holds it."""
    def release_check_lease(self) -> None:
        """Give up this worker's exclusive right to run the upstream's health checks, so that another can take over."""
    def record_check(self, address: str, passed: bool) -> str | None:
        """Record a health check result for the endpoint labelled `address`.

        Returns:
            The resulting state, "healthy" or "unhealthy", or None if there is no such endpoint.
        """
    def grpc_calls(self) -> list[int]:
        """Return this worker's number of finished gRPC calls, indexed by status code."""
    def adaptive(self) -> dict[str, int] | None:
        """Return the state of this process's adaptive concurrency limit, or None if the upstream has none.

        The dict has the current `limit`, the requests `in_flight`, and the number of requests rejected so far (`shed`).
        """
    @property
    def waiting(self) -> int:
        """The number of requests that are waiting for a connection."""

@final
class Proxy:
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

    reactor: Reactor
    def __init__(
        self,
        reactor: Reactor,
        *,
        name: str = "fastcore",
        trusted: Iterable[object] = (),
        forwarded: bool = False,
        underscores_in_headers: bool = False,
        hops_max: int = 10,
        log_sample: float = 1.0,
        log_subject: bool = False,
        lenient: int = 0,
        header_bytes: int = 32768,
        body_bytes: int = 0,
        connections: int = 65536,
        header_timeout: float = 10.0,
        idle_timeout: float = 75.0,
        body_timeout: float = 30.0,
        write_timeout: float = 30.0,
        drain_idle: float = 1.0,
        http2: bool = False,
        spool: SpoolLimits | None = None,
    ) -> None: ...
    def upstream(
        self,
        name: str,
        *,
        balance: str = "round_robin",
        load_factor: float = 0.0,
        keepalive: int = 64,
        connections: int = 0,
        pending: int = 1024,
        connect_timeout: float = 5.0,
        idle_timeout: float = 60.0,
        health: Health | None = None,
        tls: Context | None = None,
        adaptive: Adaptive | None = None,
        http2: bool = False,
        ping_interval: float = 0.0,
        sticky_cookie: str = "",
    ) -> Upstream:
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
    hooks: Hooks | None
    def use_hooks(self, hooks: Hooks) -> None:
        """Set the queue that passes requests and responses to Python hooks.

        Call this after `use_metrics` and before `set_routes`.
        """
    def use_region(self, region: Region) -> None:
        """Share the health state of subsequently created upstreams with the other processes that use `region`."""
    def use_quotas(self, queue: QuotaQueue) -> None:
        """Set the queue in which requests wait while their rate limit quota is fetched from Redis.

        Call this before `set_routes`.
        """
    def use_metrics(self, metrics: Metrics, prefix: str) -> None:
        """Record metrics with names that begin with `prefix`. Call this in the serving process, before `set_routes`."""
    authenticator: Authenticator | None
    cache: SharedCache | None
    spans: SpanQueue | None
    @property
    def last_cache_key(self) -> bytes:
        """The unhashed cache key of the latest lookup: the route's 16-byte ID, followed by parts of the request."""
    def use_cache(self, cache: SharedCache, *, record_keys: bool = False) -> None:
        """Set the response cache. Call this once, before `set_routes`. `record_keys` enables `last_cache_key`."""
    def purge_cache(self, kind: str, text: str, *, soft: bool = False) -> None:
        """Invalidate cached responses on all routes and in all workers, including responses being fetched.

        Args:
            kind: "url", "prefix", "tag", or "all", which ignores the other arguments.
            text: For "url", an absolute URL. For "prefix", an absolute URL that ends with "/". For "tag",
                comma-separated values of the Cache-Tag response header.
            soft: Mark the responses stale instead of removing them.

        Raises:
            ValueError: `text` is malformed or too long.
        """
    def use_auth(self, authenticator: Authenticator) -> None:
        """Set the authenticator. Call this once, after `use_metrics` and before `set_routes`."""
    def use_tracing(self, queue: SpanQueue | None = None, *, sample: float = 0.0, trust: bool = True) -> None:
        """Enable W3C Trace Context: continue the client's trace if there is one, and otherwise start a new trace.

        Args:
            queue: Receives the sampled spans.
            sample: Fraction of new traces to sample, from 0 to 1.
            trust: Accept the trace context of any client. If False, only that of trusted proxies is accepted.
        """
    def set_routes(
        self,
        router: Router,
        source: Any,
        limits: Limits | None = None,
        *,
        identity_headers: Sequence[str] = (),
        secret_parameters: Sequence[str] = (),
        https_redirect: tuple[int, int] | None = None,
        ip_filter: bytes = b"",
        maybe_yield: Callable[[], object] | None = None,
    ) -> None:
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
            maybe_yield: Called after each route is built, so that the caller can yield to other work.

        Raises:
            KeyError: A route names an unknown limit.
            ValueError: A route is invalid, or requires a prior call of `use_auth`, `use_hooks` or `use_cache`.
            RuntimeError: A limit is distributed, and `use_quotas` has not been called.
        """
    def retry_metrics(self) -> None:
        """Give series to the routes and upstreams that found the registry full. Call this when it has space again."""
    def sweep(self) -> None:
        """Free the old route tables that no request uses any more.

        Call this periodically, but never in a callback from the C proxy engine, which may still be using an upstream
        that would be freed.
        """
    def listen(
        self,
        sock: socket.socket,
        tls: Context | None = None,
        *,
        name: str | None = None,
        https: bool = False,
        proxy_protocol: bool = False,
    ) -> None:
        """Accept connections on `sock`, over TLS if `tls` is given. The caller owns the socket and must keep it
        open.

        Args:
            name: The name that routes match with `listeners`.
            https: Treat requests as HTTPS even without `tls`, because a load balancer has terminated TLS.
            proxy_protocol: Accept only trusted peers, and take the client's address from their PROXY header.
        """
    def serve_acme_challenges(self, domains: Iterable[str], thumbprint: str) -> None:
        """Respond to ACME HTTP-01 challenges for `domains` before routing, as the account with this key thumbprint."""
    @property
    def proxy_protocol_error(self) -> str:
        """The peer and the reason of the latest rejection on a PROXY protocol listener."""
    def open_log(self, path: str, buffer_bytes: int = 1048576) -> None:
        """Write the access log to `path`; "-" is standard output. Raises OSError if it cannot be opened."""
    def reopen_log(self) -> None:
        """Reopen the access log after rotation. On failure, raise OSError and keep using the old file."""
    def close_log(self) -> None:
        """Flush and close the access log.

        Waits up to five seconds for buffered lines to be written, but gives up after one second without progress.
        """
    def spool_stats(self) -> dict[str, Any]:
        """Return the memory, disk space and files that clients hold, and the counts of failures and refusals."""
    def take_recent(self, *, slow: bool) -> list[bytes]:
        """Remove and return the last 100 requests that failed, or else were slow, as JSON objects in no order."""
    def log_stats(self) -> dict[str, int] | None:
        """Return access log statistics, or None if no log is open.

        They include the numbers of lines accepted and dropped, and the errno of the last write.
        """
    def drain(self) -> None:
        """Begin a graceful shutdown: stop accepting connections, add `Connection: close` to responses, and close idle
        connections after `drain_idle` seconds.
        """
    def stop(self) -> None:
        """Close every connection now."""
    @property
    def connections(self) -> int:
        """The number of open client connections."""
    @property
    def active(self) -> int:
        """The number of requests in flight."""
    @property
    def draining(self) -> bool: ...
    def stats(self) -> dict[str, int]:
        """Return this worker's connection, request and HTTP/2 counters, and the errno of the last failed accept."""

@final
class CachePeers:
    """Connects a proxy's response cache to other machines. The caller does all I/O.

    From now on, the proxy records its purges in an outbox, which all workers share and which holds the latest 65,536.
    Create at most one instance per proxy, after `Proxy.use_cache`. Durations are in seconds.
    """
    def __new__(cls, proxy: Proxy) -> CachePeers: ...
    @property
    def cache(self) -> SharedCache: ...
    @property
    def outbox_end(self) -> int:
        """The number of purges that all workers have recorded."""
    def read_outbox(self, start: int, end: int) -> list[bytes] | None:
        """Return the purges from number `start` up to `end` or the first incomplete one, or None if one is lost.

        Each is b"h" (hard), b"s" (soft) or b"*" (everything), followed by a tag for `SharedCache.invalidate_tag`.
        """
    def stamp(self) -> tuple[int, int]:
        """Return the cache's purge counters. All later purges apply to an entry that `load` stores with them."""
    def share_entries(
        self, on_miss: Callable[[int, bytes], bool], on_store: Callable[..., object], wait: float, body_max: int
    ) -> None:
        """Report misses and new entries. The callbacks run on the reactor and must not block.

        Args:
            on_miss: Called with a ticket and a cache key. If it returns True, the request waits for `resume`, at most
                `wait`, and then repeats its lookup.
            on_store: Called for bodies of up to `body_max` bytes. It receives the arguments of `load`, except that
                the second is the pair that `set_position` last received before the upstream request. An entry
                without tags withdraws its key.
        """
    def set_hash_key(self, key: bytes) -> None:
        """Compute cache keys with this 16-byte secret, which must be the same on all machines."""
    def set_position(self, epoch: bytes, sequence: int) -> None:
        """Set the position up to which the shared purge log has been applied. `epoch` has 16 bytes."""
    def resume(self, ticket: int) -> None:
        """Resume the requests with tickets up to `ticket`."""
    def load(
        self,
        key: bytes,
        stamp: tuple[int, int],
        tags: tuple[bytes, ...],
        age: float,
        ttl: float,
        keep: float,
        kind: int,
        meta: bytes,
        body: bytes,
    ) -> bool:
        """Store another machine's entry, and return whether `key` now has a fresh one.

        Raises:
            ValueError: The entry is malformed.
        """
