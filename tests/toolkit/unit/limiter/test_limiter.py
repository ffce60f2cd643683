"""Tests for fastcore.limiter. test_limiter_contract.py has those that run with and without shared memory."""

import collections.abc
import contextlib
import gc
import math
import os
import threading

import pytest

from fastcore.limiter import CAPACITY, Counts, Quota, RateLimiter, RateLimitResult, RateLimitResults, RateLimits
from fastcore.shm import Region, RegionError
from tests.support.endurance import LEAK_OPERATIONS, NOT_SANITIZED, resident_bytes

# Results


def test_rate_limit_result_behaves_like_tuple() -> None:
    limiter = RateLimiter(10, 1.0, 3)
    result = limiter.hit("k", now=100)
    allowed, limit, remaining, retry_after, reset_after = result
    assert (allowed, limit, remaining, retry_after, reset_after) == (True, 3, 2, 0.0, 0.1) == result
    assert result == limiter.hit("other", now=100) and hash(result) == hash(tuple(result))
    assert result != limiter.hit("k", now=100) and result != [True, 3, 2, 0.0, 0.1] and result != None  # noqa: E711
    assert len(result) == 5 and result[0] is True and result[-1] == 0.1 and result[1:3] == (3, 2)
    assert result.enforced is True and isinstance(result.remaining, int) and isinstance(result.retry_after, float)
    assert repr(result) == "RateLimitResult(allowed=True, limit=3, remaining=2, retry_after=0.0, reset_after=0.1)"
    with pytest.raises(IndexError):
        result[5]
    with pytest.raises(AttributeError):
        result.limit = 4
    match result:
        case [True, _, left, *_]:
            assert left == 2
        case _:
            pytest.fail("no sequence pattern matches")


def test_rate_limit_result_is_truthy_only_if_allowed() -> None:
    limiter = RateLimiter(1, 60)
    assert limiter.hit("k", now=5)
    assert not limiter.hit("k", now=5)


def test_results_cannot_be_constructed_directly() -> None:
    for make in (
        RateLimitResult,
        lambda: RateLimitResults([]),
        lambda: RateLimitResults([1]),
        lambda: RateLimitResults(None),
    ):
        with pytest.raises(TypeError):
            make()


def test_combining_rate_limit_results_returns_the_most_restrictive_one() -> None:
    def results(*found: RateLimitResult) -> RateLimitResults:
        return RateLimitResults(found)

    limiter = RateLimiter(1, 1.0, 5)
    most = limiter.hit("most", 1, now=0)
    least = limiter.hit("least", 4, now=0)
    limiter.hit("empty", 5, now=0)
    soon, late, never = (limiter.peek("empty", cost, now=0) for cost in (1, 4, 6))
    assert results(most, least).worst == least == results(least, most).worst
    assert results(most, soon, least).worst == soon and results(soon, late).worst == late
    assert results(never, late).worst == never == results(late, never, most).worst
    assert results(most).allowed and not results(most, soon)
    assert list(results(most, soon)) == [most, soon] and results(most, soon)[1] == soon
    assert repr(results(most)) == f"RateLimitResults({most!r},)"


# Quotas


@pytest.mark.parametrize(
    ("text", "quota"),
    [
        ("100/s", Quota(100, 1)),
        ("100/minute burst 200", Quota(100, 60, 200)),
        ("10 per hour", Quota(10, 3600)),
        ("10 PER Hour", Quota(10, 3600)),
        ("5/15 minutes", Quota(5, 900)),
        ("5 per 15m, burst: 3", Quota(5, 900, 3)),
        ("1000/1h", Quota(1000, 3600)),
        (" 0.5 / sec ", Quota(0.5, 1)),
        ("1_000/day burst=10", Quota(1000, 86400, 10)),
        ("1/w", Quota(1, 604800)),
        ("1/1.5s", Quota(1, 1.5)),
        ("3/250ms", Quota(3, 0.25)),
    ],
)
def test_valid_quota_strings_parse_and_round_trip(text: str, quota: Quota) -> None:
    assert Quota.parse(text) == quota
    assert Quota.parse(str(quota)) == quota
    assert RateLimiter.parse(text).quota == quota


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "invalid quota"),
        ("100", "invalid quota"),
        ("/s", "invalid quota"),
        ("100/fortnight", "unknown unit 'fortnight'"),
        ("-1/s", "invalid quota"),
        ("0/s burst 1", "rate must be positive"),
        ("1/s burst 0", "burst must be at least 1"),
        ("1/s burst", "invalid quota"),
        ("1/s; 2/m", "RateLimits.parse"),
        ("1/s burst 1.5", "invalid quota"),
        ("1per s", None),
        ("\u0661/s", "invalid quota"),
    ],
)
def test_invalid_quota_strings_are_rejected(text: str, message: str | None) -> None:
    if message is None:
        assert Quota.parse(text)
        return
    with pytest.raises(ValueError, match=message):
        Quota.parse(text)


def test_semicolon_separated_quotas_are_parsed() -> None:
    assert Quota.parse_all("10/s; 1000/hour burst 50") == [Quota(10), Quota(1000, 3600, 50)]
    limits = RateLimits.parse("10/s; 1000/hour", region=Region(1 << 23), name="api")
    assert [(limiter.quota.limit, limiter.name) for limiter in limits.limiters] == [(10, "api 0"), (1000, "api 1")]


def test_quota_converts_to_a_whole_number_of_requests_per_whole_number_of_nanoseconds() -> None:
    assert Quota(100, 60).as_ratio() == (100, 60 * 10**9)
    assert Quota(0.1).as_ratio() == (1, 10**10)
    assert Quota(2.5, 0.5).as_ratio() == (5, 10**9)
    assert Quota(0.1).as_window() == (1, 10**10) and Quota(2.5).as_window() == (2, 10**9)
    with pytest.raises(ValueError, match="rate must be at least 1/"):
        Quota(1e-9).as_ratio()
    with pytest.raises(AttributeError):
        Quota(1).rate = 2


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ((0, 1.0, 1), ValueError),
        ((-1,), ValueError),
        ((math.nan,), ValueError),
        ((math.inf,), ValueError),
        ((1, 0), ValueError),
        ((1, math.nan), ValueError),
        ((1, 1e-10), ValueError),
        ((1, 1.0, 0), ValueError),
        ((1, 1.0, -1), ValueError),
        ((1, 3600, 2**63), ValueError),
        ((1, 1e11, 1), ValueError),
        ((2**64, 1, 1), ValueError),
        (("1",), TypeError),
        ((True,), TypeError),
        ((1, 1.0, 1.5), TypeError),
        ((1, 1.0, False), TypeError),
        ((1, 1.0, None, "region"), TypeError),
        ((), TypeError),
    ],
)
def test_invalid_rate_period_or_burst_is_rejected(arguments: tuple, error: type[Exception]) -> None:
    with pytest.raises(error):
        RateLimiter(*arguments)


def test_invalid_keyword_options_are_rejected() -> None:
    for options in ({"capacity": 0}, {"capacity": 2**31}, {"on_table_full": "maybe"}, {"log_entries": -1}):
        with pytest.raises(ValueError, match=r"capacity|on_table_full|log_entries"):
            RateLimiter(1, **options)
    with pytest.raises(OverflowError):
        RateLimiter(1, capacity=-1)
    for options in ({"name": None}, {"section": None}, {"on_table_full": None}):
        with pytest.raises(TypeError):
            RateLimiter(1, **options)


# Table capacity


def test_full_table_handles_new_keys_according_to_the_on_table_full_option() -> None:
    opened, closed = (RateLimiter(1, 60, 2, capacity=8, on_table_full=how) for how in ("open", "closed"))
    for limiter in (opened, closed):
        refused = [limiter.hit(key, now=100) for key in range(1000)]
        unenforced = [result for result in refused if not result.enforced]
        assert len(unenforced) == 1000 - 16
        assert limiter.counts(now=100) == Counts(8, 16, 1000 - 16, 0)
        assert all(result.allowed == (limiter is opened) for result in unenforced)
        assert sum(limiter.hit(key, 2, now=100).enforced for key in range(16)) == 16, "existing keys should remain"
        assert limiter.hit("new", now=161).enforced, "the entry of an idle key should be reused"
        assert limiter.counts(now=161).reclaimed == 1
    assert tuple(unenforced[0]) == (False, 2, 0, 60.000000001, 60.000000001)


def test_request_rejected_by_a_full_key_table_consumes_no_quota_of_other_limiters() -> None:
    full = RateLimiter(1, 60, 2, capacity=8, on_table_full="closed")
    for key in range(100):
        full.hit(key, now=100)
    limits = RateLimits(other := RateLimiter(1, 60, 5), full)
    results = limits.hit("new", now=100)
    assert not results and not results[1].enforced and results.worst == results[1]
    assert other.peek("new", now=100).remaining == 5


def test_combined_rate_limits_require_1_to_16_distinct_limiters() -> None:
    region = Region(1 << 23)
    one, same, other = (RateLimiter(1, 60, region=region, name=name) for name in ("a", "a", "b"))
    RateLimits(one, other)
    with pytest.raises(ValueError, match="share their state"):
        RateLimits(one, other, same)
    with pytest.raises(ValueError, match="1 to 16"):
        RateLimits()
    with pytest.raises(ValueError, match="1 to 16"):
        RateLimits(*(RateLimiter(1) for _ in range(17)))
    with pytest.raises(TypeError, match="must be a RateLimiter"):
        RateLimits(Quota(1))


# Shared memory


def test_processes_share_a_limit() -> None:
    region = Region(1 << 23)
    limiter = RateLimiter(5, 3600, region=region)
    pid = os.fork()
    if pid == 0:
        child_limiter = RateLimiter(5, 3600, region=region)
        os._exit(sum(child_limiter.hit("k").allowed for _ in range(3)))
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 3
    assert sum(limiter.hit("k").allowed for _ in range(5)) == 2


def test_named_limiter_keeps_state_when_quota_changes() -> None:
    region = Region(1 << 23)
    before = RateLimiter(10, 60, 10, region, name="api")
    assert before.hit("k", 10, now=100)
    assert RateLimiter(20, 60, 20, region, name="api").hit("k", now=100).remaining == 0
    assert RateLimiter(20, 60, 20, region).hit("k", now=100).remaining == 19
    region = Region(1 << 23)
    assert RateLimiter(10, 60, region=region, name="api").hit("k", 10, now=100)
    assert RateLimiter(20, 60, region=region, name="api").hit("k", now=100).remaining == 9


def test_limiters_share_state_only_if_their_shared_memory_section_name_and_size_match() -> None:
    region = Region(1 << 23)
    limiter = RateLimiter(1, 60, region=region, capacity=100, section="small")
    assert limiter.hit("k", now=5) and not RateLimiter(1, 60, region=region, capacity=100, section="small").test(
        "k", now=5
    )
    assert RateLimiter(1, 60, region=region, capacity=100, section="other").hit("k", now=5)
    with pytest.raises(RegionError, match="different size"):
        RateLimiter(1, region=region, capacity=1000, section="small")
    region.section("junk.window", len(region.section("small.window")))[:8] = b"whatever"
    with pytest.raises(RegionError, match="incompatible layout or capacity"):
        RateLimiter(1, region=region, capacity=100, section="junk")
    with pytest.raises(RegionError, match="not enough free space"):
        RateLimiter(1, region=region, capacity=1 << 20, section="large")
    with pytest.raises(ValueError, match="the region is closed"):
        closed = Region(1 << 20)
        closed.close()
        RateLimiter(1, region=closed)
    assert limiter.counts().capacity * 655 + 36 == CAPACITY


def test_shared_memory_region_cannot_be_closed_while_a_limiter_uses_it() -> None:
    region = Region(1 << 23)
    limiter = RateLimiter(1, region=region)
    with pytest.raises(BufferError, match="in use"):
        region.close()
    with pytest.raises(ValueError, match="capacity"):
        RateLimiter(1, region=region, capacity=0)
    del limiter
    gc.collect()
    region.close()


# Other behaviour


class RaisingStr(str):
    """A str whose overridden methods raise. The limiter must not call them."""

    def __hash__(self) -> int:
        raise RuntimeError

    def __eq__(self, other: object) -> bool:
        raise RuntimeError

    def encode(self, *_: object) -> bytes:
        raise RuntimeError


class RaisingInt(int):
    def __index__(self) -> int:
        raise RuntimeError

    def __mul__(self, other: object) -> int:
        raise RuntimeError


def test_str_and_int_subclass_keys_equal_their_base_values() -> None:
    limiter = RateLimiter(1, 60, 2)
    assert limiter.hit("k", now=5) and limiter.hit(RaisingStr("k"), now=5) and not limiter.hit(RaisingStr("k"), now=5)
    assert limiter.hit(RaisingInt(7), RaisingInt(2), now=5) and not limiter.hit(7, now=5)
    with pytest.raises(RuntimeError):
        limiter.hit("other", now=RaisingInt(5))
    assert limiter.peek("other", now=5).remaining == 2


def test_concurrent_threads_together_are_allowed_exactly_as_many_requests_as_the_burst_size() -> None:
    limiter = RateLimiter(1, 3600, 5000)
    admitted: list[int] = []
    threads = [
        threading.Thread(target=lambda: admitted.append(sum(limiter.hit("k").allowed for _ in range(3000))))
        for _ in range(4)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sum(admitted) == 5000


def test_limiter_exposes_repr_name_and_docstring() -> None:
    limiter = RateLimiter(10, 60, name="api")
    assert repr(limiter) == "<RateLimiter api: 10/60s>"
    assert limiter.name == "api" and isinstance(limiter.counts(), Counts)
    assert not isinstance(limiter, collections.abc.Sequence)
    assert "redis-cell" in RateLimitResult.__doc__ and "random key" in RateLimiter.__doc__


@NOT_SANITIZED
def test_operations_do_not_leak_memory() -> None:
    limiter = RateLimiter(10, 1.0, capacity=1000)
    limits = RateLimits.parse("10/s; 20/m", capacity=1000)

    def use(operations: int) -> None:
        for i in range(operations // 10):
            limiter.hit(f"user {i}")
            limiter.peek(("a" * 600, i, b"x", 2**70 + i))
            tuple(limits.hit(i).worst)
            limits.peek(i)
            for bad in (None, ("a" * 600, None), ()):
                with contextlib.suppress(TypeError, ValueError):
                    limiter.hit(bad)
            if i % 50 == 0:
                RateLimiter(5, region=Region(1 << 22), capacity=100).hit(1)
                Quota.parse("100/minute burst 200")

    use(LEAK_OPERATIONS // 4)
    before = resident_bytes()
    use(LEAK_OPERATIONS)
    assert resident_bytes() - before < 1 << 20
