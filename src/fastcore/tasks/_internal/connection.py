"""A pipelined broker connection that threads or greenlets share, using the leader/followers pattern.

There is no background thread. One caller writes all pending requests, and one waiting caller, the leader, reads replies
for all callers. Concurrent callers therefore share packets and the broker's fsync, while a single caller needs no
thread switch.

Invariants, protected by `_mutex`:
 1. `_calls` holds the calls that await a reply, in the order of their requests. Replies arrive in that order.
 2. Exactly one waiting caller is the leader. It reads until its own reply arrives and then promotes another caller. A
    caller that is still writing cannot lead, because the broker may stop reading until its replies are read.
 3. Once `error` is set, `_calls` is empty.

No caller blocks while holding the mutex, so greenlets never contend for it and a native lock is sufficient.
"""

import contextlib
import hashlib
import math
import os
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Mapping
from typing import Any

import msgspec

from fastcore.resp import ProtocolError, Reader
from fastcore.tasks._internal.address import Address
from fastcore.tasks._internal.tls import TlsSession
from fastcore.tasks.errors import AuthenticationError, RejectedError, UnavailableError

CHUNK = 1 << 18
# Maximum unsent bytes in the kernel's socket buffer. A small buffer makes send() follow the real upload speed, so that
# a slow upload is not mistaken for a broker that does not reply.
UNSENT_MAX = 1 << 15
TCP_NOTSENT_LOWAT = 25  # From <linux/tcp.h>. The socket module lacks it in builds of Python against old headers.
REPLY_MAX = 1 << 30
ROUNDS_MAX = 1_000_000  # Maximum password hash iterations. Faktory uses 4,000 to 8,000.
KEEPALIVE = ((socket.TCP_KEEPIDLE, 10), (socket.TCP_KEEPINTVL, 5), (socket.TCP_KEEPCNT, 3))

_PENDING: Any = object()


class ConnectionLostError(Exception):
    """The connection failed or was closed. The request may or may not have been executed."""


def _reason(error: Exception) -> str:
    return getattr(error, "strerror", None) or str(error) or type(error).__name__


class _Call:
    """A request that awaits its reply."""

    __slots__ = ("abandoned", "is_leader", "reply", "wakeup")

    def __init__(self) -> None:
        self.reply: Any = _PENDING
        self.is_leader = False
        self.wakeup: threading.Lock | None = None
        """The lock on which the caller sleeps until its reply arrives or it must take over reading from the socket.

        None if the caller is not waiting.
        """
        self.abandoned = False
        """Whether the caller was interrupted, so that its reply is discarded."""


class Connection:
    """A connection that opens on first use and never reopens. It fails if the broker stalls for `timeout` seconds."""

    def __init__(self, address: Address, hello: Mapping[str, Any], timeout: float):
        self.error: Exception | None = None
        self.greeting: dict[str, Any] = {}
        """The fields of HI, the greeting that the broker sends when a client connects."""
        self._address, self._hello, self._timeout = address, hello, timeout
        self._opening, self._mutex = threading.Lock(), threading.Lock()
        self._sock: socket.socket | None = None
        self._tls: TlsSession | None = None
        self._reader = Reader(replyError=RejectedError.from_reply, notEnoughData=_PENDING, max_string=REPLY_MAX)
        self._calls: deque[_Call] = deque()
        self._out: list[bytes] = []
        self._writing = self._has_leader = False
        self._uploaded_at = -math.inf
        """Monotonic time at which a large, partly sent request last made progress. Progress postpones the reply
        timeout.
        """

    @property
    def was_opened(self) -> bool:
        """Whether the handshake succeeded. If not, no request has been sent."""
        return self._sock is not None

    def request(self, request: bytes, wait: float = 0.0) -> Any:
        """Send a request and return its reply: bytes, None, or a RejectedError, which is returned and not raised.

        Args:
            wait: Additional seconds to allow for a blocking command.

        Raises:
            ConnectionLostError: The connection failed.
            AuthenticationError: The password is missing or wrong.
        """
        if self._sock is None:
            self._open()
        call = _Call()
        with self._mutex:
            if self.error is not None:
                raise self.error
            alone = not self._calls
            self._calls.append(call)
            self._out.append(request)
            is_writer, self._writing = not self._writing, True
        try:
            if is_writer:
                self._write(alone)
            if (wakeup := self._lead_or_follow(call)) is not None:
                wakeup.acquire()
            while call.reply is _PENDING:
                wait = self._read(call, wait)
        except BaseException:  # The caller was interrupted, for example by gevent.Timeout.
            self._abandon(call)
            raise
        if isinstance(call.reply, ConnectionLostError):
            raise call.reply
        return call.reply

    def close(self, reason: str) -> None:
        """Fail all pending calls and shut down the socket.

        The descriptor stays open until `__del__`, so that its number cannot be reused while a caller is reading from
        it.
        """
        with self._mutex:
            self._fail(ConnectionLostError(reason))
        if self._sock is not None:
            with contextlib.suppress(OSError):  # The socket may already be disconnected.
                self._sock.shutdown(socket.SHUT_RDWR)

    def close_after_fork(self) -> None:
        """Close the socket that a forked child has inherited.

        Otherwise the connection would stay open after the parent dies, and the broker would not notice the death.
        """
        if self._sock is not None:
            os.close(self._sock.detach())

    def __del__(self) -> None:
        if self._sock is not None:
            self._sock.close()

    # --- opening ---

    def _open(self) -> None:
        """Connect and authenticate once. Concurrent callers wait and get the same result."""
        with self._opening:
            if self._sock is None and self.error is None:
                try:
                    self._sock = self._connect_and_handshake()
                except RejectedError as error:
                    self.error = error
                except ssl.SSLCertVerificationError as error:
                    self.error = UnavailableError(f"{self._address}: {error.verify_message}")
                except (OSError, ProtocolError, ConnectionLostError) as error:
                    self.error = ConnectionLostError(_reason(error))
                except BaseException:
                    self.error = ConnectionLostError("a caller was interrupted while connecting")
                    raise
            if self.error is not None:
                raise self.error

    def _connect_and_handshake(self) -> socket.socket:
        sock = self._connect()
        try:
            self._handshake(sock)
        except BaseException:
            sock.close()
            raise
        return sock

    def _connect(self) -> socket.socket:
        address = self._address
        if address.path:
            sock = socket.socket(socket.AF_UNIX)
            try:
                sock.settimeout(self._timeout)
                sock.connect(address.path)
            except BaseException:
                sock.close()
                raise
            return sock
        sock = socket.create_connection((address.host, address.port), self._timeout)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_MAX)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in KEEPALIVE:
            sock.setsockopt(socket.IPPROTO_TCP, option, value)
        # Drop the connection if sent data is unacknowledged for half the request timeout (the option is in
        # milliseconds). This leaves the other half for reconnecting.
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(self._timeout * 500))
        return sock

    def _handshake(self, sock: socket.socket) -> None:
        address = self._address
        if address.tls is not None:
            self._tls = TlsSession(address.tls, address.host)
            self._tls.handshake(sock)
            # Decrypt any buffered data, because the broker's greeting may have arrived with the last TLS handshake
            # message.
            self._feed(b"")
        greeting = self._read_handshake_reply(sock)
        if not isinstance(greeting, bytes) or not greeting.startswith(b"HI "):
            raise ConnectionLostError(f"the server is not a task broker: expected a HI greeting, got {greeting!r}")
        self.greeting = msgspec.json.decode(greeting[3:], type=dict[str, Any])
        hello = {**self._hello, **self._password_hash()}
        line = b"HELLO %b\r\n" % msgspec.json.encode(hello)
        sock.sendall(line if self._tls is None else self._tls.encrypt(line))
        reply = self._read_handshake_reply(sock)
        if isinstance(reply, RejectedError):
            if reply.code == "UNAVAILABLE":
                raise ConnectionLostError(str(reply))
            raise AuthenticationError(f"{address}: {reply}") if "pwdhash" in hello else reply

    def _password_hash(self) -> dict[str, str]:
        """Return HELLO's `pwdhash` field, the iterated SHA-256 of password and salt, if the broker requires it."""
        salt, rounds = self.greeting.get("s"), int(self.greeting.get("i", 1))
        if salt is None:
            return {}
        if not self._address.password:
            raise AuthenticationError(
                f"{self._address} requires a password; add it to the URL, as in tcp://:password@host:7419"
            )
        if not 1 <= rounds <= ROUNDS_MAX:
            raise ConnectionLostError(
                f"the broker's password hash iteration count must be from 1 to {ROUNDS_MAX}, not {rounds}"
            )
        digest = f"{self._address.password}{salt}".encode()
        for _ in range(rounds):
            digest = hashlib.sha256(digest).digest()
        return {"pwdhash": digest.hex()}

    def _read_handshake_reply(self, sock: socket.socket) -> Any:
        while (reply := self._reader.gets()) is _PENDING:
            data = sock.recv(CHUNK)
            if not data:
                raise ConnectionLostError("the broker closed the connection during the handshake")
            self._feed(data)
        return reply

    # --- sending and receiving ---

    def _write(self, alone: bool) -> None:
        """Send all buffered requests, including those that other threads add in the meantime.

        `alone` means that no other call is pending. If others are, yield to their threads first, so that more requests
        share one write. This halves the time per request under load.
        """
        try:
            if not alone:
                time.sleep(0)
        finally:
            self._flush()

    def _flush(self) -> None:
        while True:
            with self._mutex:
                data = b"".join(self._out)
                self._out.clear()
                if not data or self.error is not None:
                    self._writing = False
                    return
                if self._tls is not None:
                    data = self._tls.encrypt(data)
            try:
                self._send(data)
            except OSError as error:
                self.close(_reason(error))
            except BaseException:
                self.close("a caller was interrupted in the middle of a request")
                raise

    def _send(self, data: bytes) -> None:
        """Send all of `data`. Unlike with `sendall`, the timeout restarts whenever the broker accepts more."""
        assert self._sock is not None
        sent = self._sock.send(data)
        while sent < len(data):
            sent += self._sock.send(memoryview(data)[sent:])
            self._uploaded_at = time.monotonic()

    def _lead_or_follow(self, call: _Call) -> "threading.Lock | None":
        """Make this caller the one that reads from the socket, or return a lock on which it must wait.

        Returns None if the caller is now the reader (the leader), or if its reply has already arrived.
        """
        with self._mutex:
            if call.reply is not _PENDING:
                return None
            if not self._has_leader:
                self._has_leader = call.is_leader = True
                return None
            call.wakeup = threading.Lock()
            call.wakeup.acquire()
            return call.wakeup

    def _read(self, call: _Call, wait: float) -> float:
        """Read from the socket once, and hand each complete reply to its caller.

        `wait` is the number of seconds, beyond the normal timeout, for which `call` may still block in the broker. The
        return value is `wait`, reduced by the timeout if the read timed out.
        """
        assert self._sock is not None
        try:
            data = self._sock.recv(CHUNK)
        except TimeoutError:
            if wait <= 0 and time.monotonic() - self._uploaded_at >= self._timeout:
                self.close(f"no response within {self._timeout:g} s")
            return wait - self._timeout
        except OSError as error:
            self.close(_reason(error))
            return wait
        with self._mutex:
            try:
                if data:
                    self._feed(data)
                else:
                    self._fail(ConnectionLostError("the broker closed the connection"))
                while self._calls and (reply := self._reader.gets()) is not _PENDING:
                    self._deliver(self._calls.popleft(), reply)
            except BaseException as error:
                # After an error during parsing, replies can no longer be matched to their requests, so fail the whole
                # connection.
                self._fail(ConnectionLostError(f"cannot parse the broker's reply: {error!r}"))
                if not isinstance(error, ProtocolError | ssl.SSLError):
                    raise
            if call.reply is not _PENDING:
                self._promote_leader()
        return wait

    def _abandon(self, call: _Call) -> None:
        with self._mutex:
            call.abandoned = True
            if call.is_leader and call.reply is _PENDING:
                self._promote_leader()

    # --- called with the mutex held, or during the handshake ---

    def _feed(self, data: bytes) -> None:
        self._reader.feed(data if self._tls is None else self._tls.decrypt(data))

    @staticmethod
    def _deliver(call: _Call, reply: Any) -> None:
        call.reply = reply
        if not call.is_leader and call.wakeup is not None:
            call.wakeup.release()

    def _promote_leader(self) -> None:
        for call in self._calls:
            if call.wakeup is not None and not call.abandoned:
                call.is_leader = True
                call.wakeup.release()
                return
        self._has_leader = False

    def _fail(self, reason: Exception) -> None:
        if self.error is None:
            self.error = reason
        while self._calls:
            self._deliver(self._calls.popleft(), self.error)
