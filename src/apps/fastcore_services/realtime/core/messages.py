"""What clients and server say to each other, in JSON (Centrifugal's client protocol, version 2; PROTOCOL.md).

Fields that are not here are ignored: newer clients send more. What an application puts into `data` and `info` is not
looked into; it goes on as it came.
"""

import re
from typing import Annotated, Any

import msgspec
from msgspec import UNSET as UNSET
from msgspec import Meta, Struct, UnsetType
from msgspec import Raw as Raw

NOTHING = Raw(b"")

Number = Annotated[int, Meta(ge=0, le=(1 << 32) - 1)]
Offset = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
CloseCode = Annotated[int, Meta(ge=3000, le=4999)]
"""What RFC 6455 7.4.2 leaves to libraries and applications."""


class SubscribeRequest(Struct, frozen=True):
    channel: str = ""
    token: str = ""
    recover: bool = False
    epoch: str = ""
    offset: Offset = 0
    data: Raw = NOTHING
    positioned: bool = False
    recoverable: bool = False
    join_leave: bool = False
    flag: int = 0


class ConnectRequest(Struct, frozen=True):
    token: str = ""
    data: Raw = NOTHING
    subs: dict[str, SubscribeRequest] = {}
    name: str = ""
    version: str = ""


class ChannelRequest(Struct, frozen=True):
    """unsubscribe, presence, presence_stats."""

    channel: str = ""


class PublishRequest(Struct, frozen=True):
    channel: str = ""
    data: Raw = NOTHING


class Since(Struct, frozen=True):
    offset: Offset = 0
    epoch: str = ""


class HistoryRequest(Struct, frozen=True):
    channel: str = ""
    limit: int = 0
    since: Since | None = None
    reverse: bool = False


class RpcRequest(Struct, frozen=True):
    method: str = ""
    data: Raw = NOTHING


class SendRequest(Struct, frozen=True):
    data: Raw = NOTHING


class RefreshRequest(Struct, frozen=True):
    token: str = ""


class SubRefreshRequest(Struct, frozen=True):
    channel: str = ""
    token: str = ""


class Command(Struct, frozen=True):
    """One line of a client's. The first request that is there counts."""

    id: Number = 0
    connect: ConnectRequest | None = None
    subscribe: SubscribeRequest | None = None
    unsubscribe: ChannelRequest | None = None
    publish: PublishRequest | None = None
    presence: ChannelRequest | None = None
    presence_stats: ChannelRequest | None = None
    history: HistoryRequest | None = None
    ping: dict[str, Any] | None = None
    send: SendRequest | None = None
    rpc: RpcRequest | None = None
    refresh: RefreshRequest | None = None
    sub_refresh: SubRefreshRequest | None = None


class ClientInfo(Struct, frozen=True, omit_defaults=True):
    user: str
    client: str
    conn_info: Raw | UnsetType = UNSET
    chan_info: Raw | UnsetType = UNSET


CLIENT_FIELD = b',"client":"'
"""In an encoded ClientInfo, the bytes before the first occurrence identify the user. Quotes in a name are escaped."""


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
_HIGH, _LOW = rb"\\u[dD][89abAB][0-9a-fA-F]{2}", rb"\\u[dD][c-fC-F][0-9a-fA-F]{2}"  # halves of a character
_HALVES = re.compile(rb"(?<!\\)((?:\\\\)*+)(?:(%s%s)|%s|%s)" % (_HIGH, _LOW, _HIGH, _LOW))


def read_commands(data: bytes) -> list[Command]:
    """Raises ValueError: no command, or one that cannot be read."""
    try:
        try:
            commands = _commands.decode_lines(data)
        except msgspec.DecodeError:
            commands = _commands.decode_lines(_HALVES.sub(_whole_character, data))
    except RecursionError:
        raise ValueError("too deep") from None
    if not commands:
        raise ValueError("empty")
    return commands


def _whole_character(found: re.Match[bytes]) -> bytes:
    """Scripts cut texts between the two halves of a character, and JSON.stringify sends such a half. It is no text that
    we could pass on: U+FFFD stands for it, as in any decoder."""
    backslashes, pair = found.groups()
    return found[0] if pair else backslashes + b"\\ufffd"


def reply(number: int, kind: str, result: bytes = b"{}") -> bytes:
    """The answer to a command; `result` is an object."""
    return b'{"id":%d,"%s":%s}' % (number, kind.encode(), result)


def error_reply(number: int, code: int, message: str, temporary: bool) -> bytes:
    error = {"code": code, "message": message, **({"temporary": True} if temporary else {})}
    return b'{"id":%d,"error":%s}' % (number, encode(error))


def push(channel: str, kind: str, body: bytes) -> bytes:
    return b'{"push":{"channel":%s,"%s":%s}}' % (encode(channel), kind.encode(), body)


def one_line(data: bytes) -> bytes:
    """Messages are told apart by lines. In JSON a raw line break can only stand between values."""
    return data.replace(b"\n", b" ").replace(b"\r", b" ") if b"\n" in data or b"\r" in data else data
