"""Settings of the Redis engine, through which several machines share channels."""

from collections.abc import Iterator
from typing import Annotated

from pydantic import Field

from fastcore_services.common.config.base import Finding, Listed, RedisUrl, Section
from fastcore_services.common.config.units import Timeout, Whole
from fastcore_services.common.config.yaml_source import Path


class Redis(Section):
    renamed_keys = {"waiting": "max_pending"}

    urls: Annotated[tuple[RedisUrl, ...], Listed, Field(min_length=1, max_length=64)]
    """`redis://HOST:PORT/0`, `rediss://USER:PASSWORD@HOST:PORT/0` (TLS, verified) or `unix:///PATH`. Requires Redis 6.2
    or newer. Channels are sharded across several URLs. With `cluster: true`, give the URL of one node.
    """
    cluster: bool = False
    """Treat the URL as a seed node of a Redis Cluster (version 7 or newer)."""
    prefix: Annotated[str, Field(min_length=1, max_length=64, pattern="^[^{}]*$")] = "fastcore"
    """Prefix of all Redis keys and Pub/Sub channels."""
    detect_rollbacks: bool = True
    """Begin new epochs whenever Redis may have lost writes: after a restart, a failover or a slot migration. It needs
    the `INFO` command. Turn it off only if Redis never loses an acknowledged write, as with `appendfsync always` and no
    failover to replicas; otherwise clients can recover with publications missing."""
    timeout: Timeout = 1_000
    """Maximum time to wait for a reply from Redis."""
    max_pending: Annotated[int, Field(ge=1_000, le=10_000_000), Whole] = 100_000
    """Maximum commands awaiting a reply, per worker and Redis server. Further commands fail."""


def check_redis(redis: Redis, at: Path) -> Iterator[Finding]:
    """Yield (setting path, error message) for each invalid setting in the Redis section, whose path is `at`."""
    if redis.cluster and len(redis.urls) > 1:
        yield (*at, "urls"), "cluster mode requires exactly one URL; the other nodes are discovered from it"
