"""A scripted broker for tests of the SDK client, and common scripts for it."""

import asyncio
import contextlib
import json
import socket
import ssl
import threading
from collections.abc import Callable
from typing import Any

import pytest

from fastcore_client.client import Client
from tests.support.waiting import SECONDS

HI = b'+HI {"v":2,"fastcore":1}\r\n'


class ServerConnection:
    """The broker's end of a connection."""

    def __init__(self, sock: socket.socket):
        sock.settimeout(SECONDS)
        self.sock = sock
        self.reader = sock.makefile("rb")

    def line(self) -> bytes:
        """Read one request. Return b"" at end of stream."""
        return self.reader.readline().removesuffix(b"\r\n")

    def greet(self, hi: bytes = HI, reply: bytes = b"+OK\r\n") -> dict[str, Any]:
        """Perform the handshake and return the client's HELLO fields."""
        self.sock.sendall(hi)
        if not (line := self.line()):
            raise ConnectionResetError("the client left before its HELLO, as it does when its call is cancelled")
        command, _, hello = line.partition(b" ")
        assert command == b"HELLO"
        self.sock.sendall(reply)
        return dict(json.loads(hello))

    def reply(self, data: bytes = b"+OK\r\n") -> bytes:
        """Reply to the next request and return that request."""
        line = self.line()
        self.sock.sendall(data)
        return line

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self.sock.shutdown(socket.SHUT_RDWR)
        self.reader.close()
        self.sock.close()


class FakeBroker:
    """A scripted broker that calls `serve` for each connection on a new thread."""

    def __init__(self, serve: Callable[[ServerConnection], None], tls: ssl.SSLContext | None = None, path: str = ""):
        self._serve = serve
        self._tls = tls
        self._listener = socket.socket(socket.AF_UNIX) if path else socket.create_server(("127.0.0.1", 0))
        if path:
            self._listener.bind(path)
            self._listener.listen()
        name = self._listener.getsockname()
        self.url = f"unix://{path}" if path else f"{'tls' if tls else 'tcp'}://127.0.0.1:{name[1]}"
        self.errors: list[BaseException] = []
        self._connections: list[ServerConnection] = []
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def _accept(self) -> None:
        while True:
            try:
                sock, _ = self._listener.accept()
            except OSError:
                return
            self._threads.append(threading.Thread(target=self._run, args=[sock]))
            self._threads[-1].start()

    def _run(self, sock: socket.socket) -> None:
        try:
            if self._tls is not None:
                sock = self._tls.wrap_socket(sock, server_side=True)
        except OSError:
            sock.close()
            return
        connection = ServerConnection(sock)
        self._connections.append(connection)
        try:
            self._serve(connection)
        except OSError:
            pass  # The client disconnected.
        except BaseException as error:
            self.errors.append(error)
        finally:
            connection.close()

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        for connection in self._connections:
            with contextlib.suppress(OSError):
                connection.sock.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join(SECONDS)
            assert not thread.is_alive()
        assert not self.errors, self.errors


def echo(connection: ServerConnection) -> None:
    """Echo each request. Every fifth reply is fragmented, and every seventh is an error."""
    connection.greet()
    count = 0
    while line := connection.line():
        count += 1
        reply = b"-NOTUNIQUE %b\r\n" % line if count % 7 == 0 else b"$%d\r\n%b\r\n" % (len(line), line)
        half = len(reply) // 2 if count % 5 == 0 else len(reply)
        connection.sock.sendall(reply[:half])
        connection.sock.sendall(reply[half:])


DATABASE_DOWN = b"-UNAVAILABLE the database is unavailable\r\n"


def hangs(connection: ServerConnection) -> None:
    connection.greet()
    while connection.line():
        pass


def lacks_database(connection: ServerConnection) -> None:
    connection.greet()
    while connection.reply(DATABASE_DOWN):
        pass


class AsyncioClient(Client):
    """A client whose blocking calls go through the asyncio connection."""

    def call(self, command: str, argument: bytes = b"", *, wait: float | None = None) -> bytes | None:
        return asyncio.run(self.acall(command, argument))


with_both_clients = pytest.mark.parametrize("client_class", [Client, AsyncioClient])
with_both_clients_if_full = pytest.mark.parametrize(
    "client_class", [Client, pytest.param(AsyncioClient, marks=pytest.mark.full)]
)
"""For slow tests, whose asyncio form runs only in the full suite."""
