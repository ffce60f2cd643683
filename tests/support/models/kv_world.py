"""Nodes of the key-value store as their cluster sees them: raft groups without logs or elections, whose members come,
go and lead as raft would have it, and a network that is slow and loses texts. It checks what the cluster must not do."""

import contextlib
import heapq
import random
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import count
from typing import Any

from msgspec.structs import replace

from fastcore_services.kv.cluster.agent import Agent
from fastcore_services.kv.cluster.bootstrap import BootstrapError, BootstrapPlan
from fastcore_services.kv.cluster.host import GroupState
from fastcore_services.kv.cluster.metadata import state
from fastcore_services.kv.cluster.metadata.state import META, Cluster, Node
from fastcore_services.kv.cluster.node_record import Record
from fastcore_services.kv.cluster.placement.planner import PlannerOptions
from fastcore_services.kv.cluster.placement.targets import compute_goals

BEAT = 0.1
"""Seconds; then a leader hears of its members, or others choose another."""
PACE = PlannerOptions(max_moves=4, failure_timeout=20, down_timeout=5)


class Group:
    def __init__(self, voters: set[int]):
        self.initial_voters = frozenset(voters)
        self.voters, self.learners = voters, set[int]()
        self.wanted: tuple[set[int], set[int]] | None = None
        """A change that is under way."""
        self.leader, self.term = 0, 0
        self.has: dict[int, int] = {}
        """How much of the log each copy has; those that are not here are not open."""
        self.log: list[bytes] = []
        """Documents, in group 0."""
        self.forgotten: set[int] = set()
        """Who had a copy once, and has deleted it."""

    @property
    def members(self) -> set[int]:
        return self.voters | self.learners | (set.union(*self.wanted) if self.wanted else set())

    def is_majority(self, nodes: Collection[int]) -> bool:
        configurations = [self.voters, *([self.wanted[0]] if self.wanted else [])]
        return all(2 * len(voters & set(nodes)) > len(voters) for voters in configurations)


class Host:
    """`fastcore_services.kv.cluster.host.Host` of one process."""

    def __init__(self, world: "World", id: int):
        self.world, self.id = world, id
        self.open: set[int] = set()
        self.believed: dict[int, tuple[int, int]] = {}
        """Leader and term of each group."""
        self.placed: Sequence[tuple[int, int, int, Collection[int]]] = ()
        self.peers: set[int] = set()

    def set_cluster_id(self, cluster_id: str) -> None:
        pass  # World.reaches compares the IDs.

    def set_wrong_cluster(self, wrong: bool) -> None:
        pass  # Simulated nodes have no clients.

    def set_prefixes(self, policies: Collection[tuple[str, int, int, str]]) -> None:
        pass  # Simulated nodes have no clients.

    def is_connected(self, id: int) -> bool:
        return self.world.reaches(self.id, id)

    def set_peer(self, id: int, address: str, port: int) -> None:
        self.peers.add(id)

    def drop_peer(self, id: int) -> None:
        self.peers.discard(id)

    def send_message(self, to: int, text: bytes) -> None:
        for node in [to] if to else [node for node in self.world.running if node != self.id]:
            self.world.send(self.id, node, text)

    def open_group(self, number: int, initial_voters: Collection[int] = ()) -> None:
        assert number not in self.open
        if initial_voters:
            group = self.world.groups.setdefault(number, Group(set(initial_voters)))
            assert group.initial_voters == set(initial_voters), "two beginnings of one group"
        group = self.world.groups[number]
        if self.id not in group.has:
            votes = self.id in group.voters and self.id in group.forgotten
            assert not votes, f"node {self.id} votes in group {number}, and has forgotten what it promised"
            group.has[self.id] = 0
        self.open.add(number)

    def drop_group(self, number: int) -> None:
        group = self.world.groups[number]
        voters = group.voters | (group.wanted[0] if group.wanted else set())
        assert self.id not in voters, f"node {self.id} has dropped group {number}, in which it votes"
        self.open.discard(number)
        self.believed.pop(number, None)
        del group.has[self.id]
        group.forgotten.add(self.id)

    @property
    def stored_groups(self) -> list[int]:
        return [number for number, group in self.world.groups.items() if self.id in group.has]

    def set_slot_map(self, groups: Sequence[tuple[int, int, int, Collection[int]]]) -> None:
        self.placed = groups

    def set_leaderless_nodes(self, nodes: Iterable[tuple[int, bool]]) -> None:
        self.sharing = set(nodes)

    def stats(self) -> dict[str, int]:
        return {"leaderless_keys": 0}

    def skip_entry(self, number: int, index: int, term: int) -> None:
        raise AssertionError("simulated entries can always be applied")

    def exclude_member(self, number: int, id: int) -> None:
        raise AssertionError("simulated entries are never skipped")

    def checksum(self, number: int) -> None:
        """Do nothing, because simulated groups have no keys."""

    def groups(self) -> list[GroupState]:
        return [self._member(number, self.world.groups[number]) for number in sorted(self.open)]

    def _member(self, number: int, group: Group) -> GroupState:
        leader, term = self.believed.get(number, (0, 0))
        leads = leader == self.id
        old = group.voters if group.wanted else set()
        voters, learners = group.wanted or (group.voters, group.learners)
        roles = dict.fromkeys(old, "old voter") | dict.fromkeys(voters, "voter") | dict.fromkeys(learners, "learner")
        up = [node for node in group.members if self.world.reaches(self.id, node) and node in group.has]
        ready = [node for node in up if group.has[node] == len(group.log) + 1]
        return {
            "number": number,
            "leader": leader,
            "term": term,
            "members": roles,
            "changing": group.wanted is not None,
            "up": up if leads else [],
            "ready": ready if leads else [],
            "commit_index": group.has[self.id],
            "keys": 0,
            "bytes": 0,
            "checksum_index": 0,
            "checksum": 0,
        }

    def _led(self, number: int) -> Group:
        group = self.world.groups[number]
        if (group.leader, group.term) != self.believed.get(number) or group.leader != self.id or group.wanted:
            raise BlockingIOError
        return group

    def change_members(self, number: int, voters: Collection[int], learners: Collection[int]) -> None:
        group = self._led(number)
        assert set(voters) <= group.voters | group.learners, "who votes has learnt"
        group.wanted = set(voters), set(learners)

    def transfer_leadership(self, number: int, to: int) -> None:
        group = self._led(number)
        if to not in group.voters:
            raise ValueError("no voter")
        if self.world.reaches(self.id, to) and group.has.get(to) == group.has[self.id]:
            self.world.elect(group, to)

    def call(self, number: int, args: Sequence[bytes], callback: Callable[[bytes], object]) -> None:
        """Happens a little later; sometimes nobody knows whether it has."""
        group, chance = self.world.groups[number], self.world.random

        def happen() -> None:
            reply = b"-MOVED 0 elsewhere\r\n"
            if group.leader == self.id and group.is_majority(self.world.reached(self.id)):
                reply = self._run(group, args)
                if chance.random() < 0.1:
                    reply = b"-UNKNOWN it may have happened\r\n"
            self.world.at(chance.uniform(0, 0.05), lambda: self.world.running.get(self.id) and callback(reply))

        if chance.random() < 0.05:
            callback(b"-TRYAGAIN\r\n")
        else:
            self.world.at(chance.uniform(0, 0.05), happen)

    def _run(self, group: Group, args: Sequence[bytes]) -> bytes:
        latest = group.log[-1] if group.log else None
        match args:
            case [b"GET", b"cluster"]:
                return b"$-1\r\n" if latest is None else b"$%d\r\n%b\r\n" % (len(latest), latest)
            case [b"SET", b"cluster", new, b"NX"] if latest is None:
                group.log.append(new)
                return b"+OK\r\n"
            case [b"SET", b"cluster", new, b"IFEQ", old] if latest == old:
                group.log.append(new)
                return b"+OK\r\n"
        return b"$-1\r\n"

    @property
    def metadata(self) -> bytes | None:
        group = self.world.groups.get(META)
        has = group.has.get(self.id, 0) if group and META in self.open else 0
        return group.log[has - 2] if group and has > 1 else None


class Process:
    """An agent and what it runs on."""

    def __init__(self, world: "World", record: Record, plan: BootstrapPlan | None):
        self.host = Host(world, record.node)
        self.agent = Agent(self.host, world.says[record.node], record, plan, PACE)
        self.plan = plan

    def receive(self, sender: int, text: bytes) -> None:
        if self.agent.receive(sender, text):
            self.host.world.at(0, self._extra)

    def _extra(self) -> None:
        """A turn besides those that the agent has wanted."""
        if self.host.world.running.get(self.host.id) is self:
            self.agent.tick(self.host.world.now)


class World:
    def __init__(self, seed: int, loss: float = 0.01):
        self.random, self.loss, self.now = random.Random(seed), loss, 0.0
        self._events: list[tuple[float, int, Callable[[], object]]] = []
        self._count = count()
        self.groups: dict[int, Group] = {}
        self.running: dict[int, Any] = {}
        """Each has a host, an agent, and is told texts, as Process."""
        self.records: dict[int, Record] = {}
        """What is on the disks."""
        self.says: dict[int, Node] = {}
        self.plan: BootstrapPlan | None = None
        self._arrives: dict[tuple[int, int], float] = {}
        self.cut: set[frozenset[int]] = set()
        """Pairs that do not hear each other."""
        self.epochs: dict[int, int] = {}
        self.at(0, self._beat)

    def at(self, seconds: float, act: Callable[[], object]) -> None:
        heapq.heappush(self._events, (self.now + seconds, next(self._count), act))

    def run(self, seconds: float, until: Callable[[], bool] = lambda: False) -> bool:
        end, look = self.now + seconds, self.now
        while self._events[0][0] <= end:
            self.now, _, act = heapq.heappop(self._events)
            act()
            if self.now >= look:
                look = self.now + BEAT
                if until():
                    return True
        self.now = end
        return False

    # --- nodes -------------------------------------------------------------------------------------------------------

    def start_peers(self, nodes: int, groups: int, replicas: int = 3, zones: int = 1) -> None:
        """Start nodes with empty directories and the same `peers`."""
        named = [Node(i, f"host{i}", 6382) for i in range(1, nodes + 1)]
        self.plan = BootstrapPlan(named, groups, replicas)
        for node in named:
            self.start(replace(node, clients=f"host{node.id}:6380", zone=f"zone{node.id % zones}"), self.plan)

    def found(self, nodes: int, groups: int, replicas: int = 3, zones: int = 1) -> None:
        """Start nodes and bootstrap them."""
        self.start_peers(nodes, groups, replicas, zones)
        assert self.run(30, lambda: self.bootstrap(nodes))

    def bootstrap(self, node: int) -> bool:
        """Request the bootstrap through `node`, and return whether it has a cluster ID."""
        with contextlib.suppress(BootstrapError):
            self.running[node].agent.bootstrap()
        return bool(self.records[node].cluster_id)

    def start(self, says: Node, plan: BootstrapPlan | None = None) -> None:
        self.says[says.id] = says
        record = self.records.setdefault(says.id, Record(says.id, f"{self.random.getrandbits(64):x}"))
        process = self.running[says.id] = Process(self, record, plan)
        self.at(self.random.random(), lambda: self._turn(process))

    def wipe(self, node: int) -> None:
        """Kill a node and erase its disk."""
        self.kill(node)
        del self.records[node]
        self.epochs.pop(node, None)
        for group in self.groups.values():
            group.has.pop(node, None)
            group.forgotten.add(node)

    def kill(self, node: int) -> None:
        del self.running[node]

    def _turn(self, process: Process) -> None:
        agent = process.agent
        if self.running.get(agent.me.id) is not process:
            return
        if record := agent.unsaved:
            self.records[record.node] = record
            agent.mark_saved(record)
            if record.node != agent.me.id:
                del self.running[agent.me.id], self.records[agent.me.id]
                self.start(replace(self.says.pop(agent.me.id), id=record.node), process.plan)
                return
            epoch = record.cluster.epoch if record.cluster else 0
            assert epoch >= self.epochs.get(record.node, 0), "documents never go back"
            self.epochs[record.node] = epoch
        self._invite(agent)
        self.at(agent.tick(self.now), lambda: self._turn(process))

    def _invite(self, agent: Agent) -> None:
        """Do what gossip does for a node that has no cluster."""
        for node in self.running:
            member = self.records[node]
            if member.joined and member.cluster and not agent.record.cluster_id and not self._is_cut(node, agent.me.id):
                known = member.cluster.nodes.get(agent.me.id)
                agent.accept_invitation(member.cluster_id, known.directory_id if known else "")

    # --- network -----------------------------------------------------------------------------------------------------

    def _is_cut(self, one: int, other: int) -> bool:
        return frozenset((one, other)) in self.cut

    def reaches(self, one: int, other: int) -> bool:
        if one not in self.running or other not in self.running or self._is_cut(one, other):
            return False
        return bool(self.running[one].agent.record.cluster_id == self.running[other].agent.record.cluster_id)

    def reached(self, node: int) -> list[int]:
        return [other for other in self.running if self.reaches(node, other)]

    def send(self, sender: int, to: int, text: bytes) -> None:
        if not self.reaches(sender, to) or self.random.random() < self.loss:
            return
        process = self.running[to]
        cluster_id = process.agent.record.cluster_id
        # in order, as on a connection
        when = max(self.now + self.random.expovariate(100), self._arrives.get((sender, to), 0))
        self._arrives[sender, to] = when

        def arrive() -> None:
            if self.running.get(to) is process and process.agent.record.cluster_id == cluster_id:
                process.receive(sender, text)

        self.at(when - self.now, arrive)

    # --- groups ------------------------------------------------------------------------------------------------------

    def elect(self, group: Group, leader: int) -> None:
        group.leader, group.term = leader, group.term + 1

    def _beat(self) -> None:
        for number, group in self.groups.items():
            able = [node for node in group.has if number in self._open(node)]
            if group.leader not in able or not group.is_majority([n for n in able if self.reaches(group.leader, n)]):
                self._choose(group, able)
            if group.leader:
                self._lead(number, group, [node for node in able if self.reaches(group.leader, node)])
        self.at(BEAT, self._beat)

    def _open(self, node: int) -> set[int]:
        return self.running[node].host.open if node in self.running else set()

    def _choose(self, group: Group, able: list[int]) -> None:
        group.leader = 0
        voters = (group.voters | (group.wanted[0] if group.wanted else set())) & set(able)
        fit = [
            node
            for node in voters
            if group.is_majority(reached := [other for other in voters if self.reaches(node, other)])
            and group.has[node] >= max(group.has[other] for other in reached)
        ]
        if fit:
            self.elect(group, self.random.choice(sorted(fit)))

    def _lead(self, number: int, group: Group, followers: list[int]) -> None:
        for node in followers:
            if self.random.random() < 0.7:
                group.has[node] = len(group.log) + 1
                self.running[node].host.believed[number] = group.leader, group.term
        if group.wanted and self.random.random() < 0.5:
            voters, learners = group.wanted
            assert voters - group.voters <= set(group.has), f"group {number}: a new voter has no copy"
            group.voters, group.learners, group.wanted = voters, learners, None
            if group.leader not in voters:
                self._choose(group, followers)

    # --- how it should end -------------------------------------------------------------------------------------------

    def latest(self) -> Cluster:
        return state.decode(self.groups[META].log[-1])

    def is_settled(self) -> bool:
        """All who run know the same, have what they are to have, and nothing is under way."""
        if META not in self.groups or not self.groups[META].log or len(self.groups) < len(self.latest().groups):
            return False
        cluster = self.latest()
        if compute_goals(cluster) != {number: group.goal for number, group in cluster.groups.items()}:
            return False
        for number, group in cluster.groups.items():
            real = self.groups[number]
            if group.learners or set(group.voters) != set(group.goal) or real.wanted or not real.leader:
                return False
            if (real.voters, real.learners) != (set(group.voters), set(group.learners)):
                return False
        return all(
            process.agent.cluster == cluster
            and not process.agent.membership_error()
            and replace(cluster.nodes[node], draining=False) == process.agent.me
            and process.host.open == {i for i, group in cluster.groups.items() if node in group.members}
            for node, process in self.running.items()
            if not process.agent.is_removed
        )
