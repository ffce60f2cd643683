"""Valkey Cluster, the control of the sharded drills.

Each primary has one replica, and every write is synced before its reply. All other settings are the defaults.
"""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import redis

from perf.support import programs
from tests.kv.support.drill_cluster import PATIENCE_SECONDS, SLOTS, DrillCluster, Move, Node
from tests.kv.support.hosts import Machine
from tests.support import conda
from tests.support.waiting import eventually

VERSION = "9.1"
FINISHED_MIGRATIONS = (b"success", b"failed", b"cancelled")


def find_valkey() -> str:
    """Return the path of the server. Unless tools/benchmark-peers has installed it, the first call needs the network."""
    installed = programs.PEERS / "valkey-server"
    return str(installed) if installed.exists() else conda.install("valkey-server", VERSION)


def wait_until(check: Callable[[], Any], what: str) -> None:
    """Poll `check`, and take an error reply or a closed connection for "not yet"."""

    def attempt() -> Any:
        with contextlib.suppress(redis.RedisError):
            return check()

    eventually(attempt, what, PATIENCE_SECONDS)


class ValkeyNode(Node):
    def __init__(self, directory: Path, machine: Machine | None) -> None:
        super().__init__(directory, machine)
        settings = {
            "bind": self.ip,
            "port": self.port,
            "dir": self.data,
            "cluster-enabled": "yes",
            "cluster-port": self.peer_port,
            "appendonly": "yes",
            "appendfsync": "always",
        }
        if self.password:
            settings |= {"requirepass": self.password, "primaryauth": self.password}
        self.command = [find_valkey()]
        for name, value in settings.items():
            self.command += [f"--{name}", str(value)]

    def call(self, *command: object) -> Any:
        with self.client() as client:
            return client.execute_command(*command)

    def fetch_id(self) -> bytes:
        return self.call("CLUSTER", "MYID")

    def find_primary_port(self) -> int | None:
        """Return the port of the node that this one replicates, or None if it is a primary."""
        return self.call("INFO", "replication").get("master_port")

    def is_healthy(self, members: int) -> bool:
        lines = self.call("CLUSTER", "NODES").splitlines()
        if len(lines) != members or any(b"fail" in line or b"handshake" in line for line in lines):
            return False
        if b"cluster_state:ok" not in self.call("CLUSTER", "INFO"):
            return False
        replication = self.call("INFO", "replication")
        return replication["role"] == "master" or replication["master_link_status"] == "up"


class ValkeyCluster(DrillCluster[ValkeyNode]):
    name = "Valkey"

    def start(self, primaries: int) -> None:
        for number in range(primaries):
            first = number * SLOTS // primaries
            last = (number + 1) * SLOTS // primaries - 1
            self._start_node().call("CLUSTER", "ADDSLOTSRANGE", first, last)
        for primary in list(self.nodes):
            self._replicate(self._start_node(), primary)
        self.wait_until_healthy()

    def _start_node(self) -> ValkeyNode:
        node = ValkeyNode(self._directory, self._make_machine())
        self._introduce(node)
        return node

    def _introduce(self, node: ValkeyNode) -> None:
        """Start an empty node, and make it a member."""
        others = list(self.nodes)
        node.start()
        self.nodes.append(node)
        wait_until(node.fetch_id, "the new node")
        for other in others:
            node.call("CLUSTER", "MEET", other.ip, other.port, other.peer_port)

    def _replicate(self, replica: ValkeyNode, primary: ValkeyNode) -> None:
        wait_until(lambda: replica.call("CLUSTER", "REPLICATE", primary.fetch_id()), "the replica to know its primary")

    def _find_replica(self, primary: ValkeyNode) -> ValkeyNode:
        return next(node for node in self.nodes if node.find_primary_port() == primary.port)

    def list_primaries(self) -> list[ValkeyNode]:
        return [node for node in self.nodes if node.find_primary_port() is None]

    def wait_until_healthy(self) -> None:
        def is_healthy() -> bool:
            if not all(node.is_healthy(len(self.nodes)) for node in self.nodes):
                return False
            maps = [[entry[:3] for entry in node.call("CLUSTER", "SLOTS")] for node in self.nodes]
            return all(other == maps[0] for other in maps)

        wait_until(is_healthy, "a healthy Valkey Cluster")

    def wait_for_failover(self, dead: ValkeyNode) -> None:
        def has_failed_over(node: ValkeyNode) -> bool:
            if b"cluster_state:ok" not in node.call("CLUSTER", "INFO"):
                return False
            return all(port != dead.port for _, _, (_, port, *_), *_ in node.call("CLUSTER", "SLOTS"))

        wait_until(lambda: all(has_failed_over(node) for node in self.nodes if node is not dead), "the failover")

    def restart_each_node(self) -> None:
        for primary in self.list_primaries():
            replica = self._find_replica(primary)
            self._restart(replica)
            replica.call("CLUSTER", "FAILOVER")
            wait_until(primary.find_primary_port, "the failover")
            self.wait_until_healthy()
            self._restart(primary)

    def _restart(self, node: ValkeyNode) -> None:
        node.stop()
        node.start()
        self.wait_until_healthy()

    @contextlib.contextmanager
    def adding_node(self) -> Iterator[Move]:
        primary = self._start_node()
        self._replicate(self._start_node(), primary)
        self.wait_until_healthy()
        move = self._begin_move()
        assert move
        yield move
        self._wait_for_moves()
        while self._begin_move():  # This also repeats a migration that a fault has cancelled.
            self._wait_for_moves()

    @contextlib.contextmanager
    def removing_node(self, node: ValkeyNode) -> Iterator[Move]:
        replica = self._find_replica(node)
        move = self._begin_move(leaving=node)
        assert move
        yield move
        self._wait_for_moves()
        while self._begin_move(leaving=node):
            self._wait_for_moves()
        for leaving in (replica, node):
            name = leaving.fetch_id()
            leaving.stop()
            self.nodes.remove(leaving)
            leaving.wipe()
            self._forget(name)
        self.wait_until_healthy()

    def _begin_move(self, leaving: ValkeyNode | None = None) -> Move | None:
        """Begin an atomic slot migration to the primary with the fewest slots. Return None if none is needed."""
        slots: dict[Any, list[int]] = {node: [] for node in self.list_primaries()}
        for slot, owner in enumerate(self.map_slots()):
            slots[owner].append(slot)
        staying = sorted((node for node in slots if node is not leaving), key=lambda node: len(slots[node]))
        share = SLOTS // len(staying)
        target = staying[0]
        source = leaving or staying[-1]
        if leaving:
            count = min(len(slots.get(source, ())), share + 1 - len(slots[target]))
        else:
            count = min(len(slots[source]) - share, share - len(slots[target]))
        if count <= 0:
            return None
        ranges = [bound for slot in slots[source][:count] for bound in (slot, slot)]
        source.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *ranges, "NODE", target.fetch_id())
        return Move(source, target)

    def _wait_for_moves(self) -> None:
        def is_idle(node: ValkeyNode) -> bool:
            migrations = node.call("CLUSTER", "GETSLOTMIGRATIONS")
            return all(fields[fields.index(b"state") + 1] in FINISHED_MIGRATIONS for fields in migrations)

        wait_until(lambda: all(map(is_idle, self.nodes)), "the migrations to end")
        self.wait_until_healthy()

    def _forget(self, name: bytes) -> None:
        for node in self.nodes:
            with contextlib.suppress(redis.ResponseError):  # The gossip has told it already.
                node.call("CLUSTER", "FORGET", name)

    def replace_node(self, node: ValkeyNode) -> None:
        successor = self._lose(node)
        self._replicate(self._start_node(), successor)
        self.wait_until_healthy()

    def replace_disk(self, node: ValkeyNode) -> None:
        successor = self._lose(node)
        self._introduce(node)
        self._replicate(node, successor)
        self.wait_until_healthy()

    def _lose(self, primary: ValkeyNode) -> ValkeyNode:
        """Kill, wipe and forget a primary. Return its replica, once that has taken over."""
        replica = self._find_replica(primary)
        name = primary.fetch_id()
        primary.kill()
        primary.wipe()
        self.nodes.remove(primary)
        wait_until(lambda: replica.find_primary_port() is None, "the failover")
        self._forget(name)
        return replica
