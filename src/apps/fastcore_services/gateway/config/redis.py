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
    REMOVED_KEYS: ClassVar[dict[str, str]] = {"wait_for_revocations": "revocations are now kept in the `store`"}

    timeout: Annotated[Duration, Field(ge=5, le=10_000)] = 100
    """Time to wait for a reply before Redis is considered unreachable, from 5ms to 10s. This also limits the delay of
    requests.
    """
    RETRY_SECONDS: ClassVar[float] = 1.0  # Between the reconnection attempts of rate limits and the shared cache.


def check_redis(redis: Redis | None, *, shares_cache: bool) -> Iterator[Finding]:
    """Yield (setting path, error message) for each invalid combination of settings that involves Redis."""
    if redis is not None:
        yield from check_connection(redis)
    elif shares_cache:
        yield ("cache", "shared"), "a shared cache requires Redis; set `redis: {url: ...}`"
