"""The Redis serialization protocol, versions 2 and 3, for clients and servers, without sockets.

Clients: `Reader` (a drop-in for hiredis.Reader) and `pack`, `pack_many`. Servers: `RequestReader` and `encode`. The
rules and their sources are those of cext/include/fc/proto/resp.h; `fastcore.resp.redis` plugs both client halves into
redis-py.
"""

from fastcore.resp._resp import (
    BigNumber,
    ProtocolError,
    PushNotification,
    Reader,
    ReplyError,
    RequestReader,
    RespError,
    SimpleString,
    Verbatim,
    WithAttributes,
    encode,
    pack,
    pack_command,
    pack_many,
)

__all__ = [
    "BigNumber",
    "ProtocolError",
    "PushNotification",
    "Reader",
    "ReplyError",
    "RequestReader",
    "RespError",
    "SimpleString",
    "Verbatim",
    "WithAttributes",
    "encode",
    "pack",
    "pack_command",
    "pack_many",
]
