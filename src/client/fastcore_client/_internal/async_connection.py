"""A pipelined broker connection that the tasks of one event loop share.

It registers a plain socket with the loop instead of using an asyncio transport, for two reasons:

- A transport must be closed before its loop, but `asyncio.run` and `async_to_sync` close loops without notice. Here,
  only the loop's callbacks keep an idle connection alive, so closing the loop frees it and closes its socket.
- A forked child can close the socket without modifying the epoll instance that it shares with its parent.

A cancelled call keeps its place in `_calls`, and its reply is discarded, so replies always match their requests.
"""

import asyncio
import contextlib
import contextvars
import copy
import socket
import ssl
import time
from collections import deque
from collections.abc import Mapping
from typing import Any

from fastcore_client._internal.handshake import (
    CHUNK,
    RESPONSIVE_SECONDS,
    SWITCHED,
    BaseConnection,
    ConnectionLostError,
    describe_error,
)
from fastcore_client._internal.operation import arun
from fastcore_client._shared.broker_address import Address
from fastcore_client._shared.replies import PENDING, ProtocolError


class _Socket(socket.socket):
    """A socket that closes without a ResourceWarning when it is freed, also as part of a reference cycle."""

    def __del__(self) -> None:
        self.close()


class AsyncConnection(BaseConnection):
    """A connection for the running event loop.

    Other threads may call `leave_broker`, `shut_down` and `close_if_abandoned`.
    """

    def __init__(self, address: Address, hello: Mapping[str, Any], timeout: float):
        super().__init__(address, hello, timeout)
        self._loop = asyncio.get_running_loop()
        self._opening: asyncio.Event | None = None
        """While a caller is connecting, the event that the other callers wait for."""
        self._calls: deque[tuple[asyncio.Future[Any], float]] = deque()
        """The future of each unanswered request, and the seconds for which the broker may block on it."""
        self._out = bytearray()
        self._is_flush_scheduled = False
        self._is_check_scheduled = False
        self._progress_at = 0.0

    async def request(self, request: bytes, wait: float = 0.0) -> Any:
        """Send a request and return its reply, like `Connection.request`."""
        # One caller opens the connection and the others wait. If that caller is cancelled, the next one takes over.
        while self._sock is None and self.error is None:
            if self._opening is None:
                await self._open()
            else:
                await self._opening.wait()
        if self.error is not None:
            raise copy.copy(self.error)  # A shared exception would collect the tracebacks of all callers.
        reply = await self.send(request, wait)
        if reply is PENDING:  # `close` has failed the call.
            raise ConnectionLostError(str(self.error))
        return reply

    def send(self, request: bytes, wait: float = 0.0) -> "asyncio.Future[Any]":
        """Send a request on the open connection. The future's result is the reply, or PENDING if the connection fails.

        Raises TooLargeError if the broker would not accept the request.
        """
        if len(request) > self._line_bytes + 1:  # The broker does not count the line feed.
            self._check_long_request(request)
        future = self._loop.create_future()
        self._calls.append((future, wait))
        self._out += self._encrypt(request)
        if len(self._calls) == 1:  # The connection was idle, so the timeout starts now.
            self._progress_at = self._loop.time()
            self._schedule_check(self._timeout)
            self._flush()
        elif not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._loop.call_soon(self._flush)  # Send the other requests of this loop iteration in one write.
        return future

    def retire(self) -> None:
        """Close the connection once its pending calls have their replies."""
        self.is_retired = True
        if self._sock is not None and not self._calls:
            self.close("the client closed the connection")

    def leave_broker(self) -> None:
        self.is_retired = True
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self._close_unless_calls_must_finish)

    def _close_unless_calls_must_finish(self) -> None:
        has_long_poll = any(blocking_seconds for _, blocking_seconds in self._calls)
        if has_long_poll or not self._calls:
            self.close(SWITCHED)

    def shut_down(self) -> None:
        """Disconnect from any thread. The event loop then fails the pending calls and closes the socket."""
        self.is_retired = True
        if self._sock is not None:
            with contextlib.suppress(OSError):  # The socket may already be disconnected.
                self._sock.shutdown(socket.SHUT_RDWR)

    def close_if_abandoned(self) -> None:
        """Close the socket if the loop is closed. An exception's traceback may have kept the connection alive."""
        if self._sock is not None and self._loop.is_closed():
            self._sock.close()

    def close(self, reason: str) -> None:
        """Fail all pending calls and close the socket."""
        if self.error is not None or self._sock is None:
            return
        self.error = ConnectionLostError(reason)
        self._loop.remove_reader(self._sock.fileno())
        self._loop.remove_writer(self._sock.fileno())
        # The descriptor stays open until `__del__`, so that `shut_down` in another thread cannot use a reused number.
        self.shut_down()
        self._out.clear()
        while self._calls:
            self._deliver(PENDING)

    # --- opening ---

    async def _open(self) -> None:
        """Connect and authenticate while other callers wait for `_opening`. A failure is stored in `error`."""
        opening = asyncio.Event()
        self._opening = opening
        try:
            with self._recording_open_error():
                sock = await self._connect()
                async with asyncio.timeout(self._timeout):
                    await arun(self._handshake_op(sock))
                # The callback would otherwise keep this caller's context variables alive.
                contextvars.Context().run(self._loop.add_reader, sock.fileno(), self._read)
        except asyncio.CancelledError:
            self.error = None  # The broker is not at fault, so the next caller starts again.
            self._reset_stream()
            raise
        finally:
            self._opening = None
            opening.set()

    async def _connect(self) -> socket.socket:
        """Connect to the broker. If its name has several IP addresses, try each in turn."""
        address = self.address
        if address.path:
            return await self._connect_to(socket.AF_UNIX, address.path)
        try:
            # An IP address needs no lookup, so this call cannot block. A name makes it fail.
            found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
        except socket.gaierror:
            async with asyncio.timeout(self._timeout):
                found = await self._loop.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
        for family, *_, target in found[:-1]:
            with contextlib.suppress(OSError):
                return await self._connect_to(family, target)
        # Only the error of the last address reaches the caller.
        family, *_, target = found[-1]
        return await self._connect_to(family, target)

    async def _connect_to(self, family: int, target: Any) -> socket.socket:
        sock = _Socket(family)
        try:
            sock.setblocking(False)
            async with asyncio.timeout(self._timeout):
                await self._loop.sock_connect(sock, target)
        except BaseException:
            sock.close()
            raise
        return sock

    # --- event loop callbacks ---

    def _flush(self) -> None:
        assert self._sock is not None
        self._write()
        self._is_flush_scheduled = bool(self._out)
        if self._out:
            self._loop.add_writer(self._sock.fileno(), self._on_writable)

    def _on_writable(self) -> None:
        assert self._sock is not None
        self._progress_at = self._loop.time()  # A slow upload is not a stalled broker.
        self._write()
        if not self._out:
            self._is_flush_scheduled = False
            self._loop.remove_writer(self._sock.fileno())

    def _write(self) -> None:
        """Send as much of the buffered requests as the socket accepts now. An error closes the connection."""
        assert self._sock is not None
        try:
            if self._out:
                sent = self._sock.send(self._out)
                del self._out[:sent]
        except BlockingIOError:
            pass
        except OSError as error:
            self.close(describe_error(error))

    def _read(self) -> None:
        """Read from the socket once, and deliver each complete reply to the oldest pending call."""
        assert self._sock is not None
        try:
            data = self._sock.recv(CHUNK)
            if not data:
                raise ConnectionError("the broker closed the connection")
            self._progress_at = self._loop.time()
            self.responsive_until = time.monotonic() + RESPONSIVE_SECONDS
            self._feed(data)
            while self._calls:
                reply = self._reader.next_reply()
                if reply is PENDING:
                    break
                self._deliver(reply)
        except BlockingIOError:
            return
        except (ProtocolError, ssl.SSLError) as error:
            self.close(f"cannot parse the broker's reply: {error!r}")
        except OSError as error:
            self.close(describe_error(error))
        if self.is_retired:
            self.retire()  # This closes the connection if that was the last reply.

    def _deliver(self, reply: Any) -> None:
        future, _ = self._calls.popleft()
        if not future.done():
            future.set_result(reply)

    def _schedule_check(self, seconds: float) -> None:
        # The timer is not stored, because that would create a reference cycle.
        if not self._is_check_scheduled:
            self._is_check_scheduled = True
            self._loop.call_later(seconds, self._check_progress)

    def _check_progress(self) -> None:
        """Close the connection if the broker has been silent for too long while a call is pending, or check later."""
        self._is_check_scheduled = False
        self._read()  # The reply may have arrived while the application was blocking the loop.
        if self._calls:
            _, blocking_seconds = self._calls[0]
            remaining = self._progress_at + self._timeout + blocking_seconds - self._loop.time()
            if remaining > 0:
                self._schedule_check(min(remaining, self._timeout))
            else:
                self.close(f"no response within {self._timeout:g} s")
