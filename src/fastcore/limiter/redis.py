"""Redis-backed rate limiters for limits that span machines.

They return the same results as `fastcore.limiter`, at one round trip per call. Each key's state is a Redis string,
"seconds:nanoseconds", that holds the time at which the quota is fully replenished and expires at that time. A Lua
script reads, decides and updates atomically. Times are pairs because Lua's doubles cannot represent nanoseconds since
1970 exactly. Values that need division, such as `remaining`, are computed by the local C code from the script's reply.
"""

import hashlib
import math
import time
from collections.abc import Callable, Sequence
from typing import Any, Literal, Self

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from fastcore._internal import urls
from fastcore.limiter import Gcra, Quota, RateLimiter, RateLimitResult, RateLimitResults, RateLimits
from fastcore.limiter.redis_time import LUA_FUNCTIONS

__all__ = ["Key", "Policy", "RedisRateLimiter", "RedisRateLimits"]

Part = str | bytes | int
Key = Part | tuple[Part, ...]
Policy = Literal["fail_open", "fail_closed", "fall_back_to_local"]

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

# The Lua script that checks and updates a key's quotas atomically in Redis.
#
# KEYS: one Redis key per quota.
#
# ARGV: the operation (hit, peek or reset); the current time ("" for Redis's clock); extra TTL in seconds; the tolerated
# backward clock step in seconds. Then, for each quota, the time it takes to replenish this request's cost and the time
# it takes to replenish a full burst.
#
# Reply: 1 if all quotas allow the request, else 0. Then, for each quota, the time until it would be full without this
# request. Times are pairs of seconds and nanoseconds unless noted.
_SCRIPT = LUA_FUNCTIONS
_SCRIPT += """
local now_s, now_n = arg(2)
if not now_s then now_s, now_n = server_time() end
local reply, states = {1}, {}
for i, key in ipairs(KEYS) do
  local at = 6 + 4 * (i - 1)
  local charge_s, charge_n = arg(at)
  local span_s, span_n = arg(at + 2)
  local s, n = 0, 0
  local found = redis.call('GET', key)
  if found then
    local tat_s, tat_n = string.match(found, '^(%d+):(%d+)$')
    s, n = pair(tonumber(tat_s) - now_s, tonumber(tat_n) - now_n)
    if s < 0 then s, n = 0, 0 end
  end
  local stepped = above(s, n, span_s + tonumber(ARGV[5]), span_n)
  if stepped then s, n = span_s, span_n end
  local free = charge_s == 0 and charge_n == 0
  local after_s, after_n = pair(s + charge_s, n + charge_n)
  if not free and above(after_s, after_n, span_s, span_n) then reply[1] = 0 end
  states[i] = {s, n, stepped, after_s, after_n, stepped or not free}
  reply[2 * i], reply[2 * i + 1] = s, n
end
for i, key in ipairs(KEYS) do
  local s, n, store = unpack(states[i])
  if reply[1] == 1 then s, n, store = unpack(states[i], 4) end
  if ARGV[1] == 'reset' then
    redis.call('DEL', key)
  elseif ARGV[1] == 'hit' and store then
    local tat_s, tat_n = pair(now_s + s, now_n + n)
    redis.call('SET', key, string.format('%d:%d', tat_s, tat_n), 'EX', string.format('%d', s + 1 + tonumber(ARGV[4])))
  end
end
return reply
"""
_SHA = hashlib.sha1(_SCRIPT.encode(), usedforsecurity=False).hexdigest()

_NS = 1_000_000_000
# The limiter tolerates a clock that jumps back by up to this many seconds. The C limiter's FC_GCRA_BACK_NS must be the
# same duration.
_MAX_CLOCK_STEP_S = 60
# Extra TTL for Redis keys when the caller passes its own `now`, as tests do. Redis expires keys by its own clock, so it
# could otherwise delete state that is still current by the caller's clock.
_EXPLICIT_TIME_TTL_S = 3600
_TIME_MAX_S = (1 << 62) // _NS


def _encode(key: Key) -> bytes:
    """Encode a key unambiguously, with a type prefix and, for tuple elements, a length prefix."""
    if not isinstance(key, tuple):
        kind, text = _part(key)
        return b"%b:%b" % (kind, text)
    if not key:
        raise ValueError("a tuple key must not be empty")
    return b"t:" + b"".join(b"%b%d:%b" % (kind, len(text), text) for kind, text in map(_part, key))


def _part(key: object) -> tuple[bytes, bytes]:
    match key:
        case str():
            return b"s", key.encode()
        case bytes():
            return b"b", key
        case int():
            return b"i", b"%d" % key
    raise TypeError(f"key must be str, bytes, int or a tuple of these, not {type(key).__name__}")


def _time(now: float | None) -> tuple[object, object]:
    if now is None:
        return "", ""
    if not isinstance(now, int | float):
        raise TypeError(f"now must be a number of seconds, not {type(now).__name__}")
    if not 0 <= now < _TIME_MAX_S:
        raise ValueError(f"now must be between 0 and {_TIME_MAX_S} seconds, not {now!r}")
    return divmod(now * _NS if isinstance(now, int) else math.floor(now * 1e9 + 0.5), _NS)


class _Limits:
    """Base class that runs the Lua script and handles Redis outages."""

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
        if "{" in prefix or "}" in prefix:
            raise ValueError(
                f"prefix {prefix!r} must not contain braces, which would change the Redis Cluster hash tag"
            )
        self.policy = policy
        self.failures = 0
        self.degraded = 0
        self.last_error: Exception | None = None
        self._client = client
        self._owns_client = False
        self._prefix = prefix.encode()
        self._gcras = [Gcra(quota) for quota in quotas]
        rates = ["{}/{}".format(*quota.as_ratio()) + f"/{quota.burst}" for quota in quotas]
        self._suffixes = [f":{name} {i}" if name and i else f":{name or rate}" for i, rate in enumerate(rates)]
        self._cooldown = cooldown
        self._timer = timer
        self._bypass_until = 0.0

    def close(self) -> None:
        """Close the Redis client if `connect` created it. A caller-supplied client stays open."""
        if self._owns_client:
            self._client.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def _results(self, operation: str, key: Key, cost: int, now: float | None) -> list[RateLimitResult] | None:
        """Return one result per quota, or None if Redis is unavailable."""
        reply = self._call(operation, key, self._charges(cost), now)
        if reply is None:
            self.degraded += 1
            return None
        owed = [s * _NS + n for s, n in zip(reply[1::2], reply[2::2], strict=True)]
        if operation != "hit" or not reply[0]:
            return [gcra.peek(ns, 0, cost) for gcra, ns in zip(self._gcras, owed, strict=True)]
        return [gcra.decide(ns, 0, cost)[1] for gcra, ns in zip(self._gcras, owed, strict=True)]

    def _charges(self, cost: int) -> list[int]:
        charges: list[int] = []
        for gcra in self._gcras:
            tat, fresh = gcra.decide(0, 0, cost)
            charges += divmod(tat if fresh.allowed else gcra.span_ns + 1, _NS)
            charges += divmod(gcra.span_ns, _NS)
        return charges

    def _call(self, operation: str, key: Key, charges: list[int], now: float | None) -> list[int] | None:
        encoded = b"%b{%b}" % (self._prefix, _encode(key))
        keys = [encoded + suffix.encode() for suffix in self._suffixes]
        arguments = [operation, *_time(now), 0 if now is None else _EXPLICIT_TIME_TTL_S, _MAX_CLOCK_STEP_S, *charges]
        if self._bypass_until:
            begin = self._timer()
            if begin < self._bypass_until:
                return None
            # The cooldown after a Redis failure has ended, so this request tests whether Redis is back. Extend the
            # cooldown so that concurrent requests keep using the fallback policy in the meantime.
            self._bypass_until = begin + self._cooldown
        try:
            reply: list[int] = self._eval(keys, arguments)
        except UNAVAILABLE_ERRORS as error:
            self.failures += 1
            self.last_error = error
            self._bypass_until = self._timer() + self._cooldown
            return None
        self._bypass_until = 0.0
        return reply

    def _eval(self, keys: list[bytes], arguments: list[object]) -> Any:
        try:
            return self._client.evalsha(_SHA, len(keys), *keys, *arguments)
        except redis.exceptions.NoScriptError:
            return self._client.eval(_SCRIPT, len(keys), *keys, *arguments)

    def _fallback_results(self) -> list[RateLimitResult]:
        allowed = self.policy == "fail_open"
        return [gcra.by_policy(allowed, 0.0 if allowed else self._cooldown) for gcra in self._gcras]

    def _reset(self, key: Key, now: float | None) -> bool:
        reply = self._call("reset", key, self._charges(0), now)
        return reply is not None and any(reply[1:])


class RedisRateLimiter(_Limits):
    """A rate limiter that allows each key `rate` units per `period` seconds, counted in Redis 5 or newer.

    Args:
        client: A `redis.Redis` or RedisCluster. Its timeouts and retries bound the duration of each call; `connect`
            creates a client that fails fast. A retry may charge twice, but never undercharges.
        burst: Maximum number of units allowed at once. Defaults to `rate`.
        name: Limiters with the same name share their state. Unnamed limiters share it if their quotas are equal.
        prefix: Redis keys are named `prefix{key}:name`. The braces form a Redis Cluster hash tag.
        policy: Behaviour while Redis is unavailable. "fail_open" allows and "fail_closed" rejects all requests, with
            `enforced` False. "fall_back_to_local" uses `local`.
        local: The fallback limiter. Defaults to an in-process RateLimiter with the same quota.
        cooldown: Seconds to bypass Redis after a failure. Afterwards one request probes Redis while the others keep
            following `policy`, so an outage costs one timeout per cooldown.
        timer: The clock used for `cooldown`.

    Attributes:
        failures: Number of failed Redis calls.
        degraded: Number of requests decided without Redis.
        last_error: The exception of the most recent failed call, or None.
    """

    def __init__(
        self,
        client: Any,
        rate: float,
        period: float = 1.0,
        burst: int | None = None,
        *,
        name: str = "",
        prefix: str = "fastcore:limit:",
        policy: Policy = "fail_open",
        local: RateLimiter | None = None,
        cooldown: float = 1.0,
        timer: Callable[[], float] = time.monotonic,
    ) -> None:
        if burst is not None and burst == 0 and not isinstance(burst, bool):
            raise ValueError("burst must be at least 1, not 0")
        self.quota = Quota(rate, period, 0 if burst is None else burst)
        super().__init__(client, [self.quota], name, prefix, policy, cooldown, timer)
        self.local = local
        if policy == "fall_back_to_local" and local is None:
            self.local = RateLimiter(rate, period, self.quota.burst)

    @classmethod
    def connect(cls, url: str, rate: float, period: float = 1.0, burst: int | None = None, **options: Any) -> Self:
        """Create a limiter with its own Redis client, which times out after `timeout` seconds (default 0.1).

        The client does not retry. Other `options` are passed to the constructor.
        """
        limiter = cls(_client(url, options), rate, period, burst, **options)
        limiter._owns_client = True
        return limiter

    def hit(self, key: Key, cost: int = 1, now: float | None = None) -> RateLimitResult:
        """Charge `cost` units to `key` if the limit allows it. `now` (seconds) defaults to the Redis server's time."""
        results = self._results("hit", key, cost, now)
        if results is None:
            results = self._fallback_results() if self.local is None else [self.local.hit(key, cost)]
        return results[0]

    def peek(self, key: Key, cost: int = 1, now: float | None = None) -> RateLimitResult:
        """Check whether the limit would allow `cost` units for `key`, without using any quota."""
        results = self._results("peek", key, cost, now)
        if results is None:
            results = self._fallback_results() if self.local is None else [self.local.peek(key, cost)]
        return results[0]

    def test(self, key: Key, cost: int = 1, now: float | None = None) -> bool:
        """Return whether `hit` would be allowed, without charging the key."""
        return self.peek(key, cost, now).allowed

    def reset(self, key: Key, now: float | None = None) -> bool:
        """Restore the key's full quota in Redis and in the local fallback limiter. Return True if it had used any."""
        existed = self._reset(key, now)
        return (self.local is not None and self.local.reset(key)) or existed


class RedisRateLimits(_Limits):
    """Several quotas that are charged atomically in Redis, all or none. See RedisRateLimiter for the options."""

    def __init__(
        self,
        client: Any,
        *quotas: Quota,
        name: str = "",
        prefix: str = "fastcore:limit:",
        policy: Policy = "fail_open",
        local: RateLimits | None = None,
        cooldown: float = 1.0,
        timer: Callable[[], float] = time.monotonic,
    ) -> None:
        if not quotas or len(set(quotas)) < len(quotas):
            raise ValueError("at least one quota is required, and quotas must be distinct")
        self.quotas = quotas
        super().__init__(client, quotas, name, prefix, policy, cooldown, timer)
        self.local = local
        if policy == "fall_back_to_local" and local is None:
            self.local = RateLimits(*(RateLimiter(q.rate, q.period, q.burst) for q in quotas))

    @classmethod
    def connect(cls, url: str, *quotas: Quota, **options: Any) -> Self:
        """Create limits with their own Redis client. See `RedisRateLimiter.connect` for the options."""
        limiter = cls(_client(url, options), *quotas, **options)
        limiter._owns_client = True
        return limiter

    def hit(self, key: Key, cost: int = 1, now: float | None = None) -> RateLimitResults:
        """Charge `cost` units to `key` in every quota, or charge nothing if any quota rejects the request.

        The returned RateLimitResults is truthy if the request was allowed.
        """
        results = self._results("hit", key, cost, now)
        if results is None:
            return RateLimitResults(self._fallback_results()) if self.local is None else self.local.hit(key, cost)
        return RateLimitResults(results)

    def peek(self, key: Key, cost: int = 1, now: float | None = None) -> RateLimitResults:
        """Check whether each quota would allow `cost` units for `key`, without consuming any units."""
        results = self._results("peek", key, cost, now)
        if results is None:
            return RateLimitResults(self._fallback_results()) if self.local is None else self.local.peek(key, cost)
        return RateLimitResults(results)

    def test(self, key: Key, cost: int = 1, now: float | None = None) -> bool:
        """Return whether `hit` would be allowed, without charging the key."""
        return self.peek(key, cost, now).allowed

    def reset(self, key: Key, now: float | None = None) -> bool:
        """Restore all of the key's quotas, both in Redis and in the local fallback limiter.

        Returns True if the key had used part of any quota.
        """
        existed = self._reset(key, now)
        return (self.local is not None and self.local.reset(key)) or existed


def _client(url: str, options: dict[str, Any]) -> Any:
    if not urls.is_well_formed(url):
        raise ValueError(f"the Redis URL {urls.mask_url(url)!r} is invalid; {urls.ENCODING_ADVICE}")
    timeout = options.pop("timeout", 0.1)
    return redis.Redis.from_url(
        url, socket_timeout=timeout, socket_connect_timeout=timeout, retry=Retry(NoBackoff(), 0)
    )
