"""The HTTP/1.1 client of all services. It limits time and response size, and ignores redirects and proxies.

It uses h11, because http.client and urllib3 accept a response that is cut off in a header, such as the user's name.
"""

import io
import select
import socket
import ssl
import time
from collections import deque
from collections.abc import Iterable
from typing import Any, NamedTuple
from urllib.parse import urlsplit, urlunsplit

import gevent
import gevent.monkey
import h11

from fastcore_client._shared.units import Address
from fastcore_services.common.clients.host_addresses import HostAddresses

HEAD_BYTES_MAX = 64 * 1024
WIRE_BYTES_MAX = 4 << 20  # Limit for a response including its headers and framing.
IDLE_SECONDS = 30.0  # Pooled connections are not used after this idle time, because firewalls drop them silently.
SAFE_IDLE_SECONDS = 1.0  # This is below the shortest common keep-alive timeout, which is gunicorn's 2 s.

HeaderList = list[tuple[str, str]]

_native_poll = gevent.monkey.get_original("select", "poll")  # The version of gevent waits for at least a millisecond.


class Response(NamedTuple):
    """A final response. Header values are Latin-1."""

    status: int
    headers: HeaderList
    body: bytes = b""

    def select(self, *names: str) -> HeaderList:
        """Return the headers with these names."""
        wanted = {name.lower() for name in names}
        return [header for header in self.headers if header[0].lower() in wanted]

    def joined(self, name: str) -> str:
        """Return all values of a header, separated by commas."""
        return ", ".join(value for _, value in self.select(name))


class BodyTooLongError(ValueError):
    """The body of a response exceeds the caller's limit. `response` has its status and headers."""

    def __init__(self, response: Response, bytes_max: int):
        super().__init__(f"the response is longer than {bytes_max} bytes")
        self.response = response


class Connection(io.RawIOBase):
    """A connection to a server. After `request`, it is a readable stream of the response's body.

    Its methods raise OSError if the connection fails or the response is invalid.

    Args:
        timeout: Seconds that each socket operation may take, or None.
        server_name: The host name for the TLS handshake, by default the address's host.
        wire_bytes_max: The limit for each response, including its headers and framing.
    """

    _socket: socket.socket | None = None

    def __init__(
        self,
        address: Address,
        timeout: float | None = None,
        tls: ssl.SSLContext | None = None,
        server_name: str | None = None,
        wire_bytes_max: float = WIRE_BYTES_MAX,
    ):
        self._parser = h11.Connection(h11.CLIENT, HEAD_BYTES_MAX)
        self._unread = memoryview(b"")
        self._is_tcp = not address.path
        self._received = 0
        self._wire_bytes_max = wire_bytes_max
        self._socket = _open_socket(address, timeout, tls, server_name)
        self.peer: str = self._socket.getpeername()[0] if self._is_tcp else ""
        """The server's IP address."""

    def request(self, method: str, target: str, headers: Iterable[tuple[str, str]], body: bytes = b"") -> Response:
        """Send a request, and return the response without its body. `headers` must include Host.

        Raises ValueError if the target or a header is invalid.
        """
        assert self._socket is not None
        if self._parser.our_state is h11.DONE:
            self._parser.start_next_cycle()
        self._received = 0
        framing = []
        if body or method in ("POST", "PUT"):
            framing.append(("Content-Length", str(len(body))))
        try:
            encoded = [(name.encode(), value.encode("latin-1").strip(b" \t")) for name, value in (*headers, *framing)]
            events = h11.Request(method=method, target=target, headers=encoded), h11.Data(body), h11.EndOfMessage()
            data = b"".join(self._parser.send(event) or b"" for event in events)
        except h11.LocalProtocolError, UnicodeEncodeError:
            # The messages of h11 can quote a header, which may hold a secret.
            raise ValueError("the request's target or one of its headers has an invalid character") from None
        self._socket.sendall(data)
        head = self._next_event()
        while not isinstance(head, h11.Response):  # Skip interim responses.
            head = self._next_event()
        decoded = [(name.decode(), value.decode("latin-1")) for name, value in head.headers.raw_items()]
        return Response(head.status_code, decoded)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        """Copy the next bytes of the response's body into `buffer`, and return their number. 0 means its end."""
        while not self._unread and self._parser.their_state is h11.SEND_BODY:
            if isinstance(event := self._next_event(), h11.Data):
                self._unread = memoryview(event.data)
        count = min(len(buffer), len(self._unread))
        buffer[:count] = self._unread[:count]
        self._unread = self._unread[count:]
        return count

    def is_reusable(self) -> bool:
        """Return whether the last exchange is complete, and the server has neither closed nor sent surplus bytes."""
        parser = self._parser
        if self._socket is None or {parser.our_state, parser.their_state} != {h11.DONE}:
            return False
        surplus_bytes, has_closed = parser.trailing_data
        if surplus_bytes or has_closed:
            return False
        # An idle socket is readable only if the server has closed it or sent something unexpected.
        poller = _native_poll()
        poller.register(self._socket, select.POLLIN)
        return not poller.poll(0)

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None
        super().close()

    def _next_event(self) -> object:
        """Return the parser's next event, and receive data until there is one. Raises ConnectionError."""
        while True:
            unparsed = b""
            # Keep the raw bytes of a head before the parser consumes them, in order to check its line endings.
            if self._parser.their_state is h11.SEND_RESPONSE:
                unparsed, _ = self._parser.trailing_data
            try:
                event = self._parser.next_event()
            except h11.RemoteProtocolError:
                if not self._received:
                    raise ConnectionResetError("the server closed the connection without response") from None
                raise ConnectionError("the response is incomplete or is not valid HTTP/1.1") from None
            if isinstance(event, h11.Response):
                after_head, _ = self._parser.trailing_data
                _check_line_endings(unparsed.removesuffix(after_head))
            if event is not h11.NEED_DATA:
                return event
            self._parser.receive_data(self._receive())

    def _receive(self) -> bytes:
        assert self._socket is not None
        if self._is_tcp:  # Without an immediate ACK, a server that writes its head and body separately waits for 40 ms.
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        gevent.sleep()  # A server that sends endlessly must not block the event loop and the timeouts.
        data = self._socket.recv(HEAD_BYTES_MAX)
        self._received += len(data)
        if self._received > self._wire_bytes_max:
            raise OSError(f"the response is longer than {self._wire_bytes_max} bytes")
        return data


def _open_socket(
    address: Address, timeout: float | None, tls: ssl.SSLContext | None, server_name: str | None
) -> socket.socket:
    """Connect to `address`, with TLS if `tls` is given. A wildcard address is reached through loopback."""
    host = address.host
    if address.is_any:
        host = "::1" if ":" in address.host else "127.0.0.1"
    sock = socket.socket(socket.AF_UNIX) if address.path else socket.create_connection((host, address.port), timeout)
    try:
        if address.path:
            sock.settimeout(timeout)
            sock.connect(address.path)
        else:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return tls.wrap_socket(sock, server_hostname=server_name or host or "localhost") if tls else sock
    except BaseException:
        sock.close()
        raise


def _check_line_endings(head: bytes) -> None:
    """Raise OSError for a bare LF among CRLFs. It may be part of a user's name, but h11 takes it for a line ending."""
    if 0 < head.count(b"\r\n") < head.count(b"\n"):
        raise OSError("a response header contains a line feed")


def tls_context(url: str, ca_file: str | None) -> ssl.SSLContext | None:
    """Return the context for an https `url`, which trusts `ca_file` or else the system's CAs. Return None for http."""
    return ssl.create_default_context(cafile=ca_file) if url.lower().startswith("https:") else None


class ConnectionPool:
    """Sends requests to one URL over keep-alive connections. The caller must limit the concurrent requests.

    A server can close an idle connection just as a request is sent, and the client cannot tell whether that request was
    executed. An idempotent request is then repeated on a new connection. Other requests are never repeated; they avoid
    the race by not using connections that have been idle for long.

    Args:
        tls: The context to use if the URL is https; see `tls_context`.
    """

    def __init__(self, url: str, tls: ssl.SSLContext | None, *, is_idempotent: bool):
        parts = urlsplit(url)
        assert tls is not None or parts.scheme == "http"
        self._tls = tls if parts.scheme == "https" else None
        default_port = 443 if self._tls else 80
        self._address = Address(parts.hostname or "", parts.port or default_port)
        self._current = HostAddresses(self._address)
        self._target = urlunsplit(("", "", parts.path or "/", parts.query, ""))
        self._authority = parts.netloc
        self._is_idempotent = is_idempotent
        self._idle: deque[tuple[float, Connection]] = deque()
        """The unused connections and the times of their last use, oldest first."""

    def request(
        self, method: str, headers: Iterable[tuple[str, str]], body: bytes, timeout: float, bytes_max: int
    ) -> Response:
        """Send a request, and return the response.

        Raises:
            OSError: The request failed or took more than `timeout` seconds in total.
            BodyTooLongError: The body of the response is longer than `bytes_max`.
            ValueError: A header is invalid.
        """
        headers = [("Host", self._authority), *headers]
        # With False, the timeout silently leaves the block, and the line after it raises. A TimeoutError raised inside
        # create_connection would only make it try the host's next address.
        with gevent.Timeout(timeout, False):
            if (connection := self._take_idle()) is not None:
                try:
                    return self._exchange(connection, method, headers, body, bytes_max)
                except ConnectionError, ssl.SSLEOFError:
                    # The server may have closed the idle connection. Retry on a new one, if repeating is safe.
                    if not self._is_idempotent:
                        raise
            connection = Connection(self._address, tls=self._tls)
            self._current.add(connection.peer)
            return self._exchange(connection, method, headers, body, bytes_max)
        raise TimeoutError(f"the response was not complete after {timeout:.3g} s")

    def close(self) -> None:
        while self._idle:
            self._idle.pop()[1].close()

    def _take_idle(self) -> Connection | None:
        """Return the most recently used connection that is still usable, or None. Close the unusable ones."""
        if self._idle:
            self._current.refresh()
        # A request that cannot be repeated uses only fresh connections, which the server is unlikely to have closed.
        idle_seconds = IDLE_SECONDS if self._is_idempotent else SAFE_IDLE_SECONDS
        cutoff = time.monotonic() - idle_seconds
        while self._idle:
            used_at, oldest = self._idle[0]
            if used_at >= cutoff:
                break
            self._idle.popleft()
            oldest.close()
        while self._idle:
            _, connection = self._idle.pop()
            if self._current.includes(connection.peer) and connection.is_reusable():
                return connection
            connection.close()
        return None

    def _exchange(
        self, connection: Connection, method: str, headers: HeaderList, body: bytes, bytes_max: int
    ) -> Response:
        """Send a request and read the whole response. Then keep `connection` for reuse, or close it."""
        try:
            response = connection.request(method, self._target, headers, body)
            data = bytearray()
            while chunk := connection.read(io.DEFAULT_BUFFER_SIZE):
                data += chunk
                if len(data) > bytes_max:
                    raise BodyTooLongError(response, bytes_max)
        except BaseException:
            connection.close()
            raise
        if connection.is_reusable():
            self._idle.append((time.monotonic(), connection))
        else:
            connection.close()
        return response._replace(body=bytes(data))
