"""Sans-I/O parsers and encoders for the Redis serialization protocol (RESP2 and RESP3).

Clients use `Reader` (a drop-in replacement for hiredis.Reader), `pack` and `pack_many`. Servers use `RequestReader` and
`encode`. `fastcore.resp.redis` integrates with redis-py. See cext/include/fc/proto/resp.h for the parsing rules.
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
