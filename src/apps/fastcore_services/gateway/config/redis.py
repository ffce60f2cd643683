"""Settings of the Redis connection for shared rate limits."""

from typing import Annotated

from pydantic import Field

from fastcore_services.common.config.base import RedisUrl, Section
from fastcore_services.common.config.units import Duration, Whole


class Redis(Section):
    renamed_keys = {"authorities": "ca_file", "retry": "retry_interval", "waiting": "max_pending"}

    url: RedisUrl
    """`redis://HOST:PORT/0`, `rediss://USER:PASSWORD@HOST:PORT/0` (TLS, verified) or `unix:///PATH`. Redis 6.2
    or newer."""
    ca_file: str | None = None
    """With `rediss`: PEM file with the trusted CAs. The default is the system's trust store."""
    timeout: Annotated[Duration, Field(ge=5, le=10_000)] = 100
    """Time to wait for a reply before Redis is considered unreachable, from 5ms to 10s. This also limits the delay of
    requests.
    """
    retry_interval: Annotated[Duration, Field(ge=50, le=600_000)] = 1000
    """Time between reconnection attempts while Redis is unreachable, from 50ms to 10m."""
    prefix: str = "fastcore:limit:"
    """Prefix of the Redis keys. Gateways share limits only if they use the same prefix."""
    max_pending: Annotated[int, Field(ge=1, le=1_000_000), Whole] = 4096
    """Maximum requests per worker that wait for Redis. Further requests receive 503."""
