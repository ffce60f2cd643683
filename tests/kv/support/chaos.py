"""Injects seeded node, disk and network faults into a KV cluster, and checks the history that its clients record.

    python -m tests.kv.support.chaos DIRECTORY SEED MODE SIZE ROUND...

This is a separate program because it needs its own network and mount namespaces; tests start it with `run`. MODE is
`sharded` or `replicated`. SIZE is `small`, for three or five nodes with a few keys, or `large`, for five nodes with many
groups and keys. A round is the name of a fault, or several simultaneous faults joined by `+`. The last line of output is
the result as JSON. The history and the node logs are left in DIRECTORY.
"""

import contextlib
import itertools
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import redis

from fastcore_client._shared.exits import CommandError
from fastcore_services.cli.kv.verify import collect_checksums
from fastcore_services.cli.main import main as run_command
from tests.kv.support import chaos_leaderless
from tests.kv.support.chaos_clients import KEYS, STRINGS, Client, RetryingConnection, apply_to_model, read
from tests.kv.support.hosts import Fault, Host, combine_faults, cut, join, make_hosts
from tests.support.models.linearizable import Operation, first_violation, non_linearizable_keys
from tests.support.namespaces import UNSHARE
from tests.support.waiting import SECONDS, eventually

WRITERS = 8
READERS = 4
SETTINGS = "snapshot: {log_size: 1MB}\nlimits: {request: 1MB}\nchecksum_interval: 3s\n"
WIPE = "disk wiped"
CLOCK_JUMP = "clocks jump"
JOIN = "a node joins"
DRAIN = "a node drains"
ROLLING_RESTART = "rolling restart"
BROKEN_LINK = "a link breaks"
OPERATIONS_FILE = "operations.json"
"""The complete history, for an outside checker."""
JUMPS = [-86_400, -3600, -5, 5, 3600, 86_400]
"""Offsets of clock jumps, in seconds."""
REPLICATED_WITHIN = 90.0
LARGE = 300_000
"""Value size in bytes for runs with full disks. Such a value spans three log entries, and the log soon needs
more than its preallocated segments.
"""
FULL_WITHIN = 20.0
READY_WITHIN = 8.0
HEALED_WITHIN = 15.0
"""Seconds allowed until every client writes again. An election takes 2 s, and a restart under load takes longer."""


class ChaosResult(msgspec.Struct):
    seconds: float
    """Time from the first operation to the last."""
    operations: int
    lease_reads: int
    unknown: int
    refused: int
    """Number of writes rejected because a disk was full or had failed."""
    longest_write_gap: float
    """Longest interval without an acknowledged write, in seconds."""
    recovery_seconds: float
    """Seconds after the last fault until every client had written again."""
    convergence_seconds: float
    """Seconds after the last fault until all nodes had the same leaderless keys."""
    problems: list[str]


class Chaos:
    def __init__(self, directory: Path, seed: int, mode: str, size: str, rounds: Sequence[str]):
        self._rng = Random(seed)
        self._directory = directory
        self._fault_log: list[tuple[float, str]] = []
        if size == "large":
            count = 5
            groups = 32
            replicas = 3
            self._keys = [*KEYS, *STRINGS]
        else:
            count = self._rng.choice([3, 5])
            groups = self._rng.choice([1, 8])
            replicas = self._rng.choice([3, count])
            self._keys = KEYS
        self._unused_numbers = itertools.count(count + 1)
        self._is_sharded = mode == "sharded"
        self._settings = SETTINGS + f"mode: {mode}\n" + chaos_leaderless.SETTINGS * self._is_sharded
        settings = self._settings + (f"groups: {groups}\nreplicas: {replicas}\n" if self._is_sharded else "")
        self.hosts = make_hosts(directory, count, settings, any(CLOCK_JUMP in faults for faults in rounds))
        padding = LARGE if any("full" in faults for faults in rounds) else 0
        self._kbit = 50_000 if padding else 1000
        self.clients = [
            Client(self.hosts, self._keys, name, seed, padding, only_reads=name >= WRITERS)
            for name in range(WRITERS + READERS)
        ]
        if size == "large":
            self._add_single_key_clients(seed)
        self._leaderless_writers = [chaos_leaderless.LeaderlessWriter(host) for host in self.hosts if self._is_sharded]
        for client in [*self.clients, *self._leaderless_writers]:
            client.start()
        self._wait_for_writes("the first write of every client", 60)
        eventually(
            lambda: all(writer.keys and writer.counted for writer in self._leaderless_writers),
            "the first leaderless writes on every node",
            60,
        )

    def _add_single_key_clients(self, seed: int) -> None:
        """Give each string its own writer and reader. All other clients soon wait for some unavailable group."""
        for only_reads in (False, True):
            for key in STRINGS:
                name = len(self.clients)
                self.clients.append(Client(self.hosts, [key], name, seed, padding=0, only_reads=only_reads))

    def _wait_for_increments(self) -> None:
        """Wait for two more leaderless increments on each node. The first may have been sent before the fault."""
        before = {writer: writer.counted for writer in self._leaderless_writers if writer.is_alive()}
        eventually(
            lambda: all(writer.counted > count + 1 for writer, count in before.items()),
            "leaderless writes on both sides of the partition",
            60,
        )

    def _last_write_time(self, client: Client) -> float:
        """Return the time of the client's last acknowledged write."""
        writes = (
            operation.returned
            for operation in reversed(client.history)
            if operation.kind != "get" and operation.is_known
        )
        return next(writes, 0.0)

    def _wait_for_writes(self, description: str, seconds: float) -> float:
        start = time.monotonic()

        def done() -> bool:
            self._supervise()
            return all(self._last_write_time(client) > start for client in self.clients[:WRITERS])

        eventually(done, description, seconds)
        return time.monotonic() - start

    def _supervise(self) -> None:
        for host in self.hosts:
            host.supervise()
        for client in [*self.clients, *self._leaderless_writers]:
            if client.error:
                raise client.error

    def _run_for(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            self._supervise()
            time.sleep(0.05)

    # --- faults ---

    def inject(self, faults: str) -> None:
        """Inject one round of faults, keep them active for longer than an election or a lease, and then heal them."""
        with contextlib.ExitStack() as stack:
            for fault in sorted(faults.split("+"), key=lambda fault: ORDER.get(fault, 0)):
                self._record(fault)
                stack.enter_context((FAULTS | PLANNED_CHANGES)[fault](self))
                self._run_for(self._rng.uniform(0, 1))
            self._run_for(self._rng.uniform(2, 2.5))
            if faults in ("leader in majority", "leader in minority"):
                self._wait_for_increments()
            self._record("healing")
        self._record("healed")
        self._healed_at = time.monotonic()
        self._run_for(self._rng.uniform(0, 1))

    def _record(self, description: str) -> None:
        self._fault_log.append((time.monotonic(), description))

    def random_host(self) -> Host:
        return self._rng.choice(self.hosts)

    def random_hosts(self) -> list[Host]:
        return self._rng.sample(self.hosts, self._rng.randint(1, len(self.hosts)))

    def leader(self) -> Host:
        """Return the leader for a random key, or a random node if that key has no leader."""
        key = self._rng.choice(self._keys)
        leaders = (host for host in self.hosts if (host.leads(key) if self._is_sharded else host.is_master()))
        return next(leaders, self.random_host())

    def partition(self, leader_side: int) -> Fault:
        """Partition the cluster in two. `leader_side` is the number of nodes on the leader's side, including the
        leader.
        """
        leader = self.leader()
        others = self._rng.sample([host for host in self.hosts if host is not leader], len(self.hosts) - 1)
        return cut([leader, *others[: leader_side - 1]], others[leader_side - 1 :])

    def partition_with_bridge(self) -> Fault:
        """Partition the cluster into two halves, and one node that can reach both."""
        _, *others = self._rng.sample(self.hosts, len(self.hosts))
        return cut(others[::2], others[1::2])

    def break_link(self) -> Fault:
        """Cut a leader off from one other node. Both still reach the rest."""
        leader = self.leader()
        other = self._rng.choice([host for host in self.hosts if host is not leader])
        return cut([leader], [other])

    def drop_outgoing(self, sender: Host) -> Fault:
        return sender.drop_packets_to(self.hosts)

    def drop_incoming(self, receiver: Host) -> Fault:
        return combine_faults(host.drop_packets_to([receiver]) for host in self.hosts)

    def slow(self) -> Fault:
        return combine_faults(
            host.slow(self._rng.randrange(self._kbit // 5, 2 * self._kbit)) for host in self.random_hosts()
        )

    @contextlib.contextmanager
    def fill(self) -> Iterator[None]:
        """Fill all disks and wait for a rejected write. The wait is bounded, because another fault may block most
        writes.
        """
        with combine_faults([host.full() for host in self.hosts]):
            before = self._refused()
            deadline = time.monotonic() + FULL_WITHIN
            while self._refused() == before and time.monotonic() < deadline:
                self._run_for(0.1)
            yield

    def _refused(self) -> int:
        return sum(client.caller.refused for client in self.clients)

    @contextlib.contextmanager
    def join(self) -> Iterator[None]:
        """Add a node, so that replicas move to it under load."""
        self.hosts.append(join(self.hosts, next(self._unused_numbers), self._directory, self._settings))
        yield

    @contextlib.contextmanager
    def drain(self) -> Iterator[None]:
        """Drain a leader, and remove it at the end. This comes first in its round, so that other faults overlap the moves."""
        self._wait_until_replicated()
        host = self.leader()
        node = host.control().cluster().node
        host.control().request("POST", f"/cluster/nodes/{node}/drain")
        yield
        for writer in self._leaderless_writers:
            if writer.host is host:
                writer.stop.set()
                writer.join()
        # `kv remove` would declare the node failed if it still seemed to be down, and so skip the rest of the drain.
        self._wait_until_drained(node)
        remaining = next(other for other in self.hosts if other is not host)
        assert run_command(["kv", "remove", "-c", str(remaining.file), str(node)]) == 0
        host.stop()
        self.hosts.remove(host)

    def _wait_until_drained(self, node: int) -> None:
        def is_drained() -> bool:
            self._supervise()
            try:
                views = [other.control().cluster() for other in self.hosts]
            except CommandError:  # A node is starting.
                return False
            return all(each.state == "drained" for view in views for each in view.nodes if each.id == node)

        eventually(is_drained, f"node {node} is drained", REPLICATED_WITHIN)

    @contextlib.contextmanager
    def restart_each_node(self) -> Iterator[None]:
        """Restart the nodes one at a time. This comes last in its round, so that the other faults overlap the handovers.

        The wait for each node is bounded, because such a fault may keep it from becoming ready.
        """
        for host in self._rng.sample(self.hosts, len(self.hosts)):
            self._record(f"node {host.number} restarts")
            host.stop()
            host.start()
            deadline = time.monotonic() + READY_WITHIN
            while not host.is_ready() and time.monotonic() < deadline:
                self._run_for(0.1)
        yield

    @contextlib.contextmanager
    def wipe(self) -> Iterator[None]:
        """Wipe a leader's disk. This comes first in its round, so that other faults overlap the rebuild.

        The cluster must have recovered from the previous wipe. Leaderless writes are acknowledged by a single node, so
        they pause until they have spread; all other clients continue.
        """
        self._wait_until_replicated()
        with contextlib.ExitStack() as paused:
            for writer in self._leaderless_writers:
                paused.enter_context(writer.pause)
            assert not (problems := self._leaderless_problems()), problems
            self.leader().wipe()
        yield

    def jump_clocks(self) -> Fault:
        hosts = dict.fromkeys([self.leader(), *self.random_hosts()])
        return combine_faults([host.clock_jumped(self._rng.choice(JUMPS)) for host in hosts])

    def _wait_until_replicated(self) -> None:
        """Wait until exactly the running nodes are members, and no replica is being moved."""

        def is_settled() -> bool:
            self._supervise()
            try:
                views = [host.control().cluster() for host in self.hosts]
            except CommandError:  # A node is starting.
                return False
            return all(
                {node.id for node in view.nodes} == {other.node for other in views}
                and all(
                    group.leader and not group.learners and {*group.voters} == {*group.goal} for group in view.groups
                )
                for view in views
            )

        eventually(is_settled, "all replicas are in place", REPLICATED_WITHIN)

    @contextlib.contextmanager
    def flap(self) -> Iterator[None]:
        for _ in range(10):
            with self.random_host().drop_packets_to(self.random_hosts()):
                self._run_for(self._rng.uniform(0, 0.4))
            self._run_for(self._rng.uniform(0, 0.2))
        yield

    # --- final checks ---

    def check(self) -> ChaosResult:
        for writer in self._leaderless_writers:
            writer.stop.set()
        healed = self._wait_for_writes("every client writes again", HEALED_WITHIN)
        for client in self.clients:
            client.stop.set()
        for client in [*self.clients, *self._leaderless_writers]:
            client.join()
        problems = self._leaderless_problems()
        convergence_seconds = time.monotonic() - self._healed_at
        self._finish_held_writes()
        last = self._final_reads()
        history = [operation for client in self.clients for operation in client.history] + last
        (self._directory / OPERATIONS_FILE).write_bytes(msgspec.json.encode(history))
        modelled = [operation for operation in history if operation.key in KEYS]
        problems += [_explain(found) for found in non_linearizable_keys(modelled, apply_to_model).values()]
        problems += self._replica_differences({operation.key: operation.reply for operation in last})
        problems += self._checksum_problems()
        acknowledged_at = sorted(
            operation.returned for operation in history if operation.kind != "get" and operation.is_known
        )
        leasing = [client for client in self.clients if client.caller.read_level == "lease"]
        return ChaosResult(
            seconds=last[-1].returned - min(operation.called for operation in history),
            operations=len(history),
            lease_reads=sum(
                operation.kind == "get" and operation.is_known for client in leasing for operation in client.history
            ),
            unknown=sum(not operation.is_known for operation in history),
            refused=self._refused(),
            longest_write_gap=max(after - before for before, after in itertools.pairwise(acknowledged_at)),
            recovery_seconds=healed,
            convergence_seconds=convergence_seconds,
            problems=problems,
        )

    def _leaderless_problems(self) -> list[str]:
        """Wait for the leaderless keys to converge, and return the inconsistencies that remain after the timeout."""
        if not self._is_sharded:
            return []
        deadline = time.monotonic() + SECONDS
        while (
            found := list(chaos_leaderless.find_inconsistencies(self.hosts, self._leaderless_writers))
        ) and time.monotonic() < deadline:
            self._run_for(0.1)
        return found

    def _checksum_problems(self) -> Iterator[str]:
        """Compare all replicas now, and report mismatches that the background checks found during the run."""
        self._wait_until_replicated()
        results, missing = collect_checksums(self.hosts[0].control().request, REPLICATED_WITHIN)
        yield from (f"group {number} has no checksums" for number in missing)
        for number, (index, checksums) in results.items():
            if len(set(checksums.values())) > 1:
                yield f"the replicas of group {number} differ at index {index}: {checksums}"
        for host in self.hosts:
            yield from (line for line in host.log.read_text().splitlines() if "checksum mismatch" in line)

    def _finish_held_writes(self) -> None:
        """Write through each node of replicated mode, so that no earlier write whose client gave up is still held."""

        def has_written(host: Host) -> bool:
            self._supervise()
            with host.client(SECONDS) as client, contextlib.suppress(redis.RedisError):
                client.delete("barrier")
                return True
            return False

        for host in [] if self._is_sharded else self.hosts:
            eventually(partial(has_written, host), f"a write through node {host.number}", REPLICATED_WITHIN)

    def _final_reads(self) -> list[Operation]:
        """Read every key once more, so that a lost acknowledged write shows up in the history."""
        caller = RetryingConnection(self.hosts, 0)
        found = list[Operation]()
        for key in self._keys:
            called = time.monotonic()
            reply = caller.execute(lambda send, key=key: read(send, key))
            found.append(Operation(key, "get", None, reply, called, time.monotonic()))
        caller.close()
        return found

    def _replica_differences(self, values: dict[str, Any]) -> Iterator[str]:
        """Yield a message for each node whose replicas do not converge to `values`."""
        for host in self.hosts:
            found: dict[str, Any] = {}

            def same(host: Host = host, found: dict[str, Any] = found) -> bool:
                self._supervise()
                with contextlib.suppress(redis.ConnectionError):  # The node is still starting.
                    found.update(_read_local_replicas(host, self._keys))
                    return found.items() <= values.items()
                return False

            try:
                eventually(same)
            except AssertionError:
                yield f"node {host.number} has {found}, expected {values}"

    def close(self) -> None:
        """Kill the nodes, and write all operations and faults to the file `history` in time order."""
        for host in self.hosts:
            host.kill()
        operations = [
            (operation.called, str(operation)) for client in self.clients for operation in list(client.history)
        ]
        lines = [f"{at:.6f} {description}\n" for at, description in sorted(self._fault_log + operations)]
        (self._directory / "history").write_text("".join(lines))


FAULTS: dict[str, Callable[[Chaos], Fault]] = {
    JOIN: lambda chaos: chaos.join(),
    "leader paused": lambda chaos: chaos.leader().paused(),
    "leader cannot send": lambda chaos: chaos.drop_outgoing(chaos.leader()),
    "leader cannot receive": lambda chaos: chaos.drop_incoming(chaos.leader()),
    "leader killed": lambda chaos: chaos.leader().killed(),
    "leader in majority": lambda chaos: chaos.partition(len(chaos.hosts) // 2 + 1),
    "disk fails": lambda chaos: chaos.leader().failing(),
    "disks stall": lambda chaos: combine_faults([host.stalling() for host in chaos.random_hosts()]),
    "leader in minority": lambda chaos: chaos.partition(len(chaos.hosts) // 2),
    "some killed": lambda chaos: combine_faults([host.killed() for host in chaos.random_hosts()]),
    "some paused": lambda chaos: combine_faults([host.paused() for host in chaos.random_hosts()]),
    "a disk full": lambda chaos: chaos.random_host().full(),
    "links flap": lambda chaos: chaos.flap(),
    "links slow": lambda chaos: chaos.slow(),
    "halves with a bridge": lambda chaos: chaos.partition_with_bridge(),
    "disks full": lambda chaos: chaos.fill(),
    WIPE: lambda chaos: chaos.wipe(),
    CLOCK_JUMP: lambda chaos: chaos.jump_clocks(),
    BROKEN_LINK: lambda chaos: chaos.break_link(),
}
PLANNED_CHANGES: dict[str, Callable[[Chaos], Fault]] = {
    DRAIN: lambda chaos: chaos.drain(),
    ROLLING_RESTART: lambda chaos: chaos.restart_each_node(),
}
"""A drain needs a large cluster. A rolling restart must not share its round with a fault that stops a node."""
ORDER = {WIPE: -1, DRAIN: -1, ROLLING_RESTART: 1}
"""The position of a fault in its round. The default is 0."""


def _read_local_replicas(host: Host, keys: Sequence[str]) -> dict[str, Any]:
    """Return the values in the node's own replicas."""
    found = {}
    with host.client(SECONDS) as client:
        client.execute_command("CONSISTENCY", "READ", "any")
        for key in keys:
            with contextlib.suppress(redis.ResponseError):  # This node has no replica of the key.
                found[key] = read(client.execute_command, key)
    return found


def _explain(found: list[Operation]) -> str:
    wrong = first_violation(found, apply_to_model)
    around = sorted(
        (operation for operation in found if abs(operation.called - wrong.called) < 0.1),
        key=lambda operation: operation.called,
    )
    return "\n".join([f"{wrong} is not linearizable; operations near it:", *map(str, around)])


def run(
    directory: Path, seed: int, mode: str, rounds: Sequence[str], seconds: float, size: str = "small"
) -> ChaosResult:
    """Run the rounds in a subprocess with its own network, mount and PID namespaces, so that no node outlives it.

    Raises:
        AssertionError: The subprocess failed. The message holds its output.
    """
    unshare = [*UNSHARE, "--pid", "--fork", "--kill-child", "--mount-proc"]
    done = subprocess.run(
        [*unshare, sys.executable, "-m", __name__, str(directory), str(seed), mode, size, *rounds],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=seconds,
    )
    assert done.returncode == 0, done.stdout.decode()
    return msgspec.json.decode(done.stdout.splitlines()[-1], type=ChaosResult)


def main(directory: str, seed: str, mode: str, size: str, *rounds: str) -> None:
    chaos = Chaos(Path(directory), int(seed), mode, size, rounds)
    try:
        for faults in rounds:
            chaos.inject(faults)
        print(msgspec.json.encode(chaos.check()).decode())
    finally:
        chaos.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
