"""What lies between a client and a server, and what goes wrong there."""

import contextlib
import socket
import threading


class Relay:
    """Forwards connections to a port of this machine. `swallow()`: those that are open stay so, and nothing comes through
    them any more; new ones are forwarded."""

    def __init__(self, port: int):
        self._to = port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._open: list[tuple[socket.socket, socket.socket]] = []
        self._swallowed: set[socket.socket] = set()
        self._threads = [threading.Thread(target=self._accept, daemon=True)]
        self._threads[0].start()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            try:
                server = socket.create_connection(("127.0.0.1", self._to))
            except OSError:
                client.close()
            else:
                self._open.append((client, server))
                for one, other in ((client, server), (server, client)):
                    self._threads.append(threading.Thread(target=self._forward, args=[one, other], daemon=True))
                    self._threads[-1].start()

    def _forward(self, one: socket.socket, other: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := one.recv(65536):
                if one not in self._swallowed:
                    other.sendall(data)
        if one not in self._swallowed:
            for end in (one, other):
                with contextlib.suppress(OSError):
                    end.shutdown(socket.SHUT_RDWR)

    def swallow(self) -> None:
        self._swallowed.update(end for pair in self._open for end in pair)

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        for end in (end for pair in self._open for end in pair):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join()
        self._listener.close()
        for end in (end for pair in self._open for end in pair):
            end.close()
