"""What the drills need of a cluster that speaks Redis Cluster's protocol, so that ours and Valkey's get the same events."""

import abc
import contextlib
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import redis

from tests.kv.support.hosts import PASSWORD, SHIM, Machine, build_shim
from tests.support.ports import free_ports
from tests.support.processes import descendants, kill_tree

PATIENCE_SECONDS = 180
SLOTS = 16384

MakeMachine = Callable[[], Machine | None]
"""Returns the machine for a new node, or None for the loopback interface."""


class Node:
    """A server process, which keeps its address and its data directory across restarts."""

    def __init__(self, directory: Path, machine: Machine | None) -> None:
        self.machine = machine
        self.ip = machine.ip if machine else "127.0.0.1"
        self.password = PASSWORD if machine else None
        """Our nodes require one unless they listen on loopback."""
        self.port, self.peer_port = free_ports(2)
        self.address = f"{self.ip}:{self.port}"
        self.command: Sequence[str] = ()
        self.data = directory / "data" / str(self.port)
        self.log = directory / f"{self.port}.log"
        self._sync_delay = directory / f"{self.port}.delay"
        self._shim = directory / SHIM
        self.data.mkdir(mode=0o700, parents=True)

    def start(self) -> None:
        """Start the process, without waiting until it serves."""
        wrapper = ["ip", "netns", "exec", self.machine.name] if self.machine else []
        environment = {**os.environ, "LD_PRELOAD": str(self._shim), "FASTCORE_FAILING_DISK": str(self._sync_delay)}
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [*wrapper, *self.command], env=environment, stdout=log, stderr=log, start_new_session=True
            )

    def stop(self) -> None:
        self._process.terminate()
        status = self._process.wait(PATIENCE_SECONDS)
        assert status == 0, f"{self.address} has exited with status {status}; see {self.log}"

    def kill(self) -> None:
        if self._process.poll() is None:
            kill_tree(self._process.pid)
        self._process.wait()

    def list_processes(self) -> set[int]:
        return {self._process.pid, *descendants(self._process.pid)}

    def wipe(self) -> None:
        shutil.rmtree(self.data)
        self.data.mkdir(mode=0o700)

    @contextlib.contextmanager
    def killed(self) -> Iterator[None]:
        self.kill()
        try:
            yield
        finally:
            self.start()

    @contextlib.contextmanager
    def delayed_syncs(self, milliseconds: int) -> Iterator[None]:
        self._sync_delay.write_text(str(milliseconds))
        try:
            yield
        finally:
            self._sync_delay.unlink()

    def client(self) -> redis.Redis:
        return redis.Redis(
            self.ip, self.port, password=self.password, protocol=2, socket_timeout=PATIENCE_SECONDS, retry=None
        )


class Move(NamedTuple):
    """The nodes between which keys are being copied."""

    source: Node
    target: Node


class DrillCluster[N: Node](abc.ABC):
    """A cluster with default settings. Each change returns when the cluster is healthy again."""

    name: str

    def __init__(self, directory: Path, make_machine: MakeMachine = lambda: None) -> None:
        self.nodes: list[N] = []
        self._directory = directory
        self._make_machine = make_machine
        build_shim(directory)

    @property
    def addresses(self) -> list[str]:
        return [node.address for node in self.nodes]

    @property
    def client_environment(self) -> dict[str, str]:
        """The variables that give a client program the password, if there is one."""
        password = self.nodes[0].password
        return {"KV_PASSWORD": password} if password else {}

    def close(self) -> None:
        for node in self.nodes:
            node.kill()

    def map_slots(self) -> list[N | None]:
        """Return the node that serves each slot, according to the first node."""
        nodes = {node.port: node for node in self.nodes}
        owners: list[N | None] = [None] * SLOTS
        with self.nodes[0].client() as client:
            for first, last, (_, port, *_), *_ in client.execute_command("CLUSTER", "SLOTS"):
                owners[first : last + 1] = [nodes.get(port)] * (last + 1 - first)
        return owners

    def find_primary(self, key: str) -> N:
        """Return the node that serves `key`."""
        node = self.map_slots()[redis.crc.key_slot(key.encode())]
        assert node, f"no node serves {key}"
        return node

    def add_node(self) -> None:
        with self.adding_node():
            pass

    def remove_node(self, node: N) -> None:
        with self.removing_node(node):
            pass

    @abc.abstractmethod
    def start(self, primaries: int) -> None:
        """Create a cluster in which that many nodes serve keys. Call `close` even if this fails."""

    @abc.abstractmethod
    def list_primaries(self) -> list[N]:
        """Return the nodes that serve keys."""

    @abc.abstractmethod
    def wait_until_healthy(self) -> None:
        """Wait until all nodes are members, all keys have their replicas, and nothing moves."""

    @abc.abstractmethod
    def wait_for_failover(self, dead: N) -> None:
        """Wait until all other nodes report that `dead` is down, and name another primary for each of its slots."""

    @abc.abstractmethod
    def restart_each_node(self) -> None:
        """Restart one node at a time, as the server's documentation says."""

    @abc.abstractmethod
    def adding_node(self) -> contextlib.AbstractContextManager[Move]:
        """Add a primary. Enter the block while keys move to it, and leave it once the primary has its share."""

    @abc.abstractmethod
    def removing_node(self, node: N) -> contextlib.AbstractContextManager[Move]:
        """Drain a primary. Enter the block while its keys move, and leave it once it has been removed and stopped."""

    @abc.abstractmethod
    def replace_node(self, node: N) -> None:
        """Kill a primary for good, and put a new machine in its place."""

    @abc.abstractmethod
    def replace_disk(self, node: N) -> None:
        """Kill a primary, and bring it back with an empty disk."""
