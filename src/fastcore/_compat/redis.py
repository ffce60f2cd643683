"""Uses of redis-py's internals.

Parser subclasses redis-py's hiredis parser, because redis-py checks for that type when handling maintenance
notifications and timeouts. redis-py still reads the socket and handles pushes. hiredis need not be installed.
"""

import time
from collections.abc import Iterator, Mapping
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
        # redis-py's inherited methods expect these attributes, which its own constructor would set.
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


def read_frames(connection: Any) -> Iterator[Any]:
    """Yield the replies and pushes of a connection that uses Parser, at a fraction of the cost of `read_response`.

    An error reply is yielded as an exception. Raises OSError or redis.RedisError when the connection fails. The caller
    must limit the time with `gevent.Timeout`. The socket has none from now on, which saves a timer for each read.
    """
    reader = connection._parser._reader
    sock = connection._sock
    sock.settimeout(None)
    while True:
        yield from iter(reader.gets, NOT_ENOUGH_DATA)
        if not (data := sock.recv(65536)):
            raise redis.ConnectionError("the server has closed the connection")
        reader.feed(data)


def write_frames(connection: Any, data: bytes) -> None:
    """Send encoded commands, at a fraction of the cost of `send_packed_command`. Raises OSError."""
    sock = connection._sock
    sent = sock.send(data)
    if sent < len(data):  # gevent's sendall makes another system call.
        sock.sendall(data[sent:])


class Pipelines:
    """Sends pipelines of RESP2 commands directly on the sockets of redis-py's connections. One call runs at a time."""

    # Returning a connection to its pool and taking it again costs as much as ten commands. After this time without use,
    # it is done nonetheless, because the pool then replaces a connection that the server has closed.
    IDLE_SECONDS = 0.01

    def __init__(self) -> None:
        self._connections: dict[Any, Any] = {}
        self._idle_at = 0.0
        self._reader = Reader(notEnoughData=...)

    def exchange(self, pipelines: Mapping[Any, tuple[bytes, int]]) -> dict[Any, list[Any]]:
        """Send each connection pool's (encoded commands, their number), and return the replies of each as a list.

        The caller must limit the time with `gevent.Timeout`. The sockets have none, which saves a timer.
        """
        connections = self._connections
        replies = {}
        # After IDLE_SECONDS without use, return the connections to their pools, which replace closed ones.
        while connections and time.monotonic() > self._idle_at:
            pool, connection = connections.popitem()
            if connection._sock:  # Restore the timeout that was removed below.
                connection._sock.settimeout(connection.socket_timeout)
            pool.release(connection)
        try:
            # Send all pipelines before reading any reply, so that the servers work in parallel.
            for pool, (data, _) in pipelines.items():
                if pool not in connections:
                    connections[pool] = pool.get_connection()
                    connections[pool]._sock.settimeout(None)
                write_frames(connections[pool], data)
            for pool, (_, count) in pipelines.items():
                received: list[Any] = []
                while len(received) < count:
                    if not (data := connections[pool]._sock.recv(65536)):
                        raise redis.ConnectionError("the server has closed the connection")
                    self._reader.feed(data)
                    received += iter(self._reader.gets, ...)  # `gets` returns Ellipsis when it needs more data.
                replies[pool] = received
        except BaseException:
            # A late or partial reply must not be taken for that of the next command.
            self._idle_at = 0.0  # The next call returns the connections to their pools.
            self._reader = Reader(notEnoughData=...)
            for connection in connections.values():
                connection.disconnect()
            raise
        self._idle_at = time.monotonic() + self.IDLE_SECONDS
        return replies
