"""Property tests that compare RateLimiter with the exact arithmetic of tests/support/models/limiter.py."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from fastcore.limiter import Quota, RateLimiter, RateLimits
from fastcore.shm import Region
from tests.support import native
from tests.support.models.limiter import NS, Model, max_excess

Gcra = native.load("gcra").Gcra
BEGIN = 1000 * NS

quotas = st.tuples(
    st.sampled_from([1, 2, 3, 7, 10, 1000, 999_983, 3_000_000, 7 * 10**9]),
    st.sampled_from([1, 7, 1000, NS // 3, NS, 60 * NS, 86400 * NS]),
    st.sampled_from([1, 2, 3, 5, 100, 10**6]),
).filter(lambda quota: quota[1] * quota[2] < quota[0] * 2**61)  # The burst refills in less than 73 years.
steps = st.lists(
    st.tuples(
        st.sampled_from(["hit", "hit", "hit", "hit", "peek", "reset"]),
        st.sampled_from(["a", b"a", 1, ("a", "b"), ("ab",)]),
        st.sampled_from([0, 1, 1, 1, 2, 3, 100, 101, 10**6, 2**70]),
        st.one_of(
            st.just(0),
            st.integers(0, 2 * NS),
            st.integers(-NS, 100 * NS),
            st.sampled_from([-100 * NS, 86400 * NS]),
        ),
    ),
    max_size=60,
)


def quota_of(rate: int, period_ns: int, burst: int) -> Quota:
    return Quota(rate, period_ns / NS, burst)


@pytest.mark.parametrize("shared", [False, True])
@given(quota=quotas, script=steps)
def test_limiter_results_match_model(shared: bool, quota: tuple[int, int, int], script: list) -> None:
    model = Model(*quota)
    exact = quota_of(*quota)
    # Use a large table. Reusing an idle key's entry would be observable after the clock steps back.
    limiter = RateLimiter(exact.rate, exact.period, exact.burst, Region(1 << 20) if shared else None, capacity=10_000)
    now = BEGIN
    for operation, key, cost, step in script:
        now = max(0, now + step)
        moment = now / NS
        if operation == "reset":
            assert limiter.reset(key, now=moment) == model.reset(key, now)
        else:
            result = getattr(limiter, operation)(key, cost, now=moment)
            expected = model.hit(key, now, cost, charge=False)
            assert result[0] == expected[0] and result[3] == expected[3]
            if operation == "hit":
                expected = model.hit(key, now, cost)
            assert tuple(result) == expected
            assert bool(result) == expected[0] and result.enforced


@given(quota=quotas, script=steps)
def test_requests_allowed_in_any_interval_never_exceed_burst_plus_rate_times_duration(
    quota: tuple[int, int, int], script: list
) -> None:
    exact = quota_of(*quota)
    limiter = RateLimiter(exact.rate, exact.period, exact.burst, capacity=100)
    now = BEGIN
    log = []
    for _, _, cost, step in script:
        now += abs(step)
        if limiter.hit("k", cost, now=now / NS) and cost:
            log.append((now, cost))
    assert max_excess(log, *quota) < 1  # Rounding may add less than one unit.


@given(
    rate=st.integers(1, 2**64 - 1),
    period_ns=st.integers(1, 2**62),
    burst=st.integers(1, 2**64 - 1),
    tat=st.integers(0, 2**63 - 1),
    now=st.integers(0, 2**62 - 1),
    cost=st.integers(0, 2**64 - 1),
)
@example(rate=2, period_ns=1, burst=2**63, tat=0, now=0, cost=2**63)
def test_gcra_matches_model_for_extreme_values(
    rate: int, period_ns: int, burst: int, tat: int, now: int, cost: int
) -> None:
    model = Model(rate, period_ns, burst)
    if model.span > 2**62:
        with pytest.raises(ValueError, match="out of range"):
            Gcra(rate, period_ns, burst)
        return
    gcra = Gcra(rate, period_ns, burst)
    assert gcra.span_ns == model.span
    model.tat_by_key["k"] = tat
    assert tuple(gcra.peek(tat, now, cost)) == model.hit("k", now, cost, charge=False)
    new, result = gcra.decide(tat, now, cost)
    assert tuple(result) == model.hit("k", now, cost)
    assert new == model.tat_by_key["k"] < 2**63


@given(quotas=st.lists(quotas, min_size=2, max_size=4, unique=True), script=steps)
def test_multiple_limits_are_charged_all_or_nothing(quotas: list, script: list) -> None:
    models = [Model(*quota) for quota in quotas]
    limits = RateLimits(*(RateLimiter(q.rate, q.period, q.burst) for q in (quota_of(*quota) for quota in quotas)))
    now = BEGIN
    for operation, key, cost, step in script:
        now += abs(step)
        before = [model.hit(key, now, cost, charge=False) for model in models]
        if operation == "peek":
            assert [tuple(result) for result in limits.peek(key, cost, now=now / NS)] == before
        else:
            results = limits.hit(key, cost, now=now / NS)
            assert bool(results) == models[0].hit_all(models[1:], key, now, cost)
            if not results:
                assert [tuple(result) for result in results] == before


texts = st.text(max_size=8)
parts = st.one_of(texts, st.binary(max_size=8), st.integers(-(2**80), 2**80))
keys = st.one_of(parts, st.lists(parts, min_size=1, max_size=4).map(tuple))


@given(st.lists(keys, max_size=30))
def test_distinct_keys_have_independent_limits(found: list) -> None:
    limiter = RateLimiter(1, 3600, capacity=1000)
    seen = set()
    for key in found:
        name = (type(key), key) if not isinstance(key, tuple) else (tuple, tuple((type(part), part) for part in key))
        assert limiter.hit(key, now=5.0).allowed == (name not in seen)
        seen.add(name)
