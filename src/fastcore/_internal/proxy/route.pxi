# The settings of a route, which table.pxi compiles for the C proxy.

@dataclass(frozen=True)
class Literal:
    """Literal text in a rewritten path."""

    text: str


@dataclass(frozen=True)
class Parameter:
    """Part of a rewritten path that is taken from a parameter of the route's template or a group of its regex."""

    name: str


@dataclass(frozen=True)
class Tail:
    """Inserts the original request path into a rewritten path, after removing `prefix` from its start.

    Only whole segments are removed: the prefix "/api" turns "/api/users" into "/users", but leaves "/apis" unchanged.
    """

    prefix: str


SPLIT_ON = {
    "random": FC_SPLIT_RANDOM,
    "client_ip": FC_SPLIT_CLIENT_IP,
    "user": FC_SPLIT_USER,
    "header": FC_SPLIT_HEADER,
    "cookie": FC_SPLIT_COOKIE,
    "query": FC_SPLIT_QUERY,
}


@dataclass(frozen=True)
class Split:
    """Weighted traffic splitting for a route.

    Attributes:
        shares: (weight, route) pairs. Give each route an upstream and the name of the route being split.
        on: The sticky key: ("random",), ("client_ip",), ("user",), ("header", name), ("cookie", name) or ("query",
            name). Requests with the same key take the same branch while the weights are unchanged. Requests without a
            key are assigned randomly.
    """

    shares: tuple[tuple[int, "Route"], ...]
    on: tuple[str, ...] = ("random",)


@dataclass(frozen=True)
class Compression:
    """Compression and decompression settings of a route.

    Attributes:
        types: Media types to compress if the client accepts it, such as "text/html", or "text/" for all text.
        min_bytes: Responses that are known to be shorter are not compressed.
        gzip: gzip level; 0 disables gzip.
        br: Brotli quality; -1 disables Brotli.
        decompress_requests: Decompress request bodies before forwarding them.
    """

    types: tuple[str, ...]
    min_bytes: int = 1024
    gzip: int = 5
    br: int = 4
    decompress_requests: bool = False


@dataclass(frozen=True)
class GrpcPolicy:
    """Settings for the gRPC calls on a route. The timeouts replace the route's, and 0 disables one.

    Attributes:
        failures: gRPC status codes that count for circuit breakers and outlier ejection.
        unlimited_body: Exempt calls that use these timeouts from the route's `body_bytes_max`.
    """

    failures: tuple[int, ...]
    first_byte_timeout: float = 0.0
    between_bytes_timeout: float = 0.0
    unlimited_body: bool = False


@dataclass(frozen=True)
class LocationRewrite:
    """Rewriting of the upstream's Location and Refresh headers. Prefixes match whole path segments.

    Attributes:
        rules: (prefix, replacement) pairs of URLs or paths. The first match applies.
        prefixes: The (prefix, replacement) pair for the path of any other URL that names the upstream.
        upstream_tls: Whether the upstream's own URLs start with https.
    """

    rules: tuple[tuple[str, str], ...] = ()
    prefixes: tuple[str, str] = ("", "")
    upstream_tls: bool = False


@dataclass(frozen=True)
class Mirror:
    """Settings for sending copies of a route's requests to a second upstream, whose responses are discarded.

    Attributes:
        route: The Route that forwards the copies. Give it an upstream and the name of the route being mirrored.
        percent: Percentage of requests to mirror.
        max_concurrent: Maximum mirrored requests in flight per process. Further requests are not mirrored.
    """

    route: "Route"
    percent: float = 100.0
    max_concurrent: int = 100


@dataclass(frozen=True)
class Route:
    """Settings for the requests that match one route.

    Exactly one of `upstream`, `fixed` and `split` must be set, unless the route only serves `files`. Timeouts are in
    seconds; 0 disables them.

    Attributes:
        path: Parts of the rewritten path. None forwards the original path without dot segments.
        host: The Host header to send: "preserve", "upstream" or a literal value.
        hash_on: Key for consistent hashing: ("client_ip",), ("path",), ("header", name), ("cookie", name) or ("query",
            name).
        share: Percentage of the upstream's adaptive concurrency limit that this route may use. Routes with a lower
            value are shed first.
        attempts: Maximum number of endpoints to try for one request.
        retry: The failures that cause another attempt.
        grpc: Settings for gRPC calls. None if the upstream does not serve gRPC.
        allows_http: Exempts the route from the redirect to HTTPS.
        ignore_client_abort: Keep waiting for the upstream after the client has left.
        buffer_requests: Receive the whole request body before contacting the upstream.
        buffer_responses: Store the part of a response that the client has not read, instead of pausing the upstream.
        limits: Names of the rate and concurrency limits that apply.
        limit_key: Identifies the route in limits that are keyed by route. The default is `name`.
        auth: Authentication requirements. None allows all clients.
        ip_filter: A result of `fastcore._internal.proxy.ip_filter.compile_ip_filter`. The default allows all addresses.
        request_edits: Transforms of the request headers.
        query_edits: Transforms of the query parameters.
        reply_edits: Transforms of the response headers.
        fixed: A response to send without contacting an upstream.
        files: Static files. With `upstream` or `split`, requests for anything else are forwarded.
        split: Distributes the requests over several upstreams.
    """

    name: str
    upstream: "Upstream | None"
    path: tuple[Literal | Parameter | Tail, ...] | None = None
    host: str = "preserve"
    hash_on: tuple[str, ...] = ("client_ip",)
    first_byte_timeout: float = 60.0
    between_bytes_timeout: float = 60.0
    total_timeout: float = 0.0
    tunnel_idle_timeout: float = 3600.0
    body_bytes_max: int = 0
    share: int = 100
    attempts: int = 1
    retry: Retry = Retry()
    grpc: GrpcPolicy | None = None
    ignore_client_abort: bool = False
    log: bool = True
    allows_http: bool = False
    buffer_requests: bool = False
    buffer_responses: bool = False
    limits: tuple[str, ...] = ()
    limit_key: str = ""
    auth: RouteAuth | None = None
    ip_filter: bytes = b""
    request_edits: tuple[Edit, ...] = ()
    query_edits: tuple[Edit, ...] = ()
    reply_edits: tuple[Edit, ...] = ()
    cors: Cors | None = None
    fixed: FixedResponse | None = None
    files: "StaticFiles | None" = None
    split: Split | None = None
    mirror: Mirror | None = None
    location: LocationRewrite | None = None
    cache: "CachePolicy | None" = None
    coding: Compression | None = None
    hooks: "RouteHooks | None" = None
