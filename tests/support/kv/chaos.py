"""A cluster of the key-value store whose nodes, disks and network fail, as a seed has it, and what its clients say of it.

`python -m tests.support.kv.chaos FOLDER SEED ROUND...` is a program, for it needs a network and mounts of its own: `run` starts it. A round is
a fault, or several at the same time, joined by `+`. Its last line is the verdict; the folder keeps history and logs.
"""

import contextlib
import itertools
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import redis

from fastcore_services.cli.kv.verify import collect_checksums
from fastcore_services.common.runtime.exits import CommandError
from tests.support.kv import chaos_leaderless as available
from tests.support.kv.chaos_clients import KEYS, Caller, Client, judge, read
from tests.support.kv.hosts import Fault, Host, cut, join, make_hosts, together
from tests.support.models.linearizable import Operation, first_wrong, wrong_keys
from tests.support.namespaces import UNSHARE
from tests.support.waiting import SECONDS, eventually

WRITERS, READERS = 8, 4
SETTINGS = "snapshot: {log_size: 1MB}\nlimits: {request: 1MB}\nchecksum_interval: 3s\n" + available.SETTINGS
WIPE, CLOCK_JUMP = "disk wiped", "clocks jump"
JUMPS = [-86_400, -3600, -5, 5, 3600, 86_400]
"""Seconds."""
REPLICATED_WITHIN = 90.0
LARGE = 300_000
"""Bytes of a value where disks are to fill up: each log has two segments of 81 MB before it asks for room."""
FULL_WITHIN = 20.0
HEALED_WITHIN = 15.0
"""Seconds until every client has written again. An election takes two, a start of a node some more where others work, too."""


class Verdict(msgspec.Struct):
    operations: int
    lease_reads: int
    unknown: int
    refused: int
    """Because a disk was full, or its log had failed."""
    silence: float
    """The longest time in which no write was answered: seconds."""
    healed: float
    """Seconds after the last fault until every client had written again."""
    equal: float
    """Seconds after it until all nodes were seen to have the same available keys; at least `healed`."""
    problems: list[str]


class Chaos:
    def __init__(self, folder: Path, seed: int, rounds: Sequence[str]):
        self._dice, self._folder = Random(seed), folder
        self._diary: list[tuple[float, str]] = []
        count, groups = self._dice.choice([3, 5]), self._dice.choice([1, 8])
        replicas = self._dice.choice([3, count])
        settings = SETTINGS + f"groups: {groups}\nreplicas: {replicas}\n"
        self.hosts = make_hosts(folder, count, settings, any(CLOCK_JUMP in faults for faults in rounds))
        padding = LARGE if any("full" in faults for faults in rounds) else 0
        self._kbit = 50_000 if padding else 1000
        self.clients = [
            Client(self.hosts, name, seed, padding, only_reads=name >= WRITERS) for name in range(WRITERS + READERS)
        ]
        self._stayers = [available.Stayer(host) for host in self.hosts]
        for client in [*self.clients, *self._stayers]:
            client.start()
        self._all_write("the cluster begins", 60)
        eventually(lambda: all(stayer.keys and stayer.counted for stayer in self._stayers), "the nodes have met", 60)

    def _all_count(self) -> None:
        """Twice: the first may have been on its way."""
        before = {stayer: stayer.counted for stayer in self._stayers}
        eventually(lambda: all(one.counted > count + 1 for one, count in before.items()), "each side takes writes", 60)

    def _written(self, client: Client) -> float:
        """When its last write was answered."""
        writes = (one.returned for one in reversed(client.history) if one.kind != "get" and one.is_known)
        return next(writes, 0.0)

    def _all_write(self, what: str, seconds: float) -> float:
        begun = time.monotonic()

        def done() -> bool:
            self._look_after()
            return all(self._written(client) > begun for client in self.clients[:WRITERS])

        eventually(done, what, seconds)
        return time.monotonic() - begun

    def _look_after(self) -> None:
        for host in self.hosts:
            host.look_after()
        for client in [*self.clients, *self._stayers]:
            if client.problem:
                raise client.problem

    def _go_on(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            self._look_after()
            time.sleep(0.05)

    # --- faults ---

    def cause(self, faults: str) -> None:
        """For longer than elections and leases take."""
        with contextlib.ExitStack() as all_of_them:
            for fault in sorted(faults.split("+"), key=lambda fault: fault != WIPE):
                self._note(fault)
                all_of_them.enter_context(FAULTS[fault](self))
                self._go_on(self._dice.uniform(0, 1))
            self._go_on(self._dice.uniform(2, 2.5))
            if faults in ("leader in majority", "leader in minority"):
                self._all_count()
            self._note("healing")
        self._note("healed")
        self._healed_at = time.monotonic()
        self._go_on(self._dice.uniform(0, 1))

    def _note(self, what: str) -> None:
        self._diary.append((time.monotonic(), what))

    def any(self) -> Host:
        return self._dice.choice(self.hosts)

    def some(self) -> list[Host]:
        return self._dice.sample(self.hosts, self._dice.randint(1, len(self.hosts)))

    def leader(self) -> Host:
        """Of some keys. Any, when nobody leads."""
        key = self._dice.choice(KEYS)
        return next((host for host in self.hosts if host.leads(key)), self.any())

    def part(self, with_leader: int) -> Fault:
        """So many with the leader, himself included, and the rest."""
        leader = self.leader()
        others = self._dice.sample([host for host in self.hosts if host is not leader], len(self.hosts) - 1)
        return cut([leader, *others[: with_leader - 1]], others[with_leader - 1 :])

    def part_but_one(self) -> Fault:
        """One node reaches all, the others only their half."""
        _, *others = self._dice.sample(self.hosts, len(self.hosts))
        return cut(others[::2], others[1::2])

    def unheard(self, speaker: Host) -> Fault:
        return speaker.unheard_by(self.hosts)

    def deaf(self, listener: Host) -> Fault:
        return together(host.unheard_by([listener]) for host in self.hosts)

    def slow(self) -> Fault:
        return together(host.slow(self._dice.randrange(self._kbit // 5, 2 * self._kbit)) for host in self.some())

    @contextlib.contextmanager
    def fill(self) -> Iterator[None]:
        """All disks, until somebody is told so. With another fault there may be too few writes for that."""
        with together([host.full() for host in self.hosts]):
            before, until = self._refused(), time.monotonic() + FULL_WITHIN
            while self._refused() == before and time.monotonic() < until:
                self._go_on(0.1)
            yield

    def _refused(self) -> int:
        return sum(client.caller.refused for client in self.clients)

    @contextlib.contextmanager
    def join(self) -> Iterator[None]:
        """Keys move to it, while clients go on."""
        self.hosts.append(join(self.hosts, self._folder, SETTINGS))
        yield

    @contextlib.contextmanager
    def wipe(self) -> Iterator[None]:
        """Wipe a leader's disk. This comes first in its round, so that other faults overlap the rebuild.

        The cluster must have recovered from the previous wipe. Leaderless writes are acknowledged by a single node, so
        they pause until they have spread; all other clients continue.
        """
        self._wait_until_replicated()
        with contextlib.ExitStack() as paused:
            for stayer in self._stayers:
                paused.enter_context(stayer.pause)
            assert not (problems := self._available_problems()), problems
            self.leader().wipe()
        yield

    def jump_clocks(self) -> Fault:
        hosts = dict.fromkeys([self.leader(), *self.some()])
        return together([host.clock_jumped(self._dice.choice(JUMPS)) for host in hosts])

    def _wait_until_replicated(self) -> None:
        """Wait until exactly the running nodes are members, and no replica is being moved."""

        def is_settled() -> bool:
            self._look_after()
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
            with self.any().unheard_by(self.some()):
                self._go_on(self._dice.uniform(0, 0.4))
            self._go_on(self._dice.uniform(0, 0.2))
        yield

    # --- the end ---

    def verdict(self) -> Verdict:
        for stayer in self._stayers:
            stayer.stop.set()
        healed = self._all_write("every client writes again", HEALED_WITHIN)
        for client in self.clients:
            client.stop.set()
        for client in [*self.clients, *self._stayers]:
            client.join()
        problems = self._available_problems()
        equal = time.monotonic() - self._healed_at
        last = self._last()
        history = [one for client in self.clients for one in client.history] + last
        problems += [_explain(found) for found in wrong_keys(history, judge).values()]
        problems += self._unlike({one.key: one.answer for one in last})
        problems += self._checksum_problems()
        answered = sorted(one.returned for one in history if one.kind != "get" and one.is_known)
        leasing = [client for client in self.clients if client.caller.read_level == "lease"]
        return Verdict(
            operations=len(history),
            lease_reads=sum(one.kind == "get" and one.is_known for client in leasing for one in client.history),
            unknown=sum(not one.is_known for one in history),
            refused=self._refused(),
            silence=max(after - before for before, after in itertools.pairwise(answered)),
            healed=healed,
            equal=equal,
            problems=problems,
        )

    def _available_problems(self) -> list[str]:
        """Those that time does not heal."""
        until = time.monotonic() + SECONDS
        while (found := list(available.wrong(self.hosts, self._stayers))) and time.monotonic() < until:
            self._go_on(0.1)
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

    def _last(self) -> list[Operation]:
        """All that was acknowledged must be there."""
        caller, found = Caller(self.hosts, 0), list[Operation]()
        for key in KEYS:
            called = time.monotonic()
            answer = caller.do(lambda say, key=key: read(say, key))
            found.append(Operation(key, "get", None, answer, called, time.monotonic()))
        caller.close()
        return found

    def _unlike(self, values: dict[str, Any]) -> Iterator[str]:
        """All copies are the same, once they have heard of everything."""
        for host in self.hosts:
            found: dict[str, Any] = {}

            def same(host: Host = host, found: dict[str, Any] = found) -> bool:
                self._look_after()
                with contextlib.suppress(redis.ConnectionError):  # it starts
                    found.update(_copies_of(host))
                    return found.items() <= values.items()
                return False

            try:
                eventually(same)
            except AssertionError:
                yield f"node {host.number} has {found}, others {values}"

    def close(self) -> None:
        """The folder keeps who heard what, between the faults."""
        for host in self.hosts:
            host.kill()
        heard = [(one.called, str(one)) for client in self.clients for one in list(client.history)]
        lines = [f"{at:.6f} {what}\n" for at, what in sorted(self._diary + heard)]
        (self._folder / "history").write_text("".join(lines))


FAULTS: dict[str, Callable[[Chaos], Fault]] = {
    "a node joins": lambda chaos: chaos.join(),
    "leader paused": lambda chaos: chaos.leader().paused(),
    "leader unheard": lambda chaos: chaos.unheard(chaos.leader()),
    "leader deaf": lambda chaos: chaos.deaf(chaos.leader()),
    "leader killed": lambda chaos: chaos.leader().killed(),
    "leader in majority": lambda chaos: chaos.part(len(chaos.hosts) // 2 + 1),
    "disk fails": lambda chaos: chaos.leader().failing(),
    "disks stall": lambda chaos: together([host.stalling() for host in chaos.some()]),
    "leader in minority": lambda chaos: chaos.part(len(chaos.hosts) // 2),
    "some killed": lambda chaos: together([host.killed() for host in chaos.some()]),
    "some paused": lambda chaos: together([host.paused() for host in chaos.some()]),
    "a disk full": lambda chaos: chaos.any().full(),
    "links flap": lambda chaos: chaos.flap(),
    "links slow": lambda chaos: chaos.slow(),
    "halves with a bridge": lambda chaos: chaos.part_but_one(),
    "disks full": lambda chaos: chaos.fill(),
    WIPE: lambda chaos: chaos.wipe(),
    CLOCK_JUMP: lambda chaos: chaos.jump_clocks(),
}


def _copies_of(host: Host) -> dict[str, Any]:
    """What that node itself has."""
    found = {}
    with host.client(SECONDS) as client:
        client.readonly()
        for key in KEYS:
            with contextlib.suppress(redis.ResponseError):  # others have it
                found[key] = read(client.execute_command, key)
    return found


def _explain(found: list[Operation]) -> str:
    wrong = first_wrong(found, judge)
    around = sorted((one for one in found if abs(one.called - wrong.called) < 0.1), key=lambda one: one.called)
    return "\n".join([f"{wrong} cannot be explained; around it:", *map(str, around)])


def run(folder: Path, seed: int, rounds: Sequence[str], seconds: float) -> Verdict:
    """In a process with a network and mounts of its own, whose end is that of its nodes. Raises AssertionError with what it
    has printed."""
    own = [*UNSHARE, "--pid", "--fork", "--kill-child", "--mount-proc"]
    done = subprocess.run(
        [*own, sys.executable, "-m", __name__, str(folder), str(seed), *rounds],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=seconds,
    )
    assert done.returncode == 0, done.stdout.decode()
    return msgspec.json.decode(done.stdout.splitlines()[-1], type=Verdict)


def main(folder: str, seed: str, *rounds: str) -> None:
    chaos = Chaos(Path(folder), int(seed), rounds)
    try:
        for faults in rounds:
            chaos.cause(faults)
        print(msgspec.json.encode(chaos.verdict()).decode())
    finally:
        chaos.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
