"""A connection that returns replies with their RESP types, so that tests can compare two servers exactly."""

import shlex
import socket
from typing import Any, Self

from fastcore.resp import pack_many
from tests.kv.support.command_generator import plain
from tests.kv.support.redis_twin import Reply, read_reply
from tests.support.waiting import SECONDS

CLOSED: Reply = ("closed", None)


class Session:
    """Commands are lines that are split as by a shell."""

    def __init__(self, port: int, protocol: int = 2) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), SECONDS)
        self._received = b""
        if protocol == 3:
            self("HELLO 3")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def send(self, *lines: str) -> None:
        self.socket.sendall(pack_many([shlex.split(line) for line in lines]))

    def receive(self) -> Reply:
        """Return the next reply, or CLOSED."""
        while (found := read_reply(self._received)) is None:
            try:
                data = self.socket.recv(1 << 20)
            except ConnectionResetError:
                return CLOSED
            if not data:
                return CLOSED
            self._received += data
        self._received = self._received[found[1] :]
        return found[0]

    def typed(self, line: str) -> Reply:
        self.send(line)
        return self.receive()

    def __call__(self, line: str) -> Any:
        """Return the reply as lists, dicts and strings. An error is returned as its text."""
        return plain(self.typed(line))
