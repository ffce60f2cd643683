"""The limiters behave like the `limits` package: rate strings, full tables, pickle, fork and waiting."""

import asyncio
import copy
import itertools
import logging
import math
import os
import pickle
from typing import Any

import limits
import pytest

from fastcore.limiter import (
    Quota,
    RateLimiter,
    RateLimits,
)
from fastcore.limiter.headers import Policy, headers
from fastcore.shm import Region


def test_every_rate_string_of_limits_has_the_same_meaning() -> None:
    units = ["second", "MINUTES", "Hour", "days", "month", "years"]
    parts = itertools.product(["0", "007", " 1000"], ["/", " / ", "per", "\tPER "], ["", "0", "2 ", "15"], units)
    texts = ["".join(part) for part in parts]
    texts += [f"1/second{separator}5 per 2 hours\n" for separator in (";", ",", "|", " ; ", ":;")]
    for text in texts:
        expected = [(item.amount, item.get_expiry() * 10**9) for item in limits.parse_many(text)]
        assert [quota.as_window() for quota in Quota.parse_all(text)] == expected, text
    for text in ("1000/month", "0/second", "1/year;1/year", f"{10**30} per 1000 years"):
        assert RateLimits.parse(text, region=Region(8 << 20)).hit("k").allowed == (text != "0/second")
    assert RateLimiter.parse("0/second").hit("k") == (False, 0, 0, math.inf, 0.0)


@pytest.mark.parametrize(("rate", "admitted"), [(100, 100), (2.5, 2), (0.5, 1)])
def test_first_minute_admits_no_more_than_the_rate(rate: float, admitted: int) -> None:
    limiter = RateLimiter(rate, 60)
    assert sum(limiter.hit("k", now=100 + i / 100).allowed for i in range(6001)) == admitted


def test_headers_of_a_window_never_report_more_than_its_period() -> None:
    limiter = RateLimiter(1, 60)
    policy = Policy("p", Quota(1, 60))
    assert headers([(policy, limiter.hit("k", now=5))])[1] == ("RateLimit", '"p";r=0;t=60')
    assert dict(headers([(policy, limiter.hit("k", now=5))])) == {
        "RateLimit-Policy": '"p";q=1;w=60',
        "RateLimit": '"p";r=0;t=60',
        "Retry-After": "60",
    }


def test_private_limiter_still_limits_a_new_key_after_200_000_others() -> None:
    limiter = RateLimiter(5, 3600)
    assert all(limiter.hit(key) for key in range(200_000))
    assert sum(limiter.hit("new").allowed for _ in range(100)) == 5


@pytest.mark.parametrize("burst", [None, 5])
def test_flood_of_keys_neither_bypasses_nor_resets_a_limit(burst: int | None, caplog: pytest.LogCaptureFixture) -> None:
    limiter = RateLimiter(5, 3600, burst, Region(1 << 20), capacity=2000)
    assert limiter.hit("victim", 3, now=1)
    with caplog.at_level(logging.WARNING, "fastcore.limiter"):
        for key in range(20_000):
            limiter.hit(key, now=2)
    assert len(caplog.records) == 1 and "is full" in caplog.text
    assert not any(limiter.hit("new", now=3) for _ in range(100))
    assert sum(limiter.hit("victim", now=3).allowed for _ in range(100)) == 2
    assert all(limiter.hit(("later", key), now=9000) for key in range(1500)), "expired keys must make space"


@pytest.mark.parametrize("several", [False, True])
def test_open_window_evicts_the_keys_of_a_flood_and_still_limits_new_keys(
    several: bool, caplog: pytest.LogCaptureFixture
) -> None:
    region = Region(1 << 20)
    closed = RateLimiter(5, 3600, region=region, name="closed", capacity=500)
    opened = RateLimiter(5, 3600, region=region, name="open", capacity=500, on_table_full="open")
    assert closed.hit("protected", now=1) and all(opened.hit("busy", now=1) for _ in range(3))
    flooded = RateLimits(opened) if several else opened
    with caplog.at_level(logging.WARNING, "fastcore.limiter"):
        assert all(flooded.hit(key, 4, now=2) for key in range(20_000))
    assert len(caplog.records) == 1 and "is full" in caplog.text
    assert closed.peek("protected", now=3).remaining == 4
    for limiter, key, admitted in ((opened, "busy", 2), (opened, "new", 5), (closed, "new", 5)):
        assert sum(limiter.hit(key, now=3).allowed for _ in range(100)) == admitted


def test_window_without_spare_log_entries_errs_on_the_strict_side() -> None:
    limiter = RateLimiter(10, 10, log_entries=0)
    assert all(limiter.hit("slow", now=now) for now in range(0, 300, 3)), "half of the rate must still be available"
    admitted = [now for now in range(3000, 9000, 3) if limiter.hit("fast", now=now / 10)]
    assert all(later - earlier > 100 for earlier, later in zip(admitted, admitted[10:], strict=False))
    assert len(admitted) >= 300


def test_values_can_be_pickled_and_copied() -> None:
    limiter = RateLimiter(1, 60, capacity=1)
    values: list[Any] = [limiter.hit("k"), limiter.hit("k"), limiter.hit("k", 2), limiter.hit("no space")]
    values += [RateLimits(limiter).hit("k"), limiter.counts(), limiter.quota, Policy("p", limiter.quota)]
    for clone in (copy.copy, copy.deepcopy, lambda value: pickle.loads(pickle.dumps(value))):  # noqa: S301
        for value in values:
            assert clone(value) == value and type(clone(value)).__module__.startswith("fastcore.limiter")
        assert not clone(values[3]).enforced
        for stateful in (limiter, RateLimits(limiter)):
            with pytest.raises(TypeError, match="cannot pickle or copy"):
                clone(stateful)


def test_forked_child_continues_with_its_own_copy_of_a_private_window() -> None:
    limiter = RateLimiter(5, 3600)
    assert limiter.hit("k", 2)
    if (pid := os.fork()) == 0:
        os._exit(sum(limiter.hit("k").allowed for _ in range(9)))
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 3 == limiter.peek("k").remaining


@pytest.mark.parametrize("parse", [RateLimiter.parse, RateLimits.parse])
def test_wait_returns_once_the_request_is_allowed_or_cannot_be_in_time(parse: Any) -> None:
    fast = parse("1/20ms")
    slow = parse("1/hour")
    assert fast.wait("k") and fast.wait("k") and asyncio.run(fast.wait_async("k"))
    assert slow.wait("k") and not slow.wait("k", timeout=3000) and not slow.wait("k", 2)
    assert not asyncio.run(slow.wait_async("k", timeout=3000))
    with pytest.raises(ValueError, match="timeout"):
        fast.wait("k", timeout=math.nan)
