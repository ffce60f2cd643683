"""An HTTP/2 upstream server built on h2, which is independent of the gateway's implementation."""

import socket
import ssl
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

import h2.config
import h2.connection
import h2.events
import h2.settings

from tests.support.http1 import Wire
from tests.support.upstream import RawUpstream


@dataclass
class ReceivedRequest:
    """A fully received request, with methods to respond to it."""

    session: Session
    stream: int
    fields: list[tuple[str, str]]
    body: bytes = b""
    trailers: list[tuple[str, str]] = field(default_factory=list)

    def __getitem__(self, name: str) -> str | None:
        return dict(self.fields).get(name)

    def head(self, *more: tuple[str, str], status: int = 200, ends: bool = False) -> None:
        self.session.h2.send_headers(self.stream, [(":status", str(status)), *more], end_stream=ends)
        self.session.flush()

    def data(self, data: bytes, *, ends: bool = False) -> None:
        """Send `data`, waiting for flow-control credit as needed."""
        offset = 0
        while True:
            window = self.session.h2.local_flow_control_window(self.stream)
            chunk = data[offset : offset + min(window, 16_384)]
            offset += len(chunk)
            last = offset == len(data)
            if chunk or last:
                self.session.h2.send_data(self.stream, chunk, end_stream=ends and last)
                self.session.flush()
            if last:
                return
            if not chunk:
                self.session.receive()

    def respond(self, body: bytes = b"ok", *more: tuple[str, str], status: int = 200) -> None:
        self.head(("content-length", str(len(body))), *more, status=status, ends=not body)
        if body:
            self.data(body, ends=True)

    def reset(self, code: int) -> None:
        self.session.h2.reset_stream(self.stream, code)
        self.session.flush()


class Session:
    def __init__(self, wire: Wire, settings: dict[int, int]):
        self.wire = wire
        self.h2 = h2.connection.H2Connection(
            h2.config.H2Configuration(client_side=False, header_encoding="utf-8", validate_outbound_headers=False)
        )
        self.requests: dict[int, ReceivedRequest] = {}
        self.resets: dict[int, int] = {}
        self.complete: list[ReceivedRequest] = []
        self.h2.initiate_connection()
        if settings:
            self.h2.update_settings(settings)
        self.flush()

    def flush(self) -> None:
        self.wire.send(self.h2.data_to_send())

    def receive(self) -> bool:
        """Read and process incoming frames. Return False if the connection has closed."""
        data = self.wire.sock.recv(1 << 16)
        for event in self.h2.receive_data(data) if data else ():
            if isinstance(event, h2.events.RequestReceived):
                self.requests[event.stream_id] = ReceivedRequest(self, event.stream_id, list(event.headers))
            elif isinstance(event, h2.events.DataReceived):
                self.requests[event.stream_id].body += event.data
                self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            elif isinstance(event, h2.events.TrailersReceived):
                self.requests[event.stream_id].trailers = list(event.headers)
            elif isinstance(event, h2.events.StreamEnded):
                self.complete.append(self.requests[event.stream_id])
            elif isinstance(event, h2.events.StreamReset):
                self.resets[event.stream_id] = int(event.error_code)
        self.flush()
        return bool(data)

    def next(self) -> ReceivedRequest | None:
        """Return the next complete request, or None if the connection has closed."""
        while not self.complete:
            if not self.receive():
                return None
        return self.complete.pop(0)


class Http2Target:
    """Calls `handler(request)` for each request. Each connection has a thread that handles its requests in order."""

    def __init__(
        self,
        handler: Callable[[ReceivedRequest], None],
        *,
        settings: dict[int, int] | None = None,
        tls: ssl.SSLContext | None = None,
    ):
        self.sessions: list[Session] = []
        self.seen: list[ReceivedRequest] = []
        self._lock = threading.Lock()

        def serve(wire: Wire) -> None:
            session = Session(wire, settings or {})
            with self._lock:
                self.sessions.append(session)
            while (request := session.next()) is not None:
                with self._lock:
                    self.seen.append(request)
                handler(request)

        self._raw = RawUpstream(tls=tls).serve(serve)
        self.address = self._raw.address

    def close(self) -> None:
        for session in self.sessions:
            try:
                session.wire.sock.shutdown(socket.SHUT_RDWR)
            except OSError:
                continue
        self._raw.close()
