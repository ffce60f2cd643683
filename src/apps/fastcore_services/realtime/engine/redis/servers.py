"""Routes each channel to a Redis server, by client-side sharding or by Redis Cluster slot."""

import logging
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Protocol

import gevent
import redis
from redis.connection import parse_url

from fastcore.hashing import crc16_slot, jump_hash, siphash13
from fastcore_services.realtime.config.redis import Redis
from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.engine.redis.link import Link, LinkListener, address

log = logging.getLogger("fastcore.realtime")

CLUSTER_SLOTS = 16384
MIGRATION_TIMEOUT_SECONDS = 2.0  # Maximum time that a command is retried while its slot migrates.

LinkFactory = Callable[[dict[str, Any]], Link]
"""Creates a link from redis-py connection options."""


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


class Shards:
    """Shards channels across independent Redis servers with jump consistent hashing."""

    publish, subscribe, unsubscribe = "PUBLISH", "SUBSCRIBE", "UNSUBSCRIBE"
    count = ("PUBSUB", "NUMSUB")

    def __init__(self, urls: Sequence[str], create_link: LinkFactory):
        self._links = [create_link(_options(url)) for url in urls]

    def link_for(self, key: bytes) -> Link:
        return self._links[jump_hash(siphash13(key), len(self._links))]

    def execute(self, key: bytes, *command: object) -> Any:
        return self.link_for(key).execute(*command)

    def refresh_topology(self) -> None:
        pass

    def links(self) -> Iterable[Link]:
        return self._links


class Cluster:
    """Routes channels by Redis Cluster slot. `url` is a seed node, from which the other nodes are discovered."""

    publish, subscribe, unsubscribe = "SPUBLISH", "SSUBSCRIBE", "SUNSUBSCRIBE"
    count = ("PUBSUB", "SHARDNUMSUB")

    def __init__(self, url: str, create_link: LinkFactory):
        self._create_link = create_link
        self._options = _options(url)
        self._seed = create_link(self._options)
        self._links = {self._seed.name: self._seed}
        self._slots = [self._seed] * CLUSTER_SLOTS  # Use the seed node until the slot map has been loaded.

    def link_for(self, key: bytes) -> Link:
        return self._slots[crc16_slot(key)]

    def execute(self, key: bytes, *command: object) -> Any:
        deadline = time.monotonic() + MIGRATION_TIMEOUT_SECONDS
        while True:
            try:
                return self._execute_once(key, command)
            except redis.exceptions.MovedError:
                self.refresh_topology()
            except redis.exceptions.TryAgainError:  # Only some of the channel's keys have migrated so far.
                gevent.sleep(0.02)
            if time.monotonic() > deadline:
                raise EngineError("timed out while the channel's slot was migrating between Redis Cluster nodes")

    def _execute_once(self, key: bytes, command: tuple[object, ...]) -> Any:
        try:
            return self.link_for(key).execute(*command)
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
        slots = [self._seed] * CLUSTER_SLOTS
        for first, last, (host, port, *_), *_ in ranges:
            # In a CLUSTER SLOTS reply, an empty host name stands for the Redis node that sent the reply.
            link = self._link(host.decode(), port) if host else source
            slots[first : last + 1] = [link] * (last + 1 - first)
        self._slots = slots
        used = {*slots, self._seed}
        for name, link in list(self._links.items()):
            if link not in used:
                self._links.pop(name).close()

    def _link(self, host: str, port: int) -> Link:
        options = {**self._options, "host": host, "port": port}
        name = address(options)
        if name not in self._links:
            self._links[name] = self._create_link(options)
        return self._links[name]

    def links(self) -> Iterable[Link]:
        return self._links.values()


def connect(settings: Redis, listener: LinkListener) -> Servers:
    """Start connecting to the configured servers in the background. Connection errors surface in later commands."""
    create_link = partial(Link, timeout=settings.timeout / 1000, max_pending=settings.max_pending, listener=listener)
    urls = [url.get_secret_value() for url in settings.urls]
    return Cluster(urls[0], create_link) if settings.cluster else Shards(urls, create_link)


def _options(url: str) -> dict[str, Any]:
    return dict(parse_url(url))  # type: ignore[no-untyped-call]
