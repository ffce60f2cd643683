"""The implementation of `fastcore._internal.wsgi`. Import these names from that package."""

import logging
import socket
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, final

from typing_extensions import disjoint_base

from fastcore._internal.tls import ServerContext
from fastcore.reactor import Reactor

class ClientDisconnectedError(ConnectionError):
    """The client disconnected or timed out while the application was reading the request or writing the response."""

@disjoint_base
class FileWrapper:
    """Implements `wsgi.file_wrapper`. Regular files are sent with sendfile(2)."""
    def __init__(self, filelike: Any, blksize: int = 8192) -> None: ...
    filelike: Any
    blksize: int
    def __iter__(self) -> Iterator[bytes]: ...
    def __next__(self) -> bytes: ...
    def close(self) -> None:
        """Close the file, if it can be closed."""

@final
class WSGIServer:
    """Serves a WSGI application on a reactor in gevent's hub.

    Sizes are in bytes and timeouts in seconds; see fc/net/http_server.h.

    Args:
        application: The WSGI callable.
        environ: Initial keys of every request's environ. Must include `wsgi.errors`.
        server_name: Value of the Server header.
        limit_request_line: Maximum request line size. With 0, only the 64 KB limit on the head applies.
        limit_request_fields: Maximum number of request headers.
        limit_request_field_size: Maximum size of one header. With 0, only the limit on the head applies.
        keepalive: Idle timeout. 0 closes the connection after each response.
        body_bytes_max: Maximum request body size. 0 means unlimited.
        out_high: Queued output per client at which the application is suspended.
        out_low: Queued output at which the application resumes.
        secure_scheme_headers: Upper-case header names, and the values with which a trusted peer selects https.
        forwarder_headers: Header names with an underscore that are accepted from trusted peers.
        header_map: Handling of other names with an underscore: "drop", "refuse" or "dangerous" (accept).
        trusted: Called with a peer's IP address; returns whether the peer is a trusted proxy.
        eager_body: Send 100 Continue before the application reads the body, and discard a large unread body for up to
            30 seconds before closing the connection, so that the client can finish its upload and read the response.
        connection_greenlets: Run all requests of a connection in one greenlet, so that they share thread-local data.
            This is faster than a greenlet per request, but an idle connection then needs more memory.
        max_requests: Number of requests after which `limit_reached()` is called and keep-alive is disabled.
        observer: Called as `observer(request, environ)` for each request. The result's `begin()` returns the environ
            for the application, its `log()` is called at least once after the response, and its `end()` is called last.
        already_handled: A value that the application returns if it has responded through `gunicorn.socket`.

    Attributes:
        is_proxy: If set before `listen`, a public address gets only a share of the connections, unless this function
            returns true for it.
        stream_paths: Paths whose requests get environ["fastcore.take_connection"] even without an Upgrade header, so
            that the application can stream the response from its own event handlers. None by default.
        requests: Number of requests passed to the application.
        active: Number of requests that are being handled, including those whose client has disconnected.
        greenlets: With `connection_greenlets`, the greenlets that are running or waiting for a request.
        idle_max: While a listener has this many idle connections, each response closes its connection. The default of 0
            means no limit.
    """

    stream_paths: frozenset[str] | None
    idle_max: int
    is_proxy: Callable[[str], bool] | None
    def __init__(
        self,
        reactor: Reactor,
        application: Callable[..., Any],
        *,
        environ: Mapping[str, Any],
        server_name: str = "fastcore",
        limit_request_line: int = 4094,
        limit_request_fields: int = 100,
        limit_request_field_size: int = 8190,
        connections_max: int = 65536,
        keepalive: float = 75.0,
        header_timeout: float = 10.0,
        body_timeout: float = 60.0,
        write_timeout: float = 60.0,
        drain_idle: float = 1.0,
        body_bytes_max: int = 0,
        out_high: int = ...,
        out_low: int = ...,
        sendfile: bool = True,
        any_method: bool = False,
        secure_scheme_headers: Mapping[str, str] | None = None,
        forwarder_headers: Collection[str] = (),
        header_map: str = "drop",
        trusted: Callable[[str], bool] | None = None,
        script_name: str = "",
        eager_body: bool = False,
        connection_greenlets: bool = False,
        max_requests: int = 0,
        limit_reached: Callable[[], object] | None = None,
        observer: Callable[[Any, dict[str, Any]], Any] | None = None,
        already_handled: object = None,
        error_log: logging.Logger | None = None,
    ) -> None: ...
    @property
    def reactor(self) -> Reactor: ...
    @property
    def requests(self) -> int: ...
    @property
    def active(self) -> int: ...
    @property
    def greenlets(self) -> set[Any]: ...
    def listen(
        self,
        sock: socket.socket,
        tls: ServerContext | None = None,
        *,
        admin: bool = False,
        parse_proxy_header: Callable[[bytes, Any], Any] | None = None,
    ) -> None:
        """Accept connections on `sock`, which is made non-blocking and must stay open until `drain` or `stop`.

        Args:
            tls: A fastcore._internal.tls.ServerContext, if clients must use TLS.
            admin: Use file descriptors that are reserved for admin ports, so that health checks still connect when
                ordinary clients have used up theirs.
            parse_proxy_header: Called with a connection's first bytes and its peer's address. It returns None if they
                are no PROXY header, or an object with the header's `length` and the `environ` keys that it sets. It
                raises EOFError to wait for more bytes, and PermissionError or ValueError to reject the connection.
        """
    def drain(self, drained: Callable[[], object] | None = None) -> None:
        """Begin a graceful shutdown: stop accepting connections, add `Connection: close` to responses, and close idle
        connections after `drain_idle` seconds.

        Args:
            drained: Called once, when the last connection has closed.
        """
    def stop(self) -> None:
        """Close all connections now. Applications that are waiting for a client get ClientDisconnectedError."""
    def stats(self) -> dict[str, int]:
        """Return connection and request counters summed over all listeners, and the errno of the last failed accept."""
