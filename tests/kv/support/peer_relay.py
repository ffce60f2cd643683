"""A relay for the connections between KV nodes."""

import contextlib
import socket
import threading
from collections.abc import Collection

from tests.support.relay import Relay

SENDER = slice(8, 16)
RECIPIENT = slice(16, 24)
"""The positions of the node IDs in the hello that starts each direction of a peer connection."""


class PeerRelay(Relay):
    """Holds back the traffic to a node while that node's event in `reachable` is clear."""

    def __init__(self, port: int, reachable: dict[int, threading.Event]):
        self._reachable = reachable
        super().__init__(port)

    def _forward(self, source: socket.socket, destination: socket.socket) -> None:
        with contextlib.suppress(OSError):
            data = source.recv(RECIPIENT.stop, socket.MSG_WAITALL)
            recipient = int.from_bytes(data[RECIPIENT], "little")
            while data and self._reachable[recipient].wait():
                destination.sendall(data)
                data = source.recv(65536)
        with contextlib.suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)


class LossyPeerRelay(Relay):
    """Discards the traffic of each (sender, recipient) that is in `dropped`, which the caller may change."""

    def __init__(self, port: int, dropped: Collection[tuple[int, int]]):
        self._dropped = dropped
        super().__init__(port)

    def _forward(self, source: socket.socket, destination: socket.socket) -> None:
        with contextlib.suppress(OSError):
            data = source.recv(RECIPIENT.stop, socket.MSG_WAITALL)
            direction = int.from_bytes(data[SENDER], "little"), int.from_bytes(data[RECIPIENT], "little")
            while data and direction not in self._dropped:
                destination.sendall(data)
                data = source.recv(65536)
            while source.recv(65536):  # A stream with a gap cannot continue.
                pass
        with contextlib.suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)
