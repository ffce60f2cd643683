"""A client connection: request framing, reply buffering and backpressure."""

import secrets
import typing
from collections import deque
from collections.abc import Sequence
from enum import Enum, auto
from typing import Any

import gevent

from fastcore.reactor import Connection, Protocol, WriteState
from fastcore_client._shared.requests import WORKFLOW_PUSH
from fastcore_client.job import LARGE_BYTES, WORKFLOW_BYTES_MAX
from fastcore_services.common.runtime.budget import Budget, Permits, account_of
from fastcore_services.common.runtime.time_slice import yield_to_loop
from fastcore_services.tasks.core.job import to_json
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.data import protocol
from fastcore_services.tasks.data.protocol import LineSplitter
from fastcore_services.tasks.data.turns import Turns

PENDING_MAX = 1000  # Reading pauses while a connection has more outstanding requests than this.
HASH_ROUNDS = 4000, 4095
LINE_OVERHEAD = 64  # Estimated size of the object for a line, or for a part of one.
REJECTION = b"-UNAVAILABLE too many connections\r\n"


class RequestReceiver(typing.Protocol):
    """An executor, as a connection sees it."""

    def on_requests(self, client: ClientConnection) -> None:
        """Execute the client's queued requests, now or later."""


class ConnectionOwner(typing.Protocol):
    """The part of `TaskServer` that its connections use."""

    passwords: Sequence[str]
    line_bytes: int
    result_bytes: int
    hello_seconds: float
    logins: Budget
    login_bytes: Budget
    hashing: Permits
    turns: Turns

    @property
    def executor(self) -> RequestReceiver: ...

    def on_disconnect(self, client: ClientConnection) -> None: ...


class Turn(Enum):
    """How far a connection has got with a request of more than LARGE_BYTES. See `Turns`."""

    NONE = auto()
    WAITING = auto()
    RECEIVING = auto()
    EXECUTING = auto()


class ClientConnection(Protocol):
    """The protocol state of one producer or worker connection."""

    def __init__(self, server: ConnectionOwner):
        self._server = server
        self._lines = LineSplitter(min(server.line_bytes, LARGE_BYTES))  # `authenticate` raises the limit.
        self._turn = Turn.NONE
        self._request_bytes = 0
        """The total size of the requests that have arrived since all earlier ones were answered."""
        self.requests: deque[bytes] = deque()
        self.pending = 0
        """Number of received requests whose replies have not been sent."""
        self.salt = ""
        self.rounds = 0
        if server.passwords:
            fewest, most = HASH_ROUNDS
            self.salt = secrets.token_hex(8)
            self.rounds = fewest + secrets.randbelow(most - fewest)  # The number of iterations of the password hash.
        self.password_hashes: list[str] = []
        """The password hashes that HELLO accepts. They are computed when the first request arrives."""
        self.password: str | None = None
        """The password that the client has sent."""
        self.address = ""
        """The IP address of a TCP client that has to send a password."""
        self.authenticated = False
        self.supports_extensions = False
        self.worker: Worker | None = None
        self.has_fetched = False
        self.disconnect_recorded = False
        """Whether the store has been notified that this worker connection closed."""
        self.epoch = 0
        """The reconnect counter that the worker sent in this connection's HELLO handshake, or 0 if it sent none."""
        self.last_reply = b""
        """The last reply sent, until the next request arrives. After a disconnect, it shows which jobs may be lost."""
        self.statuses: deque[tuple[str, bytes]] = deque()
        """The job ids and replies of the next requests, if they are TRACK GET and were looked up in advance."""
        self.busy = False
        """Whether a request is executing or blocked. Later requests must wait for it."""
        self.ended = False
        """Whether the connection has stopped accepting requests."""
        self._unsent: list[bytes] = []
        """Replies that did not fit into the output buffer. No requests are read or executed until they are sent."""
        self._postponed: list[bytes] = []
        """Requests that are hidden from the executor while the output buffer is full."""
        self._closing = False
        self._half_closed = False
        """Whether the client has stopped sending. It still receives its outstanding replies."""
        self._account = ""
        """The key, derived from the client's address, to which the connection is charged until it logs in."""
        self._login_bytes: int | None = None
        """The input that is charged to the address, or None if the connection does not wait for a password."""

    def connection_made(self, connection: Connection) -> None:
        """Send the HI greeting, with a password challenge if one is required, and start the deadline for HELLO."""
        super().connection_made(connection)
        if self.salt:  # There is a salt only if a password is required.
            # Until it has sent the password, the connection is charged to its address, so that one host cannot exhaust
            # the broker.
            self._account = account_of(connection.peername[0] if connection.peername else "")
            if not self._server.logins.acquire(self._account):
                self._reject()
                return
            self._login_bytes = 0
        greeting: dict[str, Any] = {"v": 2, "fastcore": 1, "line_bytes": self._server.line_bytes}
        greeting["result_bytes"] = self._server.result_bytes
        if self.salt:
            peer = connection.peername
            self.address = peer[0] if isinstance(peer, tuple) else ""
            greeting |= {"s": self.salt, "i": self.rounds}  # Faktory's names for the salt and the iterations.
        connection.set_deadline(self._server.hello_seconds)
        connection.write(protocol.simple("HI " + to_json(greeting).decode()))

    def _reject(self) -> None:
        if self.connection is not None:
            self.connection.write(REJECTION)
            self.connection.abort()
        self.end()

    def _end_login(self) -> None:
        if self._login_bytes is not None:
            self._server.logins.release(self._account)
            self._server.login_bytes.release(self._account, self._login_bytes)
            self._login_bytes = None

    def authenticate(self) -> None:
        """Lift the limits on unauthenticated clients, and accept workflows and results that exceed `line_bytes`."""
        self.authenticated = True
        self._end_login()
        self._lines.bytes_max = self._server.line_bytes
        self._lines.long_requests[WORKFLOW_PUSH] = len(WORKFLOW_PUSH) + WORKFLOW_BYTES_MAX + len(b"\r")
        if self.worker is not None:
            self._lines.long_requests[b"REPORT "] = self._server.line_bytes + self._server.result_bytes

    @property
    def line_bytes(self) -> int:
        """The size limit of this connection's requests, which is lower before HELLO."""
        return self._lines.bytes_max

    def data_received(self, data: bytes) -> None:
        """Split the input into requests, and pass them to the executor.

        Before the login, the input is charged to the client's address, and the first request waits until the password
        hashes are computed.
        """
        if self.ended:
            return
        if self._login_bytes is not None:  # The connection still waits for a password.
            line_count = 1 + data.count(b"\n")
            size = len(data) + LINE_OVERHEAD * line_count
            if not self._server.login_bytes.acquire(self._account, size):
                self._reject()
                return
            self._login_bytes += size
        lines = self._lines.feed(data)
        if lines:
            self.requests.extend(lines)
            self.pending += len(lines)
            self._request_bytes += sum(map(len, lines))
            if self._turn is Turn.RECEIVING:
                self._turn = Turn.EXECUTING
                self._server.turns.mark_received(self)
            if self._has_backlog() and self.connection is not None:
                self.connection.pause_reading()
            if self.salt and not self.password_hashes:
                gevent.spawn(self._hash_password)
            else:
                self._server.executor.on_requests(self)
        elif self._turn is Turn.NONE and self._lines.incomplete_bytes > LARGE_BYTES:
            self._turn = Turn.WAITING
            self._update_flow_control()
            self._server.turns.request(self, self._on_turn)

    def _has_backlog(self) -> bool:
        """Return whether the received requests must be answered before more are read."""
        if not self.authenticated:  # The size limit of the next request depends on the outcome of HELLO.
            return self.pending > 0
        return self.pending > PENDING_MAX or self._request_bytes > LARGE_BYTES

    def _on_turn(self) -> None:
        self._turn = Turn.RECEIVING
        self._update_flow_control()

    def _end_turn(self) -> None:
        self._turn = Turn.NONE
        self._server.turns.release(self)

    def _hash_password(self) -> None:
        """Compute the password hashes that this client may send.

        Hashing blocks for milliseconds, so only one client's hash is computed per event loop iteration.
        """
        if not self._server.hashing.acquire(self._account, self._server.hello_seconds):
            return  # The deadline for HELLO closes the connection.
        try:
            if self.ended:
                return
            self.password_hashes = [
                protocol.password_hash(password, self.salt, self.rounds) for password in self._server.passwords
            ]
            self._server.executor.on_requests(self)
            yield_to_loop()
        finally:
            self._server.hashing.release(self._account)

    def eof_received(self) -> bool:
        self._half_closed = True
        self.has_fetched |= any(request[:5].upper() == b"FETCH" for request in self.requests)
        return self._owes_replies()

    def _owes_replies(self) -> bool:
        """Return whether to keep the connection open for outstanding replies after the client has stopped sending.

        This is never done for a client that fetches jobs, which could no longer report their outcomes.
        """
        return self.worker is None and not self.has_fetched and bool(self.pending or self._unsent)

    def connection_lost(self, exc: BaseException | None) -> None:
        self.end()
        self._end_login()
        self._end_turn()
        self._lines = LineSplitter(0)  # A greenlet that waits to hash must not keep the input alive.
        self._server.on_disconnect(self)

    def drained(self) -> None:
        self.send_replies([])

    def send_replies(self, replies: list[bytes]) -> None:
        """Send replies to the client. The changes that they acknowledge must already be durable."""
        if self.connection is None or self.connection.closed:
            return
        self.pending -= len(replies)
        if not self.pending:
            self._request_bytes = 0
            if self._turn is Turn.EXECUTING:
                self._end_turn()
        if self.authenticated and not self.supports_extensions:
            # Convert the error replies, which start with "-", to the form that Faktory clients expect.
            replies = [protocol.for_faktory(reply) if reply[:1] == b"-" else reply for reply in replies]
        self._unsent += replies
        # If the output buffer is full, hide the queued requests from the executor until `drained` calls this again.
        if self.connection.write(b"".join(self._unsent)) is WriteState.FULL:
            self._postponed += self.requests
            self.requests.clear()
            if self._turn is Turn.EXECUTING:  # A client that does not read its replies must not hold up the others.
                self._end_turn()
        else:
            self._unsent.clear()
            if self._postponed and not self.ended:
                self.requests.extend(self._postponed)
                self._postponed.clear()
                self._server.executor.on_requests(self)
        if self._closing or (self._half_closed and not self._owes_replies()):
            self.close()
        self._update_flow_control()

    def end(self) -> None:
        """Stop serving this connection: discard its unexecuted requests, and accept no new ones."""
        self.ended = True
        self.requests.clear()

    def close(self) -> None:
        """Close the connection once its buffered replies have been written."""
        self.end()
        self._closing = True
        if self.connection is not None and not self._unsent:
            self.connection.close()

    def _update_flow_control(self) -> None:
        if self.connection is None or self.connection.closed or self.ended:
            return
        if self._unsent or self._has_backlog() or self._turn is Turn.WAITING:
            self.connection.pause_reading()
        else:
            self.connection.resume_reading()
