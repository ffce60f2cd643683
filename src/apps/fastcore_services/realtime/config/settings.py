"""Settings of the real-time backend, and how they are loaded."""

from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BeforeValidator, Field, SecretStr

from fastcore_services.common.config.addresses import check_addresses
from fastcore_services.common.config.base import Finding, Listed, Name, Section, short_for
from fastcore_services.common.config.service_settings import Flags as Flags
from fastcore_services.common.config.service_settings import ServiceSettings
from fastcore_services.common.config.tls import Tls, check_control_tls, check_tls
from fastcore_services.common.config.units import Address, Duration, Size, SocketAddress, Timeout, Whole
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.common.jwt.config import KeySources, check_sources
from fastcore_services.realtime.config.collab import Collab, check_collab
from fastcore_services.realtime.config.redis import Redis, check_redis
from fastcore_services.realtime.config.webhooks import Webhooks, check_webhooks

PREFIX = "FASTCORE_REALTIME_"
CONFIG_VARIABLE = "FASTCORE_REALTIME_CONFIG"

WORKERS_MAX = 28  # each has a table of its own in the region, which has 64, and a reload doubles them


def _auto(value: Any) -> Any:
    return 0 if value == "auto" else value


def _power_of_two(value: int) -> int:
    if value & (value - 1):
        raise ValueError(f"{value} is no power of two")
    return value


def _pattern(value: str) -> str:
    """Matched in time that grows with the name's length alone, whatever the expression (fastcore._internal.regex)."""
    from fastcore._internal.regex import compile

    compile(value)
    return value


Count = Annotated[int, Field(ge=0, le=1 << 30), Whole]


class ChannelOptions(Section):
    """What channels of a namespace do. Names and meanings are those of Centrifugo."""

    presence: bool = False
    """Who is there can be asked."""
    join_leave: bool = False
    """Subscribers can request join and leave events, if an `allow_presence_*` setting applies to them."""
    force_push_join_leave: bool = False
    """All are told."""
    history_size: Annotated[int, Field(ge=0, le=1_000_000), Whole] = 0
    """Publications that are kept; with `history_ttl` above 0 they are numbered, and clients can recover."""
    history_ttl: Duration = 0
    """For how long."""
    force_positioning: bool = False
    """Watch over every subscriber's place: who misses something is told, and subscribes again."""
    allow_positioning: bool = False
    """Clients may ask for it."""
    force_recovery: bool = False
    """Every subscriber who comes back gets what he missed."""
    allow_recovery: bool = False
    """Clients may ask for it."""
    force_recovery_mode: Literal["stream", "cache"] = "stream"
    """`stream`: all that was missed, or nothing; `cache`: the latest publication, also for who is new."""
    allow_subscribe_for_client: bool = False
    """Clients may subscribe without a token for the channel."""
    allow_subscribe_for_anonymous: bool = False
    """So may those without a user."""
    allow_publish_for_client: bool = False
    """Clients may publish."""
    allow_publish_for_subscriber: bool = False
    """Those who have subscribed may."""
    allow_publish_for_anonymous: bool = False
    """These rules hold for clients without a user, too."""
    allow_history_for_client: bool = False
    """Clients may read the history."""
    allow_history_for_subscriber: bool = False
    """Those who have subscribed may."""
    allow_history_for_anonymous: bool = False
    """These rules hold for clients without a user, too."""
    allow_presence_for_client: bool = False
    """Clients may ask who is there."""
    allow_presence_for_subscriber: bool = False
    """Those who have subscribed may."""
    allow_presence_for_anonymous: bool = False
    """These rules hold for clients without a user, too."""
    allow_user_limited_channels: bool = False
    """`name#ann,bob` is for these users alone."""
    channel_regex: Annotated[str, AfterValidator(_pattern)] = ""
    """What the name behind the namespace must match, whole."""
    subscribe_webhook: bool = False
    """`webhooks.subscribe` is asked about each subscription."""
    slow: Literal["disconnect", "latest", "recover"] = "disconnect"
    """A client who reads so slowly that what he is due is no longer there: close him, with 3008; or go on with the
    latest publication; or have him subscribe again and recover from the history."""
    batch: Duration = 0
    """How long a publication may wait for others, so that a client gets them in one piece."""


class Tokens(KeySources):
    """JSON Web Tokens of clients."""

    issuer: Annotated[tuple[str, ...], Listed] = ()
    """Accepted values of `iss`; none: it is not looked at."""
    audience: Annotated[tuple[str, ...], Listed] = ()
    """Values of which `aud` must have one; none: it is not looked at."""


class Timeouts(Section):
    connect: Timeout = 10_000
    """From the WebSocket handshake to the command `connect`."""
    ping: Timeout = 25_000
    """Between pings."""
    pong: Timeout = 8_000
    """For the answer."""
    write: Timeout = 10_000
    """A client who takes nothing of what waits for him for so long is closed, with 3008."""
    function: Timeout = 5_000
    """A function that a client calls is interrupted after so long, where it waits. Clients wait 5 s for an answer."""
    drain: Timeout = 30_000
    """When stopping: clients are sent away one by one over two thirds of this time, so that they do not all come back
    at once."""


class Limits(Section):
    connections: Annotated[int, Field(ge=1, le=10_000_000), Whole] = 100_000
    """Clients of a worker; further ones are answered 503. Fewer where it may not open so many files (`ulimit -Hn`)."""
    message_bytes: Annotated[Size, Field(ge=1024, le=1 << 26)] = 64 * 1024
    """A frame or message of a client; longer ones close him, with 1009."""
    channels: Annotated[int, Field(ge=1, le=100_000), Whole] = 128
    """Subscriptions of a client."""
    channel_bytes: Annotated[int, Field(ge=1, le=4096), Whole] = 255
    """Length of a channel's name."""
    user_connections: Count = 0
    """Connections of one user to this machine, with `redis` to all of them; 0: any number."""
    commands: Count = 0
    """Commands a second of a client, of which twice as many may come at once; 0: any number. Beyond it they are
    answered with error 111."""
    history: Annotated[int, Field(ge=1, le=100_000), Whole] = 300
    """The most publications that a client receives in one recovery or history reply. The server API has no limit."""
    accept_rate: Count = 2_000
    """New clients a second of a worker; others are answered 503 and come again a little later. 0: any number."""


class Memory(Section):
    """Shared by all workers; a new size needs a restart."""

    ring: Annotated[Size, Field(ge=1 << 16, le=1 << 36), AfterValidator(_power_of_two)] = 64 << 20
    """Publications on their way to clients: how far a slow one may be behind."""
    history: Annotated[Size, Field(ge=1 << 20, le=1 << 40)] = 64 << 20
    """Stored publications. When it is full, the publisher that occupies the most loses its oldest ones. A publication
    of more than about a sixteenth of this size is refused in channels with history."""
    idempotency: Annotated[Size, Field(ge=1 << 20, le=1 << 38)] = 256 << 20
    """Idempotency keys of the last five minutes, at about 300 bytes each. When it is full, publications with a new key
    fail with a temporary error. Only the part in use takes memory."""
    channels: Annotated[int, Field(ge=64, le=1 << 26), Whole, AfterValidator(_power_of_two)] = 1 << 17
    """Channels with subscribers or history. Three quarters of them may have subscribers at a time, or about half if the
    rest have history. Channels without unexpired history are evicted first."""
    presence: Annotated[Size, Field(ge=1 << 16, le=1 << 36)] = 16 << 20
    """Who is where, for each worker: some 200 bytes for a client in a channel."""


class Realtime(Section):
    """All settings of `fastcore realtime`."""

    listen: Annotated[tuple[SocketAddress, ...], Listed, Field(min_length=1, max_length=64)] = (
        Address("127.0.0.1", 8000),
    )
    """Addresses for clients (`/connection/websocket`, `/collab/`) and for your backend (`/api/`)."""
    tls: Tls | None = None
    """Use TLS on the TCP addresses of `listen`. Clients then connect with `wss://` and `https://`."""
    control: SocketAddress = Address("127.0.0.1", 8001)
    """Address of the control plane: health, metrics, pages."""
    control_tls: Tls | None = None
    """Serve the control plane over HTTPS."""
    control_token: SecretStr | None = None
    """Bearer token of the control plane; required when `control` is reachable from other machines. Without it,
    `api_key` serves as the token for everything but monitoring."""
    control_token_file: str | None = None
    """File that holds the token, as secret stores mount them."""
    control_hosts: Annotated[tuple[str, ...], Listed] = ()
    """Host names the control plane answers to besides its own address and localhost (against DNS rebinding)."""
    workers: Annotated[int, Field(ge=0, le=WORKERS_MAX), Whole, BeforeValidator(_auto)] = 0
    """Worker processes; 0 or `auto` is one for each CPU that the affinity mask and the cgroup's quota allow."""
    api_key: SecretStr | None = None
    """What your backend sends as `X-API-Key` to `/api/`. Without it nobody may."""
    api_key_file: str | None = None
    """File that holds it."""
    tokens: Tokens | None = None
    """Who vouches for clients: keys of the tokens they connect with."""
    subscription_tokens: Tokens | None = None
    """Keys of the tokens for single channels; without it those of `tokens`."""
    anonymous: bool = False
    """Clients may connect without a token, as nobody."""
    origins: Annotated[tuple[str, ...], Listed] = ()
    """Pages from which browsers may connect, besides those of the same host, as in https://chat.example; `*`: all."""
    channels: ChannelOptions = ChannelOptions()
    """Of channels without a namespace."""
    namespaces: Annotated[dict[Name, ChannelOptions], Field(max_length=10_000, default_factory=dict)]
    """Of channels named `NAMESPACE:...`."""
    user_channels: Annotated[str, Field(max_length=64)] = ""
    """Every user gets the channel of this name with `#` and his id behind, without asking: `personal` makes
    `personal#42`."""
    webhooks: Webhooks = Webhooks()
    """Your backend, asked by HTTP."""
    functions: Annotated[dict[Annotated[str, Field(min_length=1, max_length=128)], str], Field(default_factory=dict)]
    """Python functions that clients can call (`rpc`), by method: `module:function`."""
    collab: Annotated[Collab, short_for("folder")] | None = None
    """Live collaboration at `/collab/`. Its documents are this machine's, also with `redis`."""
    compress: Annotated[Size, Field(ge=1)] | None = None
    """Messages of at least so many bytes are compressed, once for all who agreed to it (permessage-deflate)."""
    redis: Annotated[Redis, short_for("urls")] | None = None
    """Shares channels, history and presence between machines. Without it they are this machine's."""
    audit_log: Annotated[str, Field(min_length=1)] = "-"
    """Who changed what through the control plane: `-` for the log, `off`, or the path of a file that is appended to.
    One JSON object a line."""
    pid_file: str | None = None
    """The master writes its process id here."""
    timeouts: Timeouts = Timeouts()
    """How long is waited for whom."""
    limits: Limits = Limits()
    """Bounds, each with what happens beyond it."""
    memory: Memory = Memory()
    """How much is remembered."""

    def addresses(self) -> tuple[Address, ...]:
        """Return every address that the workers listen on."""
        return (*self.listen, self.control)


def _findings(settings: Realtime, environ: Mapping[str, str]) -> Iterator[Finding]:
    has_token = settings.control_token is not None or settings.control_token_file is not None
    yield from check_addresses(settings.listen, (), settings.control, has_token)
    yield from check_tls(settings.tls, ("tls",))
    yield from check_control_tls(settings.control_tls, settings.control)
    for name in ("tokens", "subscription_tokens"):
        if (sources := getattr(settings, name)) is not None:
            yield from check_sources((name,), sources, environ)
    yield from check_webhooks(settings.webhooks, ("webhooks",))
    if settings.redis is not None:
        yield from check_redis(settings.redis, ("redis",))
    if settings.collab is not None:
        yield from check_collab(settings.collab, ("collab",), settings.anonymous, settings.memory.ring)
    yield from _check_channels(("channels",), settings.channels, settings)
    for name, options in settings.namespaces.items():
        yield from _check_channels(("namespaces", name), options, settings)
    for method, target in settings.functions.items():
        module, colon, function = target.partition(":")
        if not (module and colon and function):
            yield ("functions", method), f"{target!r}: write module:function"


def _check_channels(at: Path, options: ChannelOptions, settings: Realtime) -> Iterator[Finding]:
    if bool(options.history_size) != bool(options.history_ttl):
        yield (*at, "history_ttl"), "history needs both history_size and history_ttl"
    for name in ("force_positioning", "allow_positioning", "force_recovery", "allow_recovery"):
        if getattr(options, name) and not options.history_size:
            yield (*at, name), f"{name} needs a history: set history_size and history_ttl"
    if options.slow != "disconnect" and not options.history_size:
        yield (*at, "slow"), f"{options.slow} needs a history: set history_size and history_ttl"
    if (options.join_leave or options.force_push_join_leave) and not options.presence:
        yield (*at, "join_leave"), "who comes and goes is known where there is presence: set presence"
    if options.subscribe_webhook and settings.webhooks.subscribe is None:
        yield (*at, "subscribe_webhook"), "webhooks.subscribe says nowhere to ask"


_settings = ServiceSettings(Realtime, PREFIX, _findings, ("control_token", "api_key"))
load_settings, checked = _settings.load, _settings.checked
