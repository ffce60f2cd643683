"""One connection: bytes in, requests out; answers in, bytes out."""

import secrets
from collections import deque
from typing import TYPE_CHECKING, Any

import gevent

from fastcore.reactor import Connection, Protocol, WriteState
from fastcore_services.common.runtime.time_slice import yield_to_loop
from fastcore_services.tasks.core.job import to_json
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.data import protocol
from fastcore_services.tasks.data.protocol import Lines

if TYPE_CHECKING:
    from fastcore_services.tasks.data.server import TaskServer

WAITING_MAX = 1000  # requests of one connection that have no answer yet; it is not read meanwhile
ROUNDS = 4000, 4095


class Peer(Protocol):
    def __init__(self, server: "TaskServer"):
        self._server = server
        self._lines = Lines(server.line_bytes)
        self.requests: deque[bytes] = deque()
        self.waiting = 0
        """Requests read whose answer has not been sent."""
        self.salt = secrets.token_hex(8) if server.password else ""
        self.rounds = ROUNDS[0] + secrets.randbelow(ROUNDS[1] - ROUNDS[0]) if server.password else 0
        self.password_hash = ""
        """What HELLO must contain. It is computed when the first request has arrived."""
        self.greeted = False
        self.knows_extensions = False
        self.worker: Worker | None = None
        self.has_left = False
        """The store knows that this connection of the worker is closed."""
        self.epoch = 0
        """From HELLO. If it is not 0, the worker lists the jobs it has received whenever it reconnects."""
        self.given = b""
        """The answer to its last request. Until it says more it may not have heard it."""
        self.busy = False
        """One of its requests is being carried out, or waits for a job: the next ones come after it."""
        self.ended = False
        """Nothing more is taken from it."""
        self._unsent: list[bytes] = []
        """Replies that the connection's full queue refused. No requests are read or executed while there are any."""
        self._postponed: list[bytes] = []
        self._closing = False
        self._half_closed = False

    def connection_made(self, connection: Connection) -> None:
        super().connection_made(connection)
        greeting: dict[str, Any] = {"v": 2, "fastcore": 1, "line_bytes": self._server.line_bytes}
        if self.salt:
            greeting |= {"s": self.salt, "i": self.rounds}
        connection.set_deadline(self._server.hello_seconds)
        connection.write(protocol.simple("HI " + to_json(greeting).decode()))

    def data_received(self, data: bytes) -> None:
        if self.ended:
            return
        lines = self._lines.feed(data)
        if lines:
            self.requests.extend(lines)
            self.waiting += len(lines)
            needs_hash = bool(self.salt) and not self.password_hash
            if (needs_hash or self.waiting > WAITING_MAX) and self.connection is not None:
                self.connection.pause_reading()
            if needs_hash:
                gevent.spawn(self._hash_password)
            else:
                self._server.carrier.has_requests(self)

    def _hash_password(self) -> None:
        """Compute the expected hash, which takes milliseconds, without delaying the authenticated connections."""
        with self._server.hash_lock:
            if self.ended:
                return
            self.password_hash = protocol.password_hash(self._server.password or "", self.salt, self.rounds)
            self._server.carrier.has_requests(self)
            yield_to_loop()

    def eof_received(self) -> bool:
        self._half_closed = True
        return self._owes_replies()

    def _owes_replies(self) -> bool:
        """Return whether a half-closed connection must stay open. A worker's must not, or it would be given jobs."""
        return self.worker is None and bool(self.waiting or self._unsent)

    def connection_lost(self, exc: BaseException | None) -> None:
        self.end()
        self._server.lost(self)

    def drained(self) -> None:
        self.answer([])

    def answer(self, answers: list[bytes]) -> None:
        """Sent now: what it says is on the disk."""
        if self.connection is None or self.connection.closed:
            return
        self.waiting -= len(answers)
        self._unsent += answers
        if self.connection.write(b"".join(self._unsent)) is WriteState.FULL:
            self._postponed += self.requests
            self.requests.clear()
        else:
            self._unsent.clear()
            if self._postponed and not self.ended:
                self.requests.extend(self._postponed)
                self._postponed.clear()
                self._server.carrier.has_requests(self)
        if self._closing or (self._half_closed and not self._owes_replies()):
            self.close()
        self._go_on()

    def end(self) -> None:
        self.ended = True
        self.requests.clear()

    def close(self) -> None:
        self.end()
        self._closing = True
        if self.connection is not None and not self._unsent:
            self.connection.close()

    def _go_on(self) -> None:
        if self.connection is None or self.connection.closed or self.ended:
            return
        if self._unsent or self.waiting > WAITING_MAX:
            self.connection.pause_reading()
        else:
            self.connection.resume_reading()
