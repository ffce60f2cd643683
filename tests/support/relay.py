"""A TCP relay that can simulate latency and silent packet loss."""

import contextlib
import socket
import threading
import time
from collections.abc import Iterator


class Relay:
    """Forwards connections to a local port, and delays the data by `latency` seconds in each direction."""

    def __init__(self, port: int, latency: float = 0):
        self.target = port
        self._latency = latency
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._open: list[tuple[socket.socket, socket.socket]] = []
        self._blackholed: set[socket.socket] = set()
        self._is_cut = False
        self._is_flowing = threading.Event()
        self._is_flowing.set()
        self._threads = [threading.Thread(target=self._accept, daemon=True)]
        self._threads[0].start()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            try:
                server = socket.create_connection(("127.0.0.1", self.target))
            except OSError:
                client.close()
            else:
                self._open.append((client, server))
                if self._is_cut:
                    self._shut_down([client, server])
                for source, destination in ((client, server), (server, client)):
                    self._threads.append(
                        threading.Thread(target=self._forward, args=[source, destination], daemon=True)
                    )
                    self._threads[-1].start()

    def _forward(self, source: socket.socket, destination: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                if self._latency:
                    time.sleep(self._latency)
                self._is_flowing.wait()
                if source not in self._blackholed:
                    destination.sendall(data)
        if source not in self._blackholed:
            self._shut_down([source, destination])

    @contextlib.contextmanager
    def hold(self) -> Iterator[None]:
        """Delay all traffic until the end of the block, as if the target were frozen."""
        self._is_flowing.clear()
        try:
            yield
        finally:
            self._is_flowing.set()

    def blackhole(self) -> None:
        """Discard all further traffic on the current connections, but keep them open. New connections still work."""
        self._blackholed.update(sock for pair in self._open for sock in pair)

    def blackhole_requests(self) -> None:
        """Like `blackhole`, but the data from the target still reaches the clients."""
        self._blackholed.update(client for client, _ in self._open)

    def close_blackholed(self) -> None:
        """Let both ends of the blackholed connections learn that they are gone."""
        self._shut_down(list(self._blackholed))

    def cut(self) -> None:
        """Break all connections, and also each new one until `restore` is called."""
        self._is_cut = True
        self._shut_down([sock for pair in self._open for sock in pair])

    def restore(self) -> None:
        self._is_cut = False

    @staticmethod
    def _shut_down(sockets: list[socket.socket]) -> None:
        for sock in sockets:
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self.cut()
        for thread in self._threads:
            thread.join()
        self._listener.close()
        for sock in (sock for pair in self._open for sock in pair):
            sock.close()
