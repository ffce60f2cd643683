"""Settings of the Redis connection through which gateways share state."""

from collections.abc import Iterator
from typing import Annotated, ClassVar

from pydantic import Field

from fastcore_services.common.config.base import Finding
from fastcore_services.common.config.redis import RedisConnection, check_connection
from fastcore_services.common.config.units import Duration

# Maximum requests per worker that wait for Redis. Further requests receive 503 from a shared rate limit, and skip
# the shared cache.
PENDING_MAX = 4096


class Redis(RedisConnection):
    timeout: Annotated[Duration, Field(ge=5, le=10_000)] = 100
    """Time to wait for a reply before Redis is considered unreachable, from 5ms to 10s. This also limits the delay of
    requests.
    """
    RETRY_SECONDS: ClassVar[float] = 1.0  # Between the reconnection attempts of rate limits and the shared cache.
    wait_for_revocations: bool = True
    """Refuse credentials after a start until the revocations have been loaded, from Redis or from `auth.revocations`.
    If false, a gateway that starts during an outage without that file accepts revoked credentials until Redis returns.
    """


def check_redis(redis: Redis | None, *, shares_cache: bool) -> Iterator[Finding]:
    """Yield (setting path, error message) for each invalid combination of settings that involves Redis."""
    if redis is not None:
        yield from check_connection(redis)
    elif shares_cache:
        yield ("cache", "shared"), "a shared cache requires Redis; set `redis: {url: ...}`"
