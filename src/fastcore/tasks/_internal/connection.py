"""One connection to a broker, shared by as many callers as like: threads, or greenlets where gevent has patched them.

Nothing runs in the background. One caller writes, for those as well who come meanwhile, and one of those who have
nothing to write reads, for all. So callers that come at the same time share packets and the broker's sync, and a single
one pays for no switch of threads.

Invariants, under `_mutex`:
 1. `_calls` has, in the order they are written, those whose answer has not come: answers come in that order.
 2. Of those who wait for an answer exactly one leads: it reads until it has its own, and passes the lead on. Who writes
    does not wait: where the broker reads no more before its answers are read, somebody has to.
 3. Once `ended` says why, nobody is left in `_calls`.

Nothing waits while it holds the mutex, so a native lock will do for greenlets as well: they cannot meet at it.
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
from fastcore.tasks._internal.tls import Tls
from fastcore.tasks.errors import Refused, Unavailable, WrongPassword

CHUNK = 1 << 18
UNSENT_MAX = 1 << 15  # Bytes that the kernel may queue. A full send buffer would hide a slow upload's progress.
ANSWER_MAX = 1 << 30
ROUNDS_MAX = 1_000_000  # of hashing the password; Faktory's brokers ask for 4,000 to 8,000
KEEPALIVE = ((socket.TCP_KEEPIDLE, 10), (socket.TCP_KEEPINTVL, 5), (socket.TCP_KEEPCNT, 3))

_PENDING: Any = object()


class Lost(Exception):
    """The connection ended, or never was: nobody knows whether what was asked has been done."""


def _reason(error: Exception) -> str:
    return getattr(error, "strerror", None) or str(error) or type(error).__name__


class _Call:
    """Somebody who waits for an answer."""

    __slots__ = ("answer", "gone", "leads", "turn")

    def __init__(self) -> None:
        self.answer: Any = _PENDING
        self.leads = False
        self.turn: threading.Lock | None = None
        """Released once, when there is an answer or the lead is passed on to it; None: it does not wait."""
        self.gone = False
        """It was interrupted: its answer is nobody's."""


class Link:
    """Connects when it is first used, and ends once. timeout: seconds without a sign of the broker that end it."""

    def __init__(self, address: Address, hello: Mapping[str, Any], timeout: float):
        self.ended: Exception | None = None
        self.greeting: dict[str, Any] = {}
        """What the broker said of itself."""
        self._address, self._hello, self._timeout = address, hello, timeout
        self._opening, self._mutex = threading.Lock(), threading.Lock()
        self._sock: socket.socket | None = None
        self._tls: Tls | None = None
        self._reader = Reader(replyError=Refused.of, notEnoughData=_PENDING, max_string=ANSWER_MAX)
        self._calls: deque[_Call] = deque()
        self._out: list[bytes] = []
        self._writing = self._led = False
        self._uploaded_at = -math.inf
        """When a write that had to wait for the broker last made progress."""

    @property
    def was_opened(self) -> bool:
        """Whether the handshake succeeded. If not, no request has been sent."""
        return self._sock is not None

    def ask(self, request: bytes, wait: float = 0.0) -> Any:
        """The answer: bytes, None, or a Refused, which is not raised. wait: seconds the broker may let pass on purpose.
        Raises Lost, WrongPassword."""
        if self._sock is None:
            self._open()
        call = _Call()
        with self._mutex:
            if self.ended is not None:
                raise self.ended
            alone = not self._calls
            self._calls.append(call)
            self._out.append(request)
            writes, self._writing = not self._writing, True
        try:
            if writes:
                self._write(alone)
            if (turn := self._take_turn(call)) is not None:
                turn.acquire()
            while call.answer is _PENDING:
                wait = self._read(call, wait)
        except BaseException:  # from outside, as gevent.Timeout
            self._leave(call)
            raise
        if isinstance(call.answer, Lost):
            raise call.answer
        return call.answer

    def end(self, why: str) -> None:
        """Whoever waits hears of it. The descriptor is closed when the last of them has left, and not before: its
        number must not become another's while somebody reads from it."""
        with self._mutex:
            self._fail(Lost(why))
        if self._sock is not None:
            with contextlib.suppress(OSError):  # it had ended by itself
                self._sock.shutdown(socket.SHUT_RDWR)

    def forget(self) -> None:
        """In a forked child: the connection is its parent's, whose death an open copy would hide from the broker."""
        if self._sock is not None:
            os.close(self._sock.detach())

    def __del__(self) -> None:
        if self._sock is not None:
            self._sock.close()

    # --- opening ---

    def _open(self) -> None:
        """By the first caller; others wait for it, and hear what it heard."""
        with self._opening:
            if self._sock is None and self.ended is None:
                try:
                    self._sock = self._greeted()
                except Refused as error:
                    self.ended = error
                except ssl.SSLCertVerificationError as error:
                    self.ended = Unavailable(f"{self._address}: {error.verify_message}")
                except (OSError, ProtocolError, Lost) as error:
                    self.ended = Lost(_reason(error))
                except BaseException:
                    self.ended = Lost("a caller was interrupted while it connected")
                    raise
            if self.ended is not None:
                raise self.ended

    def _greeted(self) -> socket.socket:
        sock = self._connected()
        try:
            self._greet(sock)
        except BaseException:
            sock.close()
            raise
        return sock

    def _connected(self) -> socket.socket:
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
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, UNSENT_MAX)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in KEEPALIVE:
            sock.setsockopt(socket.IPPROTO_TCP, option, value)
        # Half of it: a connection that some router has forgotten leaves time for another one.
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(self._timeout * 500))
        return sock

    def _greet(self, sock: socket.socket) -> None:
        address = self._address
        if address.tls is not None:
            self._tls = Tls(address.tls, address.host)
            self._tls.shake_hands(sock)
            self._feed(b"")  # The greeting may have arrived together with the last handshake message.
        said = self._hear(sock)
        if not isinstance(said, bytes) or not said.startswith(b"HI "):
            raise Lost(f"no task queue: it did not say HI but {said!r}")
        self.greeting = msgspec.json.decode(said[3:], type=dict[str, Any])
        hello = {**self._hello, **self._proof()}
        line = b"HELLO %b\r\n" % msgspec.json.encode(hello)
        sock.sendall(line if self._tls is None else self._tls.encrypt(line))
        answer = self._hear(sock)
        if isinstance(answer, Refused):
            if answer.code == "UNAVAILABLE":
                raise Lost(str(answer))
            raise WrongPassword(f"{address}: {answer}") if "pwdhash" in hello else answer

    def _proof(self) -> dict[str, str]:
        """That the password is known: SHA-256, so many times, over it and a salt."""
        salt, rounds = self.greeting.get("s"), int(self.greeting.get("i", 1))
        if salt is None:
            return {}
        if not self._address.password:
            raise WrongPassword(f"{self._address} wants a password: give it in the URL, as tcp://:password@host:7419")
        if not 1 <= rounds <= ROUNDS_MAX:
            raise Lost(f"it wants the password hashed {rounds} times")
        digest = f"{self._address.password}{salt}".encode()
        for _ in range(rounds):
            digest = hashlib.sha256(digest).digest()
        return {"pwdhash": digest.hex()}

    def _hear(self, sock: socket.socket) -> Any:
        while (answer := self._reader.gets()) is _PENDING:
            data = sock.recv(CHUNK)
            if not data:
                raise Lost("the broker closed the connection at once")
            self._feed(data)
        return answer

    # --- callers ---

    def _write(self, alone: bool) -> None:
        """What is there, until nothing is: others who come meanwhile leave theirs to this caller. Where there are
        others, those who are about to come are let in first: callers whose answers came together go on together, and
        one packet for all takes half the time."""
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
                if not data or self.ended is not None:
                    self._writing = False
                    return
                if self._tls is not None:
                    data = self._tls.encrypt(data)
            try:
                self._send(data)
            except OSError as error:
                self.end(_reason(error))
            except BaseException:
                self.end("a caller was interrupted in the middle of a request")
                raise

    def _send(self, data: bytes) -> None:
        """Send all of `data`. Unlike with `sendall`, the timeout restarts whenever the broker accepts more."""
        assert self._sock is not None
        sent = self._sock.send(data)
        while sent < len(data):
            sent += self._sock.send(memoryview(data)[sent:])
            self._uploaded_at = time.monotonic()

    def _take_turn(self, call: _Call) -> "threading.Lock | None":
        """What it has to wait for; None: it has its answer, or leads."""
        with self._mutex:
            if call.answer is not _PENDING:
                return None
            if not self._led:
                self._led = call.leads = True
                return None
            call.turn = threading.Lock()
            call.turn.acquire()
            return call.turn

    def _read(self, call: _Call, wait: float) -> float:
        """Receive once, on behalf of all callers. Returns what is left of `wait`."""
        assert self._sock is not None
        try:
            data = self._sock.recv(CHUNK)
        except TimeoutError:
            if wait <= 0 and time.monotonic() - self._uploaded_at >= self._timeout:
                self.end(f"no answer within {self._timeout:g} s")
            return wait - self._timeout
        except OSError as error:
            self.end(_reason(error))
            return wait
        with self._mutex:
            try:
                if data:
                    self._feed(data)
                else:
                    self._fail(Lost("the broker closed the connection"))
                while self._calls and (answer := self._reader.gets()) is not _PENDING:
                    self._answer(self._calls.popleft(), answer)
            except BaseException as error:  # nobody knows any more whose the next answer is
                self._fail(Lost(f"the answers cannot be read: {error!r}"))
                if not isinstance(error, ProtocolError | ssl.SSLError):
                    raise
            if call.answer is not _PENDING:
                self._pass_lead()
        return wait

    def _leave(self, call: _Call) -> None:
        with self._mutex:
            call.gone = True
            if call.leads and call.answer is _PENDING:
                self._pass_lead()

    # --- with the mutex held, or before there are callers ---

    def _feed(self, data: bytes) -> None:
        self._reader.feed(data if self._tls is None else self._tls.decrypt(data))

    @staticmethod
    def _answer(call: _Call, answer: Any) -> None:
        call.answer = answer
        if not call.leads and call.turn is not None:
            call.turn.release()

    def _pass_lead(self) -> None:
        for call in self._calls:
            if call.turn is not None and not call.gone:
                call.leads = True
                call.turn.release()
                return
        self._led = False

    def _fail(self, why: Exception) -> None:
        if self.ended is None:
            self.ended = why
        while self._calls:
            self._answer(self._calls.popleft(), self.ended)
