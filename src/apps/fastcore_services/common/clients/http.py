"""An HTTP client for worker greenlets. It limits time and response size, and ignores redirects and proxies."""

import io
import select
import ssl
import time
import urllib.request
from collections import deque
from collections.abc import Mapping
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection, IncompleteRead
from typing import Any
from urllib.parse import urlsplit, urlunsplit

import gevent
import gevent.monkey

WIRE_BYTES_MAX = 4 << 20  # Limit for a response including its headers and framing.
IDLE_SECONDS = 30.0  # Pooled connections are not used after this idle time, because firewalls drop them silently.
SAFE_IDLE_SECONDS = 1.0  # This is below the shortest common keep-alive timeout, which is gunicorn's 2 s.

_native_poll = gevent.monkey.get_original("select", "poll")


class _BoundedStream(io.RawIOBase):
    """Limits the bytes read from a socket, and yields to the event loop between reads.

    http.client reads interim responses, trailers and a chunk of negative size without any limit.
    """

    def __init__(self, stream: Any):
        self._stream, self._received = stream, 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        gevent.sleep()
        count: int = self._stream.readinto(buffer)
        self._received += count
        if self._received > WIRE_BYTES_MAX:
            raise OSError(f"the response is longer than {WIRE_BYTES_MAX} bytes")
        return count

    def close(self) -> None:
        self._stream.close()
        super().close()


class BoundedResponse(HTTPResponse):
    """A response that skips interim responses, and raises OSError once it exceeds WIRE_BYTES_MAX."""

    def begin(self) -> None:
        self.fp = io.BufferedReader(_BoundedStream(self.fp.detach()))
        super().begin()
        while 101 < self.status < 200:  # http.client skips only 100 Continue.
            self.headers = None  # type: ignore[assignment]  # Otherwise `begin` does nothing.
            super().begin()


class _BoundedHandler(urllib.request.HTTPSHandler, urllib.request.HTTPHandler):
    def do_open(self, http_class: Any, req: urllib.request.Request, **options: Any) -> HTTPResponse:
        def connect(*args: Any, **kwargs: Any) -> Any:
            connection = http_class(*args, **kwargs)
            connection.response_class = BoundedResponse
            return connection

        return super().do_open(connect, req, **options)


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Rejects redirects, which would let an attacker substitute another server for the trusted one."""

    def redirect_request(self, *args: Any, **kwargs: Any) -> None:
        return None


def opener(url: str, ca_file: str | None = None) -> urllib.request.OpenerDirector:
    """Return an opener for `url` that follows no redirects and ignores HTTP_PROXY and related variables."""
    context = ssl.create_default_context(cafile=ca_file) if url.lower().startswith("https:") else None
    return urllib.request.build_opener(
        urllib.request.ProxyHandler({}), _NoRedirects(), _BoundedHandler(context=context)
    )


def read(
    opener: urllib.request.OpenerDirector, request: urllib.request.Request, timeout: float, bytes_max: int
) -> bytes:
    """Send `request` and return the response body.

    Raises:
        OSError: The request failed, took more than `timeout` seconds in total, or got a status other than 2xx.
        ValueError: The body is longer than `bytes_max`.
    """
    # The socket timeout restarts with every byte received, so a separate timer limits the total time.
    timeout_error = TimeoutError(f"the response was not complete after {timeout:g} s")
    try:
        with gevent.Timeout(timeout, timeout_error), opener.open(request, timeout=timeout) as response:
            data: bytes = response.read(bytes_max + 1)
    except HTTPException as error:
        raise OSError(f"invalid HTTP response: {error!r}") from error
    if len(data) > bytes_max:
        raise ValueError(f"the response is longer than {bytes_max} bytes")
    return data


class ConnectionPool:
    """Sends POST requests to one URL over keep-alive connections. The caller must limit the concurrent requests.

    A server can close an idle connection just as a request is sent, and the client cannot tell whether that request was
    executed. An idempotent request is then repeated on a new connection. Other requests are never repeated; they avoid
    the race by not using connections that have been idle for long.
    """

    def __init__(self, url: str, ca_file: str | None = None, *, is_idempotent: bool):
        parts = urlsplit(url)
        self._target = urlunsplit(("", "", parts.path or "/", parts.query, ""))
        self._host, self._is_idempotent = parts.netloc, is_idempotent
        self._context = ssl.create_default_context(cafile=ca_file) if parts.scheme == "https" else None
        self._idle: deque[tuple[float, HTTPConnection]] = deque()
        """The unused connections and the times of their last use, oldest first."""

    def post(self, body: bytes, headers: Mapping[str, str], timeout: float, bytes_max: int) -> tuple[int, bytes]:
        """Send a request, and return the status and body of the response.

        Raises:
            OSError: The request failed or took more than `timeout` seconds in total.
            ValueError: The body of the response is longer than `bytes_max`, or a header is invalid.
        """
        try:
            with gevent.Timeout(timeout, TimeoutError(f"the response was not complete after {timeout:.3g} s")):
                if (connection := self._take_idle()) is not None:
                    try:
                        return self._exchange(connection, body, headers, bytes_max)
                    except (ConnectionError, ssl.SSLEOFError):
                        if not self._is_idempotent:
                            raise
                return self._exchange(self._create_connection(), body, headers, bytes_max)
        except HTTPException as error:
            raise OSError(f"invalid HTTP response: {error!r}") from error

    def close(self) -> None:
        while self._idle:
            self._idle.pop()[1].close()

    def _create_connection(self) -> HTTPConnection:
        context = self._context
        connection = HTTPSConnection(self._host, context=context) if context else HTTPConnection(self._host)
        connection.response_class = BoundedResponse
        return connection

    def _take_idle(self) -> HTTPConnection | None:
        oldest = time.monotonic() - (IDLE_SECONDS if self._is_idempotent else SAFE_IDLE_SECONDS)
        while self._idle and self._idle[0][0] < oldest:
            self._idle.popleft()[1].close()
        while self._idle:
            _, connection = self._idle.pop()
            poller = _native_poll()
            poller.register(connection.sock, select.POLLIN)
            if not poller.poll(0):
                return connection
            connection.close()  # The server has closed it, or has sent something that answers no request.
        return None

    def _exchange(
        self, connection: HTTPConnection, body: bytes, headers: Mapping[str, str], bytes_max: int
    ) -> tuple[int, bytes]:
        is_reusable = False
        try:
            connection.request("POST", self._target, body, headers)
            with connection.getresponse() as response:
                data = response.read(bytes_max + 1)
                if len(data) > bytes_max:
                    raise ValueError(f"the response is longer than {bytes_max} bytes")
                if response.length:
                    raise IncompleteRead(b"", response.length)
                # After status 101, the connection no longer carries HTTP.
                is_reusable = response.isclosed() and not response.will_close and response.status >= 200
                return response.status, data
        finally:
            if is_reusable:
                self._idle.append((time.monotonic(), connection))
            else:
                connection.close()
