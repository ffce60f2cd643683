"""Settings of the Redis engine, through which several machines share channels."""

from fastcore_services.common.config.redis import RedisConnection
from fastcore_services.common.config.units import Timeout


class Redis(RedisConnection):
    timeout: Timeout = 1_000
    """Commands fail once Redis has been silent for this long."""
