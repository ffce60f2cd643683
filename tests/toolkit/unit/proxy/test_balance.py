from collections import Counter

import pytest

from tests.toolkit.support.balancer import TARGETS_MAX, Balancer

MS = 1_000_000
S = 1_000_000_000
POLICIES = ["round_robin", "least_connections", "p2c_ewma", "consistent_hash"]


def equal_weights(n):
    return {f"t{i}": 1 for i in range(n)}


def test_round_robin_interleaves_a_high_weight_target_with_the_others():
    balancer = Balancer("round_robin", {"a": 5, "b": 1, "c": 1})
    assert [balancer.pick() for _ in range(7)] == [0, 0, 1, 0, 2, 0, 0]


def test_least_connections_respects_weights_and_rotates_on_ties():
    balancer = Balancer("least_connections", {"a": 1, "b": 2})
    picks = []
    for _ in range(6):
        picks.append(balancer.pick())
        balancer.started(picks[-1])
    assert Counter(picks) == {0: 2, 1: 4}
    balancer.finished(0)
    balancer.finished(0)
    assert balancer.pick() == 0
    idle = Balancer("least_connections", equal_weights(3))
    assert [idle.pick() for _ in range(6)] == [0, 1, 2, 0, 1, 2]


def test_power_of_two_choices_avoids_a_slow_target_until_its_latency_estimate_has_decayed():
    balancer = Balancer("p2c_ewma", equal_weights(2), tau=1.0)
    for target, latency in ((0, 100 * MS), (1, 1 * MS)):
        balancer.started(target)
        balancer.finished(target, now_ns=S, latency_ns=latency)
    assert {balancer.pick(now_ns=S) for _ in range(20)} == {1}
    balancer.started(1)
    balancer.finished(1, now_ns=8 * S, latency_ns=1 * MS)
    assert {balancer.pick(now_ns=8 * S) for _ in range(20)} == {0}, "the latency of target 0 must have decayed"


def test_power_of_two_choices_distributes_concurrent_requests_in_proportion_to_target_weights():
    balancer = Balancer("p2c_ewma", {"a": 1, "b": 3})
    for target in (0, 1):
        balancer.started(target)
        balancer.finished(target, now_ns=S, latency_ns=MS)
    picks = Counter()
    for _ in range(8):
        target = balancer.pick(now_ns=S)
        balancer.started(target)
        picks[target] += 1
    assert picks == {0: 2, 1: 6}


def test_latency_estimate_of_a_target_rises_immediately_and_decays_slowly():
    balancer = Balancer("p2c_ewma", equal_weights(1), tau=10.0)
    for now, latency in ((1 * S, 10 * MS), (2 * S, 500 * MS)):
        balancer.started(0)
        balancer.finished(0, now_ns=now, latency_ns=latency)
    assert balancer.latency_ns(0, now_ns=2 * S) == 500 * MS
    balancer.started(0)
    balancer.finished(0, now_ns=3 * S, latency_ns=10 * MS)
    assert 400 * MS < balancer.latency_ns(0, now_ns=3 * S) < 500 * MS


def test_power_of_two_choices_avoids_a_failing_target_despite_its_low_latency():
    balancer = Balancer("p2c_ewma", equal_weights(2))
    for target, failed in ((0, True), (1, False)):
        balancer.started(target)
        balancer.finished(target, now_ns=S, latency_ns=MS, failed=failed)
    assert {balancer.pick(now_ns=S) for _ in range(20)} == {1}


def test_power_of_two_choices_sends_one_request_at_a_time_to_a_target_with_unknown_latency():
    balancer = Balancer("p2c_ewma", equal_weights(2))
    balancer.started(1)
    balancer.finished(1, now_ns=S, latency_ns=MS)
    assert balancer.pick(now_ns=S) == 0
    balancer.started(0)
    assert {balancer.pick(now_ns=S) for _ in range(20)} == {1}


def test_latency_estimate_of_a_target_is_unchanged_when_the_clock_goes_backwards():
    balancer = Balancer("p2c_ewma", equal_weights(2))
    balancer.started(0)
    balancer.finished(0, now_ns=5 * S, latency_ns=MS)
    balancer.finished(0, now_ns=1 * S, latency_ns=MS)
    assert balancer.latency_ns(0, now_ns=0) == MS
    assert balancer.active(0) == 0, "the active count must not go below 0"


@pytest.mark.parametrize("policy", POLICIES)
def test_pick_returns_none_when_no_target_is_available(policy):
    balancer = Balancer(policy, {"a": 1, "b": 0})
    assert balancer.pick(available=0) is None
    assert balancer.pick(available=0b10) is None, "weight 0"
    assert balancer.pick(available=0b01) == 0
    assert Balancer(policy, {"a": 0}).pick() is None


@pytest.mark.parametrize("policy", POLICIES)
def test_pick_works_with_maximum_number_of_targets(policy):
    balancer = Balancer(policy, equal_weights(TARGETS_MAX))
    assert balancer.pick(available=1 << (TARGETS_MAX - 1)) == TARGETS_MAX - 1
    assert balancer.pick() is not None
