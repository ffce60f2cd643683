"""Steady traffic from unmodified Redis Cluster clients, each in a process of its own.

A client program takes the library's name and the `HOST:PORT` of each initial node. It increments the keys `NAME:0` to
`NAME:999` in turn, with a pause of 10 ms, until its standard input closes. For each command it prints a line of JSON with
`key`, `seconds`, and either the counter's new `value` or an `error`. If the cluster has a password, it is in the
environment variable `KV_PASSWORD`.
"""

import contextlib
import json
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from tests.support import node
from tests.support.chaos_report import FaultCounts
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS, eventually

PATIENCE_SECONDS = 90


class Program(NamedTuple):
    """The command line of a client program, without its arguments, and its environment."""

    command: Sequence[str]
    environment: Mapping[str, str] | None = None


def list_python_and_node_programs(variables: Mapping[str, str] | None = None) -> dict[str, Program]:
    """Return the programs that need neither Go nor Java, by the name of their library. `variables` extend their environment."""
    environment = {**node.environment(), **(variables or {})}
    python = Program([sys.executable, "-m", "tests.kv.support.python_cluster_traffic"], environment)
    javascript = Program(node.command("cluster_traffic.js"), environment)
    return {"redis-py": python, "valkey-glide": python, "ioredis": javascript, "node-redis": javascript}


class Client:
    """Runs a client program, and checks each value that it reports against the earlier ones."""

    def __init__(self, name: str, program: Program, addresses: Sequence[str]) -> None:
        self.name = name
        self.acknowledged = 0
        self.lost = 0
        self.duplicated = 0
        self.errors = Counter[str]()
        self.longest_seconds = 0.0
        self._values = Counter[str]()
        self._in_doubt = Counter[str]()
        """The number of failed increments of each key since its last acknowledged one."""
        self._process = subprocess.Popen(
            [*program.command, name, *addresses],
            env=program.environment,
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout
        with self._process.stdout as lines:
            for line in lines:
                self._record(**json.loads(line))

    def _record(self, key: str, seconds: float, value: int = 0, error: str = "") -> None:
        if self.acknowledged:  # The first command also waits for the connections.
            self.longest_seconds = max(self.longest_seconds, seconds)
        if error:
            self.errors[error] += 1
            self._in_doubt[key] += 1
            return
        self._compare(key, value, lowest=self._values[key] + 1)
        self.acknowledged += 1

    def _compare(self, key: str, value: int, lowest: int) -> None:
        highest = lowest + self._in_doubt.pop(key, 0)
        self.lost += max(lowest - value, 0)
        self.duplicated += max(value - highest, 0)
        self._values[key] = value

    def check_counters(self, read: Callable[[list[str]], Sequence[bytes | None]]) -> None:
        """Count the losses that no later increment has revealed. Call this after `stop`, with an MGET of any keys."""
        keys = list(self._values)
        for key, value in zip(keys, read(keys), strict=True):
            self._compare(key, int(value or 0), lowest=self._values[key])

    def has_reached(self, acknowledged: int) -> bool:
        assert self._process.poll() is None, f"{self.name} has exited with status {self._process.returncode}"
        return self.acknowledged >= acknowledged

    def stop(self) -> None:
        assert self._process.stdin
        self._process.stdin.close()
        try:
            self._process.wait(SECONDS)
        finally:
            self._process.kill()
        self._reader.join(SECONDS)

    def summarize(self, event: str, faults: int) -> FaultCounts:
        """Return a row for the table of `make chaos`."""
        scenario = f"{event}, {self.name}: {self.errors.total()} failed, longest {self.longest_seconds:.2f} s"
        return FaultCounts("kv", scenario, faults, self.acknowledged, self.lost, self.duplicated)


def wait_for_traffic(clients: Sequence[Client], commands: int = 100) -> None:
    """Wait until each client has had that many more commands acknowledged."""
    goals = {client: client.acknowledged + commands for client in clients}
    eventually(lambda: all(client.has_reached(goal) for client, goal in goals.items()), "traffic", PATIENCE_SECONDS)


@contextlib.contextmanager
def steady_cluster_traffic(programs: Mapping[str, Program], addresses: Sequence[str]) -> Iterator[list[Client]]:
    """Run the programs before, during and after the block. The cluster must not have their keys yet."""
    with contextlib.ExitStack() as stack:
        clients = []
        for name, program in programs.items():
            client = Client(name, program, addresses)
            stack.callback(client.stop)
            clients.append(client)
        wait_for_traffic(clients)
        yield clients
        wait_for_traffic(clients)
