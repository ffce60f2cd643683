"""A deterministic simulation for testing the KV cluster agent.

It models the membership changes and leadership of Raft groups without running Raft, on a network that delays and drops
messages. Assertions in the model check the safety rules that agents must follow.
"""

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
from fastcore_services.kv.cluster.placement.room import Limits, Space
from fastcore_services.kv.cluster.placement.targets import compute_goals

STEP_INTERVAL = 0.1
"""Seconds between simulated Raft steps. In each step a group replicates, or elects a leader."""
STALE_SECONDS = 2.0
"""Seconds for which the metadata leader may overlook that a node has restarted."""
CACHE_OVERFILL = 1.05
"""The part of its memory limit that a node of a cache may fill with the replicas of a failed node."""
PLANNER_OPTIONS = PlannerOptions(max_moves=4, failure_timeout=20, down_timeout=5)


class Group:
    def __init__(self, voters: set[int]):
        self.initial_voters = frozenset(voters)
        self.voters = voters
        self.learners = set[int]()
        self.pending_change: tuple[set[int], set[int]] | None = None
        """The voters and learners of the membership change in progress."""
        self.leader = 0
        self.term = 0
        self.progress: dict[int, int] = {}
        """Replication progress by node. Nodes without a replica are not listed."""
        self.log: list[bytes] = []
        """Successive versions of the cluster metadata. Only group 0 has entries."""
        self.lost_replicas: set[int] = set()
        """Nodes that have deleted or lost their replica."""

    @property
    def members(self) -> set[int]:
        return self.voters | self.learners | (set.union(*self.pending_change) if self.pending_change else set())

    def is_majority(self, nodes: Collection[int]) -> bool:
        configurations = [self.voters, *([self.pending_change[0]] if self.pending_change else [])]
        return all(2 * len(voters & set(nodes)) > len(voters) for voters in configurations)


class Host:
    """The simulated `fastcore_services.kv.cluster.host.Host` of one node."""

    def __init__(self, world: "World", id: int):
        self.world = world
        self.id = id
        self.open: set[int] = set()
        self.known_leaders: dict[int, tuple[int, int]] = {}
        """The leader and term of each group, as last seen by this node."""
        self.slot_map: Sequence[tuple[int, int, int, Collection[int]]] = ()
        self.peers: set[int] = set()
        self.started = world.now
        self.replays_until = world.now + world.replay_seconds

    @property
    def is_applying(self) -> bool:
        return self.world.now < self.replays_until

    def set_cluster_id(self, cluster_id: str) -> None:
        pass  # World.reaches compares the IDs.

    def receive_datagram(self, packet: bytes) -> bool:
        return False

    def disconnect_subscribers(self) -> None:
        pass  # Simulated nodes have no clients.

    def set_wrong_cluster(self, wrong: bool) -> None:
        pass  # Simulated nodes have no clients.

    def set_decommissioning(self, is_decommissioning: bool) -> None:
        pass  # Simulated leaders do not choose their successors.

    def set_prefixes(self, policies: Collection[tuple[str, int, int, str]]) -> None:
        pass  # Simulated nodes have no clients.

    def is_connected(self, id: int) -> bool:
        return self.world.reaches(self.id, id)

    def set_peer(self, id: int, address: str, port: int) -> None:
        self.peers.add(id)

    def drop_peer(self, id: int) -> None:
        self.peers.discard(id)

    def send_message(self, to: int, message: bytes) -> None:
        for node in [to] if to else [node for node in self.world.running if node != self.id]:
            self.world.send(self.id, node, message)

    def open_group(self, number: int, initial_voters: Collection[int] = ()) -> None:
        assert number not in self.open
        if initial_voters:
            group = self.world.groups.setdefault(number, Group(set(initial_voters)))
            assert group.initial_voters == set(initial_voters), "the group was created twice with different voters"
        group = self.world.groups[number]
        if self.id not in group.progress:
            votes = self.id in group.voters and self.id in group.lost_replicas
            assert not votes, f"node {self.id} is a voter of group {number}, but has lost its Raft state"
            group.progress[self.id] = 0
            limit = self.world.memory_limits.get(self.id, 0)
            if self.world.is_cache and self.world.has_failed_voter(number):
                limit = int(CACHE_OVERFILL * limit)
            if limit and not initial_voters and number != META:
                assert self.world.memory_used(self.id) <= limit, f"node {self.id} has no room for group {number}"
        self.open.add(number)

    def drop_group(self, number: int) -> None:
        group = self.world.groups[number]
        voters = group.voters | (group.pending_change[0] if group.pending_change else set())
        assert self.id not in voters, f"node {self.id} has dropped group {number}, in which it votes"
        self.open.discard(number)
        self.known_leaders.pop(number, None)
        del group.progress[self.id]
        group.lost_replicas.add(self.id)

    @property
    def stored_groups(self) -> list[int]:
        return [number for number, group in self.world.groups.items() if self.id in group.progress]

    def set_slot_map(self, groups: Sequence[tuple[int, int, int, Collection[int]]]) -> None:
        self.slot_map = groups

    def set_next_leader(self, number: int, id: int) -> None:
        pass  # Simulated nodes have no clients.

    def set_leaderless_nodes(self, nodes: Iterable[tuple[int, bool]]) -> None:
        self.leaderless_nodes = set(nodes)

    def stats(self) -> dict[str, int]:
        memory_max = self.world.memory_limits.get(self.id, 0)
        unused = dict.fromkeys(("leaderless_keys", "disk_free", "disk_reserved", "bytes", "polling_clients"), 0)
        return {
            **unused,
            "memory_max": memory_max,
            "applying": self.is_applying,
            "full": self.id in self.world.full_disks,
            "evicts": self.world.is_cache and self.world.memory_used(self.id) > 0,
        }

    def skip_entry(self, number: int, index: int, term: int) -> None:
        raise AssertionError("simulated entries can always be applied")

    def exclude_member(self, number: int, id: int) -> None:
        raise AssertionError("simulated entries are never skipped")

    def checksum(self, number: int) -> None:
        """Do nothing, because simulated groups have no keys."""

    def groups(self) -> list[GroupState]:
        return [self._member(number, self.world.groups[number]) for number in sorted(self.open)]

    def _member(self, number: int, group: Group) -> GroupState:
        leader, term = self.known_leaders.get(number, (0, 0))
        leads = leader == self.id
        old = group.voters if group.pending_change else set()
        voters, learners = group.pending_change or (group.voters, group.learners)
        roles = dict.fromkeys(old, "old voter") | dict.fromkeys(voters, "voter") | dict.fromkeys(learners, "learner")
        up = [node for node in group.members if self.world.reaches(self.id, node) and node in group.progress]
        applied = [node for node in up if not self.world.running[node].host.is_applying]
        ready = [node for node in applied if group.progress[node] == len(group.log) + 1]
        is_loaded = group.progress[self.id] and not self.is_applying
        size = self.world.sizes.get(number, 0) if is_loaded else 0
        return {
            "number": number,
            "leader": leader,
            "term": term,
            "members": roles,
            "changing": group.pending_change is not None,
            "up": up if leads else [],
            "ready": ready if leads else [],
            "commit_index": group.progress[self.id],
            "keys": min(size, 1),
            "bytes": size,
            "checksum_index": 0,
            "checksum": 0,
        }

    def _led(self, number: int) -> Group:
        group = self.world.groups[number]
        if (
            (group.leader, group.term) != self.known_leaders.get(number)
            or group.leader != self.id
            or group.pending_change
        ):
            raise BlockingIOError
        return group

    def change_members(self, number: int, voters: Collection[int], learners: Collection[int]) -> None:
        group = self._led(number)
        assert set(voters) <= group.voters | group.learners, "a new voter must be a learner first"
        group.pending_change = set(voters), set(learners)

    def transfer_leadership(self, number: int, to: int) -> None:
        group = self._led(number)
        if to not in group.voters:
            raise ValueError("the new leader must be a voter")
        if not self.world.reaches(self.id, to):
            return
        target = self.world.running[to].host
        if target.is_applying:
            assert self.world.now < target.started + STALE_SECONDS, f"node {to} is to lead while it applies its log"
            raise BlockingIOError
        if group.progress.get(to) == group.progress[self.id]:
            self.world.transfers += 1
            self.world.elect(group, to)

    def call(self, number: int, args: Sequence[bytes], callback: Callable[[bytes], object]) -> None:
        """Run a command after a random delay. Some calls fail with TRYAGAIN, or take effect but reply UNKNOWN."""
        group = self.world.groups[number]
        rng = self.world.random

        def execute() -> None:
            reply = b"-MOVED 0 elsewhere\r\n"
            if group.leader == self.id and group.is_majority(self.world.reached(self.id)):
                reply = self._run(group, args)
                if rng.random() < 0.1:
                    reply = b"-UNKNOWN it may have happened\r\n"
            self.world.at(rng.uniform(0, 0.05), lambda: self.world.running.get(self.id) and callback(reply))

        if rng.random() < 0.05:
            callback(b"-TRYAGAIN\r\n")
        else:
            self.world.at(rng.uniform(0, 0.05), execute)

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
        progress = group.progress.get(self.id, 0) if group and META in self.open else 0
        return group.log[progress - 2] if group and progress > 1 else None


class Process:
    """An agent and its simulated host."""

    def __init__(self, world: "World", record: Record, plan: BootstrapPlan | None):
        self.host = Host(world, record.node)
        self.agent = Agent(self.host, world.node_configs[record.node], record, plan, PLANNER_OPTIONS)
        self.plan = plan

    def receive(self, sender: int, message: bytes) -> None:
        if self.agent.receive(sender, message):
            self.host.world.at(0, self._extra_tick)

    def _extra_tick(self) -> None:
        """Run an unscheduled tick of the agent."""
        if self.host.world.running.get(self.host.id) is self:
            self.agent.tick(self.host.world.now)


class World:
    def __init__(self, seed: int, loss: float = 0.01):
        self.random = random.Random(seed)
        self.loss = loss
        self.now = 0.0
        self._events: list[tuple[float, int, Callable[[], object]]] = []
        self._count = count()
        self.groups: dict[int, Group] = {}
        self.running: dict[int, Any] = {}
        """The running nodes by ID. Like Process, each has `host`, `agent` and `receive`."""
        self.records: dict[int, Record] = {}
        """The record that each node has saved to disk."""
        self.node_configs: dict[int, Node] = {}
        self.plan: BootstrapPlan | None = None
        self._last_arrival: dict[tuple[int, int], float] = {}
        self.cut: set[frozenset[int]] = set()
        """Pairs of nodes that cannot reach each other."""
        self.epochs: dict[int, int] = {}
        self.sizes: dict[int, int] = {}
        """The bytes of each group that is not empty."""
        self.memory_limits: dict[int, int] = {}
        """The limit of each node that has one."""
        self.is_cache = False
        """Whether the nodes evict keys at their limits."""
        self.full_disks: set[int] = set()
        """The nodes whose disks are full."""
        self.replay_seconds = 0.0
        """How long the nodes that start from now on take to apply their logs."""
        self.transfers = 0
        """The number of leadership transfers so far."""
        self.at(0, self._step_groups)

    def at(self, seconds: float, action: Callable[[], object]) -> None:
        heapq.heappush(self._events, (self.now + seconds, next(self._count), action))

    def run(self, seconds: float, until: Callable[[], bool] = lambda: False) -> bool:
        end = self.now + seconds
        next_check = self.now
        while self._events[0][0] <= end:
            self.now, _, action = heapq.heappop(self._events)
            action()
            if self.now >= next_check:
                next_check = self.now + STEP_INTERVAL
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

    def start_cluster(self, nodes: int, groups: int, replicas: int = 3, zones: int = 1) -> None:
        """Start nodes and bootstrap them."""
        self.start_peers(nodes, groups, replicas, zones)
        assert self.run(30, lambda: self.bootstrap(nodes))

    def bootstrap(self, node: int) -> bool:
        """Request the bootstrap through `node`, and return whether it has a cluster ID."""
        with contextlib.suppress(BootstrapError):
            self.running[node].agent.bootstrap()
        return bool(self.records[node].cluster_id)

    def start(self, config: Node, plan: BootstrapPlan | None = None) -> None:
        self.node_configs[config.id] = config
        record = self.records.setdefault(config.id, Record(config.id, f"{self.random.getrandbits(64):x}"))
        process = Process(self, record, plan)
        self.running[config.id] = process
        self.at(self.random.random(), lambda: self._tick(process))

    def wipe(self, node: int) -> None:
        """Kill a node and erase its disk."""
        self.kill(node)
        del self.records[node]
        self.epochs.pop(node, None)
        for group in self.groups.values():
            group.progress.pop(node, None)
            group.lost_replicas.add(node)

    def memory_used(self, node: int) -> int:
        return sum(self.sizes.get(number, 0) for number, group in self.groups.items() if node in group.progress)

    def has_failed_voter(self, number: int) -> bool:
        cluster = self.latest()
        return any(cluster.nodes[node].failed for node in cluster.groups[number].voters)

    def kill(self, node: int) -> None:
        del self.running[node]

    def _tick(self, process: Process) -> None:
        agent = process.agent
        if self.running.get(agent.me.id) is not process:
            return
        if record := agent.unsaved:
            self.records[record.node] = record
            agent.mark_saved(record)
            if record.node != agent.me.id:
                del self.running[agent.me.id], self.records[agent.me.id]
                self.start(replace(self.node_configs.pop(agent.me.id), id=record.node), process.plan)
                return
            epoch = record.cluster.epoch if record.cluster else 0
            assert epoch >= self.epochs.get(record.node, 0), "the metadata epoch must never decrease"
            self.epochs[record.node] = epoch
        self._invite(agent)
        self.at(agent.tick(self.now), lambda: self._tick(process))

    def _invite(self, agent: Agent) -> None:
        """Do what gossip does for a node that has no cluster."""
        for node in self.running:
            member = self.records[node]
            if member.joined and member.cluster and not agent.record.cluster_id and not self._is_cut(node, agent.me.id):
                known = member.cluster.nodes.get(agent.me.id)
                agent.accept_invitation(member.cluster_id, known.directory_id if known else "")

    # --- network -----------------------------------------------------------------------------------------------------

    def _is_cut(self, node_id: int, other: int) -> bool:
        return frozenset((node_id, other)) in self.cut

    def reaches(self, node_id: int, other: int) -> bool:
        if node_id not in self.running or other not in self.running or self._is_cut(node_id, other):
            return False
        return bool(self.running[node_id].agent.record.cluster_id == self.running[other].agent.record.cluster_id)

    def reached(self, node: int) -> list[int]:
        return [other for other in self.running if self.reaches(node, other)]

    def send(self, sender: int, to: int, message: bytes) -> None:
        if not self.reaches(sender, to) or self.random.random() < self.loss:
            return
        process = self.running[to]
        cluster_id = process.agent.record.cluster_id
        # Messages between two nodes arrive in order, as over TCP.
        when = max(self.now + self.random.expovariate(100), self._last_arrival.get((sender, to), 0))
        self._last_arrival[sender, to] = when

        def arrive() -> None:
            if self.running.get(to) is process and process.agent.record.cluster_id == cluster_id:
                process.receive(sender, message)

        self.at(when - self.now, arrive)

    # --- groups ------------------------------------------------------------------------------------------------------

    def elect(self, group: Group, leader: int) -> None:
        group.leader = leader
        group.term = group.term + 1

    def _step_groups(self) -> None:
        for number, group in self.groups.items():
            active = [node for node in group.progress if number in self._open(node)]
            if group.leader not in active or not group.is_majority(
                [n for n in active if self.reaches(group.leader, n)]
            ):
                self._run_election(group, active)
            if group.leader:
                self._replicate(number, group, [node for node in active if self.reaches(group.leader, node)])
        self.at(STEP_INTERVAL, self._step_groups)

    def _open(self, node: int) -> set[int]:
        return self.running[node].host.open if node in self.running else set()

    def _run_election(self, group: Group, active: list[int]) -> None:
        group.leader = 0
        voters = (group.voters | (group.pending_change[0] if group.pending_change else set())) & set(active)
        candidates = [
            node
            for node in voters
            if group.is_majority(reached := [other for other in voters if self.reaches(node, other)])
            and group.progress[node] >= max(group.progress[other] for other in reached)
        ]
        if candidates:
            self.elect(group, self.random.choice(sorted(candidates)))

    def _replicate(self, number: int, group: Group, followers: list[int]) -> None:
        for node in followers:
            if self.random.random() < 0.7:
                group.progress[node] = len(group.log) + 1
                self.running[node].host.known_leaders[number] = group.leader, group.term
        if group.pending_change and self.random.random() < 0.5:
            voters, learners = group.pending_change
            assert voters - group.voters <= set(group.progress), f"group {number}: a new voter has no replica"
            group.voters = voters
            group.learners = learners
            group.pending_change = None
            if group.leader not in voters:
                self._run_election(group, followers)

    # --- convergence ---

    def latest(self) -> Cluster:
        return state.decode(self.groups[META].log[-1])

    def is_settled(self) -> bool:
        """Return whether all running nodes have the latest metadata and their assigned replicas, and no change is
        pending.
        """
        if META not in self.groups or not self.groups[META].log or len(self.groups) < len(self.latest().groups):
            return False
        cluster = self.latest()
        limits = {node: Limits(memory=limit) for node, limit in self.memory_limits.items()}
        space = Space(self.sizes, limits, self.is_cache).assume_room(cluster)
        goals = compute_goals(cluster, space, down=cluster.nodes.keys() - self.running.keys())
        if goals != {number: group.goal for number, group in cluster.groups.items()}:
            return False
        for number, group in cluster.groups.items():
            real = self.groups[number]
            if group.learners or set(group.voters) != set(group.goal) or real.pending_change or not real.leader:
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
