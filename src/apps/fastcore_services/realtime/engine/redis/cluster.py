"""Routes each channel to the node of a Redis Cluster, or of a sharded fastcore KV cluster, that serves its slot."""

import logging
import time
from collections.abc import Callable, Collection, Iterable
from typing import Any, NamedTuple

import gevent
import gevent.event
import redis

from fastcore.hashing import crc16_slot
from fastcore_services.common.clients.redis import Deployment
from fastcore_services.common.runtime import background
from fastcore_services.realtime.config.redis import Redis
from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.engine.redis.diagnosis import explain
from fastcore_services.realtime.engine.redis.link import Link
from fastcore_services.realtime.engine.redis.servers import SAMPLED_SLOTS, LinkFactory

log = logging.getLogger("fastcore.realtime")

CLUSTER_SLOTS = 16384
MIGRATION_TIMEOUT_SECONDS = 2.0  # Maximum time that a command is retried while its slot migrates.
RETRY_SECONDS = 0.02
# The slot map is polled, because a worker that only listens gets no redirection when a slot has a new primary.
POLL_SECONDS = 1.0

Address = tuple[str, int]


class SlotRange(NamedTuple):
    first: int
    last: int
    primary: Address


class Cluster:
    """Implements `Servers` for a cluster, whose nodes it discovers from the seed nodes.

    Args:
        on_change: Called after slots have changed their primary.
    """

    publish = "SPUBLISH"
    subscribe = "SSUBSCRIBE"
    unsubscribe = "SUNSUBSCRIBE"

    def __init__(self, settings: Redis, create_link: LinkFactory, on_change: Callable[[], object]):
        seeds = Deployment(settings).seeds
        self._create_link = create_link
        self._options = seeds[0]
        self._on_change = on_change
        self._links: dict[Address, Link] = {}
        self._seeds = [self._link((seed["host"], seed["port"])) for seed in seeds]
        self._ranges: list[SlotRange] = []
        self._slots: list[Link | None] = [None] * CLUSTER_SLOTS
        self._primaries: set[Link] = set()
        self._replicas: set[Address] = set()
        self._polls = 0
        self._error = "no node in redis.url has replied yet"
        self._is_poll_due = gevent.event.Event()
        self._has_slots = gevent.event.Event()
        self._prefix = settings.prefix
        self._timeout = settings.timeout / 1000
        self._poller = background.spawn(self._poll_slots)

    def close(self) -> None:
        self._poller.kill()
        for link in list(self._links.values()):
            link.close()

    def link_for(self, key: bytes) -> Link:
        if owner := self._slots[crc16_slot(key)]:
            return owner
        # The slot's owner is unknown, but any node can redirect to it.
        return next((link for link in self.links() if link.is_up), self._seeds[0])

    def links(self) -> Iterable[Link]:
        return self._links.values()

    def primaries(self) -> Collection[Link]:
        return self._primaries or self._seeds

    def problems(self) -> list[str]:
        if self._error:
            return [f"cannot read the slot map of the Redis Cluster: {self._error}"]
        missing = CLUSTER_SLOTS - sum(last + 1 - first for first, last, _ in self._ranges)
        return [f"{missing} slots of the Redis Cluster have no primary"] if missing else []

    def verify(self) -> None:
        """Raise EngineError if the slot map is unknown, or if a reachable node reports that the cluster is down."""
        if not self._has_slots.wait(self._timeout):
            raise EngineError(self.problems()[0])
        # By default, all nodes of a Redis Cluster refuse all keys while any slot has no primary.
        # Any key on a reachable node therefore serves as the probe. Other errors do not concern the whole cluster.
        keys = (f"{self._prefix}:{number}".encode() for number in range(SAMPLED_SLOTS))
        key = next((key for key in keys if self.link_for(key).is_up), None)
        if key:
            try:
                self.link_for(key).execute("EXISTS", key)
            except (EngineError, redis.ResponseError) as error:
                if "cluster is down" in str(error):
                    raise EngineError(f"the Redis Cluster refuses all commands: {error}") from None

    def execute(self, key: bytes, *command: object) -> Any:
        """Execute a command on the node that owns `key`, and retry it while the key's slot is migrating."""
        deadline = time.monotonic() + MIGRATION_TIMEOUT_SECONDS
        while True:
            link = self.link_for(key)
            if not link.is_up:
                self.refresh_topology()  # A replica may have taken over.
            try:
                return self._execute_once(link, command)
            except redis.exceptions.MovedError:
                self.refresh_topology()
            except redis.exceptions.TryAgainError:  # Only some of the channel's keys have migrated so far.
                pass
            gevent.sleep(RETRY_SECONDS)
            if time.monotonic() > deadline:
                raise EngineError("timed out while the channel's slot was migrating between Redis Cluster nodes")

    def _execute_once(self, link: Link, command: tuple[object, ...]) -> Any:
        """Execute a command on `link`, or on the node to which that redirects it with ASK."""
        try:
            return link.execute(*command)
        except redis.exceptions.MovedError:  # It is a subclass of AskError, but the caller handles it.
            raise
        except redis.exceptions.AskError as redirect:  # An ASK redirection applies only to this command.
            link = self._link((redirect.host, redirect.port))
            link.await_connection()
            link.send("ASKING")
            return link.execute(*command)

    # --- the slot map ---

    def refresh_topology(self) -> None:
        self._is_poll_due.set()

    def _poll_slots(self) -> None:
        """Keep the slot map up to date, every POLL_SECONDS and whenever a refresh is requested."""
        while True:
            self._is_poll_due.wait(POLL_SECONDS)
            self._is_poll_due.clear()
            ranges = self._read_slots()
            if ranges and ranges != self._ranges:
                # Query a second node, so that a partitioned one cannot keep restoring its outdated map.
                ranges = self._read_slots() or ranges
            if ranges and ranges != self._ranges:
                self._update_slots(ranges)
            if not ranges and not any(link.is_up for link in self._primaries):
                for replica in self._replicas:  # One of them may have been promoted.
                    self._link(replica)
            gevent.sleep(RETRY_SECONDS)

    def _read_slots(self) -> list[SlotRange]:
        """Return the slot map of the next connected node that has one, or an empty list."""
        error = "no node is reachable"
        nodes = [(address, link) for address, link in self._links.items() if link.is_up]
        for _ in nodes:
            # The nodes take turns across calls, so that consecutive calls ask different nodes.
            self._polls += 1
            (replying_host, _), link = nodes[self._polls % len(nodes)]
            try:
                reply = link.execute("CLUSTER", "SLOTS")
            except (EngineError, redis.RedisError) as failure:
                error = explain(failure)
                continue
            if reply:
                self._error = ""
                self._replicas = set()
                ranges = []
                for first, last, primary, *replicas in reply:
                    ranges.append(SlotRange(first, last, _address(primary, replying_host)))
                    self._replicas.update(_address(replica, replying_host) for replica in replicas)
                return sorted(ranges)
            error = f"the node at {link.name} knows no primaries"
        if nodes and error != self._error:
            log.warning("cannot read the slot map of the Redis Cluster: %s", error)
        self._error = error
        return []

    def _update_slots(self, ranges: list[SlotRange]) -> None:
        """Adopt a new slot map, and close the connections to nodes that are neither primaries nor seeds."""
        slots: list[Link | None] = [None] * CLUSTER_SLOTS
        for first, last, primary in ranges:
            slots[first : last + 1] = [self._link(primary)] * (last + 1 - first)
        self._ranges = ranges
        self._slots = slots
        self._primaries = {self._link(each.primary) for each in ranges}
        self._has_slots.set()
        self._on_change()
        for address, link in list(self._links.items()):
            if link not in self._primaries and link not in self._seeds:
                self._links.pop(address).close()

    def _link(self, address: Address) -> Link:
        if address not in self._links:
            host, port = address
            self._links[address] = self._create_link(
                f"{host}:{port}", (self._options | {"host": host, "port": port}).copy
            )
        return self._links[address]


def _address(node: list[Any], source: str) -> Address:
    """Return the address of a node in a CLUSTER SLOTS reply. A missing host stands for `source`, the replying host."""
    host, port = node[:2]
    return (host.decode() if host else source), port
