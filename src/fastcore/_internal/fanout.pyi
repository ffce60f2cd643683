"""Fan-out of channel messages to one process's WebSocket clients. See cext/include/fc/net/fanout.h for the design.

    fanout = Fanout(reactor, Channels(region))

    class Session:
        def message(self, data, binary): ...     # the client sent a message
        def overrun(self): ...                   # the client was too slow and missed messages
        def closed(self, code): ...              # the connection has closed

    client = Client(fanout, sock, Session(), ConnectionOptions())   # after fastcore.websocket.handshake
    assert client.session.client is client
    position = client.subscribe("news")
    client.follow(position.slot, position.ring)

Messages that any process publishes to the channel then reach the client without running Python code. Callbacks run in
the reactor's loop and must not block.
"""

import socket
from collections.abc import Callable
from typing import Any, Final, Literal, Protocol, Self, final

from typing_extensions import Buffer

from fastcore._internal.channels import Channels, Position
from fastcore.metrics import Histogram
from fastcore.reactor import Reactor, Transport
from fastcore.websocket.handshake import Deflate

__all__ = ["NO_PONG", "SLOW", "Client", "ConnectionOptions", "Encoding", "Fanout", "Reservation"]

SLOW: Final[int]
NO_PONG: Final[int]

class _Session(Protocol):
    client: Client
    def message(self, data: bytes, binary: bool, /) -> object: ...
    def overrun(self) -> object: ...
    def closed(self, code: int, /) -> object: ...

@final
class Encoding:
    """A format in which published messages are sent to some clients. It lives as long as its fan-out.

    Args:
        function: Called as `function(message, previous)` once for all clients that are up to date, and separately for a
            client that has fallen behind. It returns the bytes to send and must not use the fan-out. If it raises an
            exception, the recipients' `overrun` method is called.
        framing: "text" or "binary" for WebSocket messages. With "stream", bytes are sent without framing, for example
            as the body of an HTTP response.
        uses_previous: Pass the channel's previous message as `previous` if the recipients have it, so that `function`
            can encode the difference. Otherwise `previous` is b"". It takes effect only through `Client.customize`.
        catch_up: Called as `catch_up(message)` instead of `function` for a client that has fallen behind, so that you
            can cache the result for other such clients.
    """
    def __new__(
        cls,
        fanout: Fanout,
        function: Callable[[bytes, bytes], bytes],
        framing: Literal["text", "binary", "stream"],
        *,
        uses_previous: bool = False,
        catch_up: Callable[[bytes], bytes] | None = None,
    ) -> Encoding: ...

@final
class ConnectionOptions:
    """Keepalive settings and limits shared by a group of clients.

    Args:
        ping: Seconds between pings; 0 disables them.
        pong: Seconds to wait for a pong.
        write: Seconds without write progress after which a client is closed with SLOW.
        queue: Maximum queued bytes from `Client.send`. A client that exceeds it is closed with SLOW.
        text: A message to use as both ping and pong, because browser scripts cannot see Ping frames. It is sent with
            the framing of `encoding`.
        encoding: How published messages are sent. By default they are sent unchanged.
        reads_to_end: After a reset or a failed write, deliver the messages already received before closing.
            `Client.closing` is true meanwhile, and also once the peer has closed its side.
        too_big_code: The close code for a client that sends a message longer than its `message_max`.
    """
    def __new__(
        cls,
        *,
        ping: float = 25,
        pong: float = 8,
        write: float = 10,
        queue: int = 1048576,
        text: bytes = b"",
        reads_to_end: bool = False,
        too_big_code: int = 1009,
        encoding: Encoding | None = None,
    ) -> ConnectionOptions: ...

@final
class Fanout:
    """Delivers channel messages to the clients of this process. Create it after forking.

    Args:
        latency: Histogram that records the time from publication to the last socket write.
        budget: Seconds of work before yielding to the reactor.
        compress: Minimum size in bytes of messages to compress, once for all clients that negotiated compression. None
            disables compression.
        memory: Total bytes of buffered input and output. An account gets three quarters of what the others leave.
            Beyond that, publications wait, and other messages over 4 KB close their client with 1013.
        connections: Total number of clients, which `admits` and `Client.set_account` divide by the same rule.

    Attributes:
        on_gap: Optional function that is called with a channel's slot when messages are missing from that channel,
            before any further delivery.
        filter_input: Optional function that extracts from a message what the filters of `Client.customize` examine. Its
            result is shared by all filters.
    """

    on_gap: Callable[[int], object] | None
    filter_input: Callable[[bytes], object] | None
    def __new__(
        cls,
        reactor: Reactor,
        channels: Channels,
        *,
        latency: Histogram | None = None,
        budget: float = 0.002,
        compress: int | None = None,
        memory: int = ...,
        connections: int = ...,
    ) -> Fanout: ...
    @property
    def reactor(self) -> Reactor: ...
    @property
    def channels(self) -> Channels: ...
    def close(self) -> None:
        """Stop delivering channel messages in this process, and free the fan-out.

        Raises:
            RuntimeError: Clients are still connected, or this was called from a fan-out callback.
        """
    def listen(self, channel: str | Buffer, callback: Callable[[bytes], object]) -> int:
        """Call `callback(data)` for each new message on `channel`. Use this to receive messages from other processes.

        Returns:
            The channel's slot (its index in the channel table). Pass it to `unlisten` to remove the callback.
        """
    def unlisten(self, slot: int) -> None:
        """Remove a callback that was registered with `listen`, if any. `slot` is the number that `listen` returned."""
    def subscribers(self, slot: int) -> list[Any]:
        """Return the session object of each client in this process that subscribes to a channel.

        `slot` identifies the channel. It is a field of the Position that `Client.subscribe` returns.
        """
    def count(self, slot: int) -> int:
        """Return the number of clients in this process that subscribe to a channel.

        `slot` identifies the channel. It is a field of the Position that `Client.subscribe` returns.
        """
    def admits(self, account: object) -> bool:
        """Return whether `account` has room for another client in its share of `connections`."""
    def stats(self) -> dict[str, int]:
        """Return a dict of message delivery statistics for this process.

        Returns:
            deliveries: Channel messages delivered to clients.
            sends, bytes: Socket writes, and the bytes that they sent.
            messages: Messages received from clients.
            lagged: Times that a client fell behind the publishers.
            overrun: Times that a client missed messages because the shared ring buffer overwrote them.
            process_overruns: Times that this whole process missed messages for that reason.
            slow, ping_timeouts: Clients disconnected for reading too slowly, or for not replying to a ping.
            clients, lagging: The current numbers of connected clients and of clients that are behind.
            buffered: The bytes that currently count towards `memory`.
            topics, subscriptions: The current numbers of subscribed channels and of subscriptions to them.
        """

@final
class Client:
    """A server-side WebSocket connection after its handshake, or a stream if its encoding has that framing.

    Args:
        sock: The connected socket. The client takes ownership of its descriptor.
        session: Receives the `message`, `overrun` and `closed` callbacks. Its `client` attribute is set before the
            first one. The session of a stream also needs `close_message(code, reason)`, which returns the last bytes to
            send.
        message_max: Maximum size of a received message, in bytes.
        deflate: The negotiated compression parameters.
        rest: Input that was already read after the handshake.
        response: The handshake's HTTP response, if the caller has not sent it.
        tls: The TLS state from environ["fastcore.take_connection"]. The client takes ownership of it.
        account: A hashable value, such as a user ID. Clients with the same one have one share of the fan-out's totals.
    """

    session: Any
    def __init__(
        self,
        fanout: Fanout,
        sock: socket.socket,
        session: _Session,
        options: ConnectionOptions,
        *,
        message_max: int = 65536,
        deflate: Deflate | None = None,
        rest: bytes = b"",
        response: bytes = b"",
        tls: Transport | None = None,
        account: object = 0,
    ) -> None: ...
    @property
    def fanout(self) -> Fanout: ...
    def send(self, data: Buffer, *, binary: bool = False) -> bool:
        """Send a bytes-like object to this client as one WebSocket message.

        Returns False if the connection is closing, or if too much unsent data is queued for it.
        """
    def receive(self, data: bytes, *, binary: bool = False) -> bool:
        """Queue a message for the session of a stream, as if the client had sent it over a WebSocket.

        If more than the `queue` option's bytes are waiting because the client is paused, it is closed with 3013.
        Returns False if the connection is closing.

        Raises:
            OSError: The client is not a stream, or this was called from its session's `message` method.
        """
    def customize(
        self, slot: int, *, encoding: Encoding | None = None, filter: Callable[[Any], object] | None = None
    ) -> None:
        """Change how the subscription in `slot` is delivered. Do nothing if the client is not subscribed.

        Args:
            encoding: Replaces the client's encoding for this subscription.
            filter: Called with each message, or with the result of `Fanout.filter_input` for it. The message is sent
                only if the result is true, or if the filter raises an exception. It must not use the fan-out.
        """
    def subscribe(self, channel: str | Buffer) -> Position:
        """Subscribe to `channel` and return the channel's current Position.

        No messages are delivered until you call `follow(position.slot, position.ring)`.

        Raises:
            ConnectionError: The client has disconnected.
        """
    def follow(self, slot: int, ring: int, offset: int = 0) -> None:
        """Start delivering a channel's messages to this client, which must already have subscribed to it.

        Args:
            slot: Identifies the channel. Pass the `slot` field of the result of `subscribe`.
            ring: The byte position in the shared message buffer at which delivery starts. Usually the `ring` field of
                the result of `subscribe`.
            offset: Skip messages with a sequence number up to this one, for example because the client already has
                them.
        """
    def unsubscribe(self, slot: int) -> bool:
        """Unsubscribe from a channel. Return False if the client was not subscribed.

        `slot` identifies the channel. It is a field of the Position that `subscribe` returned.
        """
    def close(self, code: int = 1000, reason: str = "") -> None:
        """Start the WebSocket closing handshake with status `code`. `reason` is truncated to 123 bytes.

        Once the connection has closed, the `closed` method of this client's session object is called.
        """
    def set_account(self, account: object) -> bool:
        """Move the client to `account`. Return False if it is closed, or if that account may have no more clients."""
    def has_room(self, size: int) -> bool:
        """Return whether the client's share of the fan-out's `memory` has room for a message of `size` bytes."""
    def set_too_big_code(self, code: int) -> None:
        """Replace the `too_big_code` of this client's ConnectionOptions, for this client only."""
    def pause(self) -> None:
        """Stop reading messages until `resume`, which applies back-pressure to the client."""
    def resume(self) -> None:
        """Resume reading after `pause`."""
    def pong(self) -> bool:
        """Record that the client replied to a keepalive ping with an ordinary message instead of a Pong frame.

        Returns False if no ping was awaiting a reply.
        """
    def probe(self) -> None:
        """Ping the client now, ahead of its keepalive interval. If it is alive, `pongs` changes."""
    @property
    def busy(self) -> bool:
        """Whether a pong could be delayed, because the client's input is paused or it is reading a backlog."""
    @property
    def pongs(self) -> int:
        """The number of pongs that the client has sent, modulo 256."""
    @property
    def closing(self) -> bool:
        """Whether the connection is closed or closing.

        If the `reads_to_end` option is set, messages already received from the client may still be delivered.
        """
    @property
    def lagging(self) -> bool:
        """Whether delivery of published messages to this client is behind, usually because it reads too slowly."""
    @property
    def unread(self) -> int:
        """The number of bytes in the client's output queue that the socket has not accepted yet."""
    @property
    def lag_bytes(self) -> int:
        """How many bytes this client is behind in the message buffer that all channels share, or 0 if up to date."""

@final
class Reservation:
    """Charges `size` bytes that a session holds to its client's account, for as long as this object exists."""

    def __new__(cls, client: Client, size: int) -> Self: ...
    @property
    def size(self) -> int: ...
    def add(self, size: int) -> None:
        """Change the size by a positive or negative number of bytes, even beyond the account's share."""
