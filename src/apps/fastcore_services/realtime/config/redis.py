"""Settings of the Redis through which several machines share channels."""

from collections.abc import Iterator
from typing import Annotated

from pydantic import Field

from fastcore_services.common.config.base import Finding, Listed, RedisUrl, Section
from fastcore_services.common.config.units import Timeout, Whole
from fastcore_services.common.config.yaml_source import Path


class Redis(Section):
    urls: Annotated[tuple[RedisUrl, ...], Listed, Field(min_length=1, max_length=64)]
    """`redis://HOST:PORT/0`, `rediss://USER:PASSWORD@HOST:PORT/0` (TLS, verified) or `unix:///PATH`. Redis 6.2 or
    newer; channels are spread over several. Or one node of a cluster, with `cluster: true`."""
    cluster: bool = False
    """The address is one of a Redis Cluster, version 7 or newer, which the channels are spread over."""
    prefix: Annotated[str, Field(min_length=1, max_length=64, pattern="^[^{}]*$")] = "fastcore"
    """Of all keys and channels there."""
    detect_rollbacks: bool = True
    """Begin new epochs whenever Redis may have lost writes: after a restart, a failover or a slot migration. It needs
    the `INFO` command. Turn it off only if Redis never loses an acknowledged write, as with `appendfsync always` and no
    failover to replicas; otherwise clients can recover with publications missing."""
    timeout: Timeout = 1_000
    """For one answer."""
    waiting: Annotated[int, Field(ge=1_000, le=10_000_000), Whole] = 100_000
    """Commands of a worker that may wait for an answer of one Redis at a time; further ones fail."""


def check_redis(redis: Redis, at: Path) -> Iterator[Finding]:
    if redis.cluster and len(redis.urls) > 1:
        yield (*at, "urls"), "a cluster has one address here: any node tells of the others"
