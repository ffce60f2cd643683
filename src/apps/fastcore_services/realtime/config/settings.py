"""The top-level settings model, its validation and its loader."""

from collections.abc import Iterator, Mapping
from typing import Annotated, ClassVar, Literal

from pydantic import AfterValidator, Field, SecretStr

from fastcore_client._shared.units import Address
from fastcore_services.common.config.addresses import check_addresses
from fastcore_services.common.config.base import AutoAsZero, Finding, Listed, Name, Section, short_for
from fastcore_services.common.config.networks import NetworkText
from fastcore_services.common.config.redis import check_connection
from fastcore_services.common.config.service_settings import Flags as Flags
from fastcore_services.common.config.service_settings import ProcessSettings, ServiceSettings
from fastcore_services.common.config.tls import Tls, check_control_tls, check_tls
from fastcore_services.common.config.tracing import ServiceName, SpanExport, check_tracing
from fastcore_services.common.config.units import Duration, Size, SocketAddress, Timeout, Whole
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.common.jwt.config import KeySources, RequiredClaims, check_sources
from fastcore_services.realtime.config.collab import Collab, check_collab
from fastcore_services.realtime.config.redis import Redis
from fastcore_services.realtime.config.streams import BrokerUrls, Streams, check_streams
from fastcore_services.realtime.config.webhooks import Webhooks, check_webhooks
from fastcore_services.realtime.core.origins import check_pattern
from fastcore_services.realtime.problems.conditions import CONDITIONS

PREFIX = "FASTCORE_REALTIME_"
CONFIG_VARIABLE = "FASTCORE_REALTIME_CONFIG"

# Shared memory supports 64 worker processes. Stay below half of that, because old and new workers run side by side
# during a reload.
WORKERS_MAX = 28


def _power_of_two(value: int) -> int:
    if value & (value - 1):
        raise ValueError(f"this size must be a power of two, not {value}")
    return value


def _pattern(value: str) -> str:
    """Check that RE2 can compile `value`."""
    from fastcore._internal.regex import Regex

    Regex(value)
    return value


Count = Annotated[int, Field(ge=0, le=1 << 30), Whole]


class ChannelOptions(Section):
    """Options for the channels of a namespace. Names and meanings follow Centrifugo."""

    presence: bool = False
    """Track which clients are subscribed, for `presence` and `presence_stats` requests."""
    join_leave: bool = False
    """Subscribers can request join and leave events, if an `allow_presence_*` setting applies to them."""
    force_push_join_leave: bool = False
    """Send join and leave events to all subscribers, even if they did not request them."""
    history_size: Annotated[int, Field(ge=0, le=1_000_000), Whole] = 0
    """Number of publications to keep per channel. Requires `history_ttl`. History enables offsets and recovery."""
    history_ttl: Duration = 0
    """How long a publication stays in the history."""
    history_meta_ttl: Duration = 30 * 24 * 3_600_000
    """How long Redis keeps a channel's offset, epoch and version after its last publication. Lower it if channels are
    short-lived; a client that returns later cannot recover. The minimum is `history_ttl` or a minute, and subscribers
    extend it by up to 21 minutes."""
    force_positioning: bool = False
    """Track every subscriber's offset. A subscriber that misses a publication is made to resubscribe."""
    allow_positioning: bool = False
    """Let clients request positioning (detection of missed publications) when they subscribe. Clients that may
    read the history can request it without this setting."""
    force_recovery: bool = False
    """Enable recovery for every subscriber: after reconnecting, it receives the publications that it missed."""
    allow_recovery: bool = False
    """Let clients request recovery of missed publications when they subscribe. Clients that may read the history can
    request it without this setting."""
    force_recovery_mode: Literal["stream", "cache"] = "stream"
    """`stream` recovers all missed publications or none. `cache` sends only the latest one, also to new subscribers."""
    allow_subscribe_for_client: bool = False
    """Let authenticated clients subscribe without a subscription token."""
    allow_subscribe_for_anonymous: bool = False
    """Extend `allow_subscribe_for_client` to anonymous clients."""
    allow_publish_for_client: bool = False
    """Let authenticated clients publish, even if they are not subscribed."""
    allow_publish_for_subscriber: bool = False
    """Let a channel's subscribers publish to it."""
    allow_publish_for_anonymous: bool = False
    """Extend the other `allow_publish_*` settings to anonymous clients."""
    allow_history_for_client: bool = False
    """Let authenticated clients read the history, even if they are not subscribed."""
    allow_history_for_subscriber: bool = False
    """Let a channel's subscribers read its history."""
    allow_history_for_anonymous: bool = False
    """Extend the other `allow_history_*` settings to anonymous clients."""
    allow_presence_for_client: bool = False
    """Let authenticated clients read presence, even if they are not subscribed."""
    allow_presence_for_subscriber: bool = False
    """Let a channel's subscribers read its presence."""
    allow_presence_for_anonymous: bool = False
    """Extend the other `allow_presence_*` settings to anonymous clients."""
    allow_user_limited_channels: bool = False
    """Restrict a channel such as `name#ann,bob` to the users listed after `#`."""
    channel_regex: Annotated[str, AfterValidator(_pattern)] = ""
    """Regular expression that a channel name from a client must match entirely, without its namespace. Without one,
    such names must be ASCII."""
    subscribe_webhook: bool = False
    """Call `webhooks.subscribe` to authorize each subscription that has no token."""
    sub_refresh_webhook: bool = False
    """Call `webhooks.sub_refresh` when a subscription expires, instead of expecting a new token from the client."""
    publish_webhook: bool = False
    """Call `webhooks.publish` for each publication by a client. It decides instead of `allow_publish_*`."""
    allowed_delta_types: Annotated[tuple[Literal["fossil"], ...], Listed] = ()
    """With `[fossil]`, subscribers may request each publication as a delta against the previous one."""
    delta_publish: bool = False
    """Use delta compression for every publication, not only for those that the server API publishes with `delta`."""
    allow_tags_filter: bool = False
    """Let subscribers pass a filter on the publications' tags. It saves bandwidth, and is not access control."""
    slow: Literal["disconnect", "latest", "recover"] = "disconnect"
    """Policy for a slow client whose undelivered messages were overwritten in the ring buffer. `disconnect` closes it
    with code 3008, `latest` skips to the latest publication, and `recover` makes it resubscribe and recover from the
    history. A positioned or recoverable subscription skips publications only with `force_recovery_mode: cache`.
    """
    batch: Duration = 0
    """Maximum time that a publication is delayed so that it can be sent in one write with later ones."""


class Tokens(KeySources):
    """Verification of the JSON Web Tokens that clients present."""

    issuer: Annotated[tuple[str, ...], Listed] = ()
    """Accepted values of the `iss` claim. If empty, the claim is not checked."""
    audience: Annotated[tuple[str, ...], Listed] = ()
    """Accepted values of the `aud` claim; one must match. If empty, the claim is not checked."""
    required_claims: RequiredClaims = {}
    """Claims that a token must have, each with its accepted values. null accepts any value.
    An ID, refresh or logout token is refused unless its mark is required here, as in `{typ: ID}`.
    """
    allow_short_secrets: bool = False
    """Accept an HS secret that is shorter than its hash, while you migrate. Anyone who has a token can try to guess
    such a secret offline, and then forge tokens."""

    def accepts_short_secrets(self) -> bool:
        return self.allow_short_secrets


class Timeouts(Section):
    connect: Timeout = 10_000
    """Maximum time between the WebSocket handshake and the client's `connect` command."""
    ping: Timeout = 25_000
    """Interval between pings to each client."""
    pong: Timeout = 8_000
    """Maximum time to wait for a pong before disconnecting the client."""
    write: Timeout = 10_000
    """A client that reads none of its pending output for this long is disconnected with code 3008."""
    drain: Timeout = 30_000
    """Graceful shutdown timeout. While another worker or node can take the clients, their disconnects are spread over
    it, to avoid a reconnect storm. A worker with fewer than 100 clients needs proportionally less."""


class Limits(Section):
    connections: Annotated[int, Field(ge=1, le=10_000_000), Whole] = 100_000
    """Maximum clients per worker; further handshakes get 503. One user, or the anonymous clients of one address, may
    use three quarters of it. The open file limit (`ulimit -Hn`) can lower it."""
    message_bytes: Annotated[Size, Field(ge=1024, le=1 << 26)] = 64 * 1024
    """Maximum size of a frame or message from a client. Exceeding it closes the connection with code 1009."""
    channels: Annotated[int, Field(ge=1, le=100_000), Whole] = 128
    """Maximum number of subscriptions per client."""
    channel_bytes: Annotated[int, Field(ge=1, le=4096), Whole] = 255
    """Maximum length of a channel name in bytes."""
    user_connections: Count = 0
    """Maximum connections per user on this machine, or on all machines with `redis`. 0 means unlimited."""
    commands: Count = 0
    """Maximum commands per second per client, with a burst of twice that. Excess commands fail with error 111. 0 means
    unlimited.
    """

    REMOVED_KEYS: ClassVar[dict[str, str]] = {"history": "a client can now get all that history_size keeps"}


class Memory(Section):
    """Sizes of the shared-memory structures. Changing one requires a restart."""

    ring: Annotated[Size, Field(ge=1 << 16, le=1 << 36), AfterValidator(_power_of_two)] = 64 << 20
    """Size of the ring buffer for outgoing publications. It limits how far a slow client can lag. Each worker
    may buffer twice this size for its clients, and at least 128 MB."""
    history: Annotated[Size, Field(ge=1 << 20, le=1 << 40)] = 64 << 20
    """Memory for channel history. When it is full, the publisher that uses the most loses its oldest publications. In
    channels with history, a publication larger than about a sixteenth of this size is rejected.
    """
    streams: Annotated[Size, Field(ge=1 << 20, le=1 << 38)] = 128 << 20
    """Memory for all streams together, in Redis if that is used. When it is full, the oldest streams are evicted."""
    idempotency: Annotated[Size, Field(ge=1 << 20, le=1 << 38)] = 256 << 20
    """Idempotency keys of the last five minutes, at about 300 bytes each, or a few bytes per channel of a broadcast.
    When it is full, publications with a new key
    fail with a temporary error. Only the part in use takes memory."""
    channels: Annotated[int, Field(ge=64, le=1 << 26), Whole, AfterValidator(_power_of_two)] = 1 << 17
    """Capacity of the table of channels with subscribers or history. Three quarters of the entries may have subscribers
    at a time, or about half if the rest have history. Channels without unexpired history are evicted first.
    """
    presence: Annotated[Size, Field(ge=1 << 16, le=1 << 36)] = 16 << 20
    """Size of each worker's presence table. An entry (one client in one channel) takes about 200 bytes."""


class Tracing(SpanExport):
    service_name: ServiceName = "fastcore-realtime"
    """Name of this service in traces."""


class Realtime(ProcessSettings):
    """All settings of `fastcore realtime`."""

    listen: Annotated[tuple[SocketAddress, ...], Listed, Field(min_length=1, max_length=64)] = (
        Address("127.0.0.1", 8000),
    )
    """Addresses for clients (`/connection/`, `/emulation`, `/collab/`) and for your backend (`/api/`)."""
    tls: Tls | None = None
    """Use TLS on the TCP addresses of `listen`. Clients then connect with `wss://` and `https://`."""
    control: SocketAddress = Address("127.0.0.1", 8001)
    """Address of the control plane: health checks, metrics and the web console."""
    workers: Annotated[int, Field(ge=0, le=WORKERS_MAX), Whole, AutoAsZero] = 0
    """Worker processes; 0 or `auto` is one for each CPU that the affinity mask and the cgroup's quota allow."""
    api_key: SecretStr | None = None
    """The key that your backend must send as `X-API-Key` to `/api/`. Without it, the server API is disabled."""
    api_key_alternate: SecretStr | None = None
    """A second value that is accepted while you [rotate](../secrets.md#rotating-a-secret) `api_key`."""
    tokens: Tokens | None = None
    """Keys and rules for verifying connection tokens (JWT)."""
    subscription_tokens: Tokens | None = None
    """Keys and rules for verifying subscription tokens. Defaults to `tokens`."""
    anonymous: bool = False
    """Let clients connect without a token, as anonymous users. The connect webhook can admit guests without this."""
    origins: Annotated[tuple[Annotated[str, AfterValidator(check_pattern)], ...], Listed] = ()
    """Origins from which browsers may connect besides the server's own host, as in https://chat.example. `*` stands for
    any text, as in `https://*.example.com` or `http://localhost:*`, and by itself allows all origins.
    """
    trusted_proxies: Annotated[tuple[NetworkText, ...], Listed] = ()
    """Networks, such as 10.0.0.0/8, whose `X-Forwarded-For` header is trusted to name the client's address. If any is
    listed, so are the peers of a Unix socket."""
    channels: ChannelOptions = ChannelOptions()
    """Options for channels without a namespace."""
    namespaces: Annotated[dict[Name, ChannelOptions], Field(max_length=10_000, default_factory=dict)]
    """Options for channels named `NAMESPACE:...`, by namespace."""
    user_channels: Annotated[str, Field(max_length=64)] | None = None
    """Prefix of a personal channel to which each user is subscribed automatically. User 42 is subscribed to `#42` with
    `""`, and to `personal:#42` with `"personal:"`.
    """
    webhooks: Webhooks = Webhooks()
    """HTTP callbacks to your backend that authorize clients, validate publications and execute RPCs."""
    streams: Streams = Streams()
    """The lifetime and size of [streams](streams.md)."""
    tasks: BrokerUrls | None = None
    """The task queue's URL, as in FASTCORE_TASKS_URL. The server asks it how a job has ended, so that the job's stream
    also ends if the job is cancelled or its worker is killed."""
    collab: Annotated[Collab, short_for("directory")] | None = None
    """Collaborative editing at `/collab/`. A bare path is short for `directory`."""
    compress: Annotated[Size, Field(ge=1)] | None = None
    """Minimum message size for permessage-deflate compression. A message is compressed once for all its recipients."""
    redis: Annotated[Redis, short_for("url")] | None = None
    """Share channels, history and presence between machines through Redis. By default they are local to this
    machine.
    """
    audit_log: Annotated[str, Field(min_length=1)] = "-"
    """Where to record changes made through the control plane, as JSON lines: `-` for the server log, `off`, or the path
    of a file to append to.
    """
    tracing: Tracing | None = None
    """Export a span for each server API request that belongs to a sampled trace, and pass a handshake's trace context
    to the `connect` and `collab` webhooks. `OTEL_EXPORTER_OTLP_ENDPOINT` also enables this."""
    timeouts: Timeouts = Timeouts()
    """Timeouts and the ping interval."""
    limits: Limits = Limits()
    """Limits on connections, message sizes and request rates."""
    memory: Memory = Memory()
    """Sizes of the shared-memory structures."""

    def addresses(self) -> tuple[Address, ...]:
        """Return every address that the workers listen on."""
        return (*self.listen, self.control)


def _findings(settings: Realtime, environ: Mapping[str, str]) -> Iterator[Finding]:
    has_token = settings.control_token is not None
    yield from check_addresses(settings.listen, (), settings.control, has_token)
    yield from check_tls(settings.tls, ("tls",))
    yield from check_control_tls(settings.control_tls, settings.control)
    for name in ("tokens", "subscription_tokens"):
        sources = getattr(settings, name)
        if sources is not None:
            yield from check_sources((name,), sources)
    yield from check_tracing(settings.tracing)
    yield from check_streams(settings.streams, settings.memory.streams)
    yield from check_webhooks(settings.webhooks, ("webhooks",))
    if settings.redis is not None:
        yield from check_connection(settings.redis)
    if settings.collab is not None:
        yield from check_collab(
            settings.collab, ("collab",), settings.anonymous, settings.memory.ring, settings.redis is not None
        )
    elif settings.webhooks.collab_change is not None:
        yield ("webhooks", "collab_change"), "requires the `collab` section, which enables collaborative editing"
    yield from _check_channels(("channels",), settings.channels, settings)
    for name, options in settings.namespaces.items():
        yield from _check_channels(("namespaces", name), options, settings)


def _check_channels(at: Path, options: ChannelOptions, settings: Realtime) -> Iterator[Finding]:
    if bool(options.history_size) != bool(options.history_ttl):
        yield (*at, "history_ttl"), "history_size and history_ttl must be set together"
    for name in ("force_positioning", "allow_positioning", "force_recovery", "allow_recovery"):
        if getattr(options, name) and not options.history_size:
            yield (*at, name), f"{name} requires history; set history_size and history_ttl"
    if options.slow != "disconnect" and not options.history_size:
        yield (*at, "slow"), f"the policy {options.slow!r} requires history; set history_size and history_ttl"
    if options.delta_publish and not options.allowed_delta_types:
        yield (*at, "delta_publish"), "delta_publish requires `allowed_delta_types: [fossil]`"
    for name in ("subscribe", "sub_refresh", "publish"):
        if getattr(options, f"{name}_webhook") and getattr(settings.webhooks, name) is None:
            yield (*at, f"{name}_webhook"), f"{name}_webhook requires webhooks.{name} to be set"


_settings = ServiceSettings(
    Realtime, PREFIX, _findings, ("api_key", "api_key_alternate", "webhooks.secret"), conditions=CONDITIONS
)
load_settings = _settings.load
checked = _settings.checked
