"""The schema of the gateway's settings. docs/gateway/configuration.md is generated from the attribute docstrings.

Models are frozen. After loading, durations are in milliseconds and sizes are in bytes. Checks that involve several keys
are in `validation`.
"""

import re
from collections.abc import Callable
from typing import Annotated, Any, ClassVar, Literal

from pydantic import AfterValidator, BeforeValidator, Field, GetJsonSchemaHandler, SecretStr

from fastcore_client._shared.units import Address, is_host_name
from fastcore_services.common.config import masking
from fastcore_services.common.config.base import AutoAsZero, FieldToken, Listed, Name, Section, field_token, short_for
from fastcore_services.common.config.networks import NetworkText
from fastcore_services.common.config.postgres import PostgresUrl
from fastcore_services.common.config.service_settings import ProcessSettings
from fastcore_services.common.config.tls import ClientTlsOrTrue
from fastcore_services.common.config.units import Duration, Size, SocketAddress, Timeout, Whole
from fastcore_services.gateway.config.auth import Auth, RouteAuthOrName
from fastcore_services.gateway.config.buffering import (
    Buffering,
    RouteBuffering,
    RouteBufferingOrSwitch,
)
from fastcore_services.gateway.config.cache import Cache, RouteCacheOrTrue
from fastcore_services.gateway.config.compression import CompressOrSwitch
from fastcore_services.gateway.config.cookies import ResponseCookies
from fastcore_services.gateway.config.error_pages import ErrorPages
from fastcore_services.gateway.config.grpc import GrpcOrSwitch
from fastcore_services.gateway.config.health import (
    AdaptiveOrTrue,
    Breaker,
    HealthCheck,
    Outlier,
    Retries,
    Status,
)
from fastcore_services.gateway.config.hooks import Hooks, HookSettings
from fastcore_services.gateway.config.ip_filter import IpFilter
from fastcore_services.gateway.config.json_transforms import JsonTransforms
from fastcore_services.gateway.config.limits import DEFAULT_KEYS, Names, RateLimit, TableKeys
from fastcore_services.gateway.config.listeners import HttpsRedirectOrSwitch, Listener, Listeners
from fastcore_services.gateway.config.location import LocationRules
from fastcore_services.gateway.config.patterns import (
    refuse_inserted_braces,
    regex_parameters,
    rewrite_parameters,
    template_parameters,
)
from fastcore_services.gateway.config.plans import Cost, Plan
from fastcore_services.gateway.config.redis import Redis
from fastcore_services.gateway.config.static import StaticOrPath
from fastcore_services.gateway.config.target_address import TargetAddress
from fastcore_services.gateway.config.tls import GatewayTls
from fastcore_services.gateway.config.tracing import Tracing
from fastcore_services.gateway.config.transforms import (
    Cors,
    Part,
    RedirectOrText,
    RespondOrText,
    SecurityOrSwitch,
    Transforms,
)

_AUTHORITY = re.compile(r"([A-Za-z0-9._-]+|\[[0-9a-fA-F:]+\])(:[0-9]{1,5})?")


def _method(value: str) -> str:
    field_token(value)
    if value != value.upper():
        raise ValueError(f"methods are case-sensitive: did you mean {value.upper()}?")
    return value


def _host_pattern(value: str) -> str:
    name = value.removeprefix("*.")
    if name.count(":") == 1 or value.startswith("["):
        raise ValueError(f"host {value!r} must not include a port")
    if not is_host_name(name):
        raise ValueError(f"invalid host {value!r}: must have the form example.com or *.example.com")
    return value.lower().removesuffix(".")


def _absolute_path(value: str) -> str:
    if not value.startswith("/"):
        raise ValueError(f"path {value!r} must start with /")
    if re.search(r"[\x00-\x20\x7f?#]", value):
        raise ValueError(f"path {value!r} must not contain spaces, control characters, '?' or '#'")
    return value


def _hash_source(value: str) -> str:
    """Validate the name of the request value that is hashed to choose a target or a share."""
    kind, _, name = value.partition(":")
    if kind in ("header", "query", "cookie"):
        if not name:
            raise ValueError(f"hash key {value!r} must include the {kind} name after a colon, as in {kind}:user")
        if kind == "header":
            field_token(name)
    elif value not in ("client_ip", "path"):
        raise ValueError(f"hash key {value!r} must be client_ip, path, header:NAME, query:NAME or cookie:NAME")
    return value


def _rewritten_host(value: str) -> str:
    if not _AUTHORITY.fullmatch(value):
        raise ValueError(
            f"invalid host {value!r}: must be `preserve` (keep the client's Host header), `upstream` (use the "
            "upstream's address), or the host name to send"
        )
    return value


def _checked_by(parameters: Callable[[str], frozenset[str]]) -> AfterValidator:
    def check(value: str) -> str:
        parameters(value)
        return value

    return AfterValidator(check)


def _split_source(value: str) -> str:
    return value if value in ("random", "user") else _hash_source(value)


SplitSource = Annotated[str, AfterValidator(_split_source)]
Method = Annotated[str, AfterValidator(_method)]
HostPattern = Annotated[str, AfterValidator(_host_pattern)]
AbsolutePath = Annotated[str, AfterValidator(_absolute_path)]
HashSource = Annotated[str, AfterValidator(_hash_source)]
RewrittenHost = Annotated[str, AfterValidator(_rewritten_host)]
Template = Annotated[AbsolutePath, BeforeValidator(refuse_inserted_braces), _checked_by(template_parameters)]
Regex = Annotated[str, Field(min_length=1, max_length=4096), _checked_by(regex_parameters)]
RewrittenPath = Annotated[AbsolutePath, BeforeValidator(refuse_inserted_braces), _checked_by(rewrite_parameters)]


class AccessLog(Section):
    path: str = "off"
    """`off`, `-` for standard output, or the path of a file that is appended to and reopened on USR1."""
    sample: Annotated[float, Field(ge=0, le=1)] = 1.0
    """Fraction of requests to log, from 0 to 1. Responses with a 5xx status are always logged."""
    subject: bool = False
    """Log the authenticated subject of each request. This is personal data."""


class Timeouts(Section):
    header: Timeout = 10_000
    """Maximum time from the first byte of a request to the end of its headers. Protects against Slowloris attacks."""
    idle: Timeout = 75_000
    """Time after which an idle client connection is closed."""
    body: Timeout = 30_000
    """Maximum time between two reads of a request body."""
    write: Timeout = 30_000
    """Maximum time for which a client may stop reading a response."""
    connect: Timeout = 5_000
    """Timeout for connecting to a target."""
    upstream_idle: Timeout | None = None
    """Time after which an idle pooled connection is closed. Keep it below the target's own idle timeout, which is 2s in
    gunicorn. The default is 1s, or 60s with `http2`, where a target announces that it closes a connection.
    """
    drain: Timeout = 30_000
    """Time that in-flight requests have to finish after TERM. After a reload, they have an hour."""


class Limits(Section):
    header_bytes: Annotated[Size, Field(ge=1024, le=1 << 20)] = 32 * 1024
    """Maximum size of the request line and headers, from 1KB to 1MB. Larger requests receive 431, and a URL that
    exceeds a quarter of it receives 414. Upstream responses with larger headers are replaced with 502.
    """
    connections: Annotated[int, Field(ge=1, le=10_000_000), Whole] = 65_536
    """Maximum client connections per worker. At the limit, the worker stops accepting until one closes. The limit on
    open files can lower it; clients beyond that limit receive 503. One address may have three quarters of the
    connections, unless it is private or in `trusted_proxies`.
    """


class Target(Section):
    address: TargetAddress
    """The server's address: `host:port`, `[ipv6]:port` or `unix:/path`. If a host name resolves to several IP
    addresses, each becomes a separate target with the same `weight`. `srv:NAME` or `srv://DNS_SERVER:PORT/NAME`
    [discovers the servers](discovery.md) through SRV records.
    """
    weight: Annotated[int, Field(ge=0, le=1000), Whole] = 1
    """Load-balancing weight relative to the other targets. A target with weight 0 receives no traffic. It multiplies
    the weights in SRV records.
    """


class Upstream(Section):
    targets: Annotated[
        tuple[Annotated[Target, short_for("address")], ...], Listed, Field(min_length=1, max_length=1024)
    ]
    """The backend servers, as addresses or as mappings with `address` and `weight`."""
    balance: Literal["round_robin", "least_connections", "p2c_ewma", "consistent_hash"] = "round_robin"
    """Load-balancing algorithm. `p2c_ewma` compares two random targets by their recent latency."""
    hash_on: HashSource | None = None
    """Hash key for `consistent_hash`: `client_ip`, `path`, `header:NAME`, `query:NAME` or `cookie:NAME`."""
    sticky_cookie: FieldToken | None = None
    """Name of a cookie that the gateway sets to keep each client on one target, for as long as that is in service. Use
    a different name for each upstream of a host.
    """
    keepalive: Annotated[int, Field(ge=0, le=65_536), Whole] = 64
    """Idle connections per target and worker that stay open for `timeouts.upstream_idle`. Further ones stay only while
    traffic reuses them within 20ms. 0 closes each connection after its response.
    """
    max_connections: Annotated[int, Field(ge=0), Whole] = 0
    """Maximum connections per target and worker. 0 means no limit."""
    max_pending: Annotated[int, Field(ge=0), Whole] = 1024
    """Maximum requests per target that wait for a connection at `max_connections`. Further requests receive 503."""
    resolve_interval: Timeout = 5_000
    """Longest time for which the addresses of a host name or an SRV name are used. The name is resolved sooner if its
    TTL is shorter, down to 1s, and after failures. If it no longer exists, its addresses are removed. They are kept
    only while the DNS server gives no answer.
    """
    connect_timeout: Timeout | None = None
    """Overrides `timeouts.connect`; with `tls` it covers the handshake."""
    tls: ClientTlsOrTrue | None = None
    """Connect to the targets over TLS and verify their certificates: `true` or a mapping. The default is cleartext."""
    http2: bool = False
    """Use HTTP/2 to the targets, as gRPC requires: through ALPN over TLS, or with prior knowledge over cleartext.
    Requests are multiplexed over a few connections per target, and `max_connections` limits concurrent requests
    instead.
    """
    grpc: GrpcOrSwitch = False
    """Declares that the targets serve gRPC: `true` or a mapping. It requires `http2`. Calls are then streamed, and may
    be quiet indefinitely. Otherwise they are buffered and time out like other requests.
    """
    retries: Retries = Retries()
    """Retry policy for failed requests."""
    health_check: HealthCheck | None = None
    """Active health checks of the targets. Disabled by default."""
    outlier: Outlier = Outlier()
    """Ejection of failing targets. An ejected target receives requests only as trials, or if no other is left."""
    adaptive: AdaptiveOrTrue | None = None
    """Adaptive concurrency limit: `true` or a mapping. Each worker derives its limit from the upstream's latency and
    sheds excess requests with 503, lowest `importance` first.
    """
    breaker: Breaker | None = None
    """Circuit breaker of the upstream. While it is open, requests immediately receive 503."""
    failure_statuses: Annotated[tuple[Status, ...], Listed] = ("5xx",)
    """Statuses that count as failures for `outlier.failures` and `breaker`, besides failed connects, resets and
    timeouts. `5xx` excludes 501 and 505, which any client can provoke."""
    slow_start: Duration = 0
    """Time over which a recovered target ramps up to its full share of traffic. 0 disables slow start."""


class Condition(Section):
    equals: Annotated[str, masking.Secret] | None = None
    """The exact value that the header or query parameter must have. A plain string is short for `{equals: STRING}`."""
    regex: Annotated[Regex, masking.Secret] | None = None
    """Linear-time regular expression the whole value must match."""
    present: bool | None = None
    """If true, the header or query parameter must be present, with any value. If false, it must be absent."""


class Rewrite(Section):
    path: RewrittenPath | None = None
    """New path; `{name}` inserts a parameter of the template or a named group of the regex. The query is kept."""
    strip_prefix: AbsolutePath | None = None
    """Prefix to remove from the path. It matches whole segments only."""
    add_prefix: AbsolutePath | None = None
    """Prefix to add to the path, after `strip_prefix` has been applied."""
    host: RewrittenHost = "preserve"
    """The Host header to send upstream: `preserve` for the client's, `upstream` for the target's, or a literal host."""
    location: LocationRules = ()
    """Rewriting of `Location` and `Refresh` in responses, like nginx's `proxy_redirect`: `false`, or rules that are
    tried in order. By default, URLs that name a target or the rewritten host get the public scheme, host and
    path prefix.
    """

    def path_parts(self) -> list[Part]:
        """Return the parts of the upstream path, or none if it is unchanged. A "tail" is the path without a prefix."""
        if self.path is not None:
            # The pieces alternate between literal text and the name of a `{parameter}`.
            pieces = re.split(r"\{([^{}]*?)\*?\}", self.path)
            parts = []
            for position, text in enumerate(pieces):
                if text:
                    parts.append(Part("param" if position % 2 else "literal", text))
            return parts
        if self.strip_prefix is None and self.add_prefix is None:
            return []
        tail = Part("tail", self.strip_prefix or "")
        return [Part("literal", self.add_prefix), tail] if self.add_prefix else [tail]


class RouteTimeouts(Section):
    first_byte: Duration = 60_000
    """Maximum time from sending the last request byte to receiving the first response byte. 0 means no limit. It
    applies to gRPC calls only if a route or a group sets it.
    """
    between_bytes: Duration = 60_000
    """Maximum time between two reads of an upstream response. 0 means no limit. It applies to gRPC calls and
    [streams](buffering.md#long-streams) only if a route or a group sets it.
    """
    total: Duration = 0
    """Maximum time from the end of the request headers to the last response byte. 0 means no limit."""


class RouteLimits(Section):
    body_bytes: Size = 100 << 20
    """Maximum request body size, or 0 for no limit. Larger requests receive 413. It applies to gRPC calls only if it is
    set.
    """


class Share(Section):
    upstream: str
    """Name of the upstream that receives this share of the traffic."""
    weight: Annotated[int, Field(ge=0, le=1_000_000), Whole] = 1
    """Weight relative to the other shares. A share with weight 0 receives no traffic."""


class Split(Section):
    shares: Annotated[tuple[Annotated[Share, short_for("upstream")], ...], Listed, Field(min_length=1, max_length=64)]
    """Upstreams with weights, as in `[{upstream: old, weight: 95}, {upstream: new, weight: 5}]`."""
    by: SplitSource = "random"
    """Sticky key that pins a client to one upstream: `client_ip`, `user`, `header:NAME`, `cookie:NAME` or `query:NAME`.
    With `random`, or if the key is missing, each request is assigned randomly. Changing the weights moves as few
    clients as possible.
    """


class Mirror(Section):
    upstream: str
    """Name of the upstream that receives the mirrored requests. `mirror: NAME` is short for `mirror: {upstream:
    NAME}`.
    """
    percent: Annotated[float, Field(ge=0, le=100)] = 100
    """Percentage of the forwarded requests to mirror."""


class Route(Section):
    routes: tuple[Route, ...] = ()
    """Makes this entry a [group](groups.md) of these routes. They inherit its conditions and policies. Its access
    checks apply to its whole `path` or `host`."""
    include: str | None = None
    """Makes this entry a [group](groups.md) of the routes in these files, such as `routes.d/*.yaml`."""
    name: Name | None = None
    """Unique name for logs, metrics and /routes. The default is the route's index, such as `#3`."""
    host: Annotated[tuple[HostPattern, ...], Listed] = ()
    """One or more hosts to match: a name, or `*.example.com` for its subdomains. By default, any host matches."""
    path: AbsolutePath | None = None
    """Path prefix by whole segments: `/api` matches `/api` and `/api/x`, not `/apis`."""
    exact: AbsolutePath | None = None
    """Exact path to match."""
    template: Template | None = None
    """Path with parameters: `/users/{id}` (one segment), `/files/{rest*}` (everything that follows)."""
    regex: Regex | None = None
    """Linear-time regular expression (RE2 syntax) that must match the whole decoded path; named groups become
    parameters."""
    methods: Annotated[tuple[Method, ...], Listed] = ()
    """Methods to match. An empty list matches all methods, and GET also matches HEAD."""
    scheme: Literal["http", "https"] | None = None
    """Scheme to match. `X-Forwarded-Proto` counts only from `trusted_proxies`. By default, both schemes match."""
    listeners: Annotated[tuple[Name, ...], Listed] = ()
    """Names of the listeners whose requests match. An empty list matches all listeners."""
    headers: dict[FieldToken, Annotated[Condition, short_for("equals")]] = {}
    """Header fields that must match, by name."""
    query: dict[str, Annotated[Condition, short_for("equals")]] = {}
    """Query parameters that must match, by name."""
    priority: Annotated[int, Field(ge=-1_000_000, le=1_000_000), Whole] = 0
    """Routes with a higher priority are tried first. Ties are broken in this order: exact, template, regex, longest
    prefix, position in the file.
    """
    internal: bool = False
    """Only `X-Accel-Redirect`, an error page or a `fallback` can reach this route. Clients receive 404."""
    upstream: str | None = None
    """Name of the upstream to forward to. A route must have one of upstream, split, redirect, respond and static."""
    split: (
        Annotated[Split, BeforeValidator(lambda value: {"shares": value} if isinstance(value, list) else value)] | None
    ) = None
    """Split the traffic between several weighted upstreams: a list of shares, or a mapping."""
    mirror: Annotated[Mirror, short_for("upstream")] | None = None
    """Mirror requests to a second upstream, and discard its responses."""
    request_json: JsonTransforms | None = None
    """Transforms for JSON request bodies."""
    response_json: JsonTransforms | None = None
    """Transforms for JSON response bodies."""
    hooks: Hooks | None = None
    """Python functions that inspect or modify this route's requests and responses."""
    redirect: RedirectOrText | None = None
    """Respond with a redirect: a URL or a mapping."""
    respond: RespondOrText | None = None
    """Send a static response: the body text or a mapping."""
    static: StaticOrPath | None = None
    """Serve files: the path of a directory (of a file on an `exact` route), or a mapping. If the route also has
    `upstream` or `split`, requests for anything but an existing file are forwarded.
    """
    error_pages: ErrorPages = {}
    """The paths whose responses replace the gateway's own errors, by status or class, as in `{5xx: /50x.html}`. The
    error keeps its status.
    """
    intercept_errors: bool = False
    """Apply `error_pages` to the upstream's responses too, like nginx's `proxy_intercept_errors`."""
    request_headers: Transforms | None = None
    """Transforms for request headers. Values are templates with placeholders such as `{user}`, `{client.ip}`,
    `{param.NAME}` and `{header.NAME}`.
    """
    request_query: Transforms | None = None
    """Transforms for query parameters."""
    response_headers: Transforms | None = None
    """Transforms for response headers. They also apply to responses that the gateway generates."""
    response_cookies: ResponseCookies = {}
    """Attributes to set in the upstream's cookies, by cookie name or prefix, as in `{"*": {Secure: true}, sessionid:
    {SameSite: Strict, Domain: false}}`. `false` removes an attribute.
    """
    security_headers: SecurityOrSwitch | None = None
    """Add HSTS, `X-Content-Type-Options`, `X-Frame-Options` and `Referrer-Policy`: `true` or a mapping."""
    compress: CompressOrSwitch | None = None
    """Compression of responses: `true` or a mapping."""
    cache: RouteCacheOrTrue | None = None
    """Cache responses according to RFC 9111: `true` or a mapping. Disabled by default."""
    cors: Cors | None = None
    """CORS policy. The gateway handles preflight requests before authentication, and removes the upstream's CORS
    headers.
    """
    rewrite: Rewrite = Rewrite()
    """Rewrites the path and host before the request is forwarded."""
    timeouts: RouteTimeouts = RouteTimeouts()
    """Timeouts for the upstream's response."""
    buffering: RouteBufferingOrSwitch = RouteBuffering()
    """Buffering of bodies, which protects upstreams from slow clients. `false` streams requests and responses."""
    limits: RouteLimits = RouteLimits()
    """Limits on the size of requests."""
    rate_limits: Names = ()
    """Names of the rate limits that every request must pass."""
    cost: Cost = 1
    """The units of [usage](usage.md) that a request costs a consumer: a number, or `header:NAME` for the number in that
    response header. A response without that header costs 1.
    """
    ip_filter: IpFilter | None = None
    """Client addresses that may use this route. Clients must also pass the top-level `ip_filter`."""
    auth: RouteAuthOrName | None = None
    """Required authentication: a provider name, a list of names, or a mapping. `false` makes the route public."""
    importance: Literal["high", "normal", "low"] = "normal"
    """Load-shedding priority for upstreams with `adaptive`. High may use 100% of the concurrency limit, normal 85% and
    low 60%.
    """
    access_log: bool = True
    """Whether requests on this route are written to the access log."""
    retries: bool = True
    """Whether failed requests on this route may be retried according to the upstream's `retries` policy."""
    retry_any_method: bool = False
    """Also retry non-idempotent methods such as POST and PATCH. Enable it only if repeating a request is safe."""
    ignore_client_abort: bool = False
    """Let a complete request continue when its client disconnects or half-closes, like nginx's
    `proxy_ignore_client_abort`. By default, the upstream request is cancelled.
    """

    @property
    def only_checks(self) -> bool:
        """Whether the route has no action. Only the remainder of a group can be such a route; see `remainders`."""
        return not (self.upstream or self.split or self.redirect or self.respond or self.static)

    @classmethod
    def __get_pydantic_json_schema__(cls, core_schema: Any, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        # The loader removes a policy that `false` switches off, so only the schema for editors has to allow that.
        schema = super().__get_pydantic_json_schema__(core_schema, handler)
        for info in handler.resolve_ref_schema(schema)["properties"].values() if handler.mode == "validation" else ():
            info.get("anyOf", []).append({"const": False})
        return schema


class Gateway(ProcessSettings):
    """All settings of `fastcore gateway`."""

    REMOVED_KEYS: ClassVar[dict[str, str]] = {
        "reload": "write `watch_files` instead of `reload.watch`; earlier configurations are now kept in the `store`",
        "underscores_in_headers": "delete it, because such headers are now forwarded unless they imitate another one",
    }

    listen: Listeners = (Listener(address=Address("127.0.0.1", 8080)),)
    """Cleartext addresses of the data plane: `host:port`, `[ipv6]:port`, `:port` (all of IPv4) or `unix:/path`. Use
    `[]` to serve only TLS.
    """
    tls: GatewayTls = GatewayTls()
    """TLS addresses and certificates of the data plane."""
    https_redirect: HttpsRedirectOrSwitch | None = None
    """Redirect HTTP to HTTPS: `true` or a mapping. ACME challenges and routes with `scheme: http` are exempt."""
    http2: bool = True
    """Accept HTTP/2 from clients, through ALPN over TLS and with prior knowledge over cleartext."""
    control: SocketAddress = Address("127.0.0.1", 8081)
    """Address of the control plane: health, metrics, status page."""
    control_hosts: Annotated[tuple[HostPattern, ...], Listed] = ()
    consumers_token: SecretStr | None = None
    """Bearer token that authorizes only managing the consumers and reading their usage, for a sign-up backend. It
    requires `control_token`, and must differ from the other tokens.
    """
    store: Annotated[PostgresUrl, Field(min_length=1)] | None = None
    """The database of the consumers, their usage, the revocations and the applied configurations: a `postgresql://` URL
    for [several gateways](fleet.md), or the path of an SQLite file. The default is `gateway.db` in `$STATE_DIRECTORY`
    or `var/gateway`, which is created when it is needed. Changing it requires a restart.
    """
    workers: Annotated[int, Field(ge=0, le=1024), Whole, AutoAsZero] = 0
    """Number of worker processes. 0 or `auto` starts one per available CPU, considering CPU affinity and cgroup
    quotas.
    """
    access_log: Annotated[AccessLog, short_for("path")] = AccessLog()
    """Access log in JSON Lines format (see PROTOCOL.md): `off`, `-` for standard output, a file path, or a mapping."""
    audit_log: Annotated[str, Field(min_length=1)] = "-"
    """Audit log of control plane changes, in JSON Lines format: `-` for the server log, `off`, or a file path. A file
    is synced before the response is sent.
    """
    server_name: FieldToken = "fastcore"
    """The gateway's name in the `Via` (RFC 9110, section 7.6.3) and `Server` headers."""
    trusted_proxies: Annotated[tuple[NetworkText, ...], Listed] = ()
    """Networks, such as 10.0.0.0/8, whose `Forwarded` and `X-Forwarded-*` headers are trusted and appended to."""
    forwarded: bool = False
    """Send `Forwarded` (RFC 7239) to upstreams, in addition to `X-Forwarded-For`, `-Proto` and `-Host`."""
    timeouts: Timeouts = Timeouts()
    """Timeouts for client and upstream connections."""
    buffering: Buffering = Buffering()
    """Storage for buffered bodies."""
    limits: Limits = Limits()
    """Limits on header sizes and connections."""
    rate_limits: Annotated[dict[Name, RateLimit], Field(max_length=1000)] = {}
    """Rate and concurrency limits by name. A route selects limits with its `rate_limits` key."""
    plans: Annotated[dict[Name, Plan], Field(max_length=1000)] = {}
    """The plans that consumers can have, by name. A plan cannot be removed while a consumer has it."""
    redis: Annotated[Redis, short_for("url")] | None = None
    """The Redis through which gateways share what may be lost: purges, and `shared` limits and caches."""
    rate_limit_keys: TableKeys = DEFAULT_KEYS
    """Maximum number of keys, such as client addresses or users, that the rate limits of each algorithm can track. A
    key with its full quota available needs no entry. The usage meter has room for four times as many consumers in a
    month. Changing it requires a restart.
    """
    metric_series: Annotated[int, Field(ge=4096, le=32_768), Whole] = 4096
    """Maximum number of metric series. The default is enough for about 500 routes or 400 targets.
    Further routes are counted together. Changing it requires a restart.
    """
    ip_filter: IpFilter | None = None
    """Client addresses that may use the data plane. It applies in addition to the `ip_filter` of a route."""
    auth: Auth = Auth()
    """Authentication providers. They apply only to routes that set `auth`."""
    cache: Cache = Cache()
    """Storage of the response cache. It is used only by routes that set `cache`."""
    tracing: Tracing | None = None
    """Distributed tracing (W3C Trace Context). By default, `traceparent` and `tracestate` are forwarded unchanged."""
    watch_files: bool = True
    """Watch the config file and htpasswd files, and apply changes. If false, only HUP applies them."""
    hooks: HookSettings = HookSettings()
    """Module directory and concurrency limit for Python hooks."""
    upstreams: Annotated[dict[Name, Upstream], Field(max_length=10_000)] = {}
    """The upstreams by name. Each is a load-balanced group of backend servers to which routes forward requests."""
    defaults: Route = Route()
    """Policies that every route [inherits](groups.md): any key of a route except its name, conditions and response."""
    routes: Annotated[tuple[Route, ...], Field(max_length=100_000)] = ()
    """The route table. Requests that match no route receive 404."""

    def addresses(self) -> tuple[Address, ...]:
        """Return every address that the workers listen on."""
        return (*(listener.address for listener in (*self.listen, *self.tls.listen)), self.control)

    def shared_limits(self) -> frozenset[str]:
        """Return the names of the rate limits that Redis counts."""
        of_plans = {name for plan in self.plans.values() for name in plan.rate_limits}
        has_redis = self.redis is not None
        return frozenset(
            name
            for name, limit in self.rate_limits.items()
            if limit.is_shared(by_default=has_redis and name in of_plans)
        )
