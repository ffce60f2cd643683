"""Key-value nodes with one power-cut disk each, and clients that verify every acknowledged write."""

import contextlib
import itertools
import urllib.error
import uuid
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import redis

from fastcore_services.cli.kv.node_directory import bootstrap_nodes
from tests.kv.support.process import KvProcess
from tests.support.ports import free_ports
from tests.support.power import FILE_SYSTEMS, Client, PowerDisk
from tests.support.waiting import eventually

# Small log segments and frequent snapshots, so that cuts interrupt both.
SETTINGS = "limits: {request: 64KB}\nsnapshot: {log_size: 1MB}\n"
CLUSTER_SETTINGS = """\
mode: sharded
leaderless: [{prefix: 'views:', kind: counter}]
peer_secret: a secret of all nodes
timeouts: {stall: 10s}
rules: [{prefix: 'quorum:', write: quorum}]
"""
GROUPS = 4
KEYS_PER_CLIENT = 16
VALUE_REPEATS = 4000  # 36 KB, so that each write spans two log entries.


class PowerNode(KvProcess):
    """A node on its own disk. Every start has a new boot ID, as after a real power cut."""

    def __init__(self, directory: Path, file_system: str, settings: str = ""):
        directory.mkdir()
        self.disk = PowerDisk(directory, file_system)
        super().__init__(directory, SETTINGS + settings, self.disk.path / "var/kv", start=False)

    def command_line(self) -> list[str]:
        boot_id = self.file.with_name("boot_id")
        boot_id.write_text(f"{uuid.uuid4()}\n")
        script = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'
        return ["unshare", "--mount", "sh", "-c", script, str(boot_id), *super().command_line()]

    def close(self) -> None:
        if hasattr(self, "process"):
            self.kill()
        self.file.with_name("output.log").write_text("".join(self.log))
        self.disk.close()


class PowerCluster:
    """Three nodes. `advance` replaces the oldest one step by step, so a fourth node exists most of the time."""

    def __init__(self, directory: Path):
        self._directory = directory
        self._numbers = itertools.count(1)
        self._addresses: dict[PowerNode, str] = {}
        self.nodes: list[PowerNode] = []
        self.replacements = 0

    def bootstrap(self) -> None:
        ports = free_ports(3)
        peers = ", ".join(f"{number}=127.0.0.1:{port}" for number, port in enumerate(ports, 1))
        for number, port in enumerate(ports, 1):
            self._add_node(port, f"node: {number}\npeers: [{peers}]\ngroups: {GROUPS}\n")
        bootstrap_nodes([node.file for node in self.nodes])

    def _add_node(self, port: int, settings: str) -> PowerNode:
        number = next(self._numbers)
        settings += f"peer_listen: 127.0.0.1:{port}\n{CLUSTER_SETTINGS}"
        node = PowerNode(self._directory / f"node-{number}", FILE_SYSTEMS[number % len(FILE_SYSTEMS)], settings)
        self._addresses[node] = f"127.0.0.1:{port}"
        self.nodes.append(node)
        return node

    def launch(self) -> None:
        for node in self.nodes:
            node.launch()

    def wait_until_ready(self) -> None:
        """Wait for every node except one that is being removed, which is no longer ready once that has happened."""
        for node in self.nodes[-3:]:
            eventually(node.ready, f"{node.file.parent.name} to be ready", 60)
        assert self.nodes[0].process.poll() is None

    def advance(self) -> str:
        """Start the next step of the membership change if the previous one has finished, and return the current step."""
        if len(self.nodes) == 3:
            self._add_node(*free_ports(1), f"join: {[self._addresses[node] for node in self.nodes]}\n").launch()
            return "joining"
        oldest, coordinator = self.nodes[:2]
        view = coordinator.get("/cluster")
        member = next((node for node in view["nodes"] if node["address"] == self._addresses[oldest]), None)
        if member is None:
            self.nodes.pop(0).close()
            self.replacements += 1
            return self.advance()
        if view["pending_moves"] or len(view["nodes"]) < 4:
            return "moving replicas"
        step = "remove" if member["state"] == "drained" else "drain"
        try:
            coordinator.post(f"/cluster/nodes/{member['id']}/{step}", {})
        except urllib.error.HTTPError as error:  # The next round tries again.
            with error:
                assert error.code in (404, 409, 503), error.read()
        return step

    def kill(self) -> None:
        for node in self.nodes:
            node.kill()

    def close(self) -> None:
        for node in self.nodes:
            node.close()


class Writer:
    """A client that alone writes its keys, so it knows which values each of them may have.

    Every write also returns the previous value. A lost write is therefore noticed even if its key is overwritten.
    """

    def __init__(self, name: str, nodes: Callable[[], list[PowerNode]], seed: int):
        self._nodes = nodes
        self._random = Random(seed)
        self._versions = itertools.count()
        self._possible: dict[str, set[str | None]] = {f"{name}:{n}": {None} for n in range(KEYS_PER_CLIENT)}
        self._leaders: dict[str, int] = {}
        self._connections: dict[int, redis.Redis] = {}
        self._counter = f"views:{name}"
        self.counts = Counter[str]()

    def write(self) -> Client:
        """Write until the power is cut. This is a client for `power.Load`."""
        with contextlib.closing(self):
            while True:
                key = self._random.choice(list(self._possible))
                value = f"{next(self._versions):08} " * VALUE_REPEATS
                before = set(self._possible[key])
                self._possible[key].add(value)
                reply = self._execute("SET", key, value, "GET")
                if (yield bool(reply)):
                    self._settle(key, reply[0], before)
                    self._possible[key] = {value}
                    self.counts["acknowledged writes"] += 1
                if self._random.random() < 0.1:
                    self.counts["sent increments"] += 1
                    if (yield bool(self._execute("INCR", self._counter))):
                        self.counts["acknowledged increments"] += 1

    def write_unsynced(self) -> Client:
        """Write other keys at the levels that a power cut may lose. This is a client for `power.Load`."""
        with contextlib.closing(self):
            while True:
                self._execute("SET", f"quorum:{self._random.randrange(16)}", "x")
                yield False

    def verify(self) -> None:
        """Check that each key has its last acknowledged value, or a later one whose reply did not arrive."""
        with contextlib.closing(self):
            for key, possible in self._possible.items():
                [value] = eventually(lambda key=key: self._execute("GET", key), f"a reply for {key}", 60)
                self._settle(key, value, possible)
            low = self.counts["acknowledged increments"]
            high = self.counts["sent increments"]
            eventually(lambda: low <= self._read_counter() <= high, f"{self._counter} to be {low} to {high}", 60)

    def _read_counter(self) -> int:
        self._leaders.pop(self._counter, None)  # Any node may be the first to have all increments.
        reply = self._execute("GET", self._counter)
        return int(reply[0] or 0) if reply else -1

    def _settle(self, key: str, value: str | None, possible: set[str | None]) -> None:
        assert value in possible, (
            f"{key} is {value!s:.8}, expected one of {[f'{candidate!s:.8}' for candidate in possible]}"
        )
        self._possible[key] = {value}

    def _execute(self, command: str, key: str, *arguments: str) -> list[Any]:
        """Send a command once. Return its reply in a list, or an empty list if it may not have been executed."""
        port = self._leaders.pop(key, None) or self._random.choice(self._nodes()).port
        if port not in self._connections:
            self._connections[port] = redis.Redis(port=port, decode_responses=True, socket_timeout=20, retry=None)
        try:
            reply = self._connections[port].execute_command(command, key, *arguments, get=True)
        except redis.exceptions.MovedError as moved:
            self._leaders[key] = moved.port
        except redis.RedisError:
            self.counts["errors"] += 1
        else:
            self._leaders[key] = port
            return [reply]
        return []

    def close(self) -> None:
        while self._connections:
            self._connections.popitem()[1].close()
