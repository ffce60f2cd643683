"""Adapters that make redis-py use fastcore's reply parser and command packer.

    from fastcore.resp.redis import Connection
    pool = redis.ConnectionPool(connection_class=Connection, host=..., protocol=3)

With any other redis-py connection class, pass `parser_class=Parser, command_packer=Packer()`. RESP2, RESP3, pub/sub and
client tracking are supported.

Parser subclasses redis-py's hiredis parser, because redis-py checks for that type when handling maintenance
notifications and timeouts. redis-py still reads the socket and handles pushes. hiredis need not be installed.
"""

from typing import Any

import redis
from redis._parsers.hiredis import NOT_ENOUGH_DATA, _HiredisParser
from redis.exceptions import DataError, InvalidResponse

from fastcore.resp import PushNotification, Reader, pack_command

__all__ = ["Connection", "Packer", "Parser"]


class Parser(_HiredisParser):
    """A redis-py `parser_class` backed by `fastcore.resp.Reader`."""

    def __init__(self, socket_read_size: int) -> None:
        self.socket_read_size = socket_read_size
        self._buffer = bytearray(socket_read_size)
        self._sock = None
        self._reader = None  # type: ignore[assignment]
        self.pubsub_push_handler_func = self.handle_pubsub_push_response
        self.node_moving_push_handler_func = None
        self.maintenance_push_handler_func = None
        self.oss_cluster_maint_push_handler_func = None
        self.invalidation_push_handler_func = None
        self._hiredis_PushNotificationType = PushNotification

    def on_connect(self, connection: Any, **kwargs: Any) -> None:
        """Reset the parser for a newly established connection."""
        encoder = connection.encoder
        self._sock = connection._sock
        self._socket_timeout = connection.socket_timeout
        self._reader = Reader(  # type: ignore[assignment]
            protocolError=InvalidResponse,
            replyError=self.parse_error,
            encoding=encoder.encoding if encoder.decode_responses else None,
            errors=encoder.encoding_errors,
            notEnoughData=NOT_ENOUGH_DATA,
        )


class Packer:
    """A redis-py `command_packer` that serializes commands to RESP. Strings are always encoded as UTF-8."""

    def pack(self, *args: Any) -> list[bytes]:
        """Serialize a command into a list of one bytes object. Raises DataError for an unsupported argument type."""
        name = args[0]
        if isinstance(name, str):
            name = name.encode()
        if b" " in name:  # Split a two-word command name such as "CONFIG GET" into separate arguments.
            args = (*name.split(), *args[1:])
        try:
            return [pack_command(args)]
        except TypeError as error:
            raise DataError(*error.args) from None


class Connection(redis.Connection):
    """A `redis.Connection` that uses fastcore's Parser and Packer by default."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        kwargs.setdefault("parser_class", Parser)
        kwargs.setdefault("command_packer", Packer())
        super().__init__(*args, **kwargs)  # type: ignore[no-untyped-call]
