"""The deployments that job_failover.py compares. Each has three machines, simulated by network namespaces, and haproxy.

The calling process must have network and mount namespaces of its own.
"""

import contextlib
import os
import re
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import redis

from fastcore_services.cli.kv.node_directory import bootstrap_nodes
from perf.support.loadlib import ROOT
from tests.kv.support.hosts import PEER_PORT, PORT, UNUSED_MAC
from tests.support.logged_process import LoggedProcess
from tests.support.postgres_server import binary

PASSWORD = "client-password"  # noqa: S105
URL = f"redis://:{PASSWORD}@127.0.0.1:6379"
MACHINES = (1, 2, 3)
SENTINEL_PORT = 26379

REDIS_SETTINGS = """\
appendonly yes
appendfsync always
min-replicas-to-write 1
min-replicas-max-lag 1
repl-diskless-sync-delay 0
"""
SENTINEL_SETTINGS = """\
sentinel monitor mymaster 10.0.0.1 6380 2
sentinel down-after-milliseconds mymaster 1000
sentinel failover-timeout mymaster 3000
"""
REDIS_CHECK = r"""    tcp-check send "INFO replication\r\n"
    tcp-check expect rstring min_slaves_good_slaves:[1-9]
    default-server check inter 200ms fall 2 rise 1 on-marked-down shutdown-sessions
"""
"""haproxy uses only a master that has a current replica, and so avoids one that is isolated or has just restarted."""


def _ip(*words: object) -> None:
    subprocess.run(["ip", *map(str, words)], check=True)


def _address(machine: int) -> str:
    return f"10.0.0.{machine}"


def _create_network() -> None:
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/run"], check=True)  # `ip netns` stores its namespaces there.
    _ip("link", "set", "lo", "up")
    _ip("link", "add", "switch", "up", "type", "bridge")
    _ip("address", "add", "10.0.0.100/24", "dev", "switch")
    for machine in MACHINES:
        name = f"n{machine}"
        _ip("netns", "add", name)
        _ip("link", "add", name, "up", "master", "switch", "type", "veth", "peer", "name", "eth0", "netns", name)
        _ip("-n", name, "address", "add", f"{_address(machine)}/24", "dev", "eth0")
        for device in "lo", "eth0":
            _ip("-n", name, "link", "set", device, "up")


def documented_haproxy_config() -> str:
    """Return the haproxy configuration of the guide to replicated mode."""
    guide = (ROOT / "docs/kv/replicated.md").read_text()
    [config] = re.findall(r"In `haproxy.cfg`:\n\n```text\n(.*?)```", guide, re.DOTALL)
    return config


class Servers(ABC):
    """Starts the machines and haproxy. `processes` holds each machine's processes."""

    sentinel_port = PORT

    def __init__(self, directory: Path):
        _create_network()
        self.directory = directory
        self._commands = self.configure()
        self.processes = {machine: [LoggedProcess() for _ in self._commands[machine]] for machine in MACHINES}
        for machine in MACHINES:
            self._start(machine)
        (directory / "haproxy.cfg").write_text(self.haproxy_config())
        self.haproxy = LoggedProcess()
        command = [str(binary("haproxy")), "-db", "-f", str(directory / "haproxy.cfg")]
        self.haproxy.spawn(command, env={**os.environ, "KV_PASSWORD": PASSWORD})

    @abstractmethod
    def configure(self) -> dict[int, Sequence[Sequence[str]]]:
        """Write the config files, and return the command lines of each machine's processes."""

    def haproxy_config(self) -> str:
        return documented_haproxy_config()

    def _start(self, machine: int) -> None:
        for process, command in zip(self.processes[machine], self._commands[machine], strict=True):
            process.spawn(["ip", "netns", "exec", f"n{machine}", *command])

    def find_leader(self) -> int | None:
        """Return the leader's machine, provided that it has two replicas and all Sentinels agree."""
        with contextlib.suppress(redis.RedisError):
            for machine in MACHINES:
                info = self.execute(machine, PORT, "INFO")
                replicas = [info.get(f"slave{number}", {}).get("state") for number in range(2)]
                is_master = info["role"] == "master" and replicas == ["online"] * 2
                if is_master and all(self._knows_leader(other, machine) for other in MACHINES):
                    return machine
        return None

    def _knows_leader(self, machine: int, leader: int) -> bool:
        master = self.execute(machine, self.sentinel_port, "SENTINEL MASTER", "mymaster")
        # A Sentinel learns of replicas every ten seconds. A failover before then would leave one behind for good.
        knows_all = master["num-other-sentinels"] == master["num-slaves"] == 2
        return master["ip"] == _address(leader) and not master["is_sdown"] and knows_all

    @staticmethod
    def execute(machine: int, port: int, *command: str) -> Any:
        with redis.Redis(_address(machine), port, password=PASSWORD, socket_timeout=5, retry=None) as client:
            return client.execute_command(*command)

    @contextlib.contextmanager
    def kill(self, machine: int) -> Iterator[None]:
        """Kill all processes of a machine, and start them again after the block."""
        for process in self.processes[machine]:
            process.kill()
        yield
        self._start(machine)

    @contextlib.contextmanager
    def partition(self, machine: int) -> Iterator[None]:
        """Drop all packets between a machine and the other two during the block. haproxy still reaches all three."""
        links = [link for other in MACHINES if other != machine for link in ((machine, other), (other, machine))]
        for source, target in links:
            entry = [_address(target), "lladdr", UNUSED_MAC, "nud", "permanent", "dev", "eth0"]
            _ip("-n", f"n{source}", "neighbour", "replace", *entry)
        yield
        for source, target in links:
            _ip("-n", f"n{source}", "neighbour", "delete", _address(target), "dev", "eth0")


class Fastcore(Servers):
    """Replicated mode with default settings."""

    def configure(self) -> dict[int, Sequence[Sequence[str]]]:
        peers = ", ".join(f"{machine}={_address(machine)}:{PEER_PORT}" for machine in MACHINES)
        files = {machine: self.directory / f"n{machine}.yaml" for machine in MACHINES}
        for machine, file in files.items():
            file.write_text(
                f"mode: replicated\nnode: {machine}\npeers: [{peers}]\npeer_listen: ':{PEER_PORT}'\n"
                f"peer_secret: the secret of all nodes\nlisten: [':{PORT}']\npassword: {PASSWORD}\n"
                f"data: {file.with_suffix('')}\n"
            )
        bootstrap_nodes(list(files.values()))
        command = [sys.executable, "-m", "fastcore_services.cli.main", "kv", "-c"]
        return {machine: [[*command, str(file)]] for machine, file in files.items()}


class RedisWithSentinel(Servers):
    """A Redis server and a Sentinel on each machine, with the settings that lose the fewest writes."""

    sentinel_port = SENTINEL_PORT

    def configure(self) -> dict[int, Sequence[Sequence[str]]]:
        commands: dict[int, Sequence[Sequence[str]]] = {}
        for machine in MACHINES:
            directory = self.directory / f"n{machine}"
            directory.mkdir()
            server = directory / "redis.conf"
            sentinel = directory / "sentinel.conf"
            common = f"dir {directory}\nrequirepass {PASSWORD}\n"
            replica = f"replicaof {_address(1)} {PORT}\n" if machine != 1 else ""
            server.write_text(f"{common}port {PORT}\nmasterauth {PASSWORD}\n{replica}{REDIS_SETTINGS}")
            login = f"sentinel auth-pass mymaster {PASSWORD}\n"
            sentinel.write_text(f"{common}port {SENTINEL_PORT}\n{SENTINEL_SETTINGS}{login}")
            commands[machine] = [["redis-server", str(server)], ["redis-server", str(sentinel), "--sentinel"]]
        return commands

    def haproxy_config(self) -> str:
        check = re.compile(r' *tcp-check send "EXISTS.*?default-server.*?\n', re.DOTALL)
        return check.sub(lambda _: REDIS_CHECK, documented_haproxy_config())


SERVERS = {"fastcore": Fastcore, "redis": RedisWithSentinel}
