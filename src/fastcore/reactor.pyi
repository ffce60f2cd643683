"""An epoll event loop, written in C, that runs nested in gevent or asyncio.

    class Echo(Protocol):
        def data_received(self, data):
            self.connection.write(data)

    reactor = Reactor()
    reactor.start()
    server = Server(reactor, listening_socket, Echo)

`Reactor.start()` attaches to the running asyncio loop if there is one, and otherwise to gevent's hub. Callbacks run in
that host loop and must not block; spawn a greenlet or task for slow work. An exception in a callback is reported to the
host loop and closes only that connection.
"""

import socket
from collections.abc import Buffer, Callable
from enum import IntEnum
from typing import Any, Self

from typing_extensions import disjoint_base

from fastcore._internal.tls import ServerContext

__all__ = [
    "Connection",
    "Protocol",
    "Reactor",
    "Server",
    "Timer",
    "Transport",
    "WriteState",
    "connection_limit",
    "descriptor_share",
]

class WriteState(IntEnum):
    """The result of `Connection.write`."""

    SENT = 0
    QUEUED = 1
    FULL = 2
    CLOSED = 3

@disjoint_base
class Reactor:
    """An event loop for raw sockets, nested in a gevent or asyncio loop.

    A reactor must be used only by the process and thread that created it, so create it after forking.

    Args:
        buffer_bytes: Maximum total size of the reactor's I/O buffers.
        client_bytes: Memory for HTTP clients, of which one address gets a share. 0 selects `buffer_bytes`.
        budget: Seconds to process events before yielding to the host loop.
    """
    def __new__(cls, *, buffer_bytes: int = ..., client_bytes: int = ..., budget: float = ...) -> Self: ...
    @property
    def pid(self) -> int: ...
    def fileno(self) -> int:
        """Return the epoll descriptor, which is readable whenever there is work."""
    def run_once(self, timeout: float = 0.0) -> int:
        """Process ready events, waiting up to `timeout` seconds for the first. Returns the number handled."""
    def start(self) -> None:
        """Attach to the running asyncio loop or, if there is none, to this thread's gevent hub."""
    def stop(self) -> None:
        """Detach from the gevent or asyncio loop. Connections stay open, but their events are no longer processed."""
    def call_later(self, seconds: float, function: Callable[..., object], *args: object) -> Timer:
        """Call `function(*args)` once after `seconds`, with millisecond resolution. Returns a cancellable Timer."""
    def stats(self) -> dict[str, int]:
        """Return a dict of the event loop's statistics.

        Returns:
            wakeups, batches, events, timers: Counts of wakeups, epoll_wait calls, I/O events and fired timers.
            budget_exhausted: Times that the loop yielded because it had run for `budget` seconds.
            rejected: Incoming connections that were rejected.
            accept_errors, accept_errno: The number of failed accept calls, and the errno of the last one.
            fd_shortages: Upstream connections for which no file descriptor was free.
            buffers_mapped, buffers_in_use: Bytes of I/O buffers that are allocated, and that are in use.
        """

@disjoint_base
class Timer:
    """A scheduled call, returned by `Reactor.call_later`."""
    def cancel(self) -> None:
        """Cancel the call. Does nothing if it has already run or been cancelled."""
    @property
    def active(self) -> bool:
        """Whether the timer is still scheduled, that is, it has neither fired nor been cancelled."""

@disjoint_base
class Transport:
    """Holds a connection's TLS session while it passes between owners, such as from HTTP to WebSocket."""

class Protocol:
    """Base class for connection callbacks. A Server creates one instance per connection."""

    connection: Connection | None
    def connection_made(self, connection: Connection) -> None:
        """Handle a new connection. The default stores it in `self.connection`."""
    def data_received(self, data: bytes) -> None:
        """Handle received bytes. `data` is never empty."""
    def eof_received(self) -> bool | None:
        """Handle the end of input. Return True to keep the connection open for writing; otherwise it is closed."""
    def drained(self) -> None:
        """Called when a full output queue has fallen to its low watermark. Override it to resume writing."""
    def deadline_passed(self) -> bool | None:
        """Called when the deadline set with `Connection.set_deadline` expires.

        Return True to keep the connection open. Otherwise, the connection is reset.
        """
    def connection_lost(self, exc: BaseException | None) -> None:
        """Handle the end of the connection.

        Args:
            exc: None after a normal close; otherwise an OSError, a TimeoutError or the exception that a callback
                raised.
        """

@disjoint_base
class Connection:
    """A connected stream socket with a bounded output queue and one deadline.

    Server creates these for accepted sockets. To wrap another socket, construct one directly.

    Args:
        sock: A connected socket. The connection takes ownership of its descriptor.
        high: Queue size in bytes at which `write` returns FULL.
        low: Queue size in bytes at which `Protocol.drained` is called.
    """
    def __init__(
        self, reactor: Reactor, sock: socket.socket, protocol: Any, *, high: int = ..., low: int = ...
    ) -> None: ...
    @property
    def reactor(self) -> Reactor: ...
    @property
    def protocol(self) -> Any: ...
    @property
    def peername(self) -> Any: ...
    @property
    def queued(self) -> int:
        """The number of bytes in the output queue."""
    @property
    def closed(self) -> bool:
        """Whether the connection was closed, aborted or lost."""
    def write(self, data: Buffer) -> WriteState:
        """Send a copy of `data`, which may be any contiguous buffer, and return a WriteState.

        Nothing is written if the result is FULL or CLOSED. FULL means that the output queue has already reached its
        high watermark (the constructor's `high`), so the queue exceeds that size by at most one write.
        """
    def pause_reading(self) -> None:
        """Stop reading from the socket until `resume_reading` is called. Pausing applies back-pressure to the peer."""
    def resume_reading(self) -> None:
        """Resume reading after `pause_reading`."""
    def set_deadline(self, seconds: float | None) -> None:
        """Schedule `Protocol.deadline_passed` after `seconds`, replacing any previous deadline. None clears it."""
    def close(self) -> None:
        """Stop reading, send the queued output, then close the connection."""
    def abort(self) -> None:
        """Reset the connection immediately, discarding queued output."""

@disjoint_base
class Server:
    """Accepts connections on a listening socket and creates a Protocol for each.

    A client that would use a reserved file descriptor is always rejected (see `descriptor_share`).

    Args:
        sock: The listening socket, which is made non-blocking. The caller must close it after `drain` or `close`.
        factory: Called without arguments to create each Protocol.
        connections_max: Connection limit. Further clients wait in the listen backlog.
        high: High watermark of each Connection, in bytes.
        low: Low watermark of each Connection, in bytes.
        tls: A `tls.ServerContext`. Protocols see plaintext; a failed handshake calls `connection_lost`.
        rejection: If set, clients beyond `connections_max` are closed instead of waiting. Plaintext clients receive
            these bytes first.
    """
    def __init__(
        self,
        reactor: Reactor,
        sock: socket.socket,
        factory: Callable[[], Any],
        *,
        connections_max: int = ...,
        high: int = ...,
        low: int = ...,
        tls: ServerContext | None = None,
        rejection: bytes | None = None,
    ) -> None: ...
    def __len__(self) -> int: ...
    @property
    def reactor(self) -> Reactor: ...
    @property
    def socket(self) -> socket.socket: ...
    @property
    def connections_max(self) -> int: ...
    @property
    def draining(self) -> bool: ...
    def stop_accepting(self) -> None:
        """Stop accepting connections. Existing ones stay open."""
    def drain(self, drained: Callable[[], object] | None = None) -> None:
        """Stop accepting and call `drained()` once the last connection has closed. Does not close any connection."""
    def close(self) -> None:
        """Stop accepting, and close each connection after its queued output is sent."""

def connection_limit(*, proxied: bool = False) -> int:
    """Return the maximum number of client connections that the limit on open files allows.

    If `proxied` is true, descriptors are also set aside for the clients' upstream connections.
    """

def descriptor_share() -> int:
    """Return the number of file descriptors in one reserved share: 1/16 of the open file limit, but at most 1,024.

    Servers reject new clients as needed to keep four times this many descriptors available for storage, logs, admin
    ports, cluster peers and upstream connections.
    """
