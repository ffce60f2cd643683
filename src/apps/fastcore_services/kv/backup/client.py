"""A blocking RESP client for backups. In a cluster, it routes each command to the leader of the command's slot."""

import socket
import ssl
import time
from collections.abc import Iterator
from typing import Any

from fastcore.resp import Reader, ReplyError, pack

SLOTS = 16384
TIMEOUT = 30.0
"""Seconds to wait for a reply, or for the cluster to elect a leader."""
RETRY_DELAY = 0.05
RETRYABLE_ERRORS = ("MOVED", "TRYAGAIN", "CLUSTERDOWN")
"""Error prefixes after which a command may be retried, possibly on another node."""

Address = tuple[str, int]


class Connection:
    """A blocking connection to one node. Its methods raise OSError if the connection fails."""

    def __init__(self, address: Address, password: str, tls: ssl.SSLContext | None, timeout: float | None = None):
        plain = socket.create_connection(address, timeout or TIMEOUT)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket = tls.wrap_socket(plain, server_hostname=address[0]) if tls else plain
        self._reader = Reader(notEnoughData=self)
        if password:
            self.execute("AUTH", password)

    def execute(self, *command: str | bytes | int) -> Any:
        """Send a command and return its reply. Raises ReplyError for an error reply."""
        self.send(pack(*command))
        return self.read_result()

    def read_result(self) -> Any:
        """Return the next reply. Raises ReplyError for an error reply."""
        reply = self.read_reply()
        if isinstance(reply, ReplyError):
            raise reply
        return reply

    def send(self, requests: bytes) -> None:
        """Write all of `requests` to the socket. Unlike with `sendall`, each partial write restarts the timeout."""
        rest = memoryview(requests)
        while rest:
            rest = rest[self._socket.send(rest) :]

    def read_reply(self) -> Any:
        """Return the next reply. An error reply is returned as a ReplyError, not raised."""
        while (reply := self._reader.gets()) is self:
            if not (data := self._socket.recv(1 << 18)):
                raise ConnectionResetError("the node has closed the connection")
            self._reader.feed(data)
        # A node that replies LOADING closes the connection right afterwards, so treat that node as unreachable.
        if isinstance(reply, ReplyError) and str(reply).startswith("LOADING"):
            raise ConnectionRefusedError("the node is still loading its data")
        return reply

    def close(self) -> None:
        self._socket.close()


class StoreClient:
    """A client of a standalone node or a cluster. It discovers the cluster through the node at `address`."""

    def __init__(self, address: Address, password: str = "", tls: ssl.SSLContext | None = None):
        self._seed, self._password, self._tls = address, password, tls
        self._connections: dict[Address, Connection] = {}
        self.leaders: list[tuple[int, int, Address]] = []
        """The first slot, the last slot and the leader's address of each slot range."""
        self.refresh_leaders()

    def refresh_leaders(self) -> None:
        """Fetch the current leader of each hash slot from the first node that responds, and update `self.leaders`.

        Raises OSError if no node responds, or ReplyError if a node replies with an error.
        """
        for address in dict.fromkeys((self._seed, *self._connections)):
            try:
                self.leaders = self._fetch_leaders(address)
                return
            except OSError as error:
                self.disconnect(address)
                last_error = error
        raise last_error

    def _fetch_leaders(self, address: Address) -> list[tuple[int, int, Address]]:
        try:
            slots = self.connection(address).execute("CLUSTER", "SLOTS")
            # Fetch the node's ID to find its own entries in the CLUSTER SLOTS reply. For those, keep the address that
            # we connected to, because the advertised address may be unreachable from here.
            node_id = self.connection(address).execute("CLUSTER", "MYID")
        except ReplyError:  # The server is a Redis with cluster mode disabled.
            slots = []
        return [
            (first, last, address if name == node_id else ((host or b"").decode() or address[0], port))
            for first, last, (host, port, name, *_), *_ in slots
        ] or [(0, SLOTS - 1, address)]

    def nodes(self) -> list[Address]:
        """Return the addresses of all nodes, including those that lead no slots."""
        lines = self.execute(0, "CLUSTER", "NODES").decode().splitlines()
        addresses = [line.split()[1].partition("@")[0].rpartition(":") for line in lines]
        return [(host, int(port)) for host, _, port in addresses if host] if len(addresses) > 1 else [self._seed]

    def connect(self, address: Address, timeout: float | None = None) -> Connection:
        """Open a connection that the caller must close. `timeout` is in seconds, and defaults to TIMEOUT."""
        return Connection(address, self._password, self._tls, timeout)

    def connection(self, address: Address) -> Connection:
        """Return the cached connection to a node, and open it if necessary."""
        if address not in self._connections:
            self._connections[address] = self.connect(address)
        return self._connections[address]

    def disconnect(self, address: Address) -> None:
        """Close the cached connection to a node, if there is one."""
        if connection := self._connections.pop(address, None):
            connection.close()

    def leader(self, slot: int) -> Address:
        """Return the address of the hash slot's leader or, if that is unknown, the address given to the constructor."""
        return next((address for first, last, address in self.leaders if first <= slot <= last), self._seed)

    def execute(self, slot: int, *command: str | bytes | int) -> Any:
        """Run a command on the slot's leader and return the reply, retrying across leader changes.

        Raises:
            OSError: No leader responded within TIMEOUT.
            ReplyError: The command failed with an error that is not retryable.
        """
        for address in self.attempts(slot):
            try:
                return self.connection(address).execute(*command)
            except ReplyError as error:
                if not str(error).startswith(RETRYABLE_ERRORS):
                    raise
            except OSError:
                self.disconnect(address)
        raise AssertionError

    def attempts(self, slot: int) -> Iterator[Address]:
        """Yield the address of the current leader of hash slot `slot` for each iteration of the caller's retry loop.

        Raises TimeoutError if the caller is still retrying after TIMEOUT seconds.
        """
        return (self.leader(slot) for _ in self.retries(f"no leader of slot {slot} responded"))

    def retries(self, message: str) -> Iterator[None]:
        """Drive a retry loop: yield once per attempt, and pause and reload the slot leaders between attempts.

        Raises:
            TimeoutError: TIMEOUT has passed. The error gives `message` as the reason.
        """
        until = time.monotonic() + TIMEOUT
        while time.monotonic() < until:
            yield
            time.sleep(RETRY_DELAY)
            self.refresh_leaders()
        raise TimeoutError(
            f"timed out after {TIMEOUT:.0f} s because {message}; check the cluster with `fastcore kv status`"
        )

    def close(self) -> None:
        for address in list(self._connections):
            self.disconnect(address)
