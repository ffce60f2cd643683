"""Settings and validation of `rate_limits`. Limits on the size of a request are in the `limits` section."""

from collections.abc import Collection, Iterator, Sequence
from typing import Annotated, ClassVar, Literal

from pydantic import AfterValidator, Field

from fastcore._internal.proxy.limits import (
    CAPACITY_MAX,
    CONCURRENT_MAX,
    LIMITS_MAX,
    PARTS_MAX,
    SHARED_RATE_MAX,
    SOURCES,
    Limit,
)
from fastcore_services.common.config.base import Finding, Listed, Section, did_you_mean, field_token
from fastcore_services.common.config.units import Duration, Whole
from fastcore_services.common.config.yaml_source import Path


def _source(value: str) -> str:
    """Validate one part of a rate limit key, such as `ip` or `header:NAME`. A header name becomes lowercase."""
    kind, colon, name = value.partition(":")
    # SOURCES tells for each kind whether it takes a name after a colon.
    if kind not in SOURCES or bool(colon) != SOURCES[kind]:
        choices = (f"{source}:NAME" if named else source for source, named in SOURCES.items())
        raise ValueError(f"invalid rate limit key {value!r}: must be one of {', '.join(choices)}")
    if colon and not name:
        raise ValueError(f"rate limit key {value!r} must include the {kind} name after the colon, as in {kind}:user")
    if kind == "header":
        field_token(name)
        return f"header:{name.lower()}"
    if not name.isascii():
        raise ValueError(f"rate limit key {value!r} must contain only ASCII characters")
    return value


Source = Annotated[str, AfterValidator(_source)]
Names = Annotated[tuple[str, ...], Listed, Field(max_length=LIMITS_MAX)]


DAY_MS = 86_400_000
USE_A_QUOTA = (
    "to count per consumer, give the plan a `quota` instead, such as `quota: 10000/month`, which is counted in the "
    "store; `fastcore gateway import` copies the usage that version 0.1 has counted"
)


def _short_period(milliseconds: int) -> int:
    if milliseconds > DAY_MS:
        raise ValueError(f"the period must be at most a day, because a rate limit's count can be lost; {USE_A_QUOTA}")
    return milliseconds


class RateLimit(Section):
    REMOVED_KEYS: ClassVar[dict[str, str]] = {"cost": "divide `rate` and `burst` by the cost"}

    rate: Annotated[float, Field(gt=0, le=1e9)] | None = None
    """Requests allowed per `period`. Without `burst`, no interval of that length admits more, and
    a fractional rate above 1 is rounded down.
    """
    period: Annotated[Duration, Field(ge=1), AfterValidator(_short_period)] = 1000
    """The period to which `rate` applies. At most a day. A restart forgets the count, unlike that of a plan's `quota`.
    """
    burst: Annotated[int, Field(ge=1, le=1_000_000_000), Whole] | None = None
    """Selects a token bucket (GCRA) of this size instead of a sliding window. Any interval t then admits at most
    burst + t * rate / period requests.
    """
    concurrent: Annotated[int, Field(ge=1, le=CONCURRENT_MAX), Whole] | None = None
    """Maximum number of requests in flight. Use it instead of `rate`."""
    by: Annotated[tuple[Source, ...], Listed, Field(max_length=PARTS_MAX)] = ()
    """The rate limit key: one or more of `ip`, `user`, `claim:PATH`, `route`, `host`, `header:NAME`, `query:NAME` and
    `cookie:NAME`. If empty, all requests share one counter. Requests in which the value is missing or repeated share
    one counter too, except that a missing claim is replaced by the user, and a missing user by the address. Users
    and claims of different auth providers have separate counters, but a consumer has the same one everywhere.
    """
    ipv6_prefix: Annotated[int, Field(ge=0, le=128), Whole] = 64
    """Prefix length by which `ip` groups IPv6 addresses. One client usually controls a whole /64."""
    dry_run: bool = False
    """Count and log the requests that exceed the limit, but do not reject them."""
    send_headers: Literal["refused", "always"] = "refused"
    """When to send the `RateLimit-Policy` and `RateLimit` headers: only on `refused` requests, or `always`."""
    on_table_full: Literal["admit", "refuse"] | None = None
    """Whether to admit or refuse a request with a new key when the key table is full. A rate limit defaults to
    `admit`, and evicts a little-used key to count the new one. A limit with `concurrent` cannot count such a request,
    so it defaults to `refuse`.
    """
    shared: bool | None = None
    """Enforce the rate across all gateways that use the same `redis`. With `burst`, workers reserve quota from Redis in
    batches, and `burst` is reduced by what refills in 100ms (at most by half). Without it, Redis counts every request.
    With `redis`, the limits of plans are shared by default.
    """
    on_redis_error: Literal["local", "admit", "refuse"] = "local"
    """With `shared`: the policy while Redis is unreachable. `local` enforces the limit on each machine separately,
    `admit` allows all requests, and `refuse` rejects them.
    """

    def is_shared(self, *, by_default: bool) -> bool:
        """Return whether Redis counts this limit. `by_default` decides that if `shared` is not set and it can."""
        if self.shared is None:
            return by_default and self.rate is not None and not self.is_too_fast_to_share
        return self.shared

    @property
    def is_too_fast_to_share(self) -> bool:
        return (self.rate or 0) * 1000 > SHARED_RATE_MAX * self.period  # `period` is in milliseconds.

    def limit(self, name: str, *, shared: bool = False) -> Limit:
        """Return these rate limit settings as the `Limit` object that the proxy engine enforces, named `name`."""
        return Limit(
            name=name,
            rate=self.rate or 0,
            period=self.period / 1000,
            burst=self.burst or 0,
            max_concurrent=self.concurrent or 0,
            by=self.by,
            ipv6_prefix=self.ipv6_prefix,
            dry_run=self.dry_run,
            send_headers=self.send_headers == "always",
            # A rate limit can evict a little-used key to count a new one. A concurrency limit cannot, so it refuses.
            on_table_full=self.on_table_full or ("refuse" if self.concurrent else "admit"),
            shared=shared,
            on_redis_error=self.on_redis_error,
        )


TableKeys = Annotated[int, Field(ge=1024, le=CAPACITY_MAX), Whole]
DEFAULT_KEYS = 262_144  # Enough for 100,000 consumers with two limits each. Untouched pages use no memory.
ACCOUNTS_PER_LIMIT_KEY = 4  # The room of the usage meter. An account lasts for a month, and a key only for its period.


def check_limit(name: str, limit: RateLimit, *, has_redis: bool, is_in_plan: bool) -> Iterator[Finding]:
    """Yield an error if a rate limit's settings contradict each other."""
    at = ("rate_limits", name)
    given = limit.model_fields_set
    repeated = {source for source in limit.by if limit.by.count(source) > 1}
    for source in sorted(repeated):
        yield (*at, "by"), f"{source} is listed twice"
    if "ipv6_prefix" in given and "ip" not in limit.by:
        yield (*at, "ipv6_prefix"), "ipv6_prefix has no effect without `by: [ip]`"
    if "on_redis_error" in given and not limit.is_shared(by_default=has_redis and is_in_plan):
        yield (*at, "on_redis_error"), "on_redis_error has no effect without `shared: true`"
    if limit.shared and not has_redis:
        yield (*at, "shared"), "a shared limit requires Redis; set `redis: {url: ...}`"
    if (limit.rate is None) == (limit.concurrent is None):
        yield at, "a limit must have either rate or concurrent, but not both"
        return
    if limit.concurrent is not None:
        for key in ("period", "burst", "shared"):
            if key in given:
                yield (*at, key), f"{key} has no effect with concurrent"
        return
    if limit.shared and limit.is_too_fast_to_share:
        yield (*at, "rate"), f"the rate of a shared limit must be at most {SHARED_RATE_MAX:,} per second"


def check_limit_names(at: Path, names: Sequence[str], known: Collection[str]) -> Iterator[Finding]:
    """Yield errors for unknown or duplicate names in a list of rate limits."""
    for index, name in enumerate(names):
        if name not in known:
            yield (*at, index), f"unknown rate limit {name!r}{did_you_mean(name, known)}"
        elif name in names[:index]:
            yield (*at, index), f"{name} is listed twice"
