"""The store connections of one HTTP request, which all have the permissions of the request's ACL user."""

import contextlib
import functools
from collections import defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import falcon
from gevent import socket

from fastcore.resp import ReplyError, pack_many
from fastcore_services.common.config.tls import ClientTls
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.kv.cluster.view import ClusterView
from fastcore_services.kv.control import local_client
from fastcore_services.kv.control.data_api.access import Login
from fastcore_services.kv.control.data_api.replies import ReplyLimits, ReplyParser
from fastcore_services.kv.control.state import ServiceState

if TYPE_CHECKING:
    import ssl

Command = Sequence[str | bytes | int]

LOCAL = 0
"""Stands for this node where a node ID is expected."""
CONNECT_SECONDS = 3.0
ROUTING_ROUNDS = 3
"""Maximum number of times that a command is sent. A redirect in the last round is returned as its reply."""
KEY_BYTES = 65_536
BROWSING = ReplyLimits(string_bytes=KEY_BYTES, total_bytes=32 << 20, elements=1_000_000)
DENIED = ("NOAUTH", "NOPERM", "WRONGPASS", "DENIED")
TEMPORARY = ("BUSY", "LOADING", "CLUSTERDOWN", "TRYAGAIN", "MOVED", "UNKNOWN", "MISCONF")


class UnreachableError(falcon.HTTPServiceUnavailable):
    """No connection to a node could be opened, so it has received no command."""


def checked(reply: Any) -> Any:
    """Return `reply`, or raise the HTTP error that corresponds to it if it is an error reply."""
    if not isinstance(reply, ReplyError):
        return reply
    text = str(reply)
    if text.startswith(DENIED):
        status = 403
    elif text.startswith(TEMPORARY):
        status = 503
    else:
        status = 409
    raise falcon.HTTPError(status, description=text)


class Session(contextlib.ExitStack):
    """Runs commands as one user in one database. Its methods raise HTTP errors. Leaving it closes its connections."""

    def __init__(self, service: ServiceState, login: Login | None, db: int):
        super().__init__()
        self.service = service
        self.db = db
        self._login = login
        self.username = (login or Login()).username
        self._connections: dict[int, tuple[socket.socket, Any]] = {}
        self._databases: dict[int, int] = {}
        self._failures: dict[int, UnreachableError] = {}

    @functools.cached_property
    def cluster(self) -> ClusterView | None:
        return self.service.cluster.view(simulate_losses=False) if self.service.cluster else None

    @property
    def sharded_cluster(self) -> ClusterView | None:
        return None if self.service.settings.is_replicated else self.cluster

    def log_in(self, may_omit_password: bool) -> None:
        """Authenticate on this node, which must precede all other calls."""
        if not may_omit_password:
            if self._login is None:
                raise falcon.HTTPForbidden(
                    description="access to keys requires the name and password of a user of the store; if the store "
                    "has no password, set one, or set data_api.access to trusted"
                )
            self._require_password()
        self._connect(LOCAL)
        if not may_omit_password:
            # Check again, because a follower may have learned during the login that the password was removed.
            self._require_password()

    def _require_password(self) -> None:
        """Reject a user without a password, for which AUTH accepts any password."""
        try:
            accepts_any = _accepts_any_password(self.service, self.username)
        except local_client.LocalCommandError as error:
            raise falcon.HTTPServiceUnavailable(description=str(error)) from None
        if accepts_any:
            raise falcon.HTTPForbidden(
                description=f"the user {self.username} has no password, so only direct clients may use it; sign in as "
                "a user with a password, or set data_api.access to trusted"
            )

    def execute(self, *command: str | bytes | int) -> Any:
        """Run a command on the node that serves its keys, and return its reply unless that is an error."""
        [(_, reply)] = self.route([command])
        return checked(reply)

    def route(self, commands: Sequence[Command], node: int = LOCAL) -> list[tuple[int, Any]]:
        """Send `commands` to `node` and follow redirects. Return the final node and the reply for each command."""
        results: dict[int, tuple[int, Any]] = {}
        pending = {node: list(range(len(commands)))}
        for _ in range(ROUTING_ROUNDS):
            redirected = defaultdict[int, list[int]](list)
            for target, indexes in pending.items():
                replies = self.pipeline(target, [commands[index] for index in indexes])
                for index, reply in zip(indexes, replies, strict=True):
                    results[index] = target, reply
                    leader = self._redirect_target(reply)
                    if leader is not None and leader != self._normalize(target):
                        redirected[leader or LOCAL].append(index)
            pending = redirected
        return [results[index] for index in range(len(commands))]

    def _redirect_target(self, reply: Any) -> int | None:
        """Return the node to which a MOVED `reply` points, or None for any other reply or an unknown address."""
        is_redirect = isinstance(reply, ReplyError) and str(reply).startswith("MOVED ")
        if not is_redirect or not self.sharded_cluster:
            return None
        _, _, target = str(reply).rpartition(" ")
        address = _split_address(target)
        for node in self.sharded_cluster.nodes:  # The credentials go only to members of the cluster.
            if _split_address(node.clients) == address:
                return self._normalize(node.id)
        return None

    def _normalize(self, node: int) -> int:
        return LOCAL if self.cluster and node == self.cluster.node else node

    def pipeline(self, node: int, commands: Sequence[Command]) -> list[Any]:
        """Send `commands` to `node` and return the replies, including errors."""
        node = self._normalize(node)
        if node not in self._connections:
            self._connect(node)
        try:
            if self._databases[node] != self.db:
                checked(self._exchange(node, [("SELECT", self.db)])[0])
                self._databases[node] = self.db
            return self._exchange(node, commands)
        except OSError as error:
            raise falcon.HTTPServiceUnavailable(
                description=f"no reply arrived, so the command may or may not have been executed: {error}"
            ) from None

    def _exchange(self, node: int, commands: Sequence[Command]) -> list[Any]:
        """Send `commands` on the open connection to `node`, and return their replies. Raise 409 if too large."""
        connection, stream = self._connections[node]
        connection.sendall(pack_many(map(tuple, commands)))
        parser = ReplyParser(stream, BROWSING)
        replies = []
        for _ in commands:
            replies.append(parser.read())
            if parser.is_exhausted:
                del self._connections[node]  # It still has unread data, so it cannot be used again.
                raise falcon.HTTPConflict(description="the store's reply is too large; use a Redis client instead")
        return replies

    def _connect(self, node: int) -> None:
        """Open a connection to `node` and log in. A node that is unreachable is not tried again in this session."""
        if node in self._failures:
            raise self._failures[node]
        # The local connection starts with all permissions. RESET turns it into that of an ordinary new client.
        setup: list[Command] = []
        if node == LOCAL:
            setup.append(("RESET",))
        if self._login:
            setup.append(("AUTH", self._login.username, self._login.password))
        try:
            connection = self._open_local() if node == LOCAL else self._open_remote(node)
            self._connections[node] = connection, self.enter_context(connection.makefile("rb"))
            for command in setup:
                [reply] = self._exchange(node, [command])
                checked(reply)
            self._databases[node] = 0
        except OSError as error:
            self._connections.pop(node, None)
            advice = "; check data_api.ca_file" if node != LOCAL and self.service.settings.tls else ""
            name = f"node {node}" if node != LOCAL else "this node"
            self._failures[node] = UnreachableError(description=f"cannot connect to {name}: {error}{advice}")
            raise self._failures[node] from None
        except falcon.HTTPError:
            self._connections.pop(node, None)
            raise

    def _open_local(self) -> socket.socket:
        """Connect to this node through a socket pair, which needs neither a listener nor TLS."""
        if self.service.node is None or self.service.draining:
            raise ConnectionRefusedError("it is starting or shutting down")
        connection, server_side = socket.socketpair()
        self.enter_context(connection)
        with server_side:
            self.service.node.add_client(server_side)
        return connection

    def _open_remote(self, node: int) -> socket.socket:
        """Connect to the client port of another member of the cluster, with TLS if this node uses it."""
        members = self.cluster.nodes if self.cluster else []
        address = next((member.clients for member in members if member.id == node), "")
        if not address:
            raise ConnectionRefusedError("it is not a member of the cluster")
        host, port = _split_address(address)
        connection: Any = self.enter_context(socket.create_connection((host, int(port)), CONNECT_SECONDS))
        if self.service.settings.tls:
            connection = self.enter_context(self._tls_context.wrap_socket(connection, server_hostname=host))
        connection.settimeout(None)  # The request as a whole has a deadline.
        opened: socket.socket = connection
        return opened

    @functools.cached_property
    def _tls_context(self) -> ssl.SSLContext:
        """The context for other nodes' client ports. If they require a certificate, this node presents its own."""
        settings = self.service.settings
        own = settings.tls.all_certificates()[0] if settings.tls and settings.tls.ca_file else None
        return in_thread(ClientTls(ca_file=settings.data_api.ca_file, certificate=own).ssl_context)


def _accepts_any_password(service: ServiceState, username: str) -> bool:
    """Return whether the user has the `nopass` flag. Raises LocalCommandError."""
    rules = local_client.execute(service, "ACL", "GETUSER", username)
    return bool(rules) and "nopass" in rules[rules.index("flags") + 1]


def _split_address(address: str) -> tuple[str, str]:
    host, _, port = address.rpartition(":")
    return host.strip("[]"), port
