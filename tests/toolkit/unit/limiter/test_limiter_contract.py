"""Contract tests for the in-process and shared memory rate limiters."""

import math
import time
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from fastcore.limiter import Quota, RateLimiter, RateLimits
from fastcore.shm import Region
from tests.support.models.limiter import NS, Model
from tests.support.short_runs import runs


@pytest.fixture(params=["process", "region"])
def store(request: pytest.FixtureRequest) -> Any:
    """Return a limiter factory for each backend."""
    return {"process": LocalBackend, "region": SharedMemoryBackend}[request.param]()


class LocalBackend:
    def __init__(self) -> None:
        self.options: dict[str, Any] = {}

    def limiter(self, *quota: Any, **options: Any) -> Any:
        return RateLimiter(*quota, **self.options, **options)

    def limits(self, *quotas: Quota) -> Any:
        return RateLimits(*(self.limiter(quota.rate, quota.period, quota.burst or None) for quota in quotas))


class SharedMemoryBackend(LocalBackend):
    def __init__(self) -> None:
        self.options = {"region": Region(1 << 21), "capacity": 1000}


def test_burst_is_allowed_then_requests_are_limited_to_rate(store: Any) -> None:
    limiter = store.limiter(10, 1.0, 3)
    assert [tuple(limiter.hit("k", now=100)) for _ in range(4)] == [
        (True, 3, 2, 0.0, 0.1),
        (True, 3, 1, 0.0, 0.2),
        (True, 3, 0, 0.0, 0.3),
        (False, 3, 0, 0.1, 0.3),
    ]
    assert not limiter.hit("k", now=100.099999999)
    assert limiter.hit("k", now=100.1) and not limiter.hit("k", now=100.1)
    assert tuple(limiter.peek("k", now=100.1)) == (False, 3, 0, 0.1, 0.3)
    assert tuple(limiter.peek("k", now=100.2)) == (True, 3, 1, 0.0, 0.2)
    assert limiter.test("k", now=100.2) and not limiter.test("k", 2, now=100.2)
    assert tuple(limiter.hit("other", now=100)) == (True, 3, 2, 0.0, 0.1)


def test_cost_is_charged_only_if_it_fits_remaining_quota(store: Any) -> None:
    limiter = store.limiter(10, 1.0, 5)
    assert tuple(limiter.hit("k", 0, now=100)) == (True, 5, 5, 0.0, 0.0)
    assert tuple(limiter.hit("k", 6, now=100)) == (False, 5, 5, math.inf, 0.0)
    assert tuple(limiter.hit("k", 2**80, now=100)) == (False, 5, 5, math.inf, 0.0)
    assert tuple(limiter.hit("k", 4, now=100)) == (True, 5, 1, 0.0, 0.4)
    assert tuple(limiter.hit("k", 4, now=100)) == (False, 5, 1, 0.3, 0.4)
    assert limiter.hit("k", 4, now=100.3)
    assert limiter.hit("k", 0, now=100.3).allowed


def test_reset_restores_full_quota(store: Any) -> None:
    limiter = store.limiter(1, 60, 1)
    assert not limiter.reset("k", now=100)
    assert limiter.hit("k", now=100) and not limiter.hit("k", now=100)
    assert limiter.reset("k", now=100) and not limiter.reset("k", now=100)
    assert limiter.hit("k", now=100)


def test_rate_limited_key_recovers_after_clock_steps_back(store: Any) -> None:
    limiter = store.limiter(10, 1.0, 5)
    assert limiter.hit("k", 5, now=1000)
    assert not limiter.hit("k", now=940)  # A step of up to a minute is treated as a delayed request.
    assert tuple(limiter.hit("k", now=900)) == (False, 5, 0, 0.1, 0.5)
    assert limiter.hit("k", 5, now=900.5)


def test_retry_after_is_accurate_with_default_clock(store: Any) -> None:
    limiter = store.limiter(1, 3600, 2)
    assert limiter.hit("k").remaining == 1 and limiter.hit("k")
    result = limiter.hit("k")
    assert not result and 3590 < result.retry_after <= 3600 and 7190 < result.reset_after <= 7200
    soon = store.limiter(20, 1.0, 1)
    while (result := soon.hit("k")).allowed:  # On a busy machine, the quota may refill between calls.
        pass
    time.sleep(result.retry_after)
    assert soon.hit("k")


def test_keys_are_distinguished_by_type_and_value(store: Any) -> None:
    limiter = store.limiter(1, 3600)
    different = [
        "1",
        b"1",
        1,
        ("1",),
        (b"1",),
        (1,),
        ("a", "bc"),
        ("ab", "c"),
        ("a", "b", "c"),
        "",
        b"",
        "a}b",
        ("}", 1),
    ]
    different += [
        -1,
        2**64,
        -(2**64),
        2**64 + 1,
        255,
        256,
        "é",
        ("s1:x", "y"),
        ("s1", ":xy"),
        "x" * 5000,
        ("x" * 600, 1),
    ]
    for key in different:
        assert limiter.hit(key, now=5), key
        assert not limiter.hit(key, now=5), key
    assert not limiter.hit(True, now=5)  # As in a dict, True equals 1.
    for bad, error in (
        (None, TypeError),
        (1.5, TypeError),
        ((), ValueError),
        (("a", None), TypeError),
        ([], TypeError),
    ):
        with pytest.raises(error):
            limiter.hit(bad)
    with pytest.raises(TypeError):
        limiter.hit((("a",),))
    with pytest.raises(UnicodeEncodeError):
        limiter.hit("\ud800")


@pytest.mark.parametrize(
    ("cost", "now", "error"),
    [
        (-1, None, ValueError),
        (-(2**70), None, ValueError),
        (1.0, None, TypeError),
        ("1", None, TypeError),
        (1, -1, ValueError),
        (1, -1.0, ValueError),
        (1, math.nan, ValueError),
        (1, math.inf, ValueError),
        (1, 2**40, ValueError),
        (1, "5", TypeError),
    ],
)
def test_invalid_arguments_do_not_consume_quota(store: Any, cost: Any, now: Any, error: type[Exception]) -> None:
    limiter = store.limiter(1, 3600, 2)
    limits = store.limits(Quota(1, 3600, 2), Quota(1, 60, 2))
    for one in (limiter, limits):
        with pytest.raises(error):
            one.hit("k", cost, now)
        assert one.peek("k", 2).allowed


def test_limiters_with_different_quota_or_name_are_independent(store: Any) -> None:
    first = store.limiter(1, 60)
    second = store.limiter(2, 60)
    third = store.limiter(1, 60, name="named")
    for limiter in (first, second, third):
        assert limiter.hit("k", now=5)
    assert not first.hit("k", now=5) and second.hit("k", now=5) and not third.hit("k", now=5)


def test_multiple_limits_are_charged_all_or_nothing(store: Any) -> None:
    limits = store.limits(Quota(10, 1, 3), Quota(20, 60, 5))
    assert all(limits.hit("k", now=100) for _ in range(3))
    results = limits.hit("k", now=100)
    assert not results and [tuple(result) for result in results] == [(False, 3, 0, 0.1, 0.3), (True, 5, 2, 0.0, 9.0)]
    assert results.worst == results[0] and len(results) == 2
    assert limits.hit("k", 2, now=101)
    results = limits.hit("k", now=101)
    assert not results and results.worst == results[1] and results[0].remaining == 1
    assert limits.test("k", 0, now=101) and not limits.test("k", now=101)
    assert limits.reset("k", now=101) and limits.hit("k", 3, now=101)


def test_one_year_period_keeps_nanosecond_precision(store: Any) -> None:
    """A year in nanoseconds exceeds 2**53, so a single Lua double would lose precision."""
    limiter = store.limiter(7, 365 * 86400, 3)
    interval = -(-365 * 86400 * NS // 7)
    for used in range(1, 4):
        assert limiter.hit("k", now=1_700_000_000).reset_after == used * interval / NS
    model = Model(7, 365 * 86400 * NS, 3)
    for _ in range(3):
        model.hit("k", 1_700_000_000 * NS)
    assert tuple(limiter.hit("k", now=1_700_000_000)) == model.hit("k", 1_700_000_000 * NS)


@settings(max_examples=runs(40), suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    quota=st.tuples(st.sampled_from([1, 3, 1000, 3_000_000]), st.sampled_from([1, NS, 60 * NS]), st.integers(1, 100)),
    script=st.lists(
        st.tuples(
            st.sampled_from(["hit", "hit", "peek", "reset"]),
            st.sampled_from([0, 1, 1, 2, 100, 101]),
            st.one_of(st.integers(0, 1000), st.integers(-NS, 100 * NS), st.just(-200 * NS)),
        ),
        max_size=30,
    ),
)
def test_limiter_results_match_model(store: Any, quota: tuple[int, int, int], script: list) -> None:
    model = Model(*quota)
    limiter = store.limiter(quota[0], quota[1] / NS, quota[2])
    now = 1000 * NS
    limiter.reset("k", now=now / NS)
    for operation, cost, step in script:
        now = max(0, now + step)
        if operation == "reset":
            assert limiter.reset("k", now=now / NS) == model.reset("k", now)
        elif operation == "hit":
            assert tuple(limiter.hit("k", cost, now=now / NS)) == model.hit("k", now, cost)
        else:
            assert tuple(limiter.peek("k", cost, now=now / NS)) == model.hit("k", now, cost, charge=False)
