"""Property tests of replica placement, and of the safety of each move, while nodes join, leave, fail and return."""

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
from fastcore_services.kv.cluster.metadata.state import Cluster, Group
from fastcore_services.kv.cluster.placement.observations import Report
from fastcore_services.kv.cluster.placement.planner import next_move
from fastcore_services.kv.cluster.placement.targets import initial_metadata, zone_limit
from tests.kv.support.placement import World, check_rules, goals_of, node
from tests.support.short_runs import runs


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
    cluster = apply(cluster, Assign(cluster.epoch, goals_of(cluster)))
    return replace(cluster, groups={i: replace(g, voters=g.goal, learners=()) for i, g in cluster.groups.items()})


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
    check_rules(cluster, goals_of(cluster))
    for change in scenario:
        try:
            cluster = apply(cluster, change)
        except commands.CommandRejectedError:
            continue
        goals = goals_of(cluster)
        check_rules(cluster, goals)
        cluster = settled(cluster)
        assert goals_of(cluster) == goals  # The placement is a fixed point.
        assert state.decode(state.encode(cluster)) == cluster


@settings(max_examples=runs(80), deadline=None)
@given(st.integers(3, 20), st.sampled_from([16, 64, 100]), st.sampled_from([1, 3]))
def test_join_or_failure_moves_a_near_minimal_number_of_replicas(nodes, groups, replicas):
    cluster = initial_metadata([node(i) for i in range(1, nodes + 1)], groups=groups, replicas=replicas)
    before = goals_of(cluster)
    joined = goals_of(apply(cluster, Join(node(99))))
    assert moved(before, joined) == sum(99 in members for members in joined.values())
    left = goals_of(apply(cluster, Fail(1)))
    replica_count = sum(1 in members for members in before.values()) if nodes > replicas else 0
    # An extra move is needed if all nodes with spare capacity already hold the group.
    assert replica_count <= moved(before, left) <= 1.1 * replica_count + 1


def test_zone_spreading_takes_priority_over_even_load():
    few = [node(1, 0), node(2, 1), *(node(i, 2) for i in range(3, 9))]
    for members in goals_of(initial_metadata(few, groups=64, replicas=3)).values():
        assert {1, 2} < set(members)
    assert zone_limit(["a", "a", "b", "b"], 3) == 2
    assert zone_limit(["a", "b", "c", "c", "c"], 5) == 3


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
