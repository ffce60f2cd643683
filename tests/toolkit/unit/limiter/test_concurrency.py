"""Tests for the concurrency limiters. See test_limiter_processes.py for tests that kill processes."""

import gc
import math
import os

import pytest

from fastcore.limiter.concurrency import MAX_PERMITS, AdaptiveLimiter, ConcurrencyLimiter, LimitExceededError
from fastcore.shm import Region, RegionError


@pytest.fixture(params=[False, True], ids=["process", "region"])
def region(request: pytest.FixtureRequest) -> Region | None:
    return Region(1 << 20) if request.param else None


def test_acquire_fails_at_limit(region: Region | None) -> None:
    limiter = ConcurrencyLimiter(2, region)
    assert limiter.acquire() and limiter.acquire() and not limiter.acquire()
    assert (limiter.held, limiter.in_use, limiter.limit) == (2, 2, 2)
    limiter.release()
    with limiter as same:
        assert same is limiter and limiter.held == 2
        with pytest.raises(LimitExceededError, match="concurrency limit of 2"), limiter:
            pass
        assert limiter.held == 2
    assert repr(limiter) == "<ConcurrencyLimiter 1 of 2>"
    limiter.release()
    with pytest.raises(RuntimeError, match="more often"):
        limiter.release()
    with pytest.raises(KeyError), limiter:
        raise KeyError
    assert limiter.in_use == 0


def test_changed_limit_applies_to_later_acquisitions(region: Region | None) -> None:
    limiter = ConcurrencyLimiter(3, region)
    assert all(limiter.acquire() for _ in range(3))
    limiter.limit = 1
    for _ in range(2):
        limiter.release()
        assert not limiter.acquire()
    limiter.release()
    assert limiter.acquire() and not limiter.acquire()
    limiter.limit = 2
    assert limiter.acquire()
    for bad in (0, -1, MAX_PERMITS + 1, 2**40):
        with pytest.raises(ValueError, match="limit must be between"):
            limiter.limit = bad
    with pytest.raises(TypeError):
        limiter.limit = "2"


def test_limiters_in_same_shared_memory_section_share_permits() -> None:
    region = Region(1 << 20)
    one, two = (ConcurrencyLimiter(3, region) for _ in range(2))
    assert one.acquire() and two.acquire() and one.acquire() and not two.acquire()
    assert (one.held, two.held, one.in_use) == (2, 1, 3)
    assert ConcurrencyLimiter(1, region, section="other").acquire()
    del one
    gc.collect()
    assert two.in_use == 1, "a collected limiter should release its permits"
    with pytest.raises(RegionError):
        ConcurrencyLimiter(3, region, max_permits=5)
    region.section("junk", len(region.section("concurrency")))[:8] = b"whatever"
    with pytest.raises(RegionError, match="compatible layout"):
        ConcurrencyLimiter(3, region, section="junk")


def test_forked_child_does_not_inherit_permits(region: Region | None) -> None:
    limiter = ConcurrencyLimiter(2, region)
    limiter.acquire()
    pid = os.fork()
    if pid == 0:
        held = limiter.held
        taken = [limiter.acquire() for _ in range(2)]
        limiter.release()
        os._exit(0 if held == 0 and taken == [True, region is None] else 1)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
    assert limiter.held == 1
    limiter.release()


@pytest.mark.parametrize(
    ("arguments", "options", "error"),
    [
        ((0,), {}, ValueError),
        ((-1,), {}, ValueError),
        ((2**21,), {}, ValueError),
        ((5,), {"max_permits": 4}, ValueError),
        ((5,), {"max_permits": 0}, ValueError),
        ((5,), {"reclaim_interval": -1}, ValueError),
        ((5,), {"reclaim_interval": math.nan}, ValueError),
        ((5,), {"reclaim_interval": "1"}, TypeError),
        (("5",), {}, TypeError),
        ((2.5,), {}, TypeError),
        ((5, "region"), {}, TypeError),
        ((5, None), {"section": None}, TypeError),
    ],
)
def test_concurrency_limiter_rejects_invalid_arguments(arguments: tuple, options: dict, error: type[Exception]) -> None:
    with pytest.raises(error):
        ConcurrencyLimiter(*arguments, **options)


def test_releasing_permits_of_a_dead_process_rejects_non_positive_pid() -> None:
    with pytest.raises(ValueError, match="pid must be positive"):
        ConcurrencyLimiter(1).release_dead(0)
    with pytest.raises(OverflowError):
        ConcurrencyLimiter(1).release_dead(-1)


# AdaptiveLimiter


def test_higher_latency_lowers_adaptive_limit() -> None:
    limiter = AdaptiveLimiter(window_samples=1)
    now = 100.0
    seen = []
    for latency in [0.01] * 20 + [0.2] * 20 + [0.01] * 20:
        n = 0
        while limiter.acquire(now):
            n += 1
        assert n == limiter.limit == limiter.inflight
        for _ in range(n - 1):
            limiter.release(latency, now + 0.5)
        now += 1
        limiter.release(latency, now)
        seen.append(limiter.limit)
    assert seen[19] > 40 and seen[39] < 20 < seen[59]
    assert 0.01 < limiter.baseline < 0.2 and limiter.inflight == 0 and not limiter.probing
    assert repr(limiter) == f"<AdaptiveLimiter 0 of {limiter.limit}>"


def test_adaptive_limit_is_deterministic() -> None:
    def run() -> list[int]:
        limiter, limits = AdaptiveLimiter(window=0.1, window_samples=2, probe=3.0), []
        for i in range(1000):
            if limiter.acquire(i * 0.03):
                limiter.release(0.001 * (1 + i * 7919 % 13), i * 0.03 + 0.01, dropped=i % 97 == 0)
            limits.append(limiter.limit)
        return limits

    assert run() == run() and len(set(run())) > 3


def test_adaptive_limiter_works_without_explicit_time() -> None:
    limiter = AdaptiveLimiter(1, minimum=1)
    assert limiter.acquire() and not limiter.acquire()
    limiter.cancel()
    assert limiter.acquire()
    limiter.release(0.5)
    for finish in (limiter.cancel, lambda: limiter.release(1)):
        with pytest.raises(RuntimeError, match="more often"):
            finish()


@pytest.mark.parametrize(
    "options",
    [
        {"initial": 0},
        {"initial": 2},
        {"maximum": 19},
        {"minimum": 21},
        {"smoothing": 0},
        {"smoothing": math.nan},
        {"tolerance": 0.5},
        {"tolerance": math.inf},
        {"window": -1},
        {"window": math.inf},
        {"window_samples": 0},
        {"baseline_windows": 2**40},
        {"probe": math.nan},
    ],
)
def test_adaptive_limiter_rejects_invalid_options(options: dict) -> None:
    with pytest.raises(ValueError):
        AdaptiveLimiter(**options)


def test_release_with_invalid_latency_or_time_raises_and_keeps_the_in_flight_count() -> None:
    limiter = AdaptiveLimiter()
    limiter.acquire(5)
    for latency, now, error in (
        (-1, 5, ValueError),
        (math.nan, 5, ValueError),
        (1, math.inf, ValueError),
        ("1", 5, TypeError),
        (1, "5", TypeError),
        (None, 5, TypeError),
    ):
        with pytest.raises(error):
            limiter.release(latency, now)
        assert limiter.inflight == 1
