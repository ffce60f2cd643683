"""Compares the sliding window of every backend with the moving window of the `limits` package."""

import asyncio
import os
import pickle
import random
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import limits
import pytest
import redis
import redis.asyncio
from limits.storage import MemoryStorage
from limits.strategies import MovingWindowRateLimiter

from fastcore.limiter import Quota, RateLimiter, RateLimits
from fastcore.limiter.redis import AsyncRedisRateLimiter, AsyncRedisRateLimits, RedisRateLimiter, RedisRateLimits
from fastcore.shm import Region
from tests.kv.support.process import KvProcess
from tests.support.redis_server import RedisServer
from tests.support.seeds import SEED


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    running = RedisServer(tmp_path_factory.mktemp("redis"))
    yield running
    running.close()


@pytest.fixture(scope="module", params=["process", "region", "redis", pytest.param("kv", marks=pytest.mark.full)])
def create(
    request: pytest.FixtureRequest, server: RedisServer, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callable[[str], Any]]:
    """Yield a function that creates the limits that a string describes."""
    if request.param == "kv":
        node = KvProcess(tmp_path_factory.mktemp("kv"))
        with node.client() as client:
            yield lambda text: RedisRateLimits(client, *Quota.parse_all(text), policy="fail_closed")
        node.stop()
    elif request.param == "redis":
        yield lambda text: RedisRateLimits(server.client(), *Quota.parse_all(text), policy="fail_closed")
    else:
        yield lambda text: RateLimits.parse(text, region=Region(16 << 20) if request.param == "region" else None)


@pytest.mark.parametrize("text", ["0/second", "1/second", "7 per 2 seconds", "100/minute", "5000/year"])
def test_window_makes_the_same_decisions_as_limits(create: Any, text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    now = 1024.0  # All times are multiples of 1/64 s, which both clocks represent exactly.
    # A request that is exactly one period old counts in `hit`. The memory storage of `limits` omits it from `test` and
    # `get_window_stats`, unlike its Redis storage, so these two are called an instant earlier.
    early = 0.0
    monkeypatch.setattr("limits.storage.memory.time", SimpleNamespace(time=lambda: now - early))
    monkeypatch.setattr(MemoryStorage, "_MemoryStorage__schedule_expiry", lambda _: None)
    rng, item, ours = random.Random(SEED), limits.parse(text), create(text)
    theirs = MovingWindowRateLimiter(MemoryStorage())
    period = item.get_expiry()
    for _ in range(250):
        now += rng.choice(
            [0, 0, 1 / 64, 1 / 64, period / 64, period / 16, period / 16, period * rng.choice([0, 0.5, 1])]
        )
        key, cost = rng.choice("ab"), rng.choice([1, 1, 2, item.amount // 3 + 1, item.amount + 1])
        early = 1 / 1024
        assert ours.test(key, cost, now) == theirs.test(item, key, cost=cost)
        early = 0.0
        (result,) = ours.hit(key, cost, now)
        assert result.enforced and result.allowed == theirs.hit(item, key, cost=cost)
        early = 1 / 1024
        reset_time, remaining = theirs.get_window_stats(item, key)
        assert result.remaining == remaining
        assert result.reset_after == pytest.approx(reset_time - now if remaining < item.amount else 0, abs=1e-6)
        if not result and cost <= item.amount and period < 3600:
            assert ours.test(key, cost, now + result.retry_after)
            assert not ours.test(key, cost, now + result.retry_after - 1e-9)


@pytest.mark.full
@pytest.mark.parametrize("create", ["process", "redis"], indirect=True)
def test_large_window_is_strict_and_late_by_at_most_a_1024th_of_the_period(create: Any) -> None:
    ours, admitted = create("1500/second"), []
    for tick in range(4096):
        if ours.hit("k", now=1 + tick / 2048):
            assert len(admitted) < 1500 or tick - admitted[-1500] > 2048
            admitted.append(tick)
        else:
            assert tick - admitted[-1500] <= 2048 + 2


def test_window_and_token_bucket_are_charged_together_or_not_at_all(create: Any) -> None:
    ours = create("3/minute; 1/s burst 2")
    assert [bool(ours.hit("k", now=now)) for now in (1, 1, 1, 2, 9)] == [True, True, False, True, False]
    assert [result.remaining for result in ours.peek("k", now=9)] == [0, 2]
    assert ours.reset("k", now=9) and not ours.reset("k", now=9) and ours.hit("k", 2, now=9)


def test_window_recovers_one_period_after_the_clock_steps_back(create: Any) -> None:
    ours = create("2/minute")
    assert ours.hit("k", now=9000) and ours.hit("k", now=9001)
    assert ours.hit("k", now=100).worst.reset_after == 60 and not ours.hit("k", now=160)
    assert ours.hit("k", 2, now=161)


def test_asyncio_tasks_and_a_forked_child_share_a_limit_in_redis(server: RedisServer) -> None:
    async def run() -> None:
        async with AsyncRedisRateLimiter.connect(server.url, 50, 3600, timeout=30) as limiter:
            assert sum(map(bool, await asyncio.gather(*(limiter.hit("shared") for _ in range(150))))) == 47
            assert not await limiter.wait("shared", timeout=60) and not limiter.failures
            assert await limiter.reset("shared") and await limiter.test("shared")
        async with AsyncRedisRateLimits.connect(server.url, Quota(1, 0.02), timeout=30) as several:
            assert await several.wait("k") and await several.wait("k")

    with RedisRateLimiter.connect(server.url, 50, 3600, timeout=30) as blocking:
        assert blocking.wait("shared")
        if (pid := os.fork()) == 0:
            os._exit(blocking.hit("shared").remaining)
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 48 and blocking.hit("shared").remaining == 47
        with pytest.raises(TypeError, match="cannot pickle or copy"):
            pickle.dumps(blocking)
    asyncio.run(run())


def test_client_of_the_wrong_kind_is_rejected() -> None:
    for kind, client in ((RedisRateLimiter, redis.asyncio.Redis()), (AsyncRedisRateLimiter, redis.Redis())):
        with pytest.raises(TypeError, match="requires AsyncRedisRateLimiter"):
            kind(client, 1)


def test_limit_applies_locally_by_default_while_redis_is_unreachable() -> None:
    with RedisRateLimiter.connect("unix:///nonexistent", 2, 3600) as limiter:
        assert sum(limiter.hit("k").allowed for _ in range(9)) == 2
        assert isinstance(limiter.local, RateLimiter) and limiter.failures == 1
