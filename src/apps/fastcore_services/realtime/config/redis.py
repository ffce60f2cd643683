"""Settings of the Redis engine, through which several machines share channels."""

from typing import Annotated

from pydantic import Field

from fastcore_services.common.config.redis import RedisConnection
from fastcore_services.common.config.units import Timeout, Whole


class Redis(RedisConnection):
    timeout: Timeout = 1_000
    """Maximum time to wait for a reply from Redis."""
    max_pending: Annotated[int, Field(ge=1_000, le=10_000_000), Whole] = 100_000
    """Maximum commands awaiting a reply, per worker and Redis server. Further commands fail."""
