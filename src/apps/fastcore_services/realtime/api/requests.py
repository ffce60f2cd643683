"""Request bodies of `/api/<method>`. They are strict, and `lenient_json` reads whatever they reject."""

from typing import Any

from msgspec import UNSET, Raw, Struct, UnsetType

from fastcore_services.realtime.core.messages import PublishOptions, Since
from fastcore_services.realtime.core.stream_log import Batch as StreamBatch


class Request(Struct, frozen=True, forbid_unknown_fields=True):
    """The base class of request bodies."""


class StreamPosition(Since, frozen=True, forbid_unknown_fields=True):
    """The position in a channel's history from which to read or recover."""


class _Publication(PublishOptions, frozen=True, forbid_unknown_fields=True):
    """A publication. Its payload is either `data` (any JSON value) or `b64data` (any bytes, in base64)."""

    data: Raw | UnsetType = UNSET
    b64data: bytes = b""


class Publish(_Publication, frozen=True, kw_only=True):
    """Publishes a message to one channel."""

    channel: str


class Broadcast(_Publication, frozen=True, kw_only=True):
    """Publishes the same message to several channels."""

    channels: list[str]


class StreamWrite(Request, frozen=True):
    """Appends events to streams."""

    batches: list[StreamBatch]


class ClientSelector(Request, frozen=True, kw_only=True):
    """Selects all clients of `user`, or the one client with the id `client` or `session`."""

    user: str | None = None
    """The empty string by itself selects all anonymous clients, except in `subscribe`."""
    client: str = ""
    session: str = ""


class Subscribe(ClientSelector, frozen=True, kw_only=True):
    """Subscribes the selected clients to a channel from the server side."""

    channel: str
    info: Any = None
    b64info: str | None = None
    data: Any = None
    b64data: str | None = None
    recover_since: StreamPosition | None = None
    expire_at: int = 0
    override: dict[str, Any] | None = None
    server_tags_filter: Any = None
    """Not supported. It is refused, because ignoring it would grant access."""
    label_filter: Any = None
    """Not supported. It is refused, because ignoring it would grant access."""


class Unsubscribe(ClientSelector, frozen=True, kw_only=True):
    """Unsubscribes the selected clients from one channel or from all."""

    channel: str = ""
    """The channel to unsubscribe from. Empty means all channels."""


class CloseReason(Request, frozen=True):
    """The WebSocket close code and reason that disconnected clients receive."""

    code: int = 0
    """WebSocket close code, usually 4000 to 4999. An invalid one selects 3503, which clients treat as final."""
    reason: str = ""


class Disconnect(ClientSelector, frozen=True, kw_only=True):
    """Disconnects the selected clients."""

    whitelist: list[str] = []
    """IDs of the clients that stay connected."""
    disconnect: CloseReason = CloseReason()


class Refresh(ClientSelector, frozen=True, kw_only=True):
    """Changes the expiry or the connection info of the selected clients."""

    expired: bool = False
    """Close the connections immediately as expired."""
    expire_at: int | None = None
    """New expiry as Unix time in seconds. 0 means never; if omitted, the expiry is unchanged."""
    info: Any = None
    """New connection info, which other clients see in presence data and publications."""


class Channel(Request, frozen=True):
    """The request body of `presence`, `presence_stats` and `history_remove`."""

    channel: str


class History(Request, frozen=True, kw_only=True):
    """Reads publications from a channel's history, oldest first unless `reverse` is set."""

    channel: str
    limit: int = 0
    """Maximum number of publications. 0 returns only the channel's position; -1 returns the whole history."""
    since: StreamPosition | None = None
    reverse: bool = False


class Channels(Request, frozen=True):
    """Lists the channels that have subscribers."""

    pattern: str = ""
    """Glob pattern for channel names, such as `chat:*`."""


class Info(Request, frozen=True):
    """Requests statistics from all workers. It has no parameters."""


class LegacyCommand(Request, frozen=True):
    """A line in the body of `POST /api`. `params` is the body of `/api/<method>`, and the reply repeats `id`."""

    method: str | int = "publish"
    params: dict[str, Raw] = {}
    id: int = 0


class Batch(Request, frozen=True):
    """A request that runs several API commands. Each maps one method name to its body: `{"publish": {...}}`."""

    commands: list[dict[str, Raw]] = []
    parallel: bool = False
