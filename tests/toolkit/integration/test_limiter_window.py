"""Compares our sliding windows, in C and in the gateway's Lua script, with the moving window of the `limits` package."""

import random
import struct
import uuid
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any, NamedTuple

import limits
import pytest
import redis
from limits.storage import MemoryStorage
from limits.strategies import MovingWindowRateLimiter

from fastcore.limiter import Quota, RateLimits
from fastcore.shm import Region
from fastcore_services.gateway.ratelimit.quota_script import GRANT_WINDOW
from tests.kv.support.process import KvProcess
from tests.support.redis_server import RedisServer
from tests.support.seeds import SEED


class ScriptWindow:
    """The gateway's script behind the methods of `RateLimits`.

    It runs on the caller's clock instead of Redis's, and grants all the units of a call or none, like a request's cost.
    """

    SCRIPT = (
        GRANT_WINDOW.replace("now_n = server_time()", "now_n = tonumber(ARGV[2]), tonumber(ARGV[3])")
        .replace("\nwindow_store(w, extra_ttl)", "\nif want > 0 then window_store(w, extra_ttl) end")
        .replace("\nif units > 0 then", "\nif units < want then units = 0 end\nif units > 0 then")
        .replace("w.used + 1 - limit", "w.used + want - limit")
    )

    def __init__(self, client: redis.Redis, quota: Quota):
        self._run = client.register_script(self.SCRIPT)
        self._quota = quota
        self._prefix = uuid.uuid4().hex

    def hit(self, key: str, cost: int = 1, now: float = 0) -> list[Any]:
        units, wait_s, wait_n, used, _, _, _, oldest_s, oldest_n, _, _ = self._call(key, cost, now)
        reset_after = oldest_s + oldest_n / 1e9
        retry_after = wait_s + (wait_n + 1) / 1e9
        return [Result(units > 0, self._quota.rate - used, reset_after, retry_after)]

    def test(self, key: str, cost: int, now: float) -> bool:
        return self._call(key, 0, now)[3] + cost <= self._quota.rate

    def _call(self, key: str, want: int, now: float) -> tuple[float, ...]:
        limit = int(self._quota.rate)
        period = int(self._quota.period)
        arguments = struct.pack("<11d", want, limit, 0, 0, 3600, period, 0, 0, 0, 0, 0)
        return struct.unpack("<11d", self._run([self._prefix + key], [arguments, *divmod(round(now * 1e9), 10**9)]))


class Result(NamedTuple):
    allowed: bool
    remaining: int
    reset_after: float
    retry_after: float
    enforced: bool = True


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
        with node.client(decode_responses=False) as client:
            yield lambda text: ScriptWindow(client, Quota.parse(text))
        node.stop()
    elif request.param == "redis":
        yield lambda text: ScriptWindow(server.client(), Quota.parse(text))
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
    monkeypatch.setattr(MemoryStorage, "_MemoryStorage__expire_events", lambda _: None)  # A timer calls it once.
    rng = random.Random(SEED)
    item = limits.parse(text)
    ours = create(text)
    theirs = MovingWindowRateLimiter(MemoryStorage())
    period = item.get_expiry()
    for _ in range(250):
        now += rng.choice(
            [0, 0, 1 / 64, 1 / 64, period / 64, period / 16, period / 16, period * rng.choice([0, 0.5, 1])]
        )
        key = rng.choice("ab")
        cost = rng.choice([1, 1, 2, item.amount // 3 + 1, item.amount + 1])
        early = 1 / 1024
        assert ours.test(key, cost, now) == theirs.test(item, key, cost=cost)
        early = 0.0
        (result,) = ours.hit(key, cost, now)
        assert result.enforced and result.allowed == theirs.hit(item, key, cost=cost)
        early = 1 / 1024
        reset_time, remaining = theirs.get_window_stats(item, key)
        assert result.remaining == remaining
        assert result.reset_after == pytest.approx(reset_time - now if remaining < item.amount else 0, abs=1e-6)
        if not result.allowed and cost <= item.amount and period < 3600:
            assert ours.test(key, cost, now + result.retry_after)
            assert not ours.test(key, cost, now + result.retry_after - 1e-9)


@pytest.mark.full
@pytest.mark.parametrize("create", ["process", "redis"], indirect=True)
def test_large_window_is_strict_and_late_by_at_most_a_1024th_of_the_period(create: Any) -> None:
    ours = create("1500/second")
    admitted = []
    for tick in range(4096):
        if ours.hit("k", now=1 + tick / 2048)[0].allowed:
            assert len(admitted) < 1500 or tick - admitted[-1500] > 2048
            admitted.append(tick)
        else:
            assert tick - admitted[-1500] <= 2048 + 2


@pytest.mark.parametrize("create", ["process", "region"], indirect=True)
def test_window_and_token_bucket_are_charged_together_or_not_at_all(create: Any) -> None:
    ours = create("3/minute; 1/s burst 2")
    assert [bool(ours.hit("k", now=now)) for now in (1, 1, 1, 2, 9)] == [True, True, False, True, False]
    assert [result.remaining for result in ours.peek("k", now=9)] == [0, 2]
    assert ours.reset("k", now=9) and not ours.reset("k", now=9) and ours.hit("k", 2, now=9)


def test_window_recovers_one_period_after_the_clock_steps_back(create: Any) -> None:
    ours = create("2/minute")
    assert ours.hit("k", now=9000)[0].allowed and ours.hit("k", now=9001)[0].allowed
    assert ours.hit("k", now=100)[0].reset_after == 60 and not ours.hit("k", now=160)[0].allowed
    assert ours.hit("k", 2, now=161)[0].allowed
