"""Calls the real-time server's HTTP API over connections that are kept open."""

import contextlib
import http.client
import os
import select
import weakref
from collections import deque
from collections.abc import Sequence
from typing import Any
from urllib.parse import SplitResult, urlsplit

import msgspec

from fastcore_client.realtime.errors import RealtimeError, RealtimeUnavailableError

TEMPORARY_ERROR = 100  # Centrifugo's code of an internal error, after which a retry may succeed.
IDLE_CONNECTIONS_MAX = 16
CONNECTION_TYPES: dict[str, type[http.client.HTTPConnection]] = {
    "http": http.client.HTTPConnection,
    "https": http.client.HTTPSConnection,
}

_Pool = deque[tuple[SplitResult, http.client.HTTPConnection]]


class _Refusal(msgspec.Struct):
    code: int
    message: str = ""


class _Reply(msgspec.Struct):
    result: dict[str, Any] = {}
    error: _Refusal | None = None
    replies: list[dict[str, Any]] | None = None
    """A batch has these instead of a result."""


class ServerApi:
    """A thread-safe client of the server API. A forked child opens its own connections.

    Args:
        urls: The nodes of one deployment. After a call has failed, the next one goes to the next node.
        api_key: The server's `api_key`.
        timeout: Seconds to wait for a connection, and for a reply.

    Raises:
        RealtimeError: A URL or the key is invalid.
    """

    def __init__(self, urls: Sequence[str], api_key: str, timeout: float = 5.0):
        if not (api_key.isascii() and api_key.isprintable()):  # The error of `http.client` would quote the key.
            raise RealtimeError("the real-time server's API key must consist of printable ASCII characters")
        self.api_key = api_key
        self.node_count = len(urls)
        self._urls = [_parse_url(url) for url in urls]
        self._timeout = timeout
        self._index = 0
        self._pid = os.getpid()
        self._idle: _Pool = deque()
        weakref.finalize(self, _close_all, self._idle)

    def call(self, method: str, request: bytes) -> dict[str, Any]:
        """Execute a method, such as "publish", with a request in JSON. Return the reply's `result`.

        Raises:
            RealtimeUnavailableError: The request may or may not have been executed.
            RealtimeError: The server has refused it, or one of the channels of a broadcast.
        """
        index = self._index
        url = self._urls[index]
        try:
            return _read_result(method, *self._post(url, method, request))
        except (OSError, http.client.HTTPException, RealtimeUnavailableError) as error:
            if self._index == index:  # Other threads may have gone on to a healthy node meanwhile.
                self._index = (index + 1) % self.node_count
            raise RealtimeUnavailableError(f"the real-time server at {url.netloc} is unavailable: {error}") from None

    def _post(self, url: SplitResult, method: str, request: bytes) -> tuple[int, bytes]:
        """Return the status and the body of the response."""
        connection = self._take_connection(url)
        headers = {"Content-Type": "application/json", "X-API-Key": self.api_key}
        try:
            connection.request("POST", f"{url.path.rstrip('/')}/api/{method}", request, headers)
            response = connection.getresponse()
            body = response.read()
        except BaseException:
            connection.close()
            raise
        if len(self._idle) < IDLE_CONNECTIONS_MAX:
            self._idle.append((url, connection))
        else:
            connection.close()
        return response.status, body

    def _take_connection(self, url: SplitResult) -> http.client.HTTPConnection:
        """Return an idle connection to `url` that the server has not closed, or else a new one."""
        if self._pid != os.getpid():  # The parent still uses the inherited connections.
            _close_all(self._idle)
            self._pid = os.getpid()
        while True:
            try:
                its_url, connection = self._idle.pop()
            except IndexError:
                return CONNECTION_TYPES[url.scheme](url.netloc, timeout=self._timeout)
            if its_url is url and not _is_dropped(connection):
                return connection
            connection.close()


def _close_all(pool: _Pool) -> None:
    """Close this process's descriptors. That sends nothing while another process still has them."""
    with contextlib.suppress(IndexError):  # Another thread may take the last one.
        while True:
            _, connection = pool.pop()
            connection.close()


def _parse_url(text: str) -> SplitResult:
    try:
        url = urlsplit(text.strip())
        is_valid = url.scheme in CONNECTION_TYPES and url.hostname and url.port != 0 and url.username is None
    except ValueError:
        is_valid = False
    if not is_valid:
        raise RealtimeError("the real-time server's URL must have the form http://HOST:PORT or https://HOST:PORT")
    return url


def _is_dropped(connection: http.client.HTTPConnection) -> bool:
    """Return whether the server has closed an idle connection, which makes it readable."""
    if connection.sock is None:
        return True
    if not hasattr(select, "poll"):  # Windows lacks it. Elsewhere, `select` fails on high descriptor numbers.
        readable, _, _ = select.select([connection.sock], [], [], 0)
        return bool(readable)
    poller = select.poll()
    poller.register(connection.sock, select.POLLIN)
    return bool(poller.poll(0))


def _read_result(method: str, status: int, body: bytes) -> dict[str, Any]:
    if status >= 500 or status == http.HTTPStatus.TOO_MANY_REQUESTS:
        raise RealtimeUnavailableError(f"it answered with the status {status}")
    if status == http.HTTPStatus.UNAUTHORIZED:
        raise RealtimeError(
            "the real-time server has refused the API key; FASTCORE_REALTIME_API_KEY must be its api_key"
        )
    try:
        reply = msgspec.json.decode(body, type=_Reply) if status == http.HTTPStatus.OK else None
    except msgspec.DecodeError:
        reply = None
    if reply is None:
        raise RealtimeError(f"unexpected response to /api/{method} (status {status}); check FASTCORE_REALTIME_URL")
    _check_refusals(method, reply)
    return reply.result if reply.replies is None else {"replies": reply.replies}


def _check_refusals(method: str, reply: _Reply) -> None:
    """Raise an exception if the request, or any channel of a broadcast, has failed."""
    parts = [reply]
    if method == "broadcast":
        parts += msgspec.convert(reply.result.get("responses", []), list[_Reply])
    refusals = [part.error for part in parts if part.error is not None]
    for refusal in refusals:  # These come first, because a retry can still reach their channels.
        if refusal.code == TEMPORARY_ERROR:
            raise RealtimeUnavailableError(refusal.message)
    if refusals:
        first = refusals[0]
        raise RealtimeError(f"the real-time server has refused {method}: {first.message} (code {first.code})")
