"""The input of the server fuzzers. Any byte string is a valid conversation.

A conversation is a series of steps. A step is `SEPARATOR`, a letter, an action and a payload. The letter selects one of
the target's endpoints, and its upper case selects a second connection to it. The first use opens a connection.
"""

import contextlib
import re
import socket
import ssl
import struct
from collections.abc import Callable
from typing import NamedTuple

from tests.support.waiting import eventually

SEPARATOR = b"\n@@"
SEND = " "
"""Sends the payload in the endpoint's encoding, which fills in lengths and checksums. This is the default action."""
RAW = "="
SPLIT = "/"
"""Sends the payload in several writes, which the server reads one by one."""
HOLD = "+"
"""Keeps the payload until the connection's next write."""
REPEAT = "*"
STALL = "-"
"""Sends the payload, and stops reading until the connection's next step."""
FIN = "."
RESET = "!"
ACTIONS = SEND + RAW + SPLIT + HOLD + REPEAT + STALL + FIN + RESET
FILLER = b"$FILL"
"""Stands for 20,000 bytes, so that a short input can exceed a buffer."""
IDENTIFIER = b"$ID"
"""Stands for the latest identifier that the server has chosen, such as that of a session."""
MAX_STEPS = 32
RESET_ON_CLOSE = socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)


class Endpoint(NamedTuple):
    open: Callable[[], socket.socket]
    """Returns a connection, after any handshake that a fuzzer could not guess. An OSError skips the step."""
    encode: Callable[[bytes], bytes] = bytes
    allows_raw: bool = True
    """False if `encode` must see every payload, because it keeps a privileged connection from doing harm."""


def steps(letter: str, *payloads: str | bytes, action: str = SEND) -> bytes:
    """Return a step for each payload, or one without a payload. Text is encoded in Latin-1."""
    encoded = (each.encode("latin-1") if isinstance(each, str) else each for each in payloads or [b""])
    return b"".join(SEPARATOR + (letter + action).encode() + each for each in encoded)


def connect(port: int, tls: ssl.SSLContext | None = None, first: bytes = b"") -> socket.socket:
    """Connect to `port` and send `first`. Small buffers let a stalled reader exert backpressure early."""
    with contextlib.ExitStack() as on_error:
        sock = on_error.enter_context(socket.socket())
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32768)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 4096)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.settimeout(60)
        sock.connect(("127.0.0.1", port))
        if tls:
            sock = on_error.enter_context(tls.wrap_socket(sock, server_hostname="localhost"))
        if first:
            sock.sendall(first)
        on_error.pop_all()
    return sock


class Conversation:
    """Plays steps. `received` holds what the server has sent on all connections."""

    def __init__(self, endpoints: dict[str, Endpoint], wait_until_idle: Callable[[], None], identifier: bytes):
        self._endpoints = endpoints
        self._wait_until_idle = wait_until_idle
        self._identifier = identifier
        self._sockets: dict[str, socket.socket] = {}
        self._held: dict[str, bytes] = {}
        self._stalled: set[str] = set()
        self.received = bytearray()

    def play(self, data: bytes, is_seed: bool) -> None:
        """Play all steps. A seed's step waits for the identifier that it needs, because a database may delay that."""
        for step in data.replace(FILLER, b"x" * 20_000, 16).split(SEPARATOR)[: MAX_STEPS + 1]:
            if is_seed and IDENTIFIER in step:
                eventually(lambda: re.search(self._identifier, self.receive()), "an identifier")
            if len(step) >= 2:
                letter = chr(step[0]) if chr(step[0]).lower() in self._endpoints else next(iter(self._endpoints))
                with contextlib.suppress(OSError):
                    self._play_step(letter, chr(step[1]), step[2:])

    def _play_step(self, letter: str, action: str, payload: bytes) -> None:
        endpoint = self._endpoints[letter.lower()]
        if IDENTIFIER in payload and (found := re.findall(self._identifier, self.received)):
            payload = payload.replace(IDENTIFIER, found[-1])
        if payload and not (action == RAW and endpoint.allows_raw):
            payload = endpoint.encode(payload)
        payload = self._held.pop(letter, b"") + payload * (20 if action == REPEAT else 1)
        if action == HOLD:
            self._held[letter] = payload
            return
        if letter not in self._sockets:
            self._sockets[letter] = endpoint.open()
            self._sockets[letter].setblocking(False)
            self._wait_until_idle()
        sock = self._sockets[letter]
        (self._stalled.add if action == STALL else self._stalled.discard)(letter)
        size = len(payload) // 7 + 1 if action == SPLIT else len(payload)
        while payload := payload and payload[sock.send(payload[:size]) :]:
            self.receive()
        if action == FIN:
            sock.shutdown(socket.SHUT_WR)
        elif action == RESET:
            self._reset(letter)
        self.receive()

    def receive(self) -> bytearray:
        """Let the server do all that it can, read its output, and return `received`."""
        for _ in range(64):
            self._wait_until_idle()
            before = len(self.received)
            for letter in self._sockets.keys() - self._stalled:
                try:
                    while block := self._sockets[letter].recv(65536):
                        self.received += block
                except (BlockingIOError, ssl.SSLWantReadError):
                    continue
                except OSError:
                    pass
                self._reset(letter)
            if len(self.received) - before < 16384:  # The server was not waiting for buffer space.
                break
        return self.received

    def _reset(self, letter: str) -> None:
        with self._sockets.pop(letter) as sock:
            sock.setsockopt(*RESET_ON_CLOSE)

    def close(self) -> None:
        for letter in list(self._sockets):
            self._reset(letter)
