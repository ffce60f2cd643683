"""Helpers for tests of Lua scripts that run for a long time."""

import socket
from typing import Self

import redis

from tests.kv.support.process import KvProcess
from tests.kv.support.redis_twin import Reply, Word, read_reply, words_of
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS, eventually

SOON_BUSY = "scripting: {busy_threshold: 100ms}\n"
"""Settings with which `wait_until_busy` is quick. Other tests on such a server must use one client at a time."""


class Pending:
    """Commands that were sent in one write on a connection of their own, and whose replies are read later."""

    def __init__(self, node: KvProcess | RedisServer, *commands: tuple[Word, ...]) -> None:
        self._socket = socket.create_connection(("127.0.0.1", node.port), timeout=3 * SECONDS)
        self._received = b""
        self.send(*commands)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def send(self, *commands: tuple[Word, ...]) -> None:
        self._socket.sendall(
            b"".join(
                b"*%d\r\n" % len(command) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in words_of(command))
                for command in commands
            )
        )

    def reply(self) -> Reply:
        """Wait for the next reply."""
        while (found := read_reply(self._received)) is None:
            more = self._socket.recv(1 << 20)
            assert more, "the server closed the connection"
            self._received += more
        self._received = self._received[found[1] :]
        return found[0]

    def error(self) -> str:
        """Wait for the next reply, which must be an error."""
        kind, text = self.reply()
        assert kind == "-", text
        return str(text.decode())


def wait_until_busy(client: redis.Redis) -> None:
    def is_busy() -> bool:
        try:
            client.ping()
        except redis.ResponseError as error:
            return str(error).startswith("BUSY ")
        return False

    eventually(is_busy, "the server replies BUSY")


def assert_same_replies(kv: KvProcess, real: RedisServer, protocol: int, commands: list[tuple[Word, ...]]) -> None:
    """Send the commands to both servers in the RESP version `protocol`, and compare the replies."""
    with Pending(kv, ("HELLO", protocol)) as ours, Pending(real, ("HELLO", protocol)) as theirs:
        ours.reply(), theirs.reply()
        for command in commands:
            ours.send(command)
            theirs.send(command)
            actual = ours.reply()
            expected = theirs.reply()
            assert actual == expected, f"{command}: {actual} instead of {expected}"
