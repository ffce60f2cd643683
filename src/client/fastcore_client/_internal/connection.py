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
import math
import selectors
import socket
import ssl
import threading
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
from fastcore_client._internal.operation import run
from fastcore_client._shared.broker_address import Address
from fastcore_client._shared.replies import PENDING, ProtocolError


class _Call:
    """A request that awaits its reply."""

    __slots__ = ("abandoned", "is_leader", "is_long_poll", "reply", "wakeup")

    def __init__(self, is_long_poll: bool) -> None:
        self.is_long_poll = is_long_poll
        self.reply: Any = PENDING
        self.is_leader = False
        self.wakeup: threading.Lock | None = None
        """The lock on which the caller sleeps until its reply arrives or it must take over reading from the socket.

        None if the caller is not waiting.
        """
        self.abandoned = False
        """Whether the caller was interrupted, so that its reply is discarded."""


class Connection(BaseConnection):
    """A connection for blocking callers."""

    def __init__(self, address: Address, hello: Mapping[str, Any], timeout: float):
        super().__init__(address, hello, timeout)
        self._opening = threading.Lock()
        self._mutex = threading.Lock()
        self._calls: deque[_Call] = deque()
        self._out: list[bytes] = []
        self._writing = False
        self._has_leader = False
        self._uploaded_at = -math.inf
        """Monotonic time at which a large, partly sent request last made progress. Progress postpones the reply
        timeout.
        """

    def request(self, request: bytes, wait: float = 0.0, deadline: float | None = None) -> Any:
        """Send a request and return its reply: bytes, None, or a RejectedError, which is returned and not raised.

        Args:
            wait: Additional seconds to allow for a blocking command.
            deadline: The monotonic time at which this caller stops waiting, unless replies are still arriving.

        Raises:
            ConnectionLostError: The connection failed.
            AuthenticationError: The password is missing or wrong.
            TooLargeError: The request exceeds the broker's size limit, and was not sent.
            TimeoutError: The deadline has passed.
        """
        if self._sock is None:
            self._open(deadline)
        if len(request) > self._line_bytes + 1:  # The broker does not count the line feed.
            self._check_long_request(request)
        call = _Call(wait > 0)
        with self._mutex:
            if self.error is not None:
                raise self.error
            alone = not self._calls
            self._calls.append(call)
            self._out.append(request)
            # If another caller is writing, it also sends this request.
            is_writer = not self._writing
            self._writing = True
        try:
            if is_writer:
                self._write(alone)
            if (wakeup := self._lead_or_follow(call)) is not None:
                self._acquire(wakeup, deadline)
            # A caller that still has no reply here is the leader.
            while call.reply is PENDING:
                if deadline is not None:
                    self._wait_readable(deadline)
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

    def leave_broker(self) -> None:
        self.is_retired = True
        with self._mutex:
            must_stay_open = bool(self._calls) and not any(call.is_long_poll for call in self._calls)
        if not must_stay_open:
            self.close(SWITCHED)

    # --- opening ---

    def _open(self, deadline: float | None) -> None:
        """Connect and authenticate once. Concurrent callers wait and get the same result."""
        self._acquire(self._opening, deadline)
        try:
            if self._sock is None and self.error is None:
                timeout = self._timeout if deadline is None else min(self._timeout, _seconds_until(deadline))
                with self._recording_open_error():
                    sock = self._connect(timeout)
                    run(self._handshake_op(sock))
                    sock.settimeout(self._timeout)
            if self.error is not None:
                raise self.error
        finally:
            self._opening.release()

    def _connect(self, timeout: float) -> socket.socket:
        address = self.address
        if not address.path:
            return socket.create_connection((address.host, address.port), timeout)
        sock = socket.socket(socket.AF_UNIX)
        try:
            sock.settimeout(timeout)
            sock.connect(address.path)
        except BaseException:
            sock.close()
            raise
        return sock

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
        """Send the queued requests of all callers until none is left, and then give up the role of writer."""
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
                self.close(describe_error(error))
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
            if call.reply is not PENDING:
                return None
            if not self._has_leader:
                self._has_leader = True
                call.is_leader = True
                return None
            call.wakeup = threading.Lock()
            call.wakeup.acquire()
            return call.wakeup

    def _acquire(self, lock: "threading.Lock", deadline: float | None) -> None:
        """Acquire `lock`, or raise TimeoutError once `deadline` has passed and no replies are arriving."""
        while not lock.acquire(timeout=-1 if deadline is None else _seconds_until(deadline)):
            deadline = self.responsive_until
            if deadline <= time.monotonic():
                raise TimeoutError

    def _wait_readable(self, deadline: float) -> None:
        """Raise TimeoutError if `deadline` passes before data arrives and before a read would time out."""
        seconds = _seconds_until(max(deadline, self.responsive_until))
        if seconds < self._timeout:
            self._poll(seconds)

    def _poll(self, seconds: float) -> None:
        """Raise TimeoutError unless data arrives within `seconds`."""
        assert self._sock is not None
        # On POSIX systems, `select` cannot watch a descriptor above 1023. Windows has no `poll`.
        selector_class = getattr(selectors, "PollSelector", selectors.SelectSelector)
        with selector_class() as selector:
            selector.register(self._sock, selectors.EVENT_READ)
            if not selector.select(seconds):
                raise TimeoutError

    def _read(self, call: _Call, wait: float) -> float:
        """Read from the socket once, and hand each complete reply to its caller.

        `wait` is the number of seconds, beyond the normal timeout, for which `call` may still block in the broker. The
        return value is `wait`, reduced by the timeout if the read timed out.
        """
        assert self._sock is not None
        try:
            # A negative `wait` means that the blocking time is over, and that part of the timeout has passed too.
            if -self._timeout < wait < 0:
                self._poll(self._timeout + wait)
                wait = 0.0
            data = self._sock.recv(CHUNK)
        except TimeoutError:
            # The broker is not overdue while `call` may still block, or while a large request is making progress.
            if wait <= 0 and time.monotonic() - self._uploaded_at >= self._timeout:
                self.close(f"no response within {self._timeout:g} s")
            return wait - self._timeout
        except OSError as error:
            self.close(describe_error(error))
            return wait
        with self._mutex:
            try:
                if data:
                    self.responsive_until = time.monotonic() + RESPONSIVE_SECONDS
                    self._feed(data)
                else:
                    self._fail(ConnectionLostError("the broker closed the connection"))
                while self._calls:
                    reply = self._reader.next_reply()
                    if reply is PENDING:
                        break
                    self._deliver(self._calls.popleft(), reply)
            except BaseException as error:
                # After an error during parsing, replies can no longer be matched to their requests, so fail the whole
                # connection.
                self._fail(ConnectionLostError(f"cannot parse the broker's reply: {error!r}"))
                if not isinstance(error, ProtocolError | ssl.SSLError):
                    raise
            if call.reply is not PENDING:  # This caller is done, so another one must take over reading.
                self._promote_leader()
        return wait

    def _abandon(self, call: _Call) -> None:
        with self._mutex:
            call.abandoned = True
            if call.is_leader and call.reply is PENDING:
                self._promote_leader()

    # --- called with the mutex held ---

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


def _seconds_until(deadline: float) -> float:
    """Return the time until `deadline` as a timeout that locks and sockets accept."""
    return min(max(deadline - time.monotonic(), 0.001), threading.TIMEOUT_MAX)
