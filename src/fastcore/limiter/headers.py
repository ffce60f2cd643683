"""HTTP response headers for rate limits.

Builds RateLimit-Policy and RateLimit (draft-ietf-httpapi-ratelimit-headers-11, structured fields per RFC 9651) and
Retry-After (RFC 9110, section 10.2.3). The parameters are defined as follows.

`w` is the period, rounded up to whole seconds, and `q` is the number of units in that time, rounded down. A burst that
differs from `q` is added as `fastcore-burst`.

`r` is the number of units available now. `t` is the result's `reset_after`. For a rejected request it is the time until
the request would be allowed, because Retry-After should not be earlier than `t` (section 6).
"""

import base64
import math
from collections.abc import Iterable
from dataclasses import dataclass
from fractions import Fraction

from fastcore.limiter import RateLimitResult
from fastcore.limiter.quota import Quota

__all__ = ["Policy", "headers", "ratelimit", "ratelimit_policy", "retry_after"]

_INTEGER_MAX = 999_999_999_999_999  # The largest structured field integer (RFC 9651, section 3.3.1).


@dataclass(frozen=True, slots=True)
class Policy:
    """A quota and the name under which clients see it.

    Attributes:
        unit: What the quota counts, either "content-bytes" or "concurrent-requests". None means requests.

    Raises:
        ValueError: `name` or `unit` is not printable ASCII.
    """

    name: str
    quota: Quota
    unit: str | None = None

    def __post_init__(self) -> None:
        _string(self.name)
        _string(self.unit or "")


def ratelimit_policy(policies: Iterable[Policy], *, partition_key: bytes | None = None) -> str:
    """Return the value of the RateLimit-Policy header, which describes the quotas. It can be reused across responses.

    `partition_key` identifies whose quotas these are, such as a user's. It is sent as the `pk` parameter.
    """
    items = []
    for policy in policies:
        units, seconds = _window(policy.quota)
        item = f"{_string(policy.name)};q={_integer(units)}"
        if policy.unit:
            item += f";qu={_string(policy.unit)}"
        item += f";w={_integer(seconds)}"
        if policy.quota.limit != units:  # The standard parameters cannot express a burst.
            item += f";fastcore-burst={_integer(policy.quota.limit)}"
        items.append(item + _partition(partition_key))
    return _list(items)


def ratelimit(results: Iterable[tuple[Policy | str, RateLimitResult]], *, partition_key: bytes | None = None) -> str:
    """Return the value of the RateLimit header, which tells a client how much quota it has left.

    Args:
        results: Pairs of a policy (or its name) and the limiter's result for that policy.
        partition_key: Identifies whose quota this is, such as a user's. It is sent as the `pk` parameter.
    """
    items = []
    for policy, result in results:
        name = policy if isinstance(policy, str) else policy.name
        seconds_until_reset = result.reset_after if result.allowed else result.retry_after
        window = f";t={_integer(_whole_seconds(seconds_until_reset))}" if seconds_until_reset < math.inf else ""
        items.append(f"{_string(name)};r={_integer(result.remaining)}{window}{_partition(partition_key)}")
    return _list(items)


def retry_after(results: Iterable[RateLimitResult]) -> str | None:
    """Return the Retry-After header value for a rejected request, in seconds.

    Returns None if the request was allowed, or if waiting cannot help because its cost exceeds the limit.
    """
    waits = [result.retry_after for result in results if not result.allowed]
    if not waits or max(waits) == math.inf:
        return None
    return str(_whole_seconds(max(waits)))


def headers(
    results: Iterable[tuple[Policy, RateLimitResult]], *, partition_key: bytes | None = None
) -> list[tuple[str, str]]:
    """Return the RateLimit-Policy and RateLimit response headers as (name, value) pairs.

    Retry-After is added if the request was rejected and can succeed later.
    """
    pairs = list(results)
    found = [
        ("RateLimit-Policy", ratelimit_policy((policy for policy, _ in pairs), partition_key=partition_key)),
        ("RateLimit", ratelimit(pairs, partition_key=partition_key)),
    ]
    wait = retry_after(result for _, result in pairs)
    return found if wait is None else [*found, ("Retry-After", wait)]


def _window(quota: Quota) -> tuple[int, int]:
    """Return the `q` and `w` of RateLimit-Policy: the units allowed in the period rounded up to whole seconds."""
    if quota.burst:
        units = Fraction(quota.rate)
        period = Fraction(quota.period)
    else:
        limit, period_ns = quota.as_window()
        units = Fraction(limit)
        period = Fraction(period_ns, 1_000_000_000)
    window_seconds = math.ceil(period)
    return math.floor(units * window_seconds / period), window_seconds


def _whole_seconds(seconds: float) -> int:
    """Round a wait up, but ignore the one nanosecond by which that of a sliding window can exceed its period."""
    return max(1, math.ceil(seconds - 1.5e-9)) if seconds else 0


def _integer(value: int) -> int:
    return min(value, _INTEGER_MAX)


def _string(text: str) -> str:
    if not (text.isascii() and text.isprintable()):
        raise ValueError(f"policy name or unit {text!r} must contain only printable ASCII characters")
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


def _partition(key: bytes | None) -> str:
    return "" if key is None else f";pk=:{base64.b64encode(key).decode()}:"


def _list(items: list[str]) -> str:
    if not items:
        raise ValueError("at least one policy is required to build a rate limit header")
    return ", ".join(items)
