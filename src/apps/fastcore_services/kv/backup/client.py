"""Commands to a store that stands alone, or to the nodes of a cluster: whoever leads a slot gets what is about it."""

import socket
import ssl
import time
from collections.abc import Iterator
from typing import Any

from fastcore.resp import Reader, ReplyError, pack

SLOTS = 16384
SECONDS = 30.0
"""For an answer, and for a cluster that elects leaders."""
PAUSE = 0.05
PASSING = ("MOVED", "TRYAGAIN", "CLUSTERDOWN")
"""Errors that say: ask again, perhaps another."""

Place = tuple[str, int]


class Connection:
    """Raises OSError when it breaks, and ReplyError for errors."""

    def __init__(self, place: Place, password: str, tls: ssl.SSLContext | None, timeout: float | None = None):
        plain = socket.create_connection(place, timeout or SECONDS)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket = tls.wrap_socket(plain, server_hostname=place[0]) if tls else plain
        self._reader = Reader(notEnoughData=self)
        if password:
            self.ask("AUTH", password)

    def ask(self, *command: str | bytes | int) -> Any:
        self.send(pack(*command))
        return self.result()

    def result(self) -> Any:
        """The next answer, unless it is an error."""
        answer = self.answer()
        if isinstance(answer, ReplyError):
            raise answer
        return answer

    def send(self, requests: bytes) -> None:
        """Send all of `requests`. Unlike with `sendall`, the timeout restarts whenever the node accepts more."""
        rest = memoryview(requests)
        while rest:
            rest = rest[self._socket.send(rest) :]

    def answer(self) -> Any:
        """The next one. Errors are values here."""
        while (found := self._reader.gets()) is self:
            if not (data := self._socket.recv(1 << 18)):
                raise ConnectionResetError("the node has closed the connection")
            self._reader.feed(data)
        if isinstance(found, ReplyError) and str(found).startswith("LOADING"):  # as good as away, and it closes
            raise ConnectionRefusedError("the node is still reading its keys back")
        return found

    def close(self) -> None:
        self._socket.close()


class Store:
    """A node that stands alone, or a cluster that one of its nodes tells us of."""

    def __init__(self, place: Place, password: str = "", tls: ssl.SSLContext | None = None):
        self._first, self._password, self._tls = place, password, tls
        self._open: dict[Place, Connection] = {}
        self.leaders: list[tuple[int, int, Place]] = []
        """First and last slot, and who leads them."""
        self.look()

    def look(self) -> None:
        """Asks anew who leads what. Raises OSError and ReplyError."""
        for place in dict.fromkeys((self._first, *self._open)):
            try:
                self.leaders = self._leaders(place)
                return
            except OSError as error:
                self.lose(place)
                trouble = error
        raise trouble

    def _leaders(self, place: Place) -> list[tuple[int, int, Place]]:
        try:
            slots = self.at(place).ask("CLUSTER", "SLOTS")
            asked = self.at(place).ask("CLUSTER", "MYID")  # it may be known by another address here than it tells
        except ReplyError:  # Redis without a cluster
            slots = []
        return [
            (first, last, place if name == asked else ((host or b"").decode() or place[0], port))
            for first, last, (host, port, name, *_), *_ in slots
        ] or [(0, SLOTS - 1, place)]

    def nodes(self) -> list[Place]:
        """Those that lead nothing, too."""
        lines = self.ask(0, "CLUSTER", "NODES").decode().splitlines()
        named = [line.split()[1].partition("@")[0].rpartition(":") for line in lines]
        return [(host, int(port)) for host, _, port in named if host] if len(named) > 1 else [self._first]

    def connect(self, place: Place, timeout: float | None = None) -> Connection:
        """Open a connection that the caller must close. `timeout` is in seconds, and SECONDS by default."""
        return Connection(place, self._password, self._tls, timeout)

    def at(self, place: Place) -> Connection:
        if place not in self._open:
            self._open[place] = self.connect(place)
        return self._open[place]

    def lose(self, place: Place) -> None:
        if connection := self._open.pop(place, None):
            connection.close()

    def leader(self, slot: int) -> Place:
        return next((place for first, last, place in self.leaders if first <= slot <= last), self._first)

    def ask(self, slot: int, *command: str | bytes | int) -> Any:
        """The answer of who leads the slot, however often that changes. Raises OSError when it takes too long."""
        for place in self.attempts(slot):
            try:
                return self.at(place).ask(*command)
            except ReplyError as error:
                if not str(error).startswith(PASSING):
                    raise
            except OSError:
                self.lose(place)
        raise AssertionError

    def attempts(self, slot: int) -> Iterator[Place]:
        """Who leads it, again and again: the caller stops when he has what he wants."""
        return (self.leader(slot) for _ in self.tries(f"nobody has answered for slot {slot}"))

    def tries(self, in_vain: str) -> Iterator[None]:
        """With a pause and a new look between them. Raises TimeoutError, with this text."""
        until = time.monotonic() + SECONDS
        while time.monotonic() < until:
            yield
            time.sleep(PAUSE)
            self.look()
        raise TimeoutError(f"{in_vain} in {SECONDS:.0f} s")

    def close(self) -> None:
        for place in list(self._open):
            self.lose(place)
