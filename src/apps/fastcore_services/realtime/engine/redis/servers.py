"""Routes each channel to a Redis server, by client-side sharding or by Redis Cluster slot."""

import logging
import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Protocol

import gevent
import redis

from fastcore.hashing import crc16_slot, jump_hash, siphash13
from fastcore_services.common.runtime.redis_connection import Deployment, Options, address
from fastcore_services.realtime.config.redis import Redis
from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.engine.redis.link import Link, LinkListener

log = logging.getLogger("fastcore.realtime")

CLUSTER_SLOTS = 16384
MIGRATION_TIMEOUT_SECONDS = 2.0  # Maximum time that a command is retried while its slot migrates.

LinkFactory = Callable[[str, Callable[[], Options]], Link]
"""Creates a link from its `name` and `locate` arguments."""


class Servers(Protocol):
    """The interface to a Redis deployment: either independent shards or a Redis Cluster.

    It also supplies the names of the Pub/Sub commands, which differ between the two.
    """

    publish: str
    subscribe: str
    unsubscribe: str
    count: tuple[str, str]
    """The command that returns a Pub/Sub channel's number of subscribers."""

    def link_for(self, key: bytes) -> Link:
        """Return the connection to the server that owns the channel `key` and all its related keys."""

    def execute(self, key: bytes, *command: object) -> Any:
        """Execute a command on the server that owns `key`, and return the reply. Raises EngineError or RedisError."""

    def refresh_topology(self) -> None:
        """Reload the mapping from slots to servers. May block."""

    def links(self) -> Iterable[Link]: ...

    def close(self) -> None: ...


class Shards:
    """Shards channels across independent Redis servers with jump consistent hashing. Sentinel gives one shard."""

    publish, subscribe, unsubscribe = "PUBLISH", "SUBSCRIBE", "UNSUBSCRIBE"
    count = ("PUBSUB", "NUMSUB")

    def __init__(self, settings: Redis, create_link: LinkFactory):
        self._links: list[Link]
        self._deployment = Deployment(settings, on_failover=lambda: self._links[0].reconnect())
        if settings.sentinel:
            self._links = [create_link(settings.sentinel.master, self._deployment.primary)]
        else:
            self._links = [create_link(address(seed), seed.copy) for seed in self._deployment.seeds]

    def close(self) -> None:
        self._deployment.close()
        for link in self._links:
            link.close()

    def link_for(self, key: bytes) -> Link:
        return self._links[jump_hash(siphash13(key), len(self._links))]

    def execute(self, key: bytes, *command: object) -> Any:
        return self.link_for(key).execute(*command)

    def refresh_topology(self) -> None:
        pass

    def links(self) -> Iterable[Link]:
        return self._links


class Cluster:
    """Routes channels by Redis Cluster slot. The nodes are discovered from the seed nodes."""

    publish, subscribe, unsubscribe = "SPUBLISH", "SSUBSCRIBE", "SUNSUBSCRIBE"
    count = ("PUBSUB", "SHARDNUMSUB")

    def __init__(self, settings: Redis, create_link: LinkFactory):
        seeds = Deployment(settings).seeds
        self._create_link, self._options = create_link, seeds[0]
        self._links: dict[str, Link] = {}
        self._seeds = [self._link(seed["host"], seed["port"]) for seed in seeds]
        self._slots: list[Link | None] = [None] * CLUSTER_SLOTS

    def close(self) -> None:
        for link in list(self._links.values()):
            link.close()

    def link_for(self, key: bytes) -> Link:
        return self._slots[crc16_slot(key)] or self._connected_link(self._seeds[0])

    def _connected_link(self, preferred: Link) -> Link:
        return preferred if preferred.is_up else next((link for link in self.links() if link.is_up), preferred)

    def execute(self, key: bytes, *command: object) -> Any:
        deadline = time.monotonic() + MIGRATION_TIMEOUT_SECONDS
        # If the slot's owner is down, another node knows whether a replica has taken over.
        link = self._connected_link(self.link_for(key))
        while True:
            try:
                return self._execute_once(link, command)
            except redis.exceptions.MovedError:
                self.refresh_topology()
                link = self.link_for(key)
            except redis.exceptions.TryAgainError:  # Only some of the channel's keys have migrated so far.
                gevent.sleep(0.02)
            if time.monotonic() > deadline:
                raise EngineError("timed out while the channel's slot was migrating between Redis Cluster nodes")

    def _execute_once(self, link: Link, command: tuple[object, ...]) -> Any:
        try:
            return link.execute(*command)
        except redis.exceptions.MovedError:
            raise
        except redis.exceptions.AskError as redirect:  # An ASK redirection applies only to this command.
            link = self._link(redirect.host, redirect.port)
            link.await_connection()
            link.send("ASKING")
            return link.execute(*command)

    def refresh_topology(self) -> None:
        for link in sorted(self._links.values(), key=lambda link: not link.is_up):
            try:
                self._update_slots(link, link.execute("CLUSTER", "SLOTS"))
                break
            except (EngineError, redis.RedisError) as error:
                log.warning("cannot read the cluster slot map from Redis at %s: %s", link.name, error)

    def _update_slots(self, source: Link, ranges: list[Any]) -> None:
        slots: list[Link | None] = [None] * CLUSTER_SLOTS
        for first, last, (host, port, *_), *_ in ranges:
            # In a CLUSTER SLOTS reply, an empty host name stands for the Redis node that sent the reply.
            link = self._link(host.decode(), port) if host else source
            slots[first : last + 1] = [link] * (last + 1 - first)
        self._slots = slots
        used = {*slots, *self._seeds}
        for name, link in list(self._links.items()):
            if link not in used:
                self._links.pop(name).close()

    def _link(self, host: str, port: int) -> Link:
        options = {**self._options, "host": host, "port": port}
        name = address(options)
        if name not in self._links:
            self._links[name] = self._create_link(name, options.copy)
        return self._links[name]

    def links(self) -> Iterable[Link]:
        return self._links.values()


def connect(settings: Redis, listener: LinkListener) -> Servers:
    """Start connecting to the configured servers in the background. Connection errors surface in later commands."""
    create_link = partial(Link, timeout=settings.timeout / 1000, max_pending=settings.max_pending, listener=listener)
    return (Cluster if settings.cluster else Shards)(settings, create_link)
