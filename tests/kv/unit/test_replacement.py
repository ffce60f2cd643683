"""The replacement of a machine or a disk in a full cluster, and leadership on full disks.

Raft and the network are simulated by tests/support/models/kv_simulation.py, which also checks the memory limits.
"""

import pytest

from fastcore_services.kv.cluster.metadata.commands import Drain, Fail
from fastcore_services.kv.cluster.metadata.state import META, Node
from tests.kv.unit.test_agents import is_balanced, settle, submit
from tests.support.models.kv_simulation import World
from tests.support.short_runs import runs

GROUPS = 16
LIMIT = 1_000_000
SEEDS = range(runs(3))


def start_world(seed: int, nodes: int) -> World:
    world = World(seed)
    world.start_cluster(nodes, GROUPS)
    settle(world)
    assert world.run(30, lambda: is_balanced(world))
    return world


def start_filled_world(seed: int, nodes: int, fill: float, is_cache: bool) -> tuple[World, int]:
    """Return a cluster of equal nodes with groups of random sizes, and its fullest node, which is `fill` full."""
    world = start_world(seed, nodes)
    world.is_cache = is_cache
    world.sizes = {number: world.random.randrange(100, 1000) for number in world.groups if number != META}
    fullest = max(world.running, key=world.memory_used)
    factor = fill * LIMIT / world.memory_used(fullest)
    world.sizes = {number: int(size * factor) for number, size in world.sizes.items()}
    world.memory_limits = dict.fromkeys(range(1, nodes + 2), LIMIT)
    world.run(3)
    return world, fullest


def join(world: World) -> int:
    number = max(world.node_configs) + 1
    world.start(Node(number, f"host{number}", 6382, f"host{number}:6380", zone="zone0"))
    assert world.run(30, lambda: number in world.latest().nodes)
    return number


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("fill", "is_cache"), [(0.88, False), (0.999, False), (1.02, True)])
def test_lost_machine_is_replaced_by_an_equal_one_that_joins_before_it_is_removed(seed, fill, is_cache):
    world, lost = start_filled_world(seed, 3 + seed % 3, fill, is_cache)
    world.kill(lost)
    world.run(1)
    new = join(world)
    world.run(10)
    assert not world.latest().held_by(new), "its room is kept for the repair"
    submit(world, new, Fail(lost))
    assert world.run(120, lambda: not world.latest().held_by(lost))


@pytest.mark.parametrize("seed", SEEDS)
def test_balancing_that_is_under_way_stops_when_a_node_goes_down(seed):
    world, lost = start_filled_world(seed, 3, fill=0.99, is_cache=False)
    new = join(world)
    assert world.run(30, lambda: bool(world.latest().held_by(new)))
    world.kill(lost)
    world.run(15)
    assert len(world.latest().held_by(new)) <= 4


@pytest.mark.parametrize("seed", SEEDS)
def test_lost_disk_of_a_full_cache_is_rebuilt(seed):
    world, lost = start_filled_world(seed, 4 + seed % 2, fill=1.02, is_cache=True)
    world.wipe(lost)
    world.start(world.node_configs[lost], world.plan)
    assert world.run(30, lambda: lost not in world.running)
    world.memory_limits = dict.fromkeys(world.running, LIMIT)
    assert world.run(120, lambda: lost not in world.latest().nodes)


@pytest.mark.parametrize("seed", SEEDS)
def test_node_fails_after_balancing_and_the_others_take_its_replicas_back(seed):
    world, lost = start_filled_world(seed, 3, fill=0.88, is_cache=False)
    new = join(world)
    settle(world)
    world.kill(lost)
    submit(world, new, Fail(lost))
    assert world.run(120, lambda: not world.latest().held_by(lost))


def test_drain_never_takes_a_cache_beyond_its_limit():
    world, drained = start_filled_world(1, 3, fill=1.02, is_cache=True)
    new = join(world)
    submit(world, new, Drain(drained))
    world.run(40)
    assert world.latest().held_by(drained)
    assert world.memory_used(new) <= LIMIT


def leaders(world: World) -> set[int]:
    return {group.leader for group in world.groups.values()}


@pytest.mark.parametrize("seed", SEEDS)
def test_node_with_a_full_disk_leads_nothing_until_it_has_space_again(seed):
    world = start_world(seed, 3 + seed % 3)
    full = world.groups[META].leader
    world.full_disks = {full}
    assert world.run(10, lambda: full not in leaders(world))
    world.full_disks = set()
    assert world.run(60, lambda: is_balanced(world))


@pytest.mark.parametrize("seed", SEEDS)
def test_leaders_stay_while_all_disks_are_full_even_if_snapshots_free_them_for_moments(seed):
    world = start_world(seed, 3)
    world.full_disks = {1, 2, 3}
    world.run(15)
    assert is_balanced(world)
    transfers = world.transfers
    for _ in range(6):
        world.full_disks = {1, 2, 3} - {world.random.randint(1, 3)}
        world.run(4)
        world.full_disks = {1, 2, 3}
        world.run(3)
    assert world.transfers == transfers
