from contextlib import suppress

from fastcore.limiter import Quota, RateLimiter, RateLimits
from fastcore.shm import Region
from tests.support.leaks.registry import operation

REGION = Region(8 << 20)
LIMITER = RateLimiter(100, 1.0, capacity=1000)
SHARED = RateLimiter(100, 60.0, region=REGION, capacity=1000)
BOTH = RateLimits(LIMITER, SHARED)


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
