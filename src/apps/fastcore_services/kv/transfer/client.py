"""A blocking RESP client for backups and imports. In a cluster, it routes each command to its slot's leader."""

import contextlib
import itertools
import select
import socket
import ssl
import struct
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

from fastcore.resp import Reader, ReplyError, pack

SLOTS = 16384
TIMEOUT = 30.0
"""Seconds to wait for a reply, or for the cluster to elect a leader."""
PROBE_SECONDS = 5.0
"""Timeout for a node that may be down, when other nodes could be asked instead."""
RETRY_DELAY = 0.05
RETRYABLE_ERRORS = ("MOVED", "TRYAGAIN", "CLUSTERDOWN", "UNKNOWN", "ERR A group has")
"""Error prefixes after which an idempotent command may be retried, possibly on another node. The last one refuses a
command on the whole keyspace after a change of leaders, which `run_on_leaders` then repeats on all of them.
"""

INCOMPLETE = object()
"""What the RESP reader returns in place of a reply that has not arrived completely."""

Address = tuple[str, int]
T = TypeVar("T")


@contextlib.contextmanager
def _as_connection_error() -> Iterator[None]:
    """Convert timeouts and TLS errors too, so that callers can tell a node's failure from that of a local file."""
    try:
        yield
    except ConnectionError:
        raise
    except OSError as error:
        raise ConnectionError(error.strerror or str(error)) from error


class Connection:
    """A blocking connection to one node. Its methods raise ConnectionError if the connection fails."""

    def __init__(
        self,
        address: Address,
        password: str,
        tls: ssl.SSLContext | None,
        timeout: float | None = None,
        username: str = "",
    ):
        with _as_connection_error():
            plain = socket.create_connection(address, timeout or TIMEOUT)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._socket = tls.wrap_socket(plain, server_hostname=address[0]) if tls else plain
        self._reader = Reader(notEnoughData=INCOMPLETE)
        try:
            if password or username:
                credentials = (username, password) if username else (password,)
                self.execute("AUTH", *credentials)
        except BaseException:
            self.close()
            raise

    def execute(self, *command: str | bytes | int) -> Any:
        """Send a command and return its reply. Raises ReplyError for an error reply."""
        self.send(pack(*command))
        return self.read_result()

    def read_info(self, *sections: str) -> dict[str, str]:
        """Return the fields of the reply to INFO. Raises ReplyError for an error reply."""
        lines = self.execute("INFO", *sections).decode(errors="replace").splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def read_result(self) -> Any:
        """Return the next reply. Raises ReplyError for an error reply."""
        reply = self.read_reply()
        if isinstance(reply, ReplyError):
            raise reply
        return reply

    def send(self, requests: bytes) -> None:
        """Write all of `requests` to the socket. Unlike with `sendall`, each partial write restarts the timeout."""
        rest = memoryview(requests)
        with _as_connection_error():
            while rest:
                rest = rest[self._socket.send(rest) :]

    def read_reply(self) -> Any:
        """Return the next reply. An error reply is returned as a ReplyError, not raised."""
        while (reply := self._reader.gets()) is INCOMPLETE:
            self._reader.feed(self.receive(1 << 18))
        # A node that replies LOADING closes the connection right afterwards, so treat that node as unreachable.
        if isinstance(reply, ReplyError) and str(reply).startswith("LOADING"):
            raise ConnectionRefusedError("the node is still loading its data")
        return reply

    def set_timeout(self, seconds: float) -> None:
        self._socket.settimeout(seconds)

    def read_replies(self, count: int) -> list[Any]:
        """Return the next `count` replies, as `read_reply` would, but without running Python code for each."""
        replies: list[Any] = []
        while len(replies) < count:
            replies.append(self.read_reply())
            buffered_replies = iter(self._reader.gets, INCOMPLETE)  # This ends when no whole reply is buffered.
            replies += itertools.islice(buffered_replies, count - len(replies))
        return replies

    def receive(self, size: int) -> bytes:
        """Return between 1 and `size` bytes, without parsing them."""
        with _as_connection_error():
            data = self._socket.recv(size)
        if not data:
            raise ConnectionResetError("the node has closed the connection")
        return data

    def has_input(self, seconds: float) -> bool:
        """Wait until `receive` has something to return, and return False if that takes more than `seconds`."""
        is_decrypted = isinstance(self._socket, ssl.SSLSocket) and self._socket.pending()
        return bool(is_decrypted or select.select([self._socket], [], [], seconds)[0])

    def close(self) -> None:
        self._socket.close()

    def discard_unsent(self) -> None:
        """Make `close` drop the requests that the node has not received, which could otherwise arrive much later."""
        linger_for_no_time = struct.pack("ii", 1, 0)
        with contextlib.suppress(OSError):
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger_for_no_time)


def list_replicated_nodes(connection: Connection) -> list[Address]:
    """Return the announced addresses of all replicas in replicated mode, or nothing if there is only one node."""
    try:
        [master] = map(_decode_fields, connection.execute("SENTINEL", "MASTERS"))
        replicas = connection.execute("SENTINEL", "REPLICAS", master["name"])
    except ReplyError:  # The server is a Redis, or the user may not use SENTINEL.
        return []
    if not replicas:
        return []
    nodes = [master, *map(_decode_fields, replicas)]
    return [(node["ip"], int(node["port"])) for node in nodes if node["port"] != "0"]


def _decode_fields(reply: list[bytes]) -> dict[str, str]:
    words = [word.decode() for word in reply]
    return dict(zip(words[::2], words[1::2], strict=True))


class StoreClient:
    """A client of a standalone node or a cluster, which it discovers through `address` or one of `alternatives`.

    Without shards, every node serves all keys, so the client uses one node or load balancer until that fails.
    """

    def __init__(
        self,
        address: Address,
        password: str = "",
        tls: ssl.SSLContext | None = None,
        alternatives: Sequence[Address] = (),
        username: str = "",
    ):
        self._seed = address
        self._username = username
        self._password = password
        self._tls = tls
        self._known = deque([address, *alternatives])
        self._connections: dict[Address, Connection] = {}
        self._prepare: Callable[[Connection], None] = lambda connection: None
        self.retry_seconds = TIMEOUT
        self.on_retry: Callable[[], object] = lambda: None
        self.is_sharded = False
        self.leaders: list[tuple[int, int, Address]] = []
        """The first slot, the last slot and the leader's address of each slot range."""
        # Give up on a node quickly only if there are others to try.
        self.refresh_leaders(PROBE_SECONDS if alternatives else TIMEOUT)

    def prepare_connections(self, prepare: Callable[[Connection], None]) -> None:
        """Close the cached connections, and call `prepare` on each one that is opened from now on."""
        self.close()
        self._prepare = prepare

    def refresh_leaders(self, timeout: float = PROBE_SECONDS) -> None:
        """Fetch the current leader of each hash slot from the first node that responds, and update `self.leaders`.

        Raises ConnectionError if no node responds, or ReplyError if a node replies with an error.
        """
        for address in list(self._known):
            try:
                connection = self.connection(address, timeout)
                self._discover(address, connection)
            except ConnectionError as error:
                self.disconnect(address)
                last_error = error
            else:
                connection.set_timeout(TIMEOUT)
                self._seed = address
                # Move this node to the front, so that the next call does not wait for the same dead nodes.
                self._known.rotate(-self._known.index(address))
                return
        raise last_error

    def _discover(self, address: Address, connection: Connection) -> None:
        """Learn from the node at `address` which other nodes exist, and which of them leads each range of slots."""
        self.is_sharded = connection.read_info("cluster").get("cluster_enabled") == "1"
        if not self.is_sharded:
            self._known.extend(node for node in list_replicated_nodes(connection) if node not in self._known)
            self.leaders = [(0, SLOTS - 1, address)]
            return
        slots = connection.execute("CLUSTER", "SLOTS")
        node_id = connection.execute("CLUSTER", "MYID")
        leaders = []
        for first, last, *nodes in slots:
            replicas = []
            for host, port, name, *_ in nodes:
                if name == node_id:
                    # Keep the address that we connected to, because the advertised one may be unreachable from here.
                    replicas.append(address)
                else:
                    # An empty host means the same host as the node that was asked.
                    replicas.append((host.decode() if host else address[0], port))
            self._known.extend(replica for replica in dict.fromkeys(replicas) if replica not in self._known)
            leaders.append((first, last, replicas[0]))  # CLUSTER SLOTS lists the leader first.
        self.leaders = leaders or [(0, SLOTS - 1, address)]

    def nodes(self) -> list[Address]:
        """Return the addresses of the nodes that may hold keys of their own, including those that lead no slots."""
        if not self.is_sharded:
            return [self._seed]
        lines = self.execute(0, "CLUSTER", "NODES").decode().splitlines()
        if len(lines) <= 1:  # The only node is the one that is connected, whose address is known to work.
            return [self._seed]
        addresses = []
        for line in lines:  # Each line starts with "ID HOST:PORT@PEER_PORT".
            client_address, _, _ = line.split()[1].partition("@")
            host, _, port = client_address.rpartition(":")
            if host:
                addresses.append((host, int(port)))
        return addresses

    def connect(self, address: Address, timeout: float | None = None) -> Connection:
        """Open a connection that the caller must close. `timeout` is in seconds, and defaults to TIMEOUT."""
        return Connection(address, self._password, self._tls, timeout, self._username)

    def connection(self, address: Address, timeout: float | None = None) -> Connection:
        """Return the cached connection to a node, and open it if necessary. `timeout` replaces its current one."""
        if address not in self._connections:
            self._connections[address] = self.connect(address, timeout)
            self._prepare(self._connections[address])
        elif timeout:
            self._connections[address].set_timeout(timeout)
        return self._connections[address]

    def disconnect(self, address: Address) -> None:
        """Close the cached connection to a node, if there is one."""
        if connection := self._connections.pop(address, None):
            connection.close()

    def leader(self, slot: int) -> Address:
        """Return the address of the hash slot's leader or, if that is unknown, that of the last node that responded."""
        return next((address for first, last, address in self.leaders if first <= slot <= last), self._seed)

    def execute(self, slot: int, *command: str | bytes | int) -> Any:
        """Run an idempotent command on the slot's leader and return the reply. Retries and raises as `run` does."""
        return self.run(slot, lambda connection: connection.execute(*command))

    def run(self, slot: int, action: Callable[[Connection], T]) -> T:
        """Call `action` with a connection to the slot's leader, again after each node failure or leader change.

        Raises:
            TimeoutError: No attempt succeeded within `retry_seconds` of the first failure.
            ReplyError: A command failed with an error that is not retryable.
        """
        for _ in self.retries(f"no leader of slot {slot} responded" if self.is_sharded else "no node responded"):
            address = self.leader(slot)
            with self.attempt(address):
                return action(self.connection(address))
        raise AssertionError  # `retries` ends only by raising.

    def execute_on_leaders(self, *command: str | bytes | int) -> None:
        """Run an idempotent command that applies to all groups that a node leads. Retries and raises as `run` does."""
        self.run_on_leaders(lambda connection: connection.execute(*command))

    def run_on_leaders(self, action: Callable[[Connection], object]) -> None:
        """Call `action` with a connection to each leader, until a round succeeds during which no leader changes."""
        for _ in self.retries("not all leaders responded"):
            leaders = self.leaders
            remaining = {address for _, _, address in leaders}
            for address in list(remaining):
                with self.attempt(address):
                    action(self.connection(address))
                    remaining.remove(address)
            if self.is_sharded:
                with contextlib.suppress(ConnectionError):
                    self.refresh_leaders()
            if not remaining and self.leaders == leaders:
                return

    @contextlib.contextmanager
    def attempt(self, address: Address) -> Iterator[None]:
        """Suppress a retryable error, and close the connection to the node, which may have unread replies."""
        try:
            yield
        except (ConnectionError, ReplyError) as error:
            if connection := self._connections.get(address):
                connection.discard_unsent()
            self.disconnect(address)
            if isinstance(error, ReplyError) and not str(error).startswith(RETRYABLE_ERRORS):
                raise

    def _map_slots(self) -> list[Address]:
        """Return the leader's address for each hash slot, or the seed's if the slot has no known leader."""
        leader_of_slot = [self._seed] * SLOTS
        for first, last, address in self.leaders:
            leader_of_slot[first : last + 1] = [address] * (last + 1 - first)
        return leader_of_slot

    def pipeline(self, requests: Sequence[tuple[int, bytes]]) -> list[Any]:
        """Run encoded requests, each given with its hash slot. Return the replies, including errors.

        If a node fails or stops leading, all requests that were sent to it are sent again, so they must be idempotent.
        Raises TimeoutError if that continues for `retry_seconds`.
        """
        replies: list[Any] = [None] * len(requests)
        pending = list(range(len(requests)))
        for _ in self.retries("the store did not accept a batch of commands"):
            leader_of_slot = self._map_slots()
            batches: dict[Address, list[int]] = {}
            for index in pending:
                slot, _ = requests[index]
                batches.setdefault(leader_of_slot[slot], []).append(index)
            # Send before reading any reply, so that the nodes work in parallel.
            for node, batch in batches.items():
                with self.attempt(node):
                    self.connection(node).send(b"".join(requests[index][1] for index in batch))
            # A node whose send has failed is disconnected. Its batch stays in `batches`, and is sent again.
            for node in batches.keys() & self._connections.keys():
                with self.attempt(node):
                    received = self.connection(node).read_replies(len(batches[node]))
                    for index, reply in zip(batches[node], received, strict=True):
                        if isinstance(reply, ReplyError) and str(reply).startswith(RETRYABLE_ERRORS):
                            raise reply
                        replies[index] = reply
                    del batches[node]
            pending = []
            for batch in batches.values():
                pending += batch
            pending.sort()
            if not pending:
                return replies
        raise AssertionError  # `retries` ends only by raising.

    def check_database(self, db: int) -> None:
        """Raise ReplyError unless the store has the database `db`."""
        self.run(0, lambda connection: (connection.execute("SELECT", db), connection.execute("SELECT", 0)))

    def is_fastcore(self) -> bool:
        """Return whether the server is a fastcore node, and not a Redis."""
        return self.run(0, lambda connection: connection.read_info("server")).get("server_name") == "fastcore"

    def retries(self, message: str) -> Iterator[None]:
        """Drive a retry loop: yield once per attempt, and pause and reload the slot leaders between attempts.

        Raises:
            TimeoutError: `retry_seconds` have passed since the first attempt ended. It gives `message` as the reason.
        """
        yield
        until = time.monotonic() + self.retry_seconds
        while time.monotonic() < until:
            self.on_retry()
            time.sleep(RETRY_DELAY)
            # Ask another node each time, because one that is cut off still responds, but with outdated leaders.
            self._known.rotate(-1)
            with contextlib.suppress(ConnectionError):
                self.refresh_leaders()
            yield
        raise TimeoutError(
            f"timed out after {self.retry_seconds:.0f} s because {message}; check the cluster with `fastcore kv "
            "status`. A new cluster needs `fastcore kv bootstrap` first"
        )

    def close(self) -> None:
        for address in list(self._connections):
            self.disconnect(address)
