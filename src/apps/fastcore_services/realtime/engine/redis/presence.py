"""Presence across machines. Entries in Redis expire after a minute unless renewed, so a dead machine's clients
vanish.
"""

import logging
import time
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from itertools import chain, groupby
from operator import itemgetter

import gevent

from fastcore.skiplist import SkipListFullError
from fastcore_services.common.runtime import background
from fastcore_services.realtime.engine.base import EngineError, OrphanHandler
from fastcore_services.realtime.engine.presence_table import PresenceTable
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.topics import Command, Topics

log = logging.getLogger("fastcore.realtime")

TTL_SECONDS = 60
RENEW_SECONDS = 25.0
RETRY_SECONDS = 1.0  # Interval between attempts to repair the entries in Redis after a failure.
REMOVALS_MAX = 20_000  # Maximum number of removals that are remembered. The entries of older ones still expire.
CLIENTS_PER_COMMAND = 1000  # Maximum number of clients whose presence is updated by one Redis command.


class RedisPresence:
    """Stores channel presence in Redis, where entries expire unless they are renewed.

    `table` is a shared-memory copy of this worker's entries. The worker uses it to renew them, and if the worker dies,
    its replacement uses it to delete them from Redis.
    """

    def __init__(self, topics: Topics, table: PresenceTable):
        self._topics, self._table = topics, table
        self._is_stopped = False
        self._is_repair_due = gevent.event.Event()
        topics.on_change.append(self._is_repair_due.set)
        self._removals: OrderedDict[tuple[str, str], float] = OrderedDict()
        """The time of each recent removal by channel and client ID, oldest first. They are repeated after a failure,
        because Redis may have missed them or lost them in a failover.
        """

    def start(self, on_orphan: OrphanHandler) -> None:
        self._on_orphan = on_orphan
        orphans = list(chain.from_iterable(self._table.orphaned_entries()))
        for channel, client, _ in orphans:
            self._record_removal(channel, client)
        self._remove_all(orphans)
        self._report_orphans((channel, info) for channel, _, info in orphans)
        self._greenlet = background.spawn(self._renew_entries)

    def stop(self) -> None:
        self._greenlet.kill()
        self._is_stopped = True
        self._remove_all(self._table.own_entries())
        self._table.close()

    def add(self, channel: str, client: str, info: bytes) -> None:
        self._check_running()
        try:
            self._table.add(channel, client, info)
        except SkipListFullError:
            raise EngineError("the presence table is full; raise memory.presence") from None
        self._removals.pop((channel, client), None)
        command = scripts.ADD_PRESENCE.call(self._keys(channel), TTL_SECONDS * 1000, client, info)
        self._report_orphans((channel, info) for info in self._topics.execute(channel, *command))

    def remove(self, channel: str, client: str) -> None:
        self._check_running()
        self._table.remove(channel, client)
        self._record_removal(channel, client)
        try:
            self._topics.execute(channel, *scripts.REMOVE_PRESENCE.call(self._keys(channel), client))
        except EngineError:
            self._is_repair_due.set()
            raise

    def _record_removal(self, channel: str, client: str) -> None:
        self._removals[channel, client] = time.monotonic()
        if len(self._removals) > REMOVALS_MAX:
            self._removals.popitem(last=False)

    def _check_running(self) -> None:
        """Raise EngineError if `stop` has already closed the presence table.

        This can happen at shutdown, when a slow Redis server delays the cleanup of disconnected clients.
        """
        if self._is_stopped:
            raise EngineError("cannot update presence: the worker is shutting down")

    def get(self, channel: str) -> dict[str, bytes]:
        with self._topics.link(channel).read_permit():
            pairs, expired = self._topics.execute(channel, *scripts.GET_PRESENCE.call(self._keys(channel)))
        found = dict(zip(pairs[::2], pairs[1::2], strict=True))
        for client in expired:
            found.pop(client, None)
        return {client.decode(): info for client, info in found.items()}

    def stats(self, channel: str) -> tuple[int, int]:
        """Return how many clients and distinct users are in the channel, after removing expired presence entries."""
        while True:
            clients, users, expired = self._topics.execute(channel, *scripts.STATS.call(self._keys(channel)))
            self._report_orphans((channel, info) for info in expired)
            if not expired:
                return clients, users

    def _keys(self, channel: str) -> list[bytes]:
        return [self._topics.key(channel, kind) for kind in (":present", ":until", ":users")]

    def _report_orphans(self, orphans: Iterable[tuple[str, bytes]]) -> None:
        for channel, info in orphans:
            try:
                self._on_orphan(channel, info)
            except EngineError as error:
                log.log(error.level, "channel %s: failed to publish a leave event: %s", channel, error)

    # --- batch operations ---

    def _renew_entries(self) -> None:
        failures = 0
        while True:
            # Repair immediately after a reconnect, because Redis may have lost some or all of its data.
            delay = min(failures * RETRY_SECONDS, RENEW_SECONDS) or RENEW_SECONDS
            needs_repair = self._is_repair_due.wait(delay) or failures
            self._is_repair_due.clear()
            while self._removals and next(iter(self._removals.values())) < time.monotonic() - TTL_SECONDS:
                self._removals.popitem(last=False)
            removed = self._topics.execute_all(self._repeated_removals() if needs_repair else ())
            renewed = self._topics.execute_all(self._renewals())
            failures = failures + 1 if any(reply is None for _, reply in removed + renewed) else 0
            self._report_orphans((channel, info) for channel, expired in renewed for info in expired or ())
            gevent.sleep(RETRY_SECONDS if failures else 0)

    # These generators run just before each command is sent, so they skip the clients that have left or returned since
    # the list was made.

    def _repeated_removals(self) -> Iterator[Command]:
        for channel, client in list(self._removals):
            if (channel, client) in self._removals:
                yield channel, scripts.REMOVE_PRESENCE.call(self._keys(channel), client)

    def _renewals(self) -> Iterator[Command]:
        for channel, clients in _by_channel(self._table.own_entries()):
            present = (entry for entry in clients if (channel, entry[0]) not in self._removals)
            yield channel, scripts.ADD_PRESENCE.call(self._keys(channel), TTL_SECONDS * 1000, *chain(*present))

    def _remove_all(self, entries: list[tuple[str, str, bytes]]) -> None:
        commands = [
            (channel, scripts.REMOVE_PRESENCE.call(self._keys(channel), *(client for client, _ in clients)))
            for channel, clients in _by_channel(entries)
        ]
        self._topics.execute_all(commands)


def _by_channel(entries: Iterable[tuple[str, str, bytes]]) -> Iterable[tuple[str, list[tuple[str, bytes]]]]:
    """Group presence entries by channel, in batches of at most CLIENTS_PER_COMMAND."""
    for channel, group in groupby(entries, itemgetter(0)):
        clients = [(client, info) for _, client, info in group]
        for begin in range(0, len(clients), CLIENTS_PER_COMMAND):
            yield channel, clients[begin : begin + CLIENTS_PER_COMMAND]
