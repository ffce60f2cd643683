"""Encodes the arguments of the Redis limiters' script and decodes its replies, without any I/O.

Values that need division, such as GCRA's `remaining`, are computed by the local C code from the script's reply.
"""

import math
from collections.abc import Sequence
from typing import Any

from fastcore.limiter._limiter import Gcra, RateLimitResult, result_from_ns
from fastcore.limiter.quota import Quota

Part = str | bytes | int
Key = Part | tuple[Part, ...]

_NS = 1_000_000_000
_NEVER = (1 << 64) - 1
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


class _GcraQuota:
    def __init__(self, quota: Quota) -> None:
        self._gcra = Gcra(quota)
        self.name = "{}/{}/{}".format(*quota.as_ratio(), quota.burst)
        self.suffix = ""

    def arguments(self, cost: int) -> tuple[object, ...]:
        tat, fresh = self._gcra.decide(0, 0, cost)
        span = self._gcra.span_ns
        return "gcra", *divmod(tat if fresh.allowed else span + 1, _NS), *divmod(span, _NS)

    def result(self, reply: list[int], cost: int, charged: bool) -> RateLimitResult:
        owed = reply[0] * _NS + reply[1]
        return self._gcra.decide(owed, 0, cost)[1] if charged else self._gcra.peek(owed, 0, cost)


class _WindowQuota:
    def __init__(self, quota: Quota) -> None:
        self._limit, self._period_ns = quota.as_window()
        self.name = f"{self._limit}/{self._period_ns}"
        self.suffix = ":window"  # A named limiter can change its algorithm, and the two use different Redis types.

    def arguments(self, cost: int) -> tuple[object, ...]:
        return "window", min(int(cost), self._limit + 1), self._limit, *divmod(self._period_ns, _NS)

    def result(self, reply: list[int], cost: int, charged: bool) -> RateLimitResult:
        used, reset_s, reset_n, retry_s, retry_n = reply
        remaining = max(0, self._limit - used)
        allowed = cost <= remaining
        retry_ns = 0 if allowed else _NEVER if cost > self._limit else retry_s * _NS + retry_n + 1
        return result_from_ns(allowed, self._limit, remaining - cost * charged, retry_ns, reset_s * _NS + reset_n)


class ScriptCodec:
    """Translates the requests of one limiter to calls of `redis_scripts.CHECK`."""

    def __init__(self, quotas: Sequence[Quota], name: str, prefix: str) -> None:
        if "{" in prefix or "}" in prefix:
            raise ValueError(
                f"prefix {prefix!r} must not contain braces, which would change the Redis Cluster hash tag"
            )
        self._prefix = prefix.encode()
        self._quotas = [_GcraQuota(quota) if quota.burst else _WindowQuota(quota) for quota in quotas]
        self._suffixes = [
            f":{f'{name} {i}' if name and i else name or quota.name}{quota.suffix}".encode()
            for i, quota in enumerate(self._quotas)
        ]

    def arguments(self, operation: str, key: Key, cost: int, now: float | None) -> list[object]:
        """Validate a request, and return the arguments of EVAL that follow the script."""
        if not isinstance(cost, int):
            raise TypeError(f"cost must be an int, not {type(cost).__name__}")
        if cost < 0:
            raise ValueError(f"cost must be non-negative, not {cost}")
        encoded = b"%b{%b}" % (self._prefix, _encode(key))
        arguments: list[object] = [len(self._suffixes), *(encoded + suffix for suffix in self._suffixes)]
        arguments += operation, *_time(now), 0 if now is None else _EXPLICIT_TIME_TTL_S
        for quota in self._quotas:
            arguments += quota.arguments(cost)
        return arguments

    def results(self, operation: str, cost: int, reply: list[Any]) -> list[RateLimitResult]:
        """Return one result per quota."""
        charged = operation == "hit" and bool(reply[0])
        return [quota.result(part, cost, charged) for quota, part in zip(self._quotas, reply[1:], strict=True)]
