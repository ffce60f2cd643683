"""The rule for a client's share, and the permits that apply it to concurrent calls."""

import gevent

from fastcore_services.common.runtime.budget import URGENT_TURNS, Budget, Permits, account_of

LONG = 3600


def test_one_key_cannot_take_the_last_quarter_of_the_permits_or_of_the_queue() -> None:
    permits = Permits(4, 4)
    greedy = [gevent.spawn(permits.acquire, "greedy", LONG) for _ in range(6)]
    gevent.idle()
    assert [greenlet.dead for greenlet in greedy] == [True] * 3 + [False] * 3
    assert not permits.acquire("greedy", LONG)
    permits.acquire("ann", LONG)
    waiting = gevent.spawn(permits.acquire, "bob", LONG)
    gevent.idle()
    permits.release("ann")
    waiting.get()
    assert not any(greenlet.dead for greenlet in greedy[3:])
    gevent.killall(greedy)


def test_waiting_keys_take_turns_and_a_timed_out_waiter_takes_no_permit() -> None:
    permits = Permits(1, 100)
    order = []

    def call(key: str) -> None:
        permits.acquire(key, LONG)
        order.append(key)
        permits.release(key)

    permits.acquire("first", LONG)
    assert not permits.acquire("impatient", 0.001)
    calls = [gevent.spawn(call, key) for key in "aaabbc"]
    gevent.idle()
    permits.release("first")
    gevent.joinall(calls, raise_error=True)
    assert "".join(order) == "abcaba"


def test_urgent_calls_go_first_but_do_not_starve_the_others() -> None:
    permits = Permits(1)
    order = []

    def call(key: str) -> None:
        permits.acquire(key, LONG, key == "urgent")
        order.append(key)
        permits.release(key)

    permits.acquire("first", LONG)
    calls = [gevent.spawn(call, key) for key in ["ordinary"] + ["urgent"] * 2 * URGENT_TURNS]
    gevent.idle()
    permits.release("first")
    gevent.joinall(calls, raise_error=True)
    assert order.index("ordinary") == URGENT_TURNS - 1


def test_client_may_hold_three_quarters_of_what_the_others_leave() -> None:
    budget = Budget(160)
    assert not budget.acquire("a", 121) and budget.acquire("a", 120) and budget.acquire("b", 30)
    assert [budget.available(client) for client in "abc"] == [0, 0, 8]
    budget.release("a", 120)
    assert budget.available("b") == 90


def test_addresses_of_one_ipv6_network_share_an_account() -> None:
    assert account_of("2001:db8::1") == account_of("2001:db8::2:3") != account_of("2001:db8:0:1::1")
    assert account_of("::ffff:192.0.2.1") != account_of("::ffff:192.0.2.2")
