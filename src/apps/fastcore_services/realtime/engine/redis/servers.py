"""The interface that routes each channel to a Redis server, and its implementation for a single primary."""

from collections.abc import Callable, Collection, Iterable
from typing import Any, Protocol

import redis

from fastcore_services.common.clients.redis import Deployment, Options, address
from fastcore_services.realtime.config.redis import Redis
from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.engine.redis.link import Link

NEEDS_CLUSTER = "Redis at {} is a node of a cluster; set redis.cluster: true"
SAMPLED_SLOTS = 32  # Number of slots that are tried to find out which of them a cluster node serves.

LinkFactory = Callable[[str, Callable[[], Options]], Link]
"""Creates a link from its `name` and `locate` arguments."""


class Servers(Protocol):
    """The interface to a Redis deployment: either a single primary or a Redis Cluster.

    It also supplies the names of the Pub/Sub commands, which differ between the two.
    """

    publish: str
    subscribe: str
    unsubscribe: str

    def link_for(self, key: bytes) -> Link:
        """Return the connection to the server that owns the channel `key` and all its related keys."""

    def execute(self, key: bytes, *command: object) -> Any:
        """Execute a command on the server that owns `key`, and return the reply. Raises EngineError or RedisError."""

    def refresh_topology(self) -> None:
        """Have the mapping from slots to servers reloaded in the background."""

    def primaries(self) -> Collection[Link]:
        """Return the connections to the servers that own channels."""

    def problems(self) -> list[str]:
        """Return the current failures in discovering the servers."""

    def verify(self) -> None:
        """Raise EngineError or RedisError if the deployment as a whole cannot be used as configured. May block."""

    def links(self) -> Iterable[Link]: ...

    def close(self) -> None: ...


class SinglePrimary:
    """One Redis server that holds all channels, at a fixed address or behind Sentinel."""

    publish = "PUBLISH"
    subscribe = "SUBSCRIBE"
    unsubscribe = "UNSUBSCRIBE"

    def __init__(self, settings: Redis, create_link: LinkFactory):
        self._link: Link  # It is created below, because it needs the deployment.
        self._prefix = settings.prefix
        self._deployment = Deployment(settings, on_failover=lambda: self._link.reconnect())
        # Before each connection attempt, the link calls its second argument to find out where to connect.
        if settings.sentinel:
            self._link = create_link(settings.sentinel.master, self._deployment.primary)
        else:
            (options,) = self._deployment.seeds  # Without Sentinel, the only configured server is the primary.
            self._link = create_link(address(options), lambda: options.copy())

    def close(self) -> None:
        self._deployment.close()
        self._link.close()

    def link_for(self, key: bytes) -> Link:
        return self._link

    def execute(self, key: bytes, *command: object) -> Any:
        try:
            return self._link.execute(*command)
        except redis.exceptions.AskError:  # This includes MOVED.
            raise EngineError(NEEDS_CLUSTER.format(self._link.name)) from None

    def refresh_topology(self) -> None:
        pass

    def primaries(self) -> Collection[Link]:
        return [self._link]

    def problems(self) -> list[str]:
        error = self._deployment.sentinel_error
        return [f"cannot get the address of the Redis primary from Sentinel: {error}"] if error else []

    def verify(self) -> None:
        # A cluster node is as good as a standalone server for as long as it serves all slots.
        if self._link.is_cluster_node and self._link.is_up:
            for number in range(SAMPLED_SLOTS):
                self.execute(b"", "EXISTS", f"{self._prefix}:{number}")

    def links(self) -> Iterable[Link]:
        return [self._link]
