"""Where copies belong, and that the way there is safe: drawn clusters whose nodes join, leave, die and come back."""

import random
from collections import Counter
from math import ceil, floor

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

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
    """With all copies where they belong."""
    cluster = apply(cluster, Assign(cluster.epoch, compute_goals(cluster)))
    return replace(cluster, groups={i: replace(g, voters=g.goal, learners=()) for i, g in cluster.groups.items()})


def check_rules(cluster: Cluster, wanted: dict[int, tuple[int, ...]]) -> None:
    usable = cluster.usable()
    count = min(cluster.replicas, len(usable))
    limit = zone_limit([one.zone for one in usable], count)
    shares = fair_shares(usable, len(cluster.groups), count, limit)
    load = Counter(i for holders in wanted.values() for i in holders)
    for number, holders in wanted.items():
        fit = [i for i in holders if cluster.nodes[i].usable]
        assert len(fit) == count and len(set(holders)) == len(holders) <= cluster.replicas, number
        assert max(Counter(cluster.nodes[i].zone for i in fit).values(), default=0) <= limit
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


@settings(max_examples=150, deadline=None)
@given(clusters(), st.lists(changes, max_size=6))
def test_shares_and_zones_are_kept_whatever_happens(cluster, happens):
    check_rules(cluster, compute_goals(cluster))
    for change in happens:
        try:
            cluster = apply(cluster, change)
        except commands.CommandRejectedError:
            continue
        wanted = compute_goals(cluster)
        check_rules(cluster, wanted)
        cluster = settled(cluster)
        assert compute_goals(cluster) == wanted  # its own answer is where it stays
        assert state.decode(state.encode(cluster)) == cluster


@settings(max_examples=80, deadline=None)
@given(st.integers(3, 20), st.sampled_from([16, 64, 100]), st.sampled_from([1, 3]))
def test_only_what_must_move_does(nodes, groups, replicas):
    cluster = initial_metadata([node(i) for i in range(1, nodes + 1)], groups=groups, replicas=replicas)
    before = compute_goals(cluster)
    joined = compute_goals(apply(cluster, Join(node(99))))
    assert moved(before, joined) == sum(99 in holders for holders in joined.values())
    left = compute_goals(apply(cluster, Fail(1)))
    had = sum(1 in holders for holders in before.values()) if nodes > replicas else 0
    assert had <= moved(before, left) <= 1.1 * had + 1  # where only others have room, one more makes it


def test_zones_come_before_shares():
    few = [node(1, 0), node(2, 1), *(node(i, 2) for i in range(3, 9))]
    for holders in compute_goals(initial_metadata(few, groups=64, replicas=3)).values():
        assert {1, 2} < set(holders)
    assert zone_limit(["a", "a", "b", "b"], 3) == 2
    assert zone_limit(["a", "b", "c", "c", "c"], 5) == 3


class World:
    """Raft groups that do what the document says, each in its own time, and a clock for who is silent."""

    PACE = PlannerOptions(max_moves=3, failure_timeout=10, down_timeout=2)

    def __init__(self, cluster: Cluster, seed: int):
        self.cluster, self.random = cluster, random.Random(seed)
        self.members = {i: (g.version, g.voters, g.learners) for i, g in cluster.groups.items()}
        self.leaders = {i: g.voters[0] for i, g in cluster.groups.items()}
        self.copies = {i: set(g.voters) for i, g in cluster.groups.items()}
        self.silent: dict[int, float] = {}
        self.moves = 0

    def has_majority(self, group: int) -> bool:
        voters = self.members[group][1]
        return 2 * sum(i not in self.silent for i in voters) > len(voters)

    def reports(self) -> dict[int, Report]:
        initial_metadata = {}
        for number, group in self.cluster.groups.items():
            version, voters, learners = self.members[number]
            if not self.has_majority(number):
                continue
            up = [i for i in voters if i not in self.silent]
            if version < group.version and self.random.random() < 0.5:
                both = {*voters} | {*group.voters}
                assert len(both) + len(group.learners) < 15  # FC_RAFT_MEMBERS
                assert 2 * sum(i not in self.silent for i in group.voters) > len(group.voters)
                version, voters, learners = self.members[number] = (group.version, group.voters, group.learners)
            if self.leaders[number] not in set(voters) - set(self.silent):
                self.leaders[number] = self.random.choice([i for i in voters if i not in self.silent] or up)
            here = {i for i in voters + learners if i not in self.silent}
            for learner in here & set(learners):
                if self.random.random() < 0.5:
                    self.copies[number].add(learner)
            ready = here & set(learners) & self.copies[number]
            initial_metadata[number] = Report(self.leaders[number], 1, version, tuple(here), tuple(ready))
        return initial_metadata

    def tick(self) -> bool:
        """One second. False: nothing was left to do."""
        self.silent = {i: seconds + 1 for i, seconds in self.silent.items()}
        for returned in [one for one in self.cluster.nodes.values() if one.failed and one.id not in self.silent]:
            self.cluster = apply(self.cluster, Join(replace(returned, failed=False)))
        reports = self.reports()
        orders = plan_actions(self.cluster, reports, self.silent, self.PACE)
        for command in orders.commands:
            self.cluster = apply(self.cluster, commands.decode(commands.encode(command)))
            self.moves += isinstance(command, Move)
        for group, leader, to in orders.transfers:
            assert self.leaders[group] == leader and to in self.members[group][1]
            self.leaders[group] = to
        for number, group in self.cluster.groups.items():
            self.copies[number] &= set(group.members)  # who is not named deletes his
            for voters in (group.voters, self.members[number][1]):  # the group may not have followed yet
                assert set(voters) <= self.copies[number], "who votes has what the others have"
        moving = [i for i, group in self.cluster.groups.items() if group.learners and self.has_majority(i)]
        assert len(moving) <= self.PACE.max_moves
        follows = any(self.members[i][0] < g.version and self.has_majority(i) for i, g in self.cluster.groups.items())
        return bool(orders.commands or orders.transfers or moving or follows)

    def settle(self, *, always_up: bool = True) -> None:
        quiet = 0
        for _ in range(3000):
            quiet = 0 if self.tick() else quiet + 1
            if always_up:
                assert all(self.has_majority(i) for i in self.members)
            if quiet > self.PACE.failure_timeout:
                return
        raise AssertionError("the plan does not end")

    def check_settled(self) -> None:
        check_rules(self.cluster, {i: group.voters for i, group in self.cluster.groups.items()})
        up = {i: [v for v in group.voters if v not in self.silent] for i, group in self.cluster.groups.items()}
        led = Counter(self.leaders.values())
        for number in self.cluster.nodes:
            share = sum(1 / len(voters) for voters in up.values() if number in voters)
            if not any(one.draining for one in self.cluster.nodes.values()):
                assert floor(share + 1e-6) <= led[number] <= ceil(share - 1e-6)


events = st.lists(
    st.tuples(st.sampled_from(["join", "die", "return", "drain", "resume", "copies"]), st.integers(0, 99))
)


@settings(max_examples=40, deadline=None)
@given(st.integers(3, 8), st.integers(1, 4), st.integers(0, 2**32), events.filter(lambda drawn: len(drawn) <= 6))
def test_each_step_is_safe_and_the_plan_ends(nodes, zones, seed, happens):
    """One node at a time may be gone. Then each group has a majority at every moment, also while others move."""
    world = World(initial_metadata([node(i, i % zones) for i in range(1, nodes + 1)], groups=16, replicas=3), seed)
    for kind, number in happens:
        known = sorted(world.cluster.nodes)
        one = known[number % len(known)]
        match kind:
            case "join":
                world.cluster = apply(world.cluster, Join(node(max(known) + 1, number % zones)))
            case "die" if not world.silent:
                world.silent[one] = 0
            case "return":
                world.silent.clear()
            case "drain" | "resume":
                try:
                    world.cluster = apply(world.cluster, (Drain if kind == "drain" else Resume)(one))
                except commands.CommandRejectedError:
                    assert len(world.cluster.usable()) <= world.cluster.replicas
            case "copies":
                world.cluster = apply(world.cluster, Replicate((3, 5)[number % 2]))
        for _ in range(number % 30):  # the next event may come in the middle of it
            world.tick()
            assert all(world.has_majority(i) for i in world.members)
    world.settle()
    world.check_settled()


@settings(max_examples=20, deadline=None)
@given(st.integers(0, 2**32), st.sets(st.integers(1, 7), min_size=2, max_size=3), st.integers(0, 10))
def test_more_nodes_die_than_can_be_borne(seed, dying, turns):
    """Groups that have lost their majority wait for it and disturb nobody, also in the middle of a move; the others are
    mended."""
    world = World(initial_metadata([node(i) for i in range(1, 8)], groups=32, replicas=3), seed)
    world.cluster = apply(world.cluster, Join(node(8)))
    for _ in range(turns):
        world.tick()
    world.silent = dict.fromkeys(dying, 0)
    stuck = {i for i in world.members if not world.has_majority(i)}
    world.settle(always_up=False)
    for number, group in world.cluster.groups.items():
        assert (number in stuck) == bool(dying & set(group.voters)), "mended, or waiting"
    world.silent.clear()
    world.settle()
    world.check_settled()


def test_no_step_that_leaves_a_minority():
    group = Group((1, 2, 3, 4, 5), (1, 2, 3))
    report = Report(leader=1, term=1, version=0, up=(1, 4, 5))
    assert next_move(1, group, report, {1, 4, 5}) is None
    report = replace(report, up=(1, 2, 4))
    assert next_move(1, group, report, {1, 2, 4}) == Move(1, 0, (1, 2, 3), (4, 5))


def test_a_drained_node_is_emptied_and_can_go():
    world = World(initial_metadata([node(i) for i in range(1, 6)], groups=32, replicas=3), 1)
    world.cluster = apply(world.cluster, Drain(2))
    had = len(world.cluster.held_by(2))
    world.settle()
    assert world.cluster.held_by(2) == [] and 2 not in world.leaders.values()
    assert world.moves == 3 * had  # a learner, a voter in another's place, and that one named no more
    world.cluster = apply(world.cluster, Remove(2))
    world.settle()
    assert 2 not in world.cluster.nodes
