"""The raw socket: connections that speak Faktory's protocol to the broker of this process."""

import logging
import socket
import time
from collections.abc import Callable
from typing import Any, cast

import gevent
import gevent.lock

from fastcore.reactor import Reactor, Server
from fastcore_services import background
from fastcore_services.named_files import said
from fastcore_services.tasks.data.commands import Commands
from fastcore_services.tasks.data.greenlets import Greenlets
from fastcore_services.tasks.data.peer import Peer
from fastcore_services.tasks.data.turns import Turns
from fastcore_services.tasks.demand import Demand
from fastcore_services.tasks.store import JobStore, LocalStore
from fastcore_services.tls import Secured

log = logging.getLogger("fastcore.tasks")

REJECTION = b"-UNAVAILABLE too many connections\r\n"
LOOK_SECONDS = 5.0  # between two looks at the certificate's file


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
        secured: Secured | None = None,
    ):
        """secured: what connections over TCP are encrypted with."""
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
        self._secured = secured
        self._servers: list[Server] = []
        self._looking: Any = None

    def start(self, reactor: Reactor, listeners: list[socket.socket]) -> None:
        for sock in listeners:
            tls = self._secured.context if self._secured is not None and sock.family != socket.AF_UNIX else None
            server = Server(reactor, sock, self._peer, connections_max=self._connections, tls=tls, rejection=REJECTION)
            self._servers.append(server)
        if self._secured is not None:
            self._looking = background.spawn(self._look_at_certificates, self._secured)
        self.carrier.start()

    def stop_accepting(self) -> None:
        for server in self._servers:
            server.stop_accepting()

    def stop(self) -> None:
        """What was answered is sent; then connections are closed. What workers hold stays theirs, if they come back in
        time."""
        if self._looking is not None:
            self._looking.kill()
        self.carrier.stop()
        for peer in list(self.peers):
            peer.close()
        for server in self._servers:
            server.close()

    def _look_at_certificates(self, secured: Secured) -> None:
        while True:
            gevent.sleep(LOOK_SECONDS)
            try:
                if secured.look():
                    log.info("new connections use the changed certificate")
            except (ValueError, OSError) as error:
                log.error("tls: %s; the certificate before holds", said(error))

    def _peer(self) -> Peer:
        peer = Peer(self)
        self.peers.add(peer)
        return peer

    def lost(self, peer: Peer) -> None:
        self.peers.discard(peer)
        self.carrier.lost(peer)
