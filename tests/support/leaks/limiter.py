from contextlib import suppress

from fastcore.limiter import AdaptiveLimiter, ConcurrencyLimiter, LimitExceededError, Quota, RateLimiter, RateLimits
from fastcore.shm import Region
from tests.support.leaks.registry import operation

REGION = Region(8 << 20)
LIMITER = RateLimiter(100, 1.0, capacity=1000)
SHARED = RateLimiter(100, 60.0, region=REGION, capacity=1000)
BOTH = RateLimits(LIMITER, SHARED)
PERMITS = ConcurrencyLimiter(2)
SHARED_PERMITS = ConcurrencyLimiter(2, REGION)


@operation("checks")
def checks() -> None:
    for key in ("text", b"bytes", 5, ("user", 7, b"x")):
        tuple(LIMITER.hit(key))
        SHARED.hit(key, 2)
        LIMITER.peek(key)
        BOTH.hit(key)
    LIMITER.reset("text")
    with suppress(TypeError):
        LIMITER.hit(None)
    with suppress(ValueError):
        LIMITER.hit("text", -1)


@operation("quotas", weight=4)
def quotas() -> None:
    quota = Quota.parse("100/minute burst 200")
    RateLimiter(quota.rate, quota.period, quota.burst, capacity=10)
    with suppress(ValueError):
        Quota.parse("a lot")


@operation("permits")
def permits() -> None:
    with suppress(LimitExceededError), PERMITS, PERMITS, PERMITS:
        pass


@operation("shared permits")
def shared_permits() -> None:
    with suppress(LimitExceededError), SHARED_PERMITS, SHARED_PERMITS, SHARED_PERMITS:
        pass
    assert SHARED_PERMITS.in_use == 0


@operation("adaptive limits", weight=4)
def adaptive() -> None:
    limiter = AdaptiveLimiter()
    if limiter.acquire(1.0):
        limiter.release(0.1, 1.1)
