"""Presence across machines. Entries in Redis expire after a minute unless renewed, so a dead machine's clients
vanish.
"""

import logging
from collections.abc import Iterable
from itertools import chain, groupby
from operator import itemgetter
from typing import Any

import gevent
import gevent.event

from fastcore.skiplist import SkipListFullError
from fastcore_services.common.runtime import background
from fastcore_services.realtime.engine.base import EngineError, OrphanHandler
from fastcore_services.realtime.engine.embedded.presence import Presence
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.topics import Topics

log = logging.getLogger("fastcore.realtime")

TTL_SECONDS = 60
RENEW_SECONDS = 25.0
PIPELINE_DEPTH = 256  # Number of commands to pipeline before waiting for their replies.
CLIENTS_PER_COMMAND = 1000  # Maximum number of clients whose presence is updated by one Redis command.


class SharedPresence:
    """Stores channel presence in Redis, where entries expire unless they are renewed.

    `table` is a shared-memory copy of this worker's entries. The worker uses it to renew them, and if the worker dies,
    its replacement uses it to delete them from Redis.
    """

    def __init__(self, topics: Topics, table: Presence, timeout: float):
        self._topics, self._table, self._timeout = topics, table, timeout
        self._is_stopped = False

    def start(self, on_orphan: OrphanHandler) -> None:
        self._on_orphan = on_orphan
        orphans = list(chain.from_iterable(self._table.orphaned_entries()))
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
        command = scripts.ADD_PRESENCE.call(self._keys(channel), TTL_SECONDS * 1000, client, info)
        self._report_orphans((channel, info) for info in self._topics.execute(channel, *command))

    def remove(self, channel: str, client: str) -> None:
        self._check_running()
        self._table.remove(channel, client)
        self._topics.execute(channel, *scripts.REMOVE_PRESENCE.call(self._keys(channel), client))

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
        while True:
            # Renew immediately after a reconnect, because Redis may have restarted without its data.
            self._topics.has_reconnected.wait(RENEW_SECONDS)
            self._topics.has_reconnected.clear()
            commands = [
                (channel, scripts.ADD_PRESENCE.call(self._keys(channel), TTL_SECONDS * 1000, *chain(*clients)))
                for channel, clients in _by_channel(self._table.own_entries())
            ]
            self._report_orphans(
                (channel, info) for channel, expired in self._execute_all(commands) for info in expired
            )

    def _remove_all(self, entries: list[tuple[str, str, bytes]]) -> None:
        commands = [
            (channel, scripts.REMOVE_PRESENCE.call(self._keys(channel), *(client for client, _ in clients)))
            for channel, clients in _by_channel(entries)
        ]
        self._execute_all(commands)

    def _execute_all(self, commands: list[tuple[str, tuple[object, ...]]]) -> list[tuple[str, Any]]:
        """Pipeline the commands, and return the channel and reply of each one that succeeded."""
        replies: list[tuple[str, Any]] = []
        for begin in range(0, len(commands), PIPELINE_DEPTH):
            waiting = []
            for channel, command in commands[begin : begin + PIPELINE_DEPTH]:
                result: gevent.event.AsyncResult[Any] = gevent.event.AsyncResult()
                try:
                    self._topics.link(channel).send(*command, on_reply=result.set)
                except EngineError:
                    continue
                waiting.append((channel, result))
            gevent.wait([result for _, result in waiting], timeout=self._timeout)
            replies += [
                (channel, result.value)
                for channel, result in waiting
                if result.ready() and not isinstance(result.value, Exception)
            ]
        return replies


def _by_channel(entries: Iterable[tuple[str, str, bytes]]) -> Iterable[tuple[str, list[tuple[str, bytes]]]]:
    """Group presence entries by channel, in batches of at most CLIENTS_PER_COMMAND."""
    for channel, group in groupby(entries, itemgetter(0)):
        clients = [(client, info) for _, client, info in group]
        for begin in range(0, len(clients), CLIENTS_PER_COMMAND):
            yield channel, clients[begin : begin + CLIENTS_PER_COMMAND]
