"""An upstream server on a raw socket that sends exactly the bytes a test gives it."""

import contextlib
import socket
import ssl
import threading
from collections.abc import Callable
from typing import Any

from tests.support.http1 import EndOfStreamError, Wire
from tests.support.waiting import SECONDS

Handler = Callable[[Wire], None]
OK_RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


def respond_ok_forever(wire: Wire) -> None:
    """Respond to every request with status 200 and the body "ok"."""
    while True:
        wire.read_request()
        wire.send(OK_RESPONSE)


class RawUpstream:
    """A listening socket. Call `accept` for one connection, or `serve` to handle each connection in its own thread.

    `wires` keeps all accepted connections, with the bytes that they received.
    """

    def __init__(self, host: str = "127.0.0.1", backlog: int = 1024, port: int = 0, tls: ssl.SSLContext | None = None):
        self._tls = tls
        self.listener = socket.create_server((host, port), backlog=backlog)
        self.listener.settimeout(SECONDS)
        self.port: int = self.listener.getsockname()[1]
        self.address = f"{host}:{self.port}"
        self.wires: list[Wire] = []
        self.errors: list[BaseException] = []
        self._threads: list[threading.Thread] = []
        self._closing = False

    def accept(self) -> Wire:
        wire = Wire(self.listener.accept()[0])
        self.wires.append(wire)
        return wire

    def no_pending_connection(self) -> bool:
        """Return True if no connection is waiting to be accepted."""
        self.listener.settimeout(0)
        try:
            self.wires.append(Wire(self.listener.accept()[0]))
        except BlockingIOError:
            return True
        finally:
            self.listener.settimeout(SECONDS)
        return False

    def serve(self, handler: Handler = respond_ok_forever) -> "RawUpstream":
        self.listener.settimeout(None)
        self._spawn(self._accept_forever, handler)
        return self

    def _spawn(self, target: Callable[..., None], *arguments: Any) -> None:
        thread = threading.Thread(target=target, args=arguments, daemon=True)
        self._threads.append(thread)
        thread.start()

    def _accept_forever(self, handler: Handler) -> None:
        while not self._closing:
            try:
                wire = Wire(self.listener.accept()[0])
            except OSError:
                return
            self.wires.append(wire)
            self._spawn(self._handle, handler, wire)

    def _handle(self, handler: Handler, wire: Wire) -> None:
        if self._tls is not None:
            try:
                wire.sock = self._tls.wrap_socket(wire.sock, server_side=True)
            except OSError:
                return  # The handshake fails if the gateway does not trust the certificate.
        try:
            with wire:
                handler(wire)
        except (EndOfStreamError, OSError):
            pass
        except BaseException as error:
            self.errors.append(error)

    @property
    def received(self) -> bytes:
        return b"".join(bytes(wire.received) for wire in self.wires)

    def close(self) -> None:
        self._closing = True
        with contextlib.suppress(OSError):
            self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        for wire in self.wires:
            with contextlib.suppress(OSError):
                wire.sock.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join(SECONDS)
        for wire in self.wires:
            wire.close()
        assert not self.errors, self.errors
