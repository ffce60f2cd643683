"""SWIM failure detection with Lifeguard, under simulated packet loss, partitions and process pauses."""

from random import Random

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from fastcore_services.kv.cluster.gossip.membership import DEFAULT_OPTIONS, Ack, Changed, Membership, Ping, Send
from fastcore_services.kv.cluster.gossip.updates import (
    ALIVE,
    DEAD,
    LEFT,
    SUSPECT,
    WITNESSES,
    MemberTable,
    MemberUpdate,
    Profile,
    merge_updates,
)
from tests.support.models.gossip_network import Network

PLAIN = DEFAULT_OPTIONS._replace(health_max=0, suspicion_max_multiplier=1, step_max=1e9)
"""Plain SWIM, with the Lifeguard extensions disabled."""


def network(seed: int, members: int, **kwargs) -> Network:
    net = Network(seed, **kwargs)
    for node in range(1, members + 1):
        net.start(node)
    assert net.run(60, net.has_converged) < 60
    return net


@pytest.mark.sampled
@pytest.mark.parametrize(("members", "dying", "bound"), [(3, 1, 12), (10, 2, 15), (100, 3, 20)])
def test_all_members_detect_dead_members_despite_packet_loss(members, dying, bound):
    net = network(members, members, loss=0.05)
    net.run(5)
    assert net.deaths == []
    for node in range(1, dying + 1):
        net.stop(node)
    assert net.run(bound, net.has_converged) < bound
    assert {update.node for _, update in net.deaths} == set(range(1, dying + 1))


def count_false_deaths(seed: int, shortest: float, longest: float, options=DEFAULT_OPTIONS) -> tuple[int, int]:
    """Pause 4 of 16 members repeatedly for a minute, letting them run only briefly in between.

    Returns:
        How often a healthy member was declared dead, and how often a paused one was.
    """
    net = network(seed, 16, loss=0.01, options=options)

    def pause(node: int) -> None:
        seconds = net.random.uniform(shortest, longest)
        net.pause(node, seconds)
        net.at(seconds + net.random.uniform(0.05, 0.06), lambda: pause(node))

    for node in range(1, 5):
        pause(node)
    net.run(60)
    deaths = {(update.node, update.incarnation) for _, update in net.deaths}
    return sum(node > 4 for node, _ in deaths), sum(node <= 4 for node, _ in deaths)


@pytest.mark.full
def test_short_pauses_rarely_cause_false_failure_detection():
    results = [count_false_deaths(seed, 0.5, 3) for seed in range(3)]
    assert sum(healthy for healthy, _ in results) == 0
    assert sum(slow for _, slow in results) <= 1  # Out of several hundred pauses.


@pytest.mark.full
def test_lifeguard_reduces_false_positives_compared_with_plain_swim():
    """With Lifeguard, no healthy member is declared dead, and stalled members less than half as often."""
    with_lifeguard = [count_false_deaths(seed, 5, 9) for seed in (1, 2)]
    without = [count_false_deaths(seed, 5, 9, PLAIN) for seed in (1, 2)]
    assert sum(healthy for healthy, _ in with_lifeguard) == 0 < sum(healthy for healthy, _ in without)
    assert 2 * sum(slow for _, slow in with_lifeguard) < sum(slow for _, slow in without)


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(6))
def test_membership_converges_after_partitions_restarts_and_leaves(seed):
    net = network(seed, 12, loss=0.1)
    random = Random(seed)
    for _ in range(3):
        for node in net.members:
            net.side[node] = random.randrange(3)
        net.run(random.uniform(1, 40))
        restarted, leaving = random.sample(sorted(net.members), 2)
        net.stop(restarted)
        net.run(random.uniform(0, 10))
        net.start(restarted, seeds=random.sample(sorted(net.members), 2))  # The member restarts at incarnation 0.
        for action in net.members[leaving].leave():
            net.transmit(leaving, action)
        net.stop(leaving)
    net.side.clear()
    assert net.run(60, net.has_converged) < 60


def test_indirect_probes_prevent_false_failures_over_broken_links():
    net = network(1, 6)
    net.broken = {(1, 2), (2, 1), (3, 4)}
    net.run(120)
    assert net.deaths == [] and all(member.health <= 1 for member in net.members.values())


def test_member_does_not_consider_itself_unhealthy_when_its_probes_of_a_dead_peer_fail():
    """The indirect probes return nacks, which show that the prober itself is working."""
    net = network(1, 6)
    net.stop(6)
    assert net.run(20, lambda: any(member.health for member in net.members.values())) == 20
    assert net.has_converged()


def test_simulation_is_deterministic_for_a_seed():
    def simulate() -> tuple:
        net = network(5, 8, loss=0.2)
        net.stop(3)
        net.run(30)
        return net.sent, net.deaths, [member.members for member in net.members.values()]

    assert simulate() == simulate()


# --- one member --------------------------------------------------------------------------------------------------------


def single_member(**kwargs) -> Membership:
    return Membership(1, Profile("h1", 1), Random(1), **kwargs)


def make_update(node: int, state: int = ALIVE, incarnation: int = 0, witnesses: tuple[int, ...] = ()) -> MemberUpdate:
    return MemberUpdate(node, incarnation, state, Profile(f"h{node}", 1), witnesses)


def test_node_resuming_from_a_pause_does_not_immediately_declare_suspected_peers_dead():
    member = single_member()
    member.step(0, Ping(2, 7, [make_update(2), make_update(3, SUSPECT, 0, (2,))], 1), ("h2", 1))
    assert not any(isinstance(action, Changed) for action in member.step(1000))
    member.step(1000, Ping(2, 8, [make_update(3, incarnation=1)], 1), ("h2", 1))
    assert member.members[3].state == ALIVE and member.silent() == {}
    dead = [action.now for i in range(1000) for action in member.step(1000 + i / 10) if isinstance(action, Changed)]
    assert {update.node for update in dead if update.state == DEAD} == {2, 3}


def test_suspicion_timeout_restarts_when_a_member_is_suspected_again_with_a_higher_incarnation():
    member = single_member()
    member.step(0, Ping(2, 7, [make_update(2), make_update(3, SUSPECT, 0, (2, 4, 5, 6))], 1), ("h2", 1))
    for tenths in range(35):
        member.step(tenths / 10)
    # Member 3 has refuted the first suspicion, and is suspected again.
    member.step(3.5, Ping(2, 8, [make_update(3, SUSPECT, 1, (2, 4, 5, 6))], 1), ("h2", 1))
    for tenths in range(35, 70):
        member.step(tenths / 10)
    assert member.members[3].state == SUSPECT


def test_delayed_gossip_about_a_dead_member_does_not_re_add_it_after_it_was_purged():
    member = single_member(options=DEFAULT_OPTIONS._replace(retention=10))
    member.step(0, Ping(2, 7, [make_update(2), make_update(3)], 1), ("h2", 1))
    member.step(0, Ping(2, 7, [make_update(3, DEAD)], 1), ("h2", 1))
    for tenths in range(150):
        member.step(tenths / 10)
    member.step(15, Ping(2, 8, [make_update(3, DEAD)], 1), ("h2", 1))
    assert 3 not in member.members


def test_member_refutes_gossip_that_it_is_dead_unless_it_has_left_the_cluster():
    member = single_member(incarnation=5)
    actions = member.step(0, Ping(2, 7, [make_update(2), make_update(1, DEAD, 9)], 1), ("h2", 1))
    assert member.members[1] == make_update(1, incarnation=10) and member.health == 1
    reply = next(action.message for action in actions if isinstance(action, Send) and isinstance(action.message, Ack))
    assert reply.number == 7 and reply.updates[0] == make_update(1, incarnation=10)
    member.leave()
    member.step(0, Ping(2, 7, [make_update(1, DEAD, 10)], 1), ("h2", 1))
    assert member.members[1].state == LEFT


def test_ping_addressed_to_another_node_id_is_ignored():
    assert not single_member().step(0, Ping(2, 7, [], 9), ("h2", 1))


def test_change_in_the_load_of_a_node_is_gossiped_to_all_members():
    net = network(1, 20)
    net.members[7].set_profile(Profile("h7", 1, joined=True, load=80))
    assert net.run(10, lambda: all(member.members[7].profile.load == 80 for member in net.members.values())) < 10


def test_gossip_message_fits_into_one_udp_packet():
    member = single_member()
    for node in range(2, 500):
        profile = Profile("192.168.100.200", 65535, 10**6, 100)
        member.step(0, Ping(node, 1, [MemberUpdate((1 << 53) - node, 2 * 10**9, ALIVE, profile)], 1), ("h2", 1))
    sent = [action for i in range(100) for action in member.step(i / 10) if isinstance(action, Send)]
    sizes = [len(msgspec.msgpack.encode(action.message)) for action in sent]
    assert 800 < max(sizes) < 1350


# --- update dissemination ---

updates = st.builds(
    lambda state, incarnation, by: make_update(9, state, incarnation, tuple(sorted(by)) if state == SUSPECT else ()),
    st.integers(ALIVE, LEFT),
    st.integers(0, 2),
    st.sets(st.integers(1, 8), max_size=WITNESSES),
)


@given(updates, updates, updates)
def test_merging_updates_is_commutative_associative_and_idempotent(a, b, c):
    assert merge_updates(a, b) == merge_updates(b, a)
    assert merge_updates(merge_updates(a, b), c) == merge_updates(a, merge_updates(b, c))
    assert merge_updates(a, a) is a


def test_new_gossip_updates_are_sent_first_and_none_is_starved():
    table = MemberTable()
    for node in range(1, 101):
        table.merge(make_update(node))
    sent = {update.node for _ in range(60) for update in table.select_updates(8, ())}
    assert len(sent) == 100
    for _ in range(200):
        table.select_updates(8, ())
    table.merge(make_update(50, SUSPECT))
    assert all(make_update(50, SUSPECT) in table.select_updates(8, (1,)) for _ in range(8))
