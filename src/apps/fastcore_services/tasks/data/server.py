"""The server that accepts Faktory protocol connections."""

import socket
from collections.abc import Callable, Sequence
from typing import cast

import gevent.lock

from fastcore.reactor import Reactor, Server
from fastcore.tls import ServerContext
from fastcore_services.tasks.autoscaling import DemandEstimator
from fastcore_services.tasks.core.timestamps import now_ms
from fastcore_services.tasks.data.connection import ClientConnection
from fastcore_services.tasks.data.dispatch import Dispatcher
from fastcore_services.tasks.data.greenlet_executor import GreenletExecutor
from fastcore_services.tasks.data.inline_executor import InlineExecutor
from fastcore_services.tasks.store.interface import JobStore, LocalStore

REJECTION = b"-UNAVAILABLE too many connections\r\n"


class TaskServer:
    """Serves the Faktory protocol for one store. `tls` applies to TCP listeners, not to Unix sockets."""

    def __init__(
        self,
        store: JobStore,
        *,
        passwords: Sequence[str] = (),
        line_bytes: int = 1 << 20,
        result_bytes: int = 5 << 20,
        hello_seconds: float = 5.0,
        connections: int = 10_000,
        clock: Callable[[], int] = now_ms,
        tls: ServerContext | None = None,
    ):
        self.store, self.passwords, self.clock = store, passwords, clock
        self.line_bytes, self.hello_seconds, self._connections = line_bytes, hello_seconds, connections
        self.result_bytes = result_bytes
        self.clients: set[ClientConnection] = set()
        self.hash_lock = gevent.lock.Semaphore()
        """Limits password hashing to one connection per iteration of the event loop."""
        self.demand = DemandEstimator()
        dispatcher = Dispatcher(store, self)
        self.executor: GreenletExecutor | InlineExecutor
        if store.is_remote:
            self.executor = GreenletExecutor(store, dispatcher, clock)
        else:
            self.executor = InlineExecutor(cast(LocalStore, store), dispatcher, clock)
        self._tls = tls
        self._servers: list[Server] = []

    def start(self, reactor: Reactor, listeners: list[socket.socket]) -> None:
        """Start accepting connections on `listeners` and executing their requests."""
        for sock in listeners:
            tls = None if sock.family == socket.AF_UNIX else self._tls
            server = Server(
                reactor, sock, self._new_client, connections_max=self._connections, tls=tls, rejection=REJECTION
            )
            self._servers.append(server)
        self.executor.start()

    def stop_accepting(self) -> None:
        for server in self._servers:
            server.stop_accepting()

    def stop(self) -> None:
        """Send pending replies and close all connections.

        Running jobs are not requeued, provided that their workers reconnect within the heartbeat timeout.
        """
        self.executor.stop()
        for client in list(self.clients):
            client.close()
        for server in self._servers:
            server.close()

    def _new_client(self) -> ClientConnection:
        client = ClientConnection(self)
        self.clients.add(client)
        return client

    def on_disconnect(self, client: ClientConnection) -> None:
        self.clients.discard(client)
        self.executor.on_disconnect(client)
