"""Uses of redis-py's internals.

Parser subclasses redis-py's hiredis parser, because redis-py checks for that type when handling maintenance
notifications and timeouts. redis-py still reads the socket and handles pushes. hiredis need not be installed.
"""

from typing import Any

import redis
from redis.exceptions import InvalidResponse

from fastcore.resp import PushNotification, Reader

try:
    from redis._parsers.hiredis import NOT_ENOUGH_DATA, _HiredisParser
except ImportError as error:
    raise ImportError(f"redis-py {redis.__version__} is not supported: {error}") from None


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
