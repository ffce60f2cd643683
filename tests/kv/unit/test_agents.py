"""The cluster agent under joins, crashes, partitions and removals.

Raft and the network are simulated by tests/support/models/kv_simulation.py, which also checks the safety rules.
"""

from collections import Counter
from itertools import combinations
from math import ceil, floor

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from fastcore_services.cli.kv.status import assess_health, format_status
from fastcore_services.kv.cluster.bootstrap import BootstrapError, BootstrapPlan, PeersMissingError
from fastcore_services.kv.cluster.grace_period import RECONNECT_SECONDS
from fastcore_services.kv.cluster.metadata.commands import Command, Drain, Fail, Remove, Replicate
from fastcore_services.kv.cluster.metadata.state import META, Node
from fastcore_services.kv.cluster.node_record import Record
from fastcore_services.kv.cluster.view import ClusterView, build_view
from tests.support.models.kv_simulation import World
from tests.support.short_runs import runs


def new_node(number: int, zone: int = 0) -> Node:
    return Node(number, f"host{number}", 6382, f"host{number}:6380", zone=f"zone{zone}")


def settle(world: World, seconds: float = 600) -> None:
    assert world.run(seconds, world.is_settled), "the cluster did not converge"


def submit(world: World, node: int, command: Command) -> str:
    """Submit a command through `node`, retrying until its outcome is known. Return the rejection reason, or an empty
    string.
    """
    replies: list[tuple[int, str]] = []
    while not replies or not replies[-1][0]:
        count = len(replies)
        world.running[node].agent.submit(command, lambda epoch, refused: replies.append((epoch, refused)))
        assert world.run(60, lambda count=count: len(replies) > count), "the command got no reply"
        world.run(0.5)
    return replies[-1][1]


def view_of(world: World, node: int) -> ClusterView:
    return build_view(world.running[node].agent, {}, world.now)


def status_of(world: World, node: int) -> str:
    return "\n".join(format_status(view_of(world, node)))


def is_balanced(world: World) -> bool:
    led = Counter(group.leader for group in world.groups.values())
    nodes = [node.id for node in world.latest().usable()]
    share = len(world.groups) / len(nodes)
    return all(floor(share) <= led[node] <= ceil(share) for node in nodes)


def test_new_cluster_converges_and_balances_its_leaders():
    world = World(1)
    world.start_cluster(3, groups=16)
    settle(world, 30)
    assert world.run(30, lambda: is_balanced(world))
    cluster = world.latest()
    assert {node.clients for node in cluster.nodes.values()} == {f"host{i}:6380" for i in (1, 2, 3)}
    assert all(len(process.host.slot_map) == 16 for process in world.running.values())


def test_nodes_with_empty_directories_wait_for_the_bootstrap():
    world = World(2)
    world.start_peers(3, groups=4)
    world.run(60)
    assert not world.groups
    assert "fastcore kv bootstrap" in world.running[1].agent.membership_error()


def test_cluster_bootstrap_requires_every_configured_peer():
    world = World(2)
    world.start_peers(5, groups=4)
    world.kill(5)
    world.run(10)
    with pytest.raises(PeersMissingError, match="cannot reach node 5"):
        world.running[1].agent.bootstrap()


def test_bootstrap_requires_equal_settings_on_all_nodes():
    world = World(2)
    world.start_peers(3, groups=4)
    world.kill(3)
    world.start(world.node_configs[3], BootstrapPlan(list(world.node_configs.values()), 5, 3))
    world.run(10)
    with pytest.raises(
        BootstrapError, match=r"must be the same on all nodes: node 3 has .*groups: 5.* has .*groups: 4"
    ):
        world.running[1].agent.bootstrap()


@pytest.mark.parametrize("seed", range(5))
def test_concurrent_bootstraps_create_one_cluster(seed):
    world = World(seed)
    world.start_peers(5, groups=4)
    assert world.run(30, lambda: sum(world.bootstrap(node) for node in (5, 4, 3, 2, 1)) == 5)
    settle(world)
    assert len({record.cluster_id for record in world.records.values()}) == 1
    assert set(world.latest().nodes) == {1, 2, 3, 4, 5}
    with pytest.raises(BootstrapError, match="already been bootstrapped"):
        world.running[2].agent.bootstrap()


def test_joining_nodes_get_replicas_and_a_drained_node_can_be_removed():
    world = World(3)
    world.start_cluster(3, groups=16)
    for number in (4, 5):
        world.start(new_node(number))
    settle(world)
    assert world.run(60, lambda: is_balanced(world)), "new nodes must lead groups too"
    cluster = world.latest()
    held = {number: len(cluster.held_by(number)) for number in cluster.nodes}
    assert sum(held.values()) == 3 * 17 and set(held.values()) <= {10, 11}
    assert "is still assigned to" in submit(world, 5, Remove(2))
    assert submit(world, 5, Drain(2)) == ""
    assert world.run(600, lambda: not world.latest().held_by(2))
    assert submit(world, 5, Remove(2)) == ""
    settle(world)
    world.run(5)
    assert "removed" in world.running[2].agent.membership_error() and not world.running[2].host.open
    world.kill(2)
    world.start(world.node_configs[2])
    world.run(20)
    assert 2 not in world.latest().nodes, "a removed node must not rejoin"


@pytest.mark.parametrize("seconds", [0.3, 1, 30])
def test_wiped_node_rejoins_under_a_new_id(seconds):
    """The model fails if a node votes in a group whose log it has lost, even right after the bootstrap."""
    world = World(4)
    world.start_cluster(3, groups=4)
    world.run(seconds)
    node = 2
    for _ in range(2):
        world.wipe(node)
        world.start(replace(world.node_configs.pop(node), id=2), world.plan)
        assert world.run(120, lambda node=node: world.is_settled() and node not in world.latest().nodes)
        [node] = set(world.latest().nodes) - {1, 3}
        assert world.latest().nodes[node].alias == 2 and len(world.running[node].host.open) == 5


def test_new_node_configured_with_the_same_number_as_a_running_member_joins_without_replacing_it():
    world = World(4)
    world.start_cluster(3, groups=4)
    settle(world)
    world.records[9] = Record(9, "another directory", alias=2)
    world.start(new_node(9))
    settle(world)
    assert {node.id for node in world.latest().usable()} == {1, 2, 3, 9}


def test_nodes_can_swap_addresses():
    world = World(4)
    world.start_cluster(3, groups=4)
    settle(world)
    for node, other in ((1, 2), (2, 1)):
        world.kill(node)
        world.start(replace(world.node_configs[node], host=f"host{other}"), world.plan)
    settle(world)
    assert [node.host for node in world.latest().usable()] == ["host2", "host1", "host3"]


def test_node_that_has_just_died_can_be_marked_as_failed():
    world = World(5)
    world.start_cluster(4, groups=4)
    settle(world)
    victim = next(node for node in (3, 4) if node != world.groups[META].leader)
    world.kill(victim)
    assert submit(world, 1, Fail(victim)) == ""
    assert not world.run(10, lambda: not world.latest().nodes[victim].failed)


def test_node_stays_marked_as_failed_across_leader_changes():
    world = World(5)
    world.start_cluster(4, groups=4)
    settle(world)
    world.kill(4)
    assert world.run(60, lambda: world.latest().nodes[4].failed)
    returned = []
    for _ in range(6):
        group = world.groups[META]
        world.elect(group, next(node for node in sorted(group.voters) if node != group.leader and node != 4))
        world.run(5, lambda: returned.append(not world.latest().nodes[4].failed) or False)
    assert not any(returned)
    world.start(world.node_configs[4])
    settle(world, 60)


events = st.lists(
    st.tuples(st.sampled_from(["join", "kill", "start", "drain", "replicas", "cut", "heal"]), st.integers(0, 999)),
    max_size=8,
)


@settings(max_examples=runs(20), deadline=None)
@example(387, 6, 3, [])  # A leader with stale metadata must not undo a newer membership change.
@given(st.integers(0, 2**32), st.integers(3, 6), st.integers(1, 3), events)
def test_cluster_converges_after_random_faults_and_membership_changes(seed, nodes, zones, scenario):
    world = World(seed)
    world.start_cluster(nodes, groups=8, zones=zones)
    run_scenario(world, scenario, zones)


@settings(max_examples=runs(12), deadline=None)
@given(st.integers(0, 2**32), st.integers(3, 6), st.integers(1, 3), events)
def test_cluster_with_little_room_and_slow_restarts_comes_to_rest_and_explains_what_is_missing(
    seed, nodes, zones, scenario
):
    """The model fails if a node receives more than its limit, or is to lead while it applies its log."""
    world = World(seed)
    world.start_cluster(nodes, groups=8, zones=zones)
    settle(world)
    world.sizes = {number: world.random.randrange(1000) for number in range(1, 9)}
    for node in range(1, 10):
        world.memory_limits[node] = int(1.1 * world.memory_used(node)) + world.random.randrange(1, 2000)
    world.replay_seconds = 8
    world.run(3)
    run_scenario(world, scenario, zones)
    world.run(30)
    settle(world)
    world.run(10)
    before = world.latest(), world.transfers
    world.run(20)
    assert (world.latest(), world.transfers) == before
    if assess_health(view_of(world, 1)) != "healthy":
        assert "No node has room for" in status_of(world, 1)


def run_scenario(world: World, scenario: list[tuple[str, int]], zones: int) -> None:
    """Apply the events, then heal all faults and wait until the cluster has settled."""
    for kind, number in scenario:
        world.run(number / 40)
        known = sorted(world.node_configs)
        node_id = known[number % len(known)]
        match kind:
            case "join" if len(known) < 9:
                world.start(new_node(max(known) + 1, number % zones))
            case "kill" if len(world.running) == len(known):
                world.kill(node_id)
            case "start":
                start_all(world)
            case "drain" | "replicas" if node_id in world.running:
                command = Drain(node_id) if kind == "drain" else Replicate((3, 5)[number % 2])
                world.running[node_id].agent.submit(command, lambda epoch, refused: None)
            case "cut":
                world.cut.add(frozenset((node_id, known[number // 7 % len(known)])))
            case "heal":
                world.cut.clear()
    start_all(world)
    world.cut.clear()
    settle(world)


def start_all(world: World) -> None:
    for node in set(world.node_configs) - set(world.running):
        world.start(world.node_configs[node], world.plan if world.plan and node in world.plan.nodes else None)


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(3))
def test_partitioned_node_loses_its_replicas_and_gets_replicas_again_after_healing(seed):
    world = World(seed)
    world.start_cluster(5, groups=16)
    settle(world)
    world.cut = {frozenset((1, other)) for other in (2, 3, 4, 5)}
    assert world.run(300, lambda: not any(1 in group.members for group in world.latest().groups.values()))
    world.cut.clear()
    settle(world)
    assert world.latest().held_by(1)


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(4))
def test_restarted_node_gets_its_share_of_the_leaders_at_once_when_it_is_ready_and_clients_have_reconnected(seed):
    world = World(seed, loss=0)
    world.start_cluster(5, groups=64)
    assert world.run(60, lambda: world.is_settled() and is_balanced(world))
    world.kill(2)
    world.run(8)
    world.replay_seconds = 10
    world.start(world.node_configs[2], world.plan)
    world.transfers = 0

    def leads_or_is_healthy() -> bool:
        leads = any(group.leader == 2 for group in world.groups.values())
        return leads or assess_health(view_of(world, 1)) == "healthy"

    assert not world.run(9.5, leads_or_is_healthy)
    assert "Node 2 is still applying the log." in status_of(world, 1)
    assert not world.run(RECONNECT_SECONDS, lambda: any(group.leader == 2 for group in world.groups.values()))
    assert world.run(7, lambda: is_balanced(world))
    world.run(10)
    assert world.transfers <= 13 + 2, "few transfers may be needed besides those to the restarted node"


@pytest.mark.sampled
@pytest.mark.parametrize("link", list(combinations(range(1, 6), 2)))
def test_broken_link_is_named_everywhere_and_neither_fails_a_node_nor_stops_a_join(link):
    world = World(sum(link))
    world.start_cluster(5, groups=16)
    settle(world)
    world.cut.add(frozenset(link))
    assert not world.run(40, lambda: any(node.failed for node in world.latest().nodes.values()))
    for node in world.running:
        assert f"Nodes {link[0]} and {link[1]} cannot reach each other." in status_of(world, node)
        assert {member.state for member in view_of(world, node).nodes} == {"up"}
    assert world.groups[META].leader not in link
    assert not any(group.leader in link for group in world.groups.values() if set(link) <= group.voters)
    transfers = world.transfers
    world.run(10)
    assert world.transfers == transfers

    world.start(new_node(6))
    world.cut.add(frozenset((6, link[0])))
    settle(world)
    assert len(world.latest().held_by(6)) >= 8
    world.cut.clear()
    assert world.run(30, lambda: is_balanced(world) and assess_health(view_of(world, 1)) == "healthy")


def test_node_that_dies_or_restarts_is_not_mistaken_for_a_broken_link():
    world = World(1)
    world.start_cluster(4, groups=4)
    settle(world)

    def names_a_link() -> bool:
        return any(process.agent.links.broken for process in world.running.values())

    world.kill(4)
    assert view_of(world, 1).nodes[3].state == "down"
    assert not world.run(6, names_a_link)
    world.start(world.node_configs[4], world.plan)
    assert not world.run(10, names_a_link)
