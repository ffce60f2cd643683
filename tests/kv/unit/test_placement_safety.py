"""The planner with groups of random sizes, nodes with little room, restarts and broken links.

The model in tests/kv/support/placement.py checks each planned move and leadership transfer.
"""

import contextlib
from collections import Counter

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from fastcore_services.kv.cluster import messages
from fastcore_services.kv.cluster.messages import NodeStatus, ReplicaStatus
from fastcore_services.kv.cluster.metadata.commands import (
    CommandRejectedError,
    Drain,
    Fail,
    Join,
    Replicate,
    Resume,
    apply,
)
from fastcore_services.kv.cluster.metadata.state import META
from fastcore_services.kv.cluster.placement.room import Limits, Space
from fastcore_services.kv.cluster.placement.targets import find_unplaced, initial_metadata
from fastcore_services.kv.cluster.reports import StatusTable
from tests.kv.support.placement import World, node
from tests.support.short_runs import runs

SIZE = 1000


def filled_world(nodes: int, fill: float, groups: int = 63, replicated: bool = False) -> World:
    """Return a balanced cluster with groups of equal size, whose fullest node uses `fill` of its memory."""
    members = [replace(node(i), replicated=replicated) for i in range(1, nodes + 1)]
    world = World(initial_metadata(members, groups=groups), seed=1)
    world.sizes = dict.fromkeys(world.cluster.groups.keys() - {META}, SIZE)
    limits = Limits(memory=max(map(world.bytes_on, world.cluster.nodes)) / fill)
    world.limits = dict.fromkeys(range(1, 10), limits)
    world.settle()
    return world


def lose(world: World, node_id: int) -> None:
    world.downtime[node_id] = 0
    world.cluster = apply(world.cluster, Fail(node_id))


def test_failure_fills_the_other_nodes_only_as_far_as_is_safe_and_the_rebuild_resumes_with_more_room():
    world = filled_world(4, fill=0.76)
    predicted = find_unplaced(world.cluster, world.space, without=4)
    lose(world, 4)
    world.settle()
    assert all(0.8 < world.bytes_on(i) / world.limits[i].memory <= 0.85 for i in (1, 2, 3))
    assert find_unplaced(world.cluster, world.space) == predicted == world.cluster.held_by(4) != []
    world.sizes = dict.fromkeys(world.sizes, SIZE // 2)
    world.settle()
    assert not world.cluster.held_by(4) and not find_unplaced(world.cluster, world.space)


@pytest.mark.parametrize(("fill", "is_absorbed"), [(0.70, True), (0.73, False)])
def test_nodes_fill_beyond_the_usual_room_only_if_that_rebuilds_every_replica(fill, is_absorbed):
    world = filled_world(4, fill)
    lose(world, 4)
    world.settle()
    fullest = max(world.bytes_on(i) / world.limits[i].memory for i in (1, 2, 3))
    assert bool(world.cluster.held_by(4)) != is_absorbed
    assert 0.8 < fullest <= (0.95 if is_absorbed else 0.85)


@pytest.mark.parametrize("limits", [Limits(memory=10 * SIZE), Limits(disk=21 * SIZE)], ids=["memory", "disk"])
def test_small_new_node_gets_only_what_fits(limits):
    world = filled_world(3, fill=0.5)
    world.limits[4] = limits
    world.cluster = apply(world.cluster, Join(node(4)))
    world.settle()
    assert world.bytes_on(4) == 8 * SIZE and not find_unplaced(world.cluster, world.space)


def test_replicas_go_to_whichever_node_has_room():
    world = filled_world(5, fill=0.84)
    world.limits[3] = Limits()
    world.limits[4] = Limits(disk=0)
    before = world.cluster.held_by(4)
    lose(world, 5)
    world.settle()
    assert world.cluster.held_by(4) == before
    assert all(3 in world.cluster.groups[number].voters for number in world.cluster.held_by(5))


@pytest.mark.parametrize("replicated", [False, True])
def test_node_of_a_full_cache_can_be_replaced_by_an_equal_one_but_not_by_a_smaller_one(replicated):
    world = filled_world(3, fill=1, replicated=replicated)
    assert not find_unplaced(world.cluster, world.space, without=3)
    world.downtime[3] = 0
    world.limits[4] = Limits(memory=0.9 * world.limits[3].memory)
    world.cluster = apply(world.cluster, Join(replace(node(4), alias=3, replicated=replicated)))
    world.settle()
    assert find_unplaced(world.cluster, world.space)
    world.limits[4] = world.limits[3]
    world.settle()
    assert set(world.cluster.nodes) == {1, 2, 4}


def test_move_is_abandoned_if_its_target_runs_out_of_room():
    world = filled_world(3, fill=0.5)
    world.cluster = apply(world.cluster, Join(node(4)))
    while not world.bytes_on(4):
        world.tick()
    world.limits[4] = Limits(memory=SIZE / 2)
    world.settle()
    assert world.bytes_on(4) == 0 and all(len(group.voters) == 3 for group in world.cluster.groups.values())


def test_raising_the_number_of_replicas_adds_only_those_that_fit():
    world = filled_world(5, fill=0.7)
    world.cluster = apply(world.cluster, Replicate(5))
    world.settle()
    assert all(world.bytes_on(i) <= 0.85 * world.limits[i].memory for i in world.cluster.nodes)
    missing = sum(5 - len(group.voters) for group in world.cluster.groups.values())
    assert 0 < missing == len(find_unplaced(world.cluster, world.space)) < 2 * 64


def test_limits_come_from_the_status_messages_and_a_node_of_the_previous_version_has_none():
    table = StatusTable()
    replicas = {1: ReplicaStatus(commit_index=1, keys=1, bytes=30, leader=0)}
    table.update(1, NodeStatus(epoch=1, replicas=replicas, memory_max=100, disk_free=500), now=0)
    table.update(2, NodeStatus(epoch=1, memory_max=100, disk_free=500, disk_full=True), now=0)
    old_status = messages.decode(msgspec.msgpack.encode([1, 1, "", {}, {}, 0, [], None, 0.0, {}, False]))
    assert isinstance(old_status, NodeStatus)
    table.update(3, old_status, now=0)
    assert table.measure_space(now=1) == Space({1: 30}, {1: Limits(100, 530), 2: Limits(100, 0), 3: Limits()})


KINDS = ["join", "die", "return", "restart", "drain", "resume", "replicas", "grow", "shrink", "limit", "cut", "heal"]
events = st.lists(st.tuples(st.sampled_from(KINDS), st.integers(0, 999)), max_size=8)


def draw_limits(world: World, used: int) -> Limits:
    memory = used + world.random.randrange(1, 10 * SIZE)
    disk = world.random.choice([0, 3 * used + world.random.randrange(10 * SIZE), *[100 * SIZE] * 6])
    return Limits(memory, disk)


def inject(world: World, kind: str, number: int, zones: int) -> None:
    """Apply one event. A node that is down and a broken link never coincide, so that each group keeps a majority."""
    known = sorted(world.cluster.nodes)
    node_id = known[number % len(known)]
    match kind:
        case "join":
            world.cluster = apply(world.cluster, Join(node(max(known) + 1, number % zones)))
            world.limits[max(known) + 1] = draw_limits(world, used=0)
        case "die" if not world.downtime and not world.broken_links:
            world.downtime[node_id] = 0
        case "return":
            world.downtime.clear()
        case "restart":
            world.applying = {node_id}
        case "drain" | "resume":
            with contextlib.suppress(CommandRejectedError):
                world.cluster = apply(world.cluster, (Drain if kind == "drain" else Resume)(node_id))
        case "replicas":
            world.cluster = apply(world.cluster, Replicate((3, 5)[number % 2]))
        case "grow" | "shrink":
            factor = 1.5 if kind == "grow" else 0.6
            world.sizes = {i: int(size * world.random.uniform(1, factor)) for i, size in world.sizes.items()}
        case "limit":
            world.limits[node_id] = draw_limits(world, used=number * 10)
        case "cut" if not world.downtime:
            world.broken_links = {frozenset(world.random.sample(known, 2))}
        case "heal":
            world.broken_links.clear()


@settings(max_examples=runs(40), deadline=None)
@given(st.integers(3, 7), st.integers(1, 4), st.integers(0, 2**32), events)
def test_planner_comes_to_rest_and_every_missing_replica_is_explained(nodes, zones, seed, scenario):
    world = World(initial_metadata([node(i, i % zones) for i in range(1, nodes + 1)], groups=16), seed)
    world.sizes = {number: int(world.random.expovariate(1 / SIZE)) for number in range(1, 17)}
    world.limits = {i: draw_limits(world, world.bytes_on(i)) for i in world.cluster.nodes}
    for kind, number in scenario:
        inject(world, kind, number, zones)
        for _ in range(number % 30):  # The next event may interrupt a move.
            world.tick()
    world.applying.clear()
    world.settle()
    for number, group in world.cluster.groups.items():
        up = set(group.voters) - world.downtime.keys()
        reaching_all = {voter for voter in up if all(world.reaches(voter, other) for other in up)}
        assert world.leaders[number] in reaching_all
    world.broken_links.clear()
    world.settle()

    wanted = min(world.cluster.replicas, len(world.cluster.usable()))
    unplaced = Counter(find_unplaced(world.cluster, world.space))
    for number, group in world.cluster.groups.items():
        assert set(group.voters) == set(group.goal) and not group.learners
        assert sum(world.cluster.nodes[voter].usable for voter in group.voters) == wanted - unplaced[number]

    # Sizes that waver may let a last replica fit. After that, they change nothing.
    sizes = world.sizes
    for _ in range(2):
        before = world.assignments, world.moves, world.transfers
        for factor in (0.99, 1.01):
            world.sizes = {number: int(size * factor) for number, size in sizes.items()}
            world.settle()
    assert (world.assignments, world.moves, world.transfers) == before


@settings(max_examples=runs(40), deadline=None)
@given(st.integers(3, 7), st.integers(1, 4), st.integers(0, 2**32), st.floats(0.8, 1))
def test_failed_node_can_be_replaced_by_an_equal_one_whatever_the_sizes(nodes, zones, seed, fill):
    world = World(initial_metadata([node(i, i % zones) for i in range(1, nodes + 1)], groups=16), seed)
    world.sizes = {number: int(world.random.expovariate(1 / SIZE)) for number in range(1, 17)}
    lost = max(world.cluster.nodes, key=world.bytes_on)
    world.limits = dict.fromkeys(range(1, nodes + 2), Limits(memory=world.bytes_on(lost) / fill))
    world.downtime[lost] = 0
    for _ in range(world.random.randrange(20)):  # The node may be marked as failed before its replacement joins.
        world.tick()
    world.cluster = apply(world.cluster, Join(node(nodes + 1, lost % zones)))
    world.settle()
    assert not world.cluster.held_by(lost)


@settings(max_examples=runs(20), deadline=None)
@given(st.integers(4, 7), st.integers(1, 4), st.integers(0, 2**32))
def test_drain_finishes_if_it_was_predicted_to_fit(nodes, zones, seed):
    world = World(initial_metadata([node(i, i % zones) for i in range(1, nodes + 1)], groups=16), seed)
    world.sizes = {number: int(world.random.expovariate(1 / SIZE)) for number in range(1, 17)}
    world.limits = {i: draw_limits(world, int(1.3 * world.bytes_on(i))) for i in world.cluster.nodes}
    world.settle()
    fits = not find_unplaced(world.cluster, world.space, without=1)
    world.cluster = apply(world.cluster, Drain(1))
    world.settle()
    assert not (fits and world.cluster.held_by(1))
