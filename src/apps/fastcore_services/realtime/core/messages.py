"""JSON messages of the Centrifugo client protocol, version 2. See PROTOCOL.md.

Unknown fields are ignored, because newer clients send more. Application payloads in `data` and `info` are forwarded
without being decoded.
"""

from typing import Annotated, Any, NamedTuple

import msgspec
from msgspec import UNSET as UNSET
from msgspec import Meta, Struct, UnsetType
from msgspec import Raw as Raw

from fastcore_services.realtime.core import lenient_json, payloads
from fastcore_services.realtime.core.codes import NOT_AVAILABLE, CommandError

NO_DATA = Raw(b"")
LENIENT_OBJECTS = range(1024)  # Limits the time for which one message from a stranger can block the worker.

CommandId = Annotated[int, Meta(ge=0, le=(1 << 32) - 1)]
Offset = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]


class PayloadRequest(Struct, frozen=True, kw_only=True):
    """A request with an application payload. `data` is always JSON, or empty; see payloads.py."""

    data: Raw = NO_DATA
    binary: bool = False

    def __post_init__(self) -> None:
        if self.binary:
            self.payload()  # A JSON client can set this flag too, so the base64 must be verified.

    def payload(self) -> bytes:
        """Return the payload as the client sent it."""
        return payloads.to_bytes(self.data, self.binary)


class FilterNode(Struct, frozen=True, omit_defaults=True):
    """A node of a tag filter: either the operator `op` over `nodes`, or the comparison `cmp` of the tag `key`."""

    op: str = ""
    key: str = ""
    cmp: str = ""
    val: str = ""
    vals: list[str] = []
    nodes: list[FilterNode] = []


class SubscribeRequest(PayloadRequest, frozen=True):
    channel: str = ""
    token: str = ""
    recover: bool = False
    epoch: str = ""
    offset: Offset = 0
    positioned: bool = False
    recoverable: bool = False
    join_leave: bool = False
    delta: str = ""
    tf: FilterNode | None = None
    flag: int = 0
    type: int = 0


class ConnectRequest(PayloadRequest, frozen=True):
    token: str = ""
    subs: dict[str, SubscribeRequest] = {}
    name: str = ""
    version: str = ""
    headers: dict[str, str] = {}


class ChannelRequest(Struct, frozen=True):
    """The request of the `unsubscribe`, `presence` and `presence_stats` commands."""

    channel: str = ""


class PublishRequest(PayloadRequest, frozen=True):
    channel: str = ""
    type: int = 0


class PublishOptions(Struct, frozen=True):
    """The options of a publication, from the server API or the publish webhook."""

    skip_history: bool = False
    """Deliver the publication without adding it to the history, so that it cannot be recovered."""
    tags: dict[str, str] = {}
    delta: bool = False
    """Send the publication as a delta to the subscribers that have negotiated delta compression."""
    idempotency_key: str = ""
    """Further publications to the channel with the same key within five minutes are dropped as duplicates."""
    version: Offset = 0
    """If set, the publication is dropped unless this exceeds the channel's last version in the same `version_epoch`."""
    version_epoch: str = ""


class Since(Struct, frozen=True):
    """The position in a channel's history from which to read or recover."""

    offset: Offset = 0
    epoch: str = ""


class HistoryRequest(Struct, frozen=True):
    channel: str = ""
    limit: int = 0
    since: Since | None = None
    reverse: bool = False


class RpcRequest(PayloadRequest, frozen=True):
    method: str = ""


class RefreshRequest(Struct, frozen=True):
    """The request of `refresh` and, with `channel`, of `sub_refresh`."""

    channel: str = ""
    token: str = ""


class Command(Struct, frozen=True):
    """One command from a client. If several request fields are set, only one is executed."""

    id: CommandId = 0
    connect: ConnectRequest | None = None
    subscribe: SubscribeRequest | None = None
    unsubscribe: ChannelRequest | None = None
    publish: PublishRequest | None = None
    presence: ChannelRequest | None = None
    presence_stats: ChannelRequest | None = None
    history: HistoryRequest | None = None
    ping: dict[str, Any] | None = None
    send: PayloadRequest | None = None
    rpc: RpcRequest | None = None
    refresh: RefreshRequest | None = None
    sub_refresh: RefreshRequest | None = None


class EmulationRequest(NamedTuple):
    """Commands (`data`) for the SSE or HTTP streaming connection that received `node` and `session` on connect."""

    node: str
    session: str
    data: bytes


class _JsonEmulationRequest(Struct, frozen=True):
    node: str
    session: str
    data: str


class ClientInfo(Struct, frozen=True, omit_defaults=True):
    """A client's identity as other clients see it in presence data, publications, and join and leave events."""

    user: str
    client: str
    conn_info: Raw | UnsetType = UNSET
    chan_info: Raw | UnsetType = UNSET


CLIENT_FIELD = b',"client":"'
"""The separator after the user field of an encoded ClientInfo, used to extract the user without parsing. It cannot
occur inside a user ID, where quotes are escaped.
"""


class SubscribeResult(Struct, omit_defaults=True):
    expires: bool = False
    ttl: int = 0
    recoverable: bool = False
    epoch: str = ""
    publications: list[Raw] = []
    recovered: bool = False
    offset: int = 0
    positioned: bool = False
    data: Raw | UnsetType = UNSET
    was_recovering: bool = False
    delta: bool = False


class ConnectResult(Struct, omit_defaults=True):
    client: str
    version: str
    expires: bool = False
    ttl: int = 0
    data: Raw | UnsetType = UNSET
    subs: dict[str, SubscribeResult] = {}
    ping: int = 0
    pong: bool = False
    session: str = ""
    node: str = ""
    time: int = 0


class RefreshResult(Struct, omit_defaults=True):
    client: str | UnsetType = UNSET
    version: str | UnsetType = UNSET
    expires: bool = False
    ttl: int = 0


encode = msgspec.json.Encoder().encode

_commands = msgspec.json.Decoder(Command)


def read_commands(data: bytes | memoryview) -> list[Command]:
    """Parse the newline-delimited commands of a message. Raises ValueError if there is none or one is invalid."""
    if len(data) > payloads.DEPTH_MAX:  # Each level of nesting takes at least one byte.
        payloads.check_nesting(bytes(data))
    try:
        commands = lenient_json.decode_lines(_commands, data, budget=iter(LENIENT_OBJECTS))
    except RecursionError:
        raise ValueError("the command's JSON is nested too deeply") from None
    if not commands:
        raise ValueError("a client's message must contain at least one command")
    return commands


def read_emulation_request(data: bytes) -> EmulationRequest:
    """Parse the body of a request to the emulation endpoint. Raises ValueError if it is invalid."""
    try:
        request = msgspec.json.decode(data, type=_JsonEmulationRequest)
    except RecursionError:
        raise ValueError("the request's JSON is nested too deeply") from None
    return EmulationRequest(request.node, request.session, request.data.encode())


def require_stream_type(request: SubscribeRequest | PublishRequest) -> None:
    """Raise CommandError if `request` is for a map or a shared poll, whose messages the client would misread."""
    if request.type:
        raise CommandError(NOT_AVAILABLE, "map and shared poll subscriptions are not supported")


def reply(command_id: int, kind: str, result: bytes = b"{}") -> bytes:
    """Encode the reply to a command. `result` is an encoded JSON object."""
    return b'{"id":%d,"%s":%s}' % (command_id, kind.encode(), result)


def error_reply(command_id: int, code: int, message: str, temporary: bool) -> bytes:
    """Encode an error reply to a command."""
    error = {"code": code, "message": message, **({"temporary": True} if temporary else {})}
    return b'{"id":%d,"error":%s}' % (command_id, encode(error))


def push(channel: str, kind: str, body: bytes) -> bytes:
    """Encode a server-initiated message (a push) for a channel.

    `kind` is the push type, such as "pub" or "join", and `body` is encoded JSON.
    """
    return b'{"push":{"channel":%s,"%s":%s}}' % (encode(channel), kind.encode(), body)


def disconnect_push(code: int, reason: str) -> bytes:
    """Encode the push that ends an SSE or HTTP stream, which has no Close frame."""
    return b'{"push":{"disconnect":%s}}' % encode({"code": code, "reason": reason})


def one_line(data: bytes) -> bytes:
    """Replace the line breaks in the JSON text `data` with spaces, because the protocol separates messages by newlines.

    This does not change the JSON value, since line breaks inside strings are always escaped.
    """
    return data.replace(b"\n", b" ").replace(b"\r", b" ") if b"\n" in data or b"\r" in data else data
