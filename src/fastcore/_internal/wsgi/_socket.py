"""The sockets behind `environ["gunicorn.socket"]`. The server calls `flush` before it responds, and `release` last."""

import contextlib
import os
from typing import Any, Self

import gevent
from gevent import socket
from gevent.lock import Semaphore

RELAY_BYTES = 65536
# The attributes that describe or configure the TCP connection, and do not transfer data.
CONNECTION_ATTRIBUTES = frozenset({"family", "type", "proto", "getpeername", "getsockname", "getsockopt", "setsockopt"})
# The attributes that control how long the application's calls wait, and do not transfer data either.
TIMEOUT_ATTRIBUTES = frozenset({"timeout", "gettimeout", "settimeout", "getblocking", "setblocking"})


class PlainSocket(socket.socket):
    """A duplicate of the client's socket. The server does not read from it between a request and its response."""

    connection: Any = None  # None in a further duplicate that the application has made.

    @classmethod
    def of(cls, connection: Any) -> Self:
        """Create the socket for a request's connection."""
        sock = cls(fileno=connection.duplicate())
        sock.settimeout(None)  # As in gunicorn, `socket.setdefaulttimeout` does not apply to clients.
        sock.connection = connection
        return sock

    def close(self) -> None:
        self.release()
        if self.connection is not None:
            self.connection.close()

    def flush(self) -> None:
        """Do nothing, because writes go directly to the client."""

    def release(self) -> None:
        """Close the duplicate, and leave the connection open."""
        super().close()


class TlsSocket:
    """Stands in for the `ssl.SSLSocket` of a connection whose TLS session is in the C server.

    The application transfers data through one end of a socket pair, so that timeouts and `select` work. Two greenlets
    relay the plaintext between the other end and the connection.
    """

    server_side = True

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._cipher: tuple[str, str, int] = connection.cipher()
        self._tcp = PlainSocket.of(connection)
        # The application uses one end. Greenlets relay between the other end and the TLS connection.
        self._application_end, self._relay_end = socket.socketpair()
        # As in gunicorn, `socket.setdefaulttimeout` does not apply to clients.
        self._application_end.settimeout(None)
        self._relay_end.settimeout(None)
        self._relays: list[Any] = []
        self._sending = Semaphore()

    def cipher(self) -> tuple[str, str, int]:
        """Return the cipher's name, the protocol version and the number of secret bits."""
        return self._cipher

    def version(self) -> str:
        """Return the protocol version, such as "TLSv1.3"."""
        return self._cipher[1]

    def getpeercert(self, binary_form: bool = False) -> None:
        """Return None, because gunicorn's own code serves the connections that may have a client certificate."""

    def selected_alpn_protocol(self) -> None:
        """Return None, because the worker offers no protocols."""

    def __getattr__(self, name: str) -> Any:
        if name in CONNECTION_ATTRIBUTES:
            return getattr(self._tcp, name)
        attribute = getattr(self._application_end, name)
        # The relays start when the application first uses an attribute that may transfer data.
        if name not in TIMEOUT_ATTRIBUTES and not self._relays and self._application_end.fileno() >= 0:
            self._connection.open_tunnel()
            self._relays = [gevent.spawn(self._relay_input), gevent.spawn(self._relay_output)]
        return attribute

    def _relay_input(self) -> None:
        with contextlib.suppress(OSError):
            while data := self._connection.receive():
                self._relay_end.sendall(data)
        with contextlib.suppress(OSError):
            self._relay_end.shutdown(socket.SHUT_WR)

    def _relay_output(self) -> None:
        while self.flush():
            socket.wait_read(self._relay_end.fileno())
        self._connection.close()
        self._relay_end.shutdown(socket.SHUT_RDWR)  # Further writes by the application fail.

    def flush(self) -> bool:
        """Pass on all data that the application has written, and return whether more can follow."""
        with self._sending:
            try:
                while data := os.read(self._relay_end.fileno(), RELAY_BYTES):
                    self._connection.send(data)
            except OSError as error:
                return isinstance(error, BlockingIOError)  # That error only means that no data is waiting.
        return False  # The application has closed its end.

    def close(self) -> None:
        """Send the remaining data, and close the connection."""
        self.release()
        self._connection.close()

    def release(self) -> None:
        """Send the remaining data and close the local sockets, but leave the connection open."""
        try:
            self.flush()
            gevent.killall(self._relays)
        finally:
            for sock in (self._application_end, self._relay_end):
                sock.close()
            self._tcp.release()
