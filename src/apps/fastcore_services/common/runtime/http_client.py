"""An HTTP client for worker greenlets. It limits time and response size, and ignores redirects and proxies."""

import io
import ssl
import urllib.request
from http.client import HTTPException, HTTPResponse
from typing import Any

import gevent

WIRE_BYTES_MAX = 4 << 20  # Limit for a response including its headers and framing.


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


class _BoundedResponse(HTTPResponse):
    def begin(self) -> None:
        self.fp = io.BufferedReader(_BoundedStream(self.fp.detach()))
        super().begin()


class _BoundedHandler(urllib.request.HTTPSHandler, urllib.request.HTTPHandler):
    def do_open(self, http_class: Any, req: urllib.request.Request, **options: Any) -> HTTPResponse:
        def connect(*args: Any, **kwargs: Any) -> Any:
            connection = http_class(*args, **kwargs)
            connection.response_class = _BoundedResponse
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
