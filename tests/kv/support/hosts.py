"""Simulated hosts for KV nodes. Each has its own network namespace and disk, into which tests can inject faults.

The calling process must run under `unshare --net --mount`, so that everything is removed when it exits.
"""

import argparse
import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path

import redis

from fastcore_client._shared.exits import CommandError
from fastcore_services.cli.kv.control_client import ControlClient
from fastcore_services.cli.kv.node_directory import bootstrap_nodes
from tests.support.fake_clock import FakeClock
from tests.support.waiting import SECONDS

PORT = 6380
PEER_PORT = 6382
CONTROL_PORT = 6381
PASSWORD = "client password"
PEER_SECRET = "shared peer secret"
CONTROL_TOKEN = "token-of-the-control-plane"
DISK_BYTES = 380 << 20
"""Fits the preallocated segments: three of 81 MB for the Raft log, and three of 16 MB for the leaderless store."""
TIMEOUTS = [("400ms", "150ms"), ("1500ms", "400ms"), ("600ms", "250ms")]
"""Values of `timeouts.election` and `timeouts.stall`. Neighbours differ, and each restart takes the next pair."""
STOPPED_WITHIN = 60.0
"""Seconds allowed for a shutdown. A node that is cut off waits in vain for a successor."""
SHIM = "failing_disk.so"
UNUSED_MAC = "02:00:00:00:00:00"


def _run(*command: object, stdin: str | None = None) -> None:
    subprocess.run([str(word) for word in command], input=stdin, text=True, check=True)


def build_shim(directory: Path) -> None:
    """Compile failing_disk.c to the file `SHIM` in `directory`."""
    _run("gcc", "-shared", "-fPIC", "-O1", "-o", directory / SHIM, Path(__file__).parent / "failing_disk.c")


def make_switch() -> None:
    """Create the network bridge that connects this process and the machines."""
    _run("mount", "-t", "tmpfs", "tmpfs", "/run")  # `ip netns` stores its namespaces in /run.
    _run("ip", "link", "set", "lo", "up")
    _run("ip", "link", "add", "switch", "type", "bridge")
    _run("ip", "address", "add", "10.0.0.100/24", "dev", "switch")
    _run("ip", "link", "set", "switch", "up")


class Machine:
    """A network namespace with one address on the switch."""

    def __init__(self, number: int):
        self.number = number
        self.ip = f"10.0.0.{number}"
        self.name = f"n{number}"
        self._blocked_ips = Counter[str]()
        _run("ip", "netns", "add", self.name)
        _run("ip", "link", "add", self.name, "type", "veth", "peer", "name", "eth0", "netns", self.name)
        _run("ip", "link", "set", self.name, "master", "switch", "up")
        _run("ip", "-n", self.name, "address", "add", f"{self.ip}/24", "dev", "eth0")
        for device in "lo", "eth0":
            _run("ip", "-n", self.name, "link", "set", device, "up")

    @contextlib.contextmanager
    def drop_packets_to(self, others: Iterable[Machine]) -> Iterator[None]:
        """Drop all packets from this machine to `others`, by mapping their addresses to an unused MAC address."""
        ips = [other.ip for other in others if other is not self]
        self._neighbours(f"replace {ip} lladdr {UNUSED_MAC} nud permanent dev eth0" for ip in ips)
        self._blocked_ips.update(ips)
        yield
        self._blocked_ips.subtract(ips)
        # Keep the entries that an overlapping fault still needs.
        self._neighbours(f"delete {ip} dev eth0" for ip in ips if not self._blocked_ips[ip])

    @contextlib.contextmanager
    def unplugged(self) -> Iterator[None]:
        """Drop all packets to and from this machine, including those of clients."""
        _run("ip", "link", "set", self.name, "nomaster")
        yield
        _run("ip", "link", "set", self.name, "master", "switch")

    def _neighbours(self, changes: Iterable[str]) -> None:
        _run("ip", "-n", self.name, "-batch", "-", stdin="".join(f"neighbour {change}\n" for change in changes))

    @contextlib.contextmanager
    def slow(self, kbit: int) -> Iterator[None]:
        """Limit outgoing traffic to `kbit` kbit/s. Packets that would be queued for more than 500 ms are dropped."""
        device = ["tc", "-n", self.name, "qdisc"]
        _run(*device, "add", "dev", "eth0", "root", "tbf", "rate", f"{kbit}kbit", "burst", "16kb", "latency", "500ms")
        yield
        _run(*device, "delete", "dev", "eth0", "root")


class Host(Machine):
    """One node with its own tmpfs and network namespace.

    Args:
        settings: Additional YAML for the node.
        fake_clock: Whether `clock_jumped` must work. It slows every clock call down.
    """

    def __init__(self, number: int, directory: Path, settings: str, fake_clock: bool = False):
        super().__init__(number)
        self._clock = FakeClock(directory / f"n{number}.clock") if fake_clock else None
        self._process: subprocess.Popen[bytes] | None = None
        self._timeouts = itertools.islice(itertools.cycle(TIMEOUTS), number, None)
        self._disk = directory / self.name
        self.file = directory / f"{self.name}.yaml"
        self.log = directory / f"{self.name}.log"
        self._broken = directory / f"{self.name}.broken"
        self._shim = directory / SHIM
        self._filler = self._disk / "filler"
        self.is_down = False
        """True while a fault keeps the node stopped. Otherwise `supervise` restarts it."""
        self._disk.mkdir()
        _run("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", self._disk)
        self.file.write_text(
            f"peer_listen: '{self.ip}:{PEER_PORT}'\npeer_secret: {PEER_SECRET}\n"
            f"listen: ['{self.ip}:{PORT}']\npassword: {PASSWORD}\ncontrol: '{self.ip}:{CONTROL_PORT}'\n"
            f"control_token: {CONTROL_TOKEN}\n"
            f"data: {self._disk / 'kv'}\n{settings}"
        )

    # --- process faults ---

    def start(self) -> None:
        self.is_down = False
        if self._process is not None and self._process.poll() is None:  # Another fault has started it.
            return
        clock = self._clock.environment if self._clock else {}
        election, stall = next(self._timeouts)
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [
                    "ip",
                    "netns",
                    "exec",
                    self.name,
                    sys.executable,
                    "-m",
                    "fastcore_services.cli.main",
                    "kv",
                    "-c",
                    str(self.file),
                ],
                env={
                    **os.environ,
                    **clock,
                    "LD_PRELOAD": f"{self._shim} {clock.get('LD_PRELOAD', '')}",
                    "FASTCORE_FAILING_DISK": str(self._broken),
                    "FASTCORE_KV_TIMEOUTS_ELECTION": election,
                    "FASTCORE_KV_TIMEOUTS_STALL": stall,
                },
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def supervise(self) -> None:
        """Restart the node if it has exited, and keep a full disk full. Call this periodically."""
        if not self.is_down:
            self.start()
        if self._filler.exists():
            self._fill()

    def kill(self) -> None:
        self.is_down = True
        self._signal(signal.SIGKILL)
        assert self._process is not None
        self._process.wait(SECONDS)

    def stop(self) -> None:
        """Shut the node down as an operator would, so that it hands over its groups first."""
        self.is_down = True
        assert self._process is not None
        self._process.terminate()
        self._process.wait(STOPPED_WITHIN)

    def _signal(self, number: int) -> None:
        assert self._process is not None
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, number)

    @contextlib.contextmanager
    def killed(self) -> Iterator[None]:
        self.kill()
        yield
        self.start()

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        self._signal(signal.SIGSTOP)
        yield
        self._signal(signal.SIGCONT)

    @contextlib.contextmanager
    def clock_jumped(self, seconds: int) -> Iterator[None]:
        if self._clock:  # A node that has joined later keeps the real time.
            self._clock.set(seconds)
        yield
        if self._clock:
            self._clock.set(0)

    def control(self) -> ControlClient:
        return ControlClient(argparse.Namespace(config=str(self.file), tls=False, ca=None, cert=None))

    def client(self, seconds: float) -> redis.Redis:
        return redis.Redis(self.ip, PORT, password=PASSWORD, decode_responses=True, socket_timeout=seconds, retry=None)

    def leads(self, key: str) -> bool:
        with self.client(0.3) as client, contextlib.suppress(redis.RedisError):
            client.exists(key)
            return True
        return False

    def is_ready(self) -> bool:
        with contextlib.suppress(CommandError), self.control().open("GET", "/readyz"):
            return True
        return False

    def is_master(self) -> bool:
        """Return whether the node is the leader, in replicated mode."""
        with self.client(0.3) as client, contextlib.suppress(redis.RedisError):
            return client.info("replication")["role"] == "master"
        return False

    # --- disk faults ---

    def wipe(self) -> None:
        """Restart the node with an empty disk and unchanged settings."""
        self.kill()
        shutil.rmtree(self._disk / "kv")
        self.start()

    @contextlib.contextmanager
    def full(self) -> Iterator[None]:
        self._fill()
        yield
        self._filler.unlink(missing_ok=True)  # An overlapping fault may have removed it already.

    def _fill(self) -> None:
        """Use up all free space, including any that the node has freed since the last call."""
        with self._filler.open("ab", buffering=0) as file, contextlib.suppress(OSError):
            while file.write(bytes(1 << 20)):
                pass

    @contextlib.contextmanager
    def stalling(self) -> Iterator[None]:
        self._broken.write_text("stalls")
        yield
        self._broken.unlink(missing_ok=True)

    @contextlib.contextmanager
    def failing(self) -> Iterator[None]:
        """Make disk writes fail. The node is restarted afterwards, because it never retries after an I/O error."""
        self._broken.write_text("fails")
        yield
        self._broken.unlink(missing_ok=True)
        self.kill()
        self.start()


def make_hosts(directory: Path, count: int, settings: str, fake_clocks: bool = False) -> list[Host]:
    """Bootstrap and start a cluster of `count` hosts, which a network bridge connects to this process."""
    build_shim(directory)
    make_switch()
    numbers = range(1, count + 1)
    peers = ", ".join(f"{number}=10.0.0.{number}:{PEER_PORT}" for number in numbers)
    hosts = [
        Host(number, directory, f"node: {number}\npeers: [{peers}]\n{settings}", fake_clocks) for number in numbers
    ]
    bootstrap_nodes([host.file for host in hosts])
    for host in hosts:
        host.start()
    return hosts


def join(hosts: Sequence[Host], number: int, directory: Path, settings: str) -> Host:
    """Start a new host that joins the cluster of `hosts`. No host may have had that `number` before."""
    known = ", ".join(f"'{host.ip}:{PEER_PORT}'" for host in hosts)
    host = Host(number, directory, f"join: [{known}]\n{settings}")
    host.start()
    return host


Fault = contextlib.AbstractContextManager[None]
"""A context manager that injects a fault on entry and heals it on exit."""


@contextlib.contextmanager
def combine_faults(faults: Iterable[Fault]) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for fault in faults:
            stack.enter_context(fault)
        yield


def cut(side: Collection[Machine], others: Collection[Machine]) -> Fault:
    """Drop all packets between the two sets of hosts. The test process can still reach both."""
    return combine_faults(
        host.drop_packets_to(unreachable) for hosts, unreachable in ((side, others), (others, side)) for host in hosts
    )
