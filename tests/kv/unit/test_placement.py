"""Property tests of replica placement, and of the safety of each move, while nodes join, leave, fail and return."""

import random
from collections import Counter
from math import ceil, floor

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from fastcore_services.kv.cluster import messages
from fastcore_services.kv.cluster.metadata import commands, state
from fastcore_services.kv.cluster.metadata.commands import (
    Assign,
    Drain,
    Fail,
    Join,
    Move,
    Remove,
    Replicate,
    Resume,
    apply,
)
from fastcore_services.kv.cluster.metadata.state import Cluster, Group, Node
from fastcore_services.kv.cluster.placement.planner import PlannerOptions, Report, next_move, plan_actions
from fastcore_services.kv.cluster.placement.targets import compute_goals, fair_shares, initial_metadata, zone_limit
from tests.support.short_runs import runs


def node(number: int, zone: int = 0, weight: float = 1) -> Node:
    return Node(number, f"host{number}", 6382, zone=f"zone{zone}", weight=weight)


@st.composite
def clusters(draw: st.DrawFn) -> Cluster:
    zones = draw(st.integers(1, 6))
    kinds = st.tuples(st.integers(0, zones - 1), st.sampled_from([1, 1, 1, 2, 0.5]))
    nodes = [node(i, *kind) for i, kind in enumerate(draw(st.lists(kinds, min_size=1, max_size=20)), 1)]
    return initial_metadata(
        nodes, groups=draw(st.sampled_from([1, 16, 64])), replicas=draw(st.sampled_from([1, 2, 3, 5]))
    )


def settled(cluster: Cluster) -> Cluster:
    """Return the cluster with every replica on its target node."""
    cluster = apply(cluster, Assign(cluster.epoch, compute_goals(cluster)))
    return replace(cluster, groups={i: replace(g, voters=g.goal, learners=()) for i, g in cluster.groups.items()})


def check_rules(cluster: Cluster, goals: dict[int, tuple[int, ...]]) -> None:
    usable = cluster.usable()
    count = min(cluster.replicas, len(usable))
    limit = zone_limit([member.zone for member in usable], count)
    shares = fair_shares(usable, len(cluster.groups), count, limit)
    load = Counter(i for members in goals.values() for i in members)
    for number, members in goals.items():
        usable_members = [i for i in members if cluster.nodes[i].usable]
        assert len(usable_members) == count and len(set(members)) == len(members) <= cluster.replicas, number
        assert max(Counter(cluster.nodes[i].zone for i in usable_members).values(), default=0) <= limit
    for number, share in shares.items():
        assert floor(share + 1e-6) <= load[number] <= ceil(share - 1e-6), (number, share, load)


def moved(before: dict[int, tuple[int, ...]], after: dict[int, tuple[int, ...]]) -> int:
    return sum(len(set(after[i]) - set(before[i])) for i in before)


changes = st.one_of(
    st.builds(lambda i, zone, weight: Join(node(i, zone, weight)), st.integers(1, 25), st.integers(0, 6), st.just(1)),
    st.builds(Drain, st.integers(1, 20)),
    st.builds(Resume, st.integers(1, 20)),
    st.builds(Fail, st.integers(1, 20)),
    st.builds(Replicate, st.sampled_from([1, 2, 3, 5])),
)


@settings(max_examples=runs(150), deadline=None)
@given(clusters(), st.lists(changes, max_size=6))
def test_placement_respects_weights_and_zones_after_any_change(cluster, scenario):
    check_rules(cluster, compute_goals(cluster))
    for change in scenario:
        try:
            cluster = apply(cluster, change)
        except commands.CommandRejectedError:
            continue
        goals = compute_goals(cluster)
        check_rules(cluster, goals)
        cluster = settled(cluster)
        assert compute_goals(cluster) == goals  # The placement is a fixed point.
        assert state.decode(state.encode(cluster)) == cluster


@settings(max_examples=runs(80), deadline=None)
@given(st.integers(3, 20), st.sampled_from([16, 64, 100]), st.sampled_from([1, 3]))
def test_join_or_failure_moves_a_near_minimal_number_of_replicas(nodes, groups, replicas):
    cluster = initial_metadata([node(i) for i in range(1, nodes + 1)], groups=groups, replicas=replicas)
    before = compute_goals(cluster)
    joined = compute_goals(apply(cluster, Join(node(99))))
    assert moved(before, joined) == sum(99 in members for members in joined.values())
    left = compute_goals(apply(cluster, Fail(1)))
    replica_count = sum(1 in members for members in before.values()) if nodes > replicas else 0
    # An extra move is needed if all nodes with spare capacity already hold the group.
    assert replica_count <= moved(before, left) <= 1.1 * replica_count + 1


def test_zone_spreading_takes_priority_over_even_load():
    few = [node(1, 0), node(2, 1), *(node(i, 2) for i in range(3, 9))]
    for members in compute_goals(initial_metadata(few, groups=64, replicas=3)).values():
        assert {1, 2} < set(members)
    assert zone_limit(["a", "a", "b", "b"], 3) == 2
    assert zone_limit(["a", "b", "c", "c", "c"], 5) == 3


class World:
    """Simulated Raft groups that follow the cluster metadata after random delays, with the downtime of each node."""

    PLANNER_OPTIONS = PlannerOptions(max_moves=3, failure_timeout=10, down_timeout=2)

    def __init__(self, cluster: Cluster, seed: int):
        self.cluster = cluster
        self.random = random.Random(seed)
        self.members = {i: (g.version, g.voters, g.learners) for i, g in cluster.groups.items()}
        self.leaders = {i: g.voters[0] for i, g in cluster.groups.items()}
        self.replicas = {i: set(g.voters) for i, g in cluster.groups.items()}
        self.downtime: dict[int, float] = {}
        self.moves = 0

    def has_majority(self, group: int) -> bool:
        voters = self.members[group][1]
        return 2 * sum(i not in self.downtime for i in voters) > len(voters)

    def reports(self) -> dict[int, Report]:
        reports = {}
        for number, group in self.cluster.groups.items():
            version, voters, learners = self.members[number]
            if not self.has_majority(number):
                continue
            up = [i for i in voters if i not in self.downtime]
            if version < group.version and self.random.random() < 0.5:
                both = {*voters} | {*group.voters}
                assert len(both) + len(group.learners) < 15  # FC_RAFT_MEMBERS
                assert 2 * sum(i not in self.downtime for i in group.voters) > len(group.voters)
                self.members[number] = (group.version, group.voters, group.learners)
                version, voters, learners = self.members[number]
            if self.leaders[number] not in set(voters) - set(self.downtime):
                self.leaders[number] = self.random.choice([i for i in voters if i not in self.downtime] or up)
            reachable = {i for i in voters + learners if i not in self.downtime}
            for learner in reachable & set(learners):
                if self.random.random() < 0.5:
                    self.replicas[number].add(learner)
            ready = reachable & set(learners) & self.replicas[number]
            reports[number] = Report(self.leaders[number], 1, version, tuple(reachable), tuple(ready))
        return reports

    def tick(self) -> bool:
        """Simulate one second. Return False if there was nothing left to do."""
        self.downtime = {i: seconds + 1 for i, seconds in self.downtime.items()}
        for returned in [
            member for member in self.cluster.nodes.values() if member.failed and member.id not in self.downtime
        ]:
            self.cluster = apply(self.cluster, Join(replace(returned, failed=False)))
        reports = self.reports()
        plan = plan_actions(self.cluster, reports, self.downtime, self.PLANNER_OPTIONS)
        for command in plan.commands:
            self.cluster = apply(
                self.cluster, messages.decode(messages.encode(messages.CommandRequest(1, command))).command
            )
            self.moves += isinstance(command, Move)
        for group, leader, to in plan.transfers:
            assert self.leaders[group] == leader and to in self.members[group][1]
            self.leaders[group] = to
        for number, group in self.cluster.groups.items():
            self.replicas[number] &= set(group.members)  # Nodes that are no longer members delete their replica.
            for voters in (group.voters, self.members[number][1]):  # The group may still use its old configuration.
                assert set(voters) <= self.replicas[number], "every voter must have a complete replica"
        moving = [i for i, group in self.cluster.groups.items() if group.learners and self.has_majority(i)]
        assert len(moving) <= self.PLANNER_OPTIONS.max_moves
        lagging = any(self.members[i][0] < g.version and self.has_majority(i) for i, g in self.cluster.groups.items())
        return bool(plan.commands or plan.transfers or moving or lagging)

    def settle(self, *, always_up: bool = True) -> None:
        quiet = 0
        for _ in range(3000):
            quiet = 0 if self.tick() else quiet + 1
            if always_up:
                assert all(self.has_majority(i) for i in self.members)
            if quiet > self.PLANNER_OPTIONS.failure_timeout:
                return
        raise AssertionError("rebalancing did not finish")

    def check_settled(self) -> None:
        check_rules(self.cluster, {i: group.voters for i, group in self.cluster.groups.items()})
        up = {i: [v for v in group.voters if v not in self.downtime] for i, group in self.cluster.groups.items()}
        led = Counter(self.leaders.values())
        for number in self.cluster.nodes:
            share = sum(1 / len(voters) for voters in up.values() if number in voters)
            if not any(member.draining for member in self.cluster.nodes.values()):
                assert floor(share + 1e-6) <= led[number] <= ceil(share - 1e-6)


events = st.lists(
    st.tuples(st.sampled_from(["join", "die", "return", "drain", "resume", "replicas"]), st.integers(0, 99))
)


@settings(max_examples=runs(40), deadline=None)
@given(st.integers(3, 8), st.integers(1, 4), st.integers(0, 2**32), events.filter(lambda drawn: len(drawn) <= 6))
def test_rebalancing_finishes_without_any_raft_group_losing_its_quorum(nodes, zones, seed, scenario):
    """At most one node is down at a time, so every group must have a majority throughout."""
    world = World(initial_metadata([node(i, i % zones) for i in range(1, nodes + 1)], groups=16, replicas=3), seed)
    for kind, number in scenario:
        known = sorted(world.cluster.nodes)
        node_id = known[number % len(known)]
        match kind:
            case "join":
                world.cluster = apply(world.cluster, Join(node(max(known) + 1, number % zones)))
            case "die" if not world.downtime:
                world.downtime[node_id] = 0
            case "return":
                world.downtime.clear()
            case "drain" | "resume":
                try:
                    world.cluster = apply(world.cluster, (Drain if kind == "drain" else Resume)(node_id))
                except commands.CommandRejectedError:
                    assert len(world.cluster.usable()) <= world.cluster.replicas
            case "replicas":
                world.cluster = apply(world.cluster, Replicate((3, 5)[number % 2]))
        for _ in range(number % 30):  # The next event may interrupt a move.
            world.tick()
            assert all(world.has_majority(i) for i in world.members)
    world.settle()
    world.check_settled()


@settings(max_examples=runs(20), deadline=None)
@given(st.integers(0, 2**32), st.sets(st.integers(1, 7), min_size=2, max_size=3), st.integers(0, 10))
def test_groups_without_a_quorum_do_not_block_the_repair_of_others(seed, dying, ticks):
    """A group that loses its majority, even during a move, waits until its nodes return."""
    world = World(initial_metadata([node(i) for i in range(1, 8)], groups=32, replicas=3), seed)
    world.cluster = apply(world.cluster, Join(node(8)))
    for _ in range(ticks):
        world.tick()
    world.downtime = dict.fromkeys(dying, 0)
    stuck = {i for i in world.members if not world.has_majority(i)}
    world.settle(always_up=False)
    for number, group in world.cluster.groups.items():
        assert (number in stuck) == bool(dying & set(group.voters)), (
            "only groups without a quorum may keep a dead voter"
        )
    world.downtime.clear()
    world.settle()
    world.check_settled()


def test_replica_move_is_postponed_if_most_new_voters_are_down():
    group = Group((1, 2, 3, 4, 5), (1, 2, 3))
    report = Report(leader=1, term=1, version=0, up=(1, 4, 5))
    assert next_move(1, group, report, {1, 4, 5}) is None
    report = replace(report, up=(1, 2, 4))
    assert next_move(1, group, report, {1, 2, 4}) == Move(1, 0, (1, 2, 3), (4, 5))


def test_drained_node_loses_all_replicas_and_can_be_removed():
    world = World(initial_metadata([node(i) for i in range(1, 6)], groups=32, replicas=3), 1)
    world.cluster = apply(world.cluster, Drain(2))
    replica_count = len(world.cluster.held_by(2))
    world.settle()
    assert world.cluster.held_by(2) == [] and 2 not in world.leaders.values()
    # Each replica takes three steps: add a learner, swap it with the voter, and remove the old voter.
    assert world.moves == 3 * replica_count
    world.cluster = apply(world.cluster, Remove(2))
    world.settle()
    assert 2 not in world.cluster.nodes
