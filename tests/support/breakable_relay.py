"""A TCP relay whose connections a test can break."""

import contextlib
import socket
import threading

from tests.support.waiting import SECONDS


class BreakableRelay:
    """Forwards connections from `port` to the local port `to`."""

    def __init__(self, to: int):
        self._to = to
        self._is_connected = True
        self._sockets: set[socket.socket] = set()
        self._lock = threading.Lock()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._thread = threading.Thread(target=self._accept, daemon=True)
        self._thread.start()

    def cut(self) -> None:
        """Close all connections, and close new ones immediately until `restore` is called."""
        with self._lock:
            self._is_connected = False
            for sock in self._sockets:
                with contextlib.suppress(OSError):
                    sock.shutdown(socket.SHUT_RDWR)

    def restore(self) -> None:
        self._is_connected = True

    def close(self) -> None:
        self.cut()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join(SECONDS)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                with self._lock:
                    if not self._is_connected:
                        client.close()
                        continue
                    server = socket.create_connection(("127.0.0.1", self._to))
                    self._sockets |= {client, server}
                for source, destination in ((client, server), (server, client)):
                    threading.Thread(target=self._forward, args=[source, destination], daemon=True).start()

    def _forward(self, source: socket.socket, destination: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                destination.sendall(data)
        with contextlib.suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)
        with self._lock:
            self._sockets.discard(source)
        source.close()

    def __enter__(self) -> "BreakableRelay":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
