"""Members who watch each other, in a simulated network that loses and cuts, on machines that stall."""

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
"""SWIM as it was before Lifeguard."""


def network(seed: int, members: int, **kwargs) -> Network:
    net = Network(seed, **kwargs)
    for node in range(1, members + 1):
        net.start(node)
    assert net.run(60, net.agree) < 60
    return net


@pytest.mark.parametrize(("members", "dying", "bound"), [(3, 1, 12), (10, 2, 15), (100, 3, 20)])
def test_the_dead_are_found(members, dying, bound):
    """Each by everybody, although one message in twenty is lost."""
    net = network(members, members, loss=0.05)
    net.run(5)
    assert net.deaths == []
    for node in range(1, dying + 1):
        net.stop(node)
    assert net.run(bound, net.agree) < bound
    assert {update.node for _, update in net.deaths} == set(range(1, dying + 1))


def stalled(seed: int, shortest: float, longest: float, options=DEFAULT_OPTIONS) -> tuple[int, int]:
    """A quarter of 16 members run for moments between long pauses, for a minute. How often was one of the others
    declared dead, and how often one of them?"""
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


def test_the_slow_are_not_declared_dead():
    taken = [stalled(seed, 0.5, 3) for seed in range(3)]
    assert sum(healthy for healthy, _ in taken) == 0
    assert sum(slow for _, slow in taken) <= 1  # of some hundred pauses


def test_lifeguard_keeps_its_promise():
    """Members that hardly run: they take no healthy ones for dead, and are themselves much less often taken for it."""
    with_it = [stalled(seed, 5, 9) for seed in (1, 2)]
    without = [stalled(seed, 5, 9, PLAIN) for seed in (1, 2)]
    assert sum(healthy for healthy, _ in with_it) == 0 < sum(healthy for healthy, _ in without)
    assert 2 * sum(slow for _, slow in with_it) < sum(slow for _, slow in without)


@pytest.mark.parametrize("seed", range(6))
def test_all_agree_after_healing(seed):
    """Whatever happened: partitions, restarts with no memory, another node at an old address, leaving."""
    net = network(seed, 12, loss=0.1)
    random = Random(seed)
    for _ in range(3):
        for node in net.members:
            net.side[node] = random.randrange(3)
        net.run(random.uniform(1, 40))
        again, gone = random.sample(sorted(net.members), 2)
        net.stop(again)
        net.run(random.uniform(0, 10))
        net.start(again, seeds=random.sample(sorted(net.members), 2))  # incarnation 0 again
        for action in net.members[gone].leave():
            net.carry(gone, action)
        net.stop(gone)
    net.side.clear()
    assert net.run(60, net.agree) < 60


def test_two_who_do_not_hear_each_other_ask_others():
    net = network(1, 6)
    net.broken = {(1, 2), (2, 1), (3, 4)}
    net.run(120)
    assert net.deaths == [] and all(member.health <= 1 for member in net.members.values())


def test_who_finds_a_dead_one_does_not_think_itself_slow():
    """The others whom it asks say that they hear nothing either."""
    net = network(1, 6)
    net.stop(6)
    assert net.run(20, lambda: any(member.health for member in net.members.values())) == 20
    assert net.agree()


def test_one_seed_one_course():
    def course() -> tuple:
        net = network(5, 8, loss=0.2)
        net.stop(3)
        net.run(30)
        return net.sent, net.deaths, [member.members for member in net.members.values()]

    assert course() == course()


# --- one member --------------------------------------------------------------------------------------------------------


def alone(**kwargs) -> Membership:
    return Membership(1, Profile("h1", 1), Random(1), **kwargs)


def about(node: int, state: int = ALIVE, incarnation: int = 0, witnesses: tuple[int, ...] = ()) -> MemberUpdate:
    return MemberUpdate(node, incarnation, state, Profile(f"h{node}", 1), witnesses)


def test_a_pause_is_nobodys_death():
    member = alone()
    member.step(0, Ping(2, 7, [about(2), about(3, SUSPECT, 0, (2,))], 1), ("h2", 1))
    assert not any(isinstance(action, Changed) for action in member.step(1000))
    member.step(1000, Ping(2, 8, [about(3, incarnation=1)], 1), ("h2", 1))
    assert member.members[3].state == ALIVE and member.silent() == {}
    dead = [action.now for i in range(1000) for action in member.step(1000 + i / 10) if isinstance(action, Changed)]
    assert {update.node for update in dead if update.state == DEAD} == {2, 3}


def test_each_suspicion_has_its_own_time():
    member = alone()
    member.step(0, Ping(2, 7, [about(2), about(3, SUSPECT, 0, (2, 4, 5, 6))], 1), ("h2", 1))
    for tenths in range(35):
        member.step(tenths / 10)
    member.step(3.5, Ping(2, 8, [about(3, SUSPECT, 1, (2, 4, 5, 6))], 1), ("h2", 1))  # it had taken back the first
    for tenths in range(35, 70):
        member.step(tenths / 10)
    assert member.members[3].state == SUSPECT


def test_who_is_forgotten_stays_so():
    member = alone(options=DEFAULT_OPTIONS._replace(retention=10))
    member.step(0, Ping(2, 7, [about(2), about(3)], 1), ("h2", 1))
    member.step(0, Ping(2, 7, [about(3, DEAD)], 1), ("h2", 1))
    for tenths in range(150):
        member.step(tenths / 10)
    member.step(15, Ping(2, 8, [about(3, DEAD)], 1), ("h2", 1))
    assert 3 not in member.members


def test_it_takes_back_what_is_said_of_it():
    member = alone(incarnation=5)
    actions = member.step(0, Ping(2, 7, [about(2), about(1, DEAD, 9)], 1), ("h2", 1))
    assert member.members[1] == about(1, incarnation=10) and member.health == 1
    answer = next(one.message for one in actions if isinstance(one, Send) and isinstance(one.message, Ack))
    assert answer.number == 7 and answer.updates[0] == about(1, incarnation=10)
    member.leave()
    member.step(0, Ping(2, 7, [about(1, DEAD, 10)], 1), ("h2", 1))
    assert member.members[1].state == LEFT


def test_who_has_got_the_address_of_another_does_not_answer_for_it():
    assert not alone().step(0, Ping(2, 7, [], 9), ("h2", 1))


def test_what_it_says_of_itself_reaches_all():
    net = network(1, 20)
    net.members[7].set_profile(Profile("h7", 1, joined=True, load=80))
    assert net.run(10, lambda: all(member.members[7].profile.load == 80 for member in net.members.values())) < 10


def test_a_message_fits_into_a_packet():
    member = alone()
    for node in range(2, 500):
        profile = Profile("192.168.100.200", 65535, 10**6, 100)
        member.step(0, Ping(node, 1, [MemberUpdate((1 << 53) - node, 2 * 10**9, ALIVE, profile)], 1), ("h2", 1))
    sent = [action for i in range(100) for action in member.step(i / 10) if isinstance(action, Send)]
    sizes = [len(msgspec.msgpack.encode(action.message)) for action in sent]
    assert 800 < max(sizes) < 1350


# --- rumours -----------------------------------------------------------------------------------------------------------

updates = st.builds(
    lambda state, incarnation, by: about(9, state, incarnation, tuple(sorted(by)) if state == SUSPECT else ()),
    st.integers(ALIVE, LEFT),
    st.integers(0, 2),
    st.sets(st.integers(1, 8), max_size=WITNESSES),
)


@given(updates, updates, updates)
def test_the_order_of_rumours_does_not_matter(a, b, c):
    assert merge_updates(a, b) == merge_updates(b, a)
    assert merge_updates(merge_updates(a, b), c) == merge_updates(a, merge_updates(b, c))
    assert merge_updates(a, a) is a


def test_news_goes_first_and_everything_has_its_turn():
    table = MemberTable()
    for node in range(1, 101):
        table.merge(about(node))
    told = {update.node for _ in range(60) for update in table.select_updates(8, ())}
    assert len(told) == 100
    for _ in range(200):
        table.select_updates(8, ())
    table.merge(about(50, SUSPECT))
    assert all(about(50, SUSPECT) in table.select_updates(8, (1,)) for _ in range(8))
