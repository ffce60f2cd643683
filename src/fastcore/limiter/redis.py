"""Redis-backed rate limiters for limits that span machines.

They return the same results as `fastcore.limiter`, at one round trip per call. A Lua script reads, decides and updates
atomically, and each Redis key expires once its quota is fully replenished.
"""

import hashlib
import logging
import time
from collections.abc import Callable, Sequence
from typing import Any, ClassVar, Generic, Literal, NoReturn, Self, TypeVar

import redis
import redis.asyncio
import redis.asyncio.retry
from redis.backoff import NoBackoff
from redis.retry import Retry

from fastcore._internal import urls
from fastcore.limiter import Quota, RateLimiter, RateLimitResult, RateLimitResults, RateLimits, waiting
from fastcore.limiter._limiter import result_from_ns
from fastcore.limiter.redis_protocol import Key, ScriptCodec
from fastcore.limiter.redis_scripts import CHECK

__all__ = ["AsyncRedisRateLimiter", "AsyncRedisRateLimits", "Key", "Policy", "RedisRateLimiter", "RedisRateLimits"]

log = logging.getLogger("fastcore.limiter")

Policy = Literal["fail_open", "fail_closed", "fall_back_to_local"]
Result = TypeVar("Result", RateLimitResult, RateLimitResults)

# Errors that mean that Redis is temporarily unavailable, as opposed to an invalid call.
UNAVAILABLE_ERRORS = (
    redis.exceptions.ConnectionError,
    redis.exceptions.TimeoutError,
    redis.exceptions.ReadOnlyError,
    redis.exceptions.OutOfMemoryError,
    redis.exceptions.ClusterError,
    redis.exceptions.RedisClusterException,
    redis.exceptions.TryAgainError,
    OSError,
)

_SHA = hashlib.sha1(CHECK.encode(), usedforsecurity=False).hexdigest()


class _Limits(Generic[Result]):
    """The part of a limiter that does no I/O: its options, and the handling of Redis outages."""

    _is_async: ClassVar[bool]
    _combine: Callable[[list[RateLimitResult]], Result]
    local: Any

    def __init__(
        self,
        client: Any,
        quotas: Sequence[Quota],
        name: str,
        prefix: str,
        policy: Policy,
        cooldown: float,
        timer: Callable[[], float],
    ) -> None:
        if policy not in ("fail_open", "fail_closed", "fall_back_to_local"):
            raise ValueError(f"policy must be 'fail_open', 'fail_closed' or 'fall_back_to_local', not {policy!r}")
        if not 0 < cooldown < 86400:
            raise ValueError(f"cooldown must be positive and less than 86400 seconds, not {cooldown}")
        if isinstance(client, redis.asyncio.Redis | redis.asyncio.RedisCluster) != self._is_async:
            raise TypeError(
                f"{type(self).__name__} cannot use a {type(client).__module__}.{type(client).__name__}; a "
                "redis.asyncio client requires AsyncRedisRateLimiter or AsyncRedisRateLimits, which accept no other"
            )
        self.policy = policy
        self.failures = 0
        self.degraded = 0
        self.last_error: Exception | None = None
        self._client: Any = client
        self._owns_client = False
        self._codec = ScriptCodec(quotas, name, prefix)
        self._limits = [quota.limit for quota in quotas]
        self._cooldown = cooldown
        self._timer = timer
        self._bypass_until = 0.0

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f"cannot pickle or copy a {type(self).__name__}, because it holds connections; create one in each process"
        )

    @classmethod
    def _connect(cls, url: str, arguments: tuple[Any, ...], options: dict[str, Any]) -> Self:
        if not urls.is_well_formed(url):
            raise ValueError(f"the Redis URL {urls.mask_url(url)!r} is invalid; {urls.ENCODING_ADVICE}")
        timeouts = dict.fromkeys(("socket_timeout", "socket_connect_timeout"), options.pop("timeout", 0.1))
        client: Any
        if cls._is_async:
            # A pool that raises when it is exhausted would turn a flood of requests into an outage.
            pool = redis.asyncio.BlockingConnectionPool.from_url(
                url, retry=redis.asyncio.retry.Retry(NoBackoff(), 0), **timeouts
            )
            client = redis.asyncio.Redis.from_pool(pool)
        else:
            client = redis.Redis.from_pool(
                redis.BlockingConnectionPool.from_url(url, retry=Retry(NoBackoff(), 0), **timeouts)
            )
        limiter = cls(client, *arguments, **options)
        limiter._owns_client = True
        return limiter

    def _should_call(self) -> bool:
        if self._bypass_until:
            begin = self._timer()
            if begin < self._bypass_until:
                return False
            # The cooldown after a Redis failure has ended, so this request tests whether Redis is back. Extend the
            # cooldown so that concurrent requests keep using the fallback policy in the meantime.
            self._bypass_until = begin + self._cooldown
        return True

    def _record_failure(self, error: Exception) -> None:
        if not self._bypass_until:
            log.warning("the rate limiter cannot use Redis, so it applies the policy %r: %s", self.policy, error)
        self.failures += 1
        self.last_error = error
        self._bypass_until = self._timer() + self._cooldown

    def _result(self, operation: str, key: Key, cost: int, reply: list[Any] | None) -> Result:
        """Decode a reply, or apply the policy if there is none."""
        if reply is not None:
            return self._combine(self._codec.results(operation, cost, reply))
        self.degraded += 1
        if self.local is not None:
            result: Result = getattr(self.local, operation)(key, cost)
            return result
        allowed = self.policy == "fail_open"
        wait_ns = 0 if allowed else round(self._cooldown * 1e9)
        return self._combine([result_from_ns(allowed, n, n * allowed, wait_ns, wait_ns, False) for n in self._limits])

    def _finish_reset(self, key: Key, reply: list[Any] | None) -> bool:
        existed = reply is not None and any(any(part) for part in reply[1:])
        return (self.local is not None and self.local.reset(key)) or existed


class _OneQuota(_Limits[RateLimitResult]):
    local: RateLimiter | None

    def __init__(
        self,
        client: Any,
        rate: float,
        period: float = 1.0,
        burst: int | None = None,
        *,
        name: str = "",
        prefix: str = "fastcore:limit:",
        policy: Policy = "fall_back_to_local",
        local: RateLimiter | None = None,
        cooldown: float = 1.0,
        timer: Callable[[], float] = time.monotonic,
    ) -> None:
        if burst is not None and burst == 0 and not isinstance(burst, bool):
            raise ValueError("burst must be at least 1, not 0")
        self.quota = Quota(rate, period, 0 if burst is None else burst)
        super().__init__(client, [self.quota], name, prefix, policy, cooldown, timer)
        self._combine = lambda results: results[0]
        self.local = local
        if policy == "fall_back_to_local" and local is None:
            self.local = RateLimiter(rate, period, burst)

    @classmethod
    def connect(cls, url: str, rate: float, period: float = 1.0, burst: int | None = None, **options: Any) -> Self:
        """Create a limiter with its own Redis client, which times out after `timeout` seconds (default 0.1).

        The client does not retry. Other `options` are passed to the constructor.
        """
        return cls._connect(url, (rate, period, burst), options)


class _SeveralQuotas(_Limits[RateLimitResults]):
    local: RateLimits | None

    def __init__(
        self,
        client: Any,
        *quotas: Quota,
        name: str = "",
        prefix: str = "fastcore:limit:",
        policy: Policy = "fall_back_to_local",
        local: RateLimits | None = None,
        cooldown: float = 1.0,
        timer: Callable[[], float] = time.monotonic,
    ) -> None:
        if not quotas or len(set(quotas)) < len(quotas):
            raise ValueError("at least one quota is required, and quotas must be distinct")
        self.quotas = quotas
        super().__init__(client, quotas, name, prefix, policy, cooldown, timer)
        self._combine = RateLimitResults
        self.local = local
        if policy == "fall_back_to_local" and local is None:
            self.local = RateLimits(*(RateLimiter(q.rate, q.period, q.burst or None) for q in quotas))

    @classmethod
    def connect(cls, url: str, *quotas: Quota, **options: Any) -> Self:
        """Create limits with their own Redis client. See `RedisRateLimiter.connect` for the options."""
        return cls._connect(url, quotas, options)


class _Blocking(_Limits[Result]):
    _is_async = False

    def hit(self, key: Key, cost: int = 1, now: float | None = None) -> Result:
        """Charge `cost` units to `key` if every quota allows it. `now` (seconds) defaults to the time of Redis."""
        return self._result("hit", key, cost, self._call("hit", key, cost, now))

    def peek(self, key: Key, cost: int = 1, now: float | None = None) -> Result:
        """Check whether `hit` would be allowed, without using any quota."""
        return self._result("peek", key, cost, self._call("peek", key, cost, now))

    def test(self, key: Key, cost: int = 1, now: float | None = None) -> bool:
        """Return whether `hit` would be allowed, without charging the key."""
        return self.peek(key, cost, now).allowed

    def wait(self, key: Key, cost: int = 1, timeout: float | None = None) -> Result:
        """Sleep until `hit` allows the request, and return its result. See `RateLimiter.wait`."""
        return waiting.wait_for_quota(self.hit, key, cost, timeout)

    def reset(self, key: Key, now: float | None = None) -> bool:
        """Restore the key's full quota in Redis and in the local fallback limiter. Return True if it had used any."""
        return self._finish_reset(key, self._call("reset", key, 0, now))

    def close(self) -> None:
        """Close the Redis client if `connect` created it. A caller-supplied client stays open."""
        if self._owns_client:
            self._client.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def _call(self, operation: str, key: Key, cost: int, now: float | None) -> list[Any] | None:
        arguments = self._codec.arguments(operation, key, cost, now)
        if not self._should_call():
            return None
        try:
            try:
                reply: list[Any] = self._client.evalsha(_SHA, *arguments)
            except redis.exceptions.NoScriptError:
                reply = self._client.eval(CHECK, *arguments)
        except UNAVAILABLE_ERRORS as error:
            self._record_failure(error)
            return None
        self._bypass_until = 0.0
        return reply


class _Async(_Limits[Result]):
    _is_async = True

    async def hit(self, key: Key, cost: int = 1, now: float | None = None) -> Result:
        """Charge `cost` units to `key` if every quota allows it. `now` (seconds) defaults to the time of Redis."""
        return self._result("hit", key, cost, await self._call("hit", key, cost, now))

    async def peek(self, key: Key, cost: int = 1, now: float | None = None) -> Result:
        """Check whether `hit` would be allowed, without using any quota."""
        return self._result("peek", key, cost, await self._call("peek", key, cost, now))

    async def test(self, key: Key, cost: int = 1, now: float | None = None) -> bool:
        """Return whether `hit` would be allowed, without charging the key."""
        return (await self.peek(key, cost, now)).allowed

    async def wait(self, key: Key, cost: int = 1, timeout: float | None = None) -> Result:
        """Sleep until `hit` allows the request, and return its result. See `RateLimiter.wait`."""
        result: Result = await waiting.await_quota(self.hit, key, cost, timeout)
        return result

    async def reset(self, key: Key, now: float | None = None) -> bool:
        """Restore the key's full quota in Redis and in the local fallback limiter. Return True if it had used any."""
        return self._finish_reset(key, await self._call("reset", key, 0, now))

    async def aclose(self) -> None:
        """Close the Redis client if `connect` created it. A caller-supplied client stays open."""
        if self._owns_client:
            await self._client.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.aclose()

    async def _call(self, operation: str, key: Key, cost: int, now: float | None) -> list[Any] | None:
        arguments = self._codec.arguments(operation, key, cost, now)
        if not self._should_call():
            return None
        try:
            try:
                reply: list[Any] = await self._client.evalsha(_SHA, *arguments)
            except redis.exceptions.NoScriptError:
                reply = await self._client.eval(CHECK, *arguments)
        except UNAVAILABLE_ERRORS as error:
            self._record_failure(error)
            return None
        self._bypass_until = 0.0
        return reply


class RedisRateLimiter(_OneQuota, _Blocking[RateLimitResult]):
    """A rate limiter that allows each key `rate` units per `period` seconds, counted in Redis 5 or newer.

    Threads and greenlets can share it, and a forked child opens its own connections.

    Args:
        client: A `redis.Redis` or RedisCluster. Its timeouts and retries bound the duration of each call; `connect`
            creates a client that fails fast. A retry may charge twice, but never undercharges.
        burst: Selects GCRA instead of a sliding window; see `RateLimiter`.
        name: Limiters with the same name and algorithm share their state. Unnamed ones share it if their quotas match.
        prefix: Redis keys are named `prefix{key}:name`. The braces form a Redis Cluster hash tag.
        policy: Behaviour while Redis is unavailable. "fall_back_to_local" uses `local`. "fail_open" allows and
            "fail_closed" rejects all requests, with `enforced` False.
        local: The fallback limiter. Defaults to an in-process RateLimiter with the same quota.
        cooldown: Seconds to bypass Redis after a failure. Afterwards one request probes Redis while the others keep
            following `policy`, so an outage costs one timeout per cooldown.
        timer: The clock used for `cooldown`.

    Attributes:
        failures: Number of failed Redis calls.
        degraded: Number of requests decided without Redis.
        last_error: The exception of the most recent failed call, or None.
    """


class RedisRateLimits(_SeveralQuotas, _Blocking[RateLimitResults]):
    """Several quotas that are charged atomically in Redis, all or none. See RedisRateLimiter for the options."""


class AsyncRedisRateLimiter(_OneQuota, _Async[RateLimitResult]):
    """A RedisRateLimiter for a `redis.asyncio` client, with coroutine methods. A cancelled `hit` may be charged."""


class AsyncRedisRateLimits(_SeveralQuotas, _Async[RateLimitResults]):
    """A RedisRateLimits for a `redis.asyncio` client, whose methods are coroutines."""
