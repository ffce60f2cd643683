"""The part of a broker connection that blocking and asyncio clients share: TLS and the handshake."""

import asyncio
import contextlib
import hashlib
import math
import os
import socket
import ssl
import sys
import weakref
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from fastcore_client._internal.operation import Operation, step
from fastcore_client._internal.tls import TlsSession
from fastcore_client._shared.broker_address import Address
from fastcore_client._shared.replies import PENDING, ProtocolError, ReplyReader
from fastcore_client._shared.requests import check_long_request
from fastcore_client.errors import AuthenticationError, RejectedError, UnavailableError

# Each recv() allocates this many bytes. From 128 KB, glibc may map and unmap them, which makes a call a third dearer.
CHUNK = 1 << 16
# Maximum unsent bytes in the kernel's socket buffer. A small buffer makes send() follow the real upload speed, so that
# a slow upload is not mistaken for a broker that does not reply.
UNSENT_MAX = 1 << 15
TCP_NOTSENT_LOWAT = 25  # From <linux/tcp.h>. The socket module lacks it in builds of Python against old headers.
ROUNDS_MAX = 1_000_000  # Maximum password hash iterations. Faktory uses 4,000 to 8,000.
KEEPALIVE = {"TCP_KEEPIDLE": 10, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}
RESPONSIVE_SECONDS = 1.0  # A broker counts as responsive for this long after it has sent data.
SWITCHED = "the process has switched to another broker"


class ConnectionLostError(Exception):
    """The connection failed or was closed. The request may or may not have been executed."""


def describe_error(error: Exception) -> str:
    if isinstance(error, ConnectionError) and error.errno:
        return os.strerror(error.errno)  # asyncio replaces `strerror` with a message that omits the cause.
    return getattr(error, "strerror", None) or str(error) or "timed out"


class BaseConnection(ABC):
    """A connection that opens on first use and never reopens. It fails if the broker stalls for `timeout` seconds."""

    def __init__(self, address: Address, hello: Mapping[str, Any], timeout: float):
        self.address = address
        self.error: Exception | None = None
        self.is_retired = False
        """Whether new calls must use another connection."""
        self.greeting: dict[str, Any] = {}
        """The fields of HI, the greeting that the broker sends when a client connects."""
        self.responsive_until = -math.inf
        """The monotonic time before which no caller's deadline interrupts a request, because replies are arriving."""
        self._hello = hello
        self._timeout = timeout
        self._line_bytes = math.inf
        self._sock: socket.socket | None = None
        self._reset_stream()

    def _reset_stream(self) -> None:
        self._tls: TlsSession | None = None
        self._reader = ReplyReader()

    @property
    def was_opened(self) -> bool:
        """Whether the handshake succeeded. If not, no request has been sent."""
        return self._sock is not None

    @abstractmethod
    def leave_broker(self) -> None:
        """Retire the connection, because the process has switched brokers. Any thread may call this; it does not block.

        A pending long poll fails at once. Other calls keep waiting for their replies: their timeouts are short, and a
        request that is resent may be executed twice.
        """

    def close_after_fork(self) -> None:
        """Close the socket that a forked child has inherited.

        Otherwise the connection would stay open after the parent dies, and the broker would not notice the death.
        """
        if self._sock is not None and self._sock.fileno() >= 0:
            os.close(self._sock.detach())

    def __del__(self) -> None:
        if self._sock is not None:
            self._sock.close()

    def _check_long_request(self, request: bytes) -> None:
        check_long_request(request, self.greeting["line_bytes"], self.greeting.get("result_bytes", 0))

    # --- opening ---

    @contextlib.contextmanager
    def _recording_open_error(self) -> Iterator[None]:
        """Store a failure to connect in `error`, so that all callers of this connection get it."""
        try:
            yield
        except RejectedError as error:
            self.error = error
        except ssl.SSLCertVerificationError as error:
            self.error = UnavailableError(f"{self.address}: {error.verify_message}")
        except (OSError, ProtocolError, msgspec.DecodeError, ConnectionLostError) as error:
            self.error = ConnectionLostError(describe_error(error))
        except BaseException:
            self.error = ConnectionLostError("a caller was interrupted while connecting")
            raise

    def _set_tcp_options(self, sock: socket.socket) -> None:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        if sys.platform == "linux":
            # Keep little unsent data in the kernel, so that a slow upload is not mistaken for a silent broker.
            sock.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_MAX)
        # Drop the connection if sent data is unacknowledged for half the request timeout. This leaves the other half
        # for reconnecting.
        half_timeout_ms = int(self._timeout * 1000 / 2)
        options = {**KEEPALIVE, "TCP_USER_TIMEOUT": half_timeout_ms}
        for name, value in options.items():
            if hasattr(socket, name):  # Not every platform has every option.
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)

    def _handshake_op(self, sock: socket.socket) -> Operation[None]:
        """Authenticate on a connected socket and adopt it, or close it if that fails."""
        try:
            is_unix_socket = bool(self.address.path)
            if not is_unix_socket:
                self._set_tcp_options(sock)
            if self.address.tls is not None:
                yield from self._start_tls_op(sock, TlsSession(self.address.tls, self.address.host))
            yield from self._hello_op(sock)
        except BaseException:
            sock.close()
            raise
        self._sock = sock
        # In a reference cycle, the socket could be finalized before `__del__` runs, and emit a ResourceWarning.
        finalizer = weakref.finalize(self, sock.close)
        finalizer.atexit = False  # Other exit handlers may still enqueue jobs.

    def _start_tls_op(self, sock: socket.socket, tls: TlsSession) -> Operation[None]:
        """Run the TLS handshake on `sock`, and then use `tls` for all further data."""
        data = b""
        try:
            while not tls.continue_handshake(data):
                yield from _send_op(sock, tls.outgoing())
                data = yield from _receive_op(sock)
                if not data:
                    raise ConnectionError("connection closed during the TLS handshake; check that the broker uses TLS")
        except ssl.SSLError:
            yield from _send_op(sock, tls.outgoing())  # Send the TLS alert to the broker.
            raise
        yield from _send_op(sock, tls.outgoing())
        self._tls = tls
        # Decrypt any buffered data, because the broker's greeting may have arrived with the last TLS handshake message.
        self._feed(b"")

    def _hello_op(self, sock: socket.socket) -> Operation[None]:
        """Read the broker's greeting, and answer it with HELLO, which carries the password hash if one is required."""
        greeting = yield from self._read_reply_op(sock)
        if not isinstance(greeting, bytes) or not greeting.startswith(b"HI "):
            raise ConnectionLostError(f"the server is not a task broker: expected a HI greeting, got {greeting!r}")
        self.greeting = msgspec.json.decode(greeting.removeprefix(b"HI "), type=dict[str, Any])
        self._line_bytes = self.greeting.get("line_bytes", math.inf)
        hello = {**self._hello, **self._password_hash()}
        request = b"HELLO %b\r\n" % msgspec.json.encode(hello)
        yield from _send_op(sock, self._encrypt(request))
        reply = yield from self._read_reply_op(sock)
        if isinstance(reply, RejectedError):
            if reply.code == "UNAVAILABLE":  # This is temporary, so the caller retries as after a lost connection.
                raise ConnectionLostError(str(reply))
            if "pwdhash" in hello:
                raise AuthenticationError(f"{self.address}: {reply}")
            raise reply

    def _password_hash(self) -> dict[str, str]:
        """Return HELLO's `pwdhash` field, the iterated SHA-256 of password and salt, if the broker requires it."""
        salt = self.greeting.get("s")
        rounds = int(self.greeting.get("i", 1))
        if salt is None:
            return {}
        if not self.address.password:
            raise AuthenticationError(
                f"{self.address} requires a password; add it to the URL, as in tcp://:password@host:7419"
            )
        if not 1 <= rounds <= ROUNDS_MAX:
            raise ConnectionLostError(
                f"the broker's password hash iteration count must be from 1 to {ROUNDS_MAX}, not {rounds}"
            )
        digest = f"{self.address.password}{salt}".encode()
        for _ in range(rounds):
            digest = hashlib.sha256(digest).digest()
        return {"pwdhash": digest.hex()}

    def _read_reply_op(self, sock: socket.socket) -> Operation[Any]:
        while (reply := self._reader.next_reply()) is PENDING:
            data = yield from _receive_op(sock)
            if not data:
                raise ConnectionLostError("the broker closed the connection during the handshake")
            self._feed(data)
        return reply

    def _encrypt(self, data: bytes) -> bytes:
        return data if self._tls is None else self._tls.encrypt(data)

    def _feed(self, data: bytes) -> None:
        self._reader.feed(data if self._tls is None else self._tls.decrypt(data))


def _send_op(sock: socket.socket, data: bytes) -> Operation[None]:
    return step(sock.sendall, lambda data: asyncio.get_running_loop().sock_sendall(sock, data), data)


def _receive_op(sock: socket.socket) -> Operation[bytes]:
    return step(sock.recv, lambda size: asyncio.get_running_loop().sock_recv(sock, size), CHUNK)
