"""Which Redis has a channel: one of those that were named, or a node of a cluster."""

import logging
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Protocol

import gevent
import redis
from redis.connection import parse_url

from fastcore.hashing import crc16_slot, jump_hash, siphash13
from fastcore_services.realtime.config.redis import Redis
from fastcore_services.realtime.engine.base import EngineFailed
from fastcore_services.realtime.engine.redis.link import Hearer, Link, address

log = logging.getLogger("fastcore.realtime")

CLUSTER_SLOTS = 16384
MOVING_SECONDS = 2.0  # that a command waits for a slot that moves to another node

MakeLink = Callable[[dict[str, Any]], Link]
"""With the options of the connection."""


class Servers(Protocol):
    publish: str
    subscribe: str
    unsubscribe: str
    count: tuple[str, str]
    """The command that says how many have subscribed."""

    def home(self, key: bytes) -> Link:
        """Of a channel and all its keys."""

    def ask(self, key: bytes, *command: object) -> Any:
        """Waits for the answer. Raises EngineFailed."""

    def look_again(self) -> None:
        """Something is not where it was. May wait."""

    def links(self) -> Iterable[Link]: ...


class Shards:
    """Each channel is at one of several Redis servers that know nothing of each other."""

    publish, subscribe, unsubscribe = "PUBLISH", "SUBSCRIBE", "UNSUBSCRIBE"
    count = ("PUBSUB", "NUMSUB")

    def __init__(self, urls: Sequence[str], make: MakeLink):
        self._links = [make(_options(url)) for url in urls]

    def home(self, key: bytes) -> Link:
        return self._links[jump_hash(siphash13(key), len(self._links))]

    def ask(self, key: bytes, *command: object) -> Any:
        with _failing_as_engine():
            return self.home(key).ask(*command)

    def look_again(self) -> None:
        pass

    def links(self) -> Iterable[Link]:
        return self._links


class Cluster:
    """url: of any node; it tells of the others."""

    publish, subscribe, unsubscribe = "SPUBLISH", "SSUBSCRIBE", "SUNSUBSCRIBE"
    count = ("PUBSUB", "SHARDNUMSUB")

    def __init__(self, url: str, make: MakeLink):
        self._make = make
        self._options = _options(url)
        self._first = make(self._options)
        self._links = {self._first.name: self._first}
        self._slots = [self._first] * CLUSTER_SLOTS  # until somebody has told

    def home(self, key: bytes) -> Link:
        return self._slots[crc16_slot(key)]

    def ask(self, key: bytes, *command: object) -> Any:
        until = time.monotonic() + MOVING_SECONDS
        with _failing_as_engine():
            while True:
                try:
                    return self._ask(key, command)
                except redis.exceptions.MovedError:
                    self.look_again()
                except redis.exceptions.TryAgainError:  # some of the channel's keys have moved, and some have not yet
                    gevent.sleep(0.02)
                if time.monotonic() > until:
                    raise EngineFailed("the channel is on its way between nodes of the Redis cluster")

    def _ask(self, key: bytes, command: tuple[object, ...]) -> Any:
        try:
            return self.home(key).ask(*command)
        except redis.exceptions.MovedError:
            raise
        except redis.exceptions.AskError as elsewhere:  # for this time
            link = self._link(elsewhere.host, elsewhere.port)
            link.await_connection()
            link.send("ASKING")
            return link.ask(*command)

    def look_again(self) -> None:
        for link in sorted(self._links.values(), key=lambda link: not link.is_up):
            try:
                self._take(link, link.ask("CLUSTER", "SLOTS"))
                break
            except (EngineFailed, redis.RedisError) as error:
                log.warning("Redis at %s does not say who has which slots: %s", link.name, error)

    def _take(self, told_by: Link, ranges: list[Any]) -> None:
        slots = [self._first] * CLUSTER_SLOTS
        for first, last, (host, port, *_), *_ in ranges:
            # Without a host it is the one we asked.
            link = self._link(host.decode(), port) if host else told_by
            slots[first : last + 1] = [link] * (last + 1 - first)
        self._slots = slots
        used = {*slots, self._first}
        for name, link in list(self._links.items()):
            if link not in used:
                self._links.pop(name).close()

    def _link(self, host: str, port: int) -> Link:
        options = {**self._options, "host": host, "port": port}
        name = address(options)
        if name not in self._links:
            self._links[name] = self._make(options)
        return self._links[name]

    def links(self) -> Iterable[Link]:
        return self._links.values()


def connect(settings: Redis, hearer: Hearer) -> Servers:
    """In the background: whether they are there is seen by who asks them."""
    make = partial(Link, timeout=settings.timeout / 1000, waiting=settings.waiting, hearer=hearer)
    urls = [url.get_secret_value() for url in settings.urls]
    return Cluster(urls[0], make) if settings.cluster else Shards(urls, make)


def _options(url: str) -> dict[str, Any]:
    return dict(parse_url(url))  # type: ignore[no-untyped-call]


@contextmanager
def _failing_as_engine() -> Iterator[None]:
    try:
        yield
    except redis.RedisError as error:
        raise EngineFailed(f"Redis: {error}") from None
