"""The server that accepts Faktory protocol connections."""

import socket
from collections.abc import Callable, Sequence
from functools import partial
from typing import cast

from fastcore._internal.tls import ServerContext
from fastcore.reactor import Reactor, Server
from fastcore_client.job import JOB_BYTES_MAX
from fastcore_services.common.runtime.budget import Budget, Permits
from fastcore_services.tasks.core.timestamps import now_ms
from fastcore_services.tasks.data.connection import REJECTION, ClientConnection
from fastcore_services.tasks.data.dispatch import Dispatcher
from fastcore_services.tasks.data.greenlet_executor import GreenletExecutor
from fastcore_services.tasks.data.inline_executor import InlineExecutor
from fastcore_services.tasks.data.turns import Turns
from fastcore_services.tasks.store.interface import JobStore, LocalStore

LOGIN_BYTES = 64 << 20
TLS_LOGINS_MAX = 1024  # Per address, because a handshake can make OpenSSL allocate 190 KB.
KEEPALIVE = (socket.TCP_KEEPIDLE, 60), (socket.TCP_KEEPINTVL, 10), (socket.TCP_KEEPCNT, 6)


def _enable_keepalive(listener: socket.socket) -> None:
    """Make the kernel close the accepted connections of a machine that has vanished. No timeout applies to them."""
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in KEEPALIVE:
        listener.setsockopt(socket.IPPROTO_TCP, option, value)


class TaskServer:
    """Serves the Faktory protocol for one store. `tls` applies to TCP listeners, not to Unix sockets."""

    def __init__(
        self,
        store: JobStore,
        *,
        passwords: Sequence[str] = (),
        line_bytes: int = JOB_BYTES_MAX,
        result_bytes: int = 5 << 20,
        hello_seconds: float = 5.0,
        connections: int = 10_000,
        clock: Callable[[], int] = now_ms,
        tls: ServerContext | None = None,
    ):
        self.store = store
        self.passwords = passwords
        self.clock = clock
        self.line_bytes = line_bytes
        self.hello_seconds = hello_seconds
        self._connections = connections
        self.result_bytes = result_bytes
        self.clients: set[ClientConnection] = set()
        self.logins = Budget(connections, TLS_LOGINS_MAX) if tls else Budget(connections)
        self.login_bytes = Budget(LOGIN_BYTES)
        """The connections that have not sent the password yet, and their input, by address."""
        self.hashing = Permits(1)
        """Limits password hashing to one connection per iteration of the event loop."""
        self.turns = Turns()
        dispatcher = Dispatcher(store, self)
        self.executor: GreenletExecutor | InlineExecutor
        if store.is_remote:
            self.executor = GreenletExecutor(store, dispatcher, clock)
        else:
            self.executor = InlineExecutor(cast(LocalStore, store), dispatcher, clock)
        self._tls = tls
        self._clients_by_listener: dict[socket.socket, set[ClientConnection]] = {}
        self._servers: list[Server] = []

    @property
    def is_store_available(self) -> bool:
        """Whether the store accepts changes, as far as this broker knows without asking it."""
        return not self.executor.failed and not self.store.is_blocked()

    def start(self, reactor: Reactor, listeners: list[socket.socket]) -> None:
        """Start accepting connections on `listeners` and executing their requests."""
        for sock in listeners:
            is_tcp = sock.family != socket.AF_UNIX
            if is_tcp:
                _enable_keepalive(sock)
            listener_clients = self._clients_by_listener.setdefault(sock, set())
            create_client = partial(self._new_client, listener_clients)
            server = Server(
                reactor,
                sock,
                create_client,
                connections_max=self._connections,
                tls=self._tls if is_tcp else None,
                rejection=REJECTION,
            )
            self._servers.append(server)
        self.executor.start()

    def set_passwords(self, passwords: Sequence[str]) -> None:
        """Change the accepted passwords, and close the connections that have not sent one of them."""
        if passwords != self.passwords:
            self.passwords = passwords
            for client in [client for client in self.clients if passwords and client.password not in passwords]:
                client.close()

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

    def _new_client(self, siblings: set[ClientConnection]) -> ClientConnection:
        # The connections that are free for logins are those that this listener can still accept.
        self.logins.total = self.logins.used + self._connections - len(siblings)
        client = ClientConnection(self)
        self.clients.add(client)
        siblings.add(client)
        return client

    def on_disconnect(self, client: ClientConnection) -> None:
        for clients in (self.clients, *self._clients_by_listener.values()):
            clients.discard(client)
        self.executor.on_disconnect(client)
