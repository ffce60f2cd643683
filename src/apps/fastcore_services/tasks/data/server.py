"""The raw socket: connections that speak Faktory's protocol to the broker of this process."""

import socket
import time
from collections.abc import Callable
from typing import cast

import gevent.lock

from fastcore.reactor import Reactor, Server
from fastcore.tls import ServerContext
from fastcore_services.tasks.autoscaling import Demand
from fastcore_services.tasks.data.connection import Peer
from fastcore_services.tasks.data.dispatch import Commands
from fastcore_services.tasks.data.greenlet_executor import Greenlets
from fastcore_services.tasks.data.inline_executor import Turns
from fastcore_services.tasks.store.interface import JobStore, LocalStore

REJECTION = b"-UNAVAILABLE too many connections\r\n"


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class TaskServer:
    def __init__(
        self,
        store: JobStore,
        *,
        password: str | None = None,
        line_bytes: int = 1 << 20,
        hello_seconds: float = 5.0,
        connections: int = 10_000,
        clock: Callable[[], int] = now_ms,
        tls: ServerContext | None = None,
    ):
        """tls: The context for connections over TCP. Unix sockets are not encrypted."""
        self.store, self.password, self.clock = store, password, clock
        self.line_bytes, self.hello_seconds, self._connections = line_bytes, hello_seconds, connections
        self.peers: set[Peer] = set()
        self.hash_lock = gevent.lock.Semaphore()
        """Limits password hashing to one connection per iteration of the event loop."""
        self.demand = Demand()
        commands = Commands(store, self)
        self.carrier: Greenlets | Turns
        if store.waits:
            self.carrier = Greenlets(store, commands, clock)
        else:
            self.carrier = Turns(cast(LocalStore, store), commands, clock)
        self._tls = tls
        self._servers: list[Server] = []

    def start(self, reactor: Reactor, listeners: list[socket.socket]) -> None:
        for sock in listeners:
            tls = None if sock.family == socket.AF_UNIX else self._tls
            server = Server(reactor, sock, self._peer, connections_max=self._connections, tls=tls, rejection=REJECTION)
            self._servers.append(server)
        self.carrier.start()

    def stop_accepting(self) -> None:
        for server in self._servers:
            server.stop_accepting()

    def stop(self) -> None:
        """What was answered is sent; then connections are closed. What workers hold stays theirs, if they come back in
        time."""
        self.carrier.stop()
        for peer in list(self.peers):
            peer.close()
        for server in self._servers:
            server.close()

    def _peer(self) -> Peer:
        peer = Peer(self)
        self.peers.add(peer)
        return peer

    def lost(self, peer: Peer) -> None:
        self.peers.discard(peer)
        self.carrier.lost(peer)
