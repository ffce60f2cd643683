"""Presence in shared memory."""

import logging
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress

from cachetools import FIFOCache

from fastcore.skiplist import SkipListFullError
from fastcore_services.realtime.engine.base import EngineError, OrphanHandler
from fastcore_services.realtime.engine.embedded.presence_counts import PresenceCounts
from fastcore_services.realtime.engine.embedded.schedule import EmbeddedSchedule
from fastcore_services.realtime.engine.presence_table import PresenceTable

log = logging.getLogger("fastcore.realtime")

LIFETIME_MS = 60_000  # Dead workers' entries are reported when they are removed, so this is only a safety net.
UNSENT_MAX = 20_000
LEAVING = "\x00leaving "  # The channel prefix of the removed entries that `_counts` may still include.


class EmbeddedPresence:
    """Implements `Presence` with the workers' presence tables, and counts their entries. `send` is `Broker.send`."""

    def __init__(self, table: PresenceTable, counts: PresenceCounts, send: Callable[[str, bytes], None]):
        self._table = table
        self._counts = counts
        self._send = send
        self.on_change: Callable[[str, str], object] = lambda channel, account: None
        self.on_restore: Callable[[str, bytes], object] = lambda channel, info: None  # Shared memory loses nothing.
        self._leaving: list[tuple[str, str]] = []
        self._unsent_events: FIFOCache[tuple[str, str], bytes] = FIFOCache(UNSENT_MAX)

    def start(self, on_orphan: OrphanHandler) -> None:
        self._on_orphan = on_orphan
        self.remove_orphans()

    def stop(self) -> None:
        self.remove_orphans()
        self._evict(self._table.own_entries())
        self._counts.close()
        self._table.close()

    def _evict(self, entries: list[tuple[str, str, bytes]]) -> None:
        for channel, client, info in entries:
            self._counts.remove(channel.removeprefix(LEAVING), client, info)
            self._on_orphan(channel, info)
            self.on_change(channel, "")

    def remove_orphans(self) -> None:
        for entries in self._table.orphaned_entries():
            self._evict(entries)
            # The worker may have died in the middle of a change to the counts, so compute them again.
            for channel in {channel.removeprefix(LEAVING) for channel, _, _ in entries}:
                self._counts.recount(channel)
        # Once the counts have caught up, the entries that `remove` kept for them are no longer needed.
        while self._leaving and not self._counts.is_behind:
            self._table.remove(*self._leaving.pop())
        for (channel, client), message in list(self._unsent_events.items()):
            self.announce(channel, client, message)
            if (channel, client) in self._unsent_events:  # The others would each wait for the same lock.
                break

    # Order matters below: add a client to `_table` before `_counts`, and remove it from `_counts` before
    # `_table`. Every counted client then has a presence entry, so if this worker crashes, its replacement knows
    # which clients to subtract from the counts.

    def add(self, channel: str, client: str, info: bytes, *, wait: bool = True, account: str = "") -> None:
        is_new = self._table.info(channel, client) is None
        try:
            self._table.add(channel, client, info)
            if is_new:
                self._counts.add(channel, client, info)
                self.on_change(channel, account)
        except SkipListFullError:
            if is_new:
                # Only one of the two tables may have taken the entry, so undo the addition.
                self.remove(channel, client, account=account)
            raise EngineError("the presence table is full; raise memory.presence") from None

    def remove(self, channel: str, client: str, *, account: str = "", announce: Callable[[], object] = bool) -> None:
        info = self._table.info(channel, client)
        if info is not None:
            self._counts.remove(channel, client, info)
            # The counts still include the client. Keep an entry, so that it is subtracted even after a crash.
            if self._counts.is_behind:
                with suppress(SkipListFullError):
                    self._table.add(LEAVING + channel, client, info)
                    self._leaving.append((LEAVING + channel, client))
            self._table.remove(channel, client)
            self.on_change(channel, account)
            announce()

    def announce(self, channel: str, client: str, message: bytes) -> None:
        self._unsent_events.pop((channel, client), None)
        try:
            self._send(channel, message)
        except EngineError:
            self._unsent_events[channel, client] = message  # `remove_orphans` tries again.
        except ValueError as error:
            log.error("client %s: dropped a join or leave event: %s", client, error)

    def record_events(self, channel: str) -> AbstractContextManager[list[bytes]]:
        return nullcontext([])  # No operation yields, so no event can be delivered during one.

    def flush(self, channel: str) -> None:
        pass

    def get(self, channel: str) -> dict[str, bytes]:
        return self._table.get(channel)

    def stats(self, channel: str) -> tuple[int, int]:
        return self._counts.get(channel)

    def lifetimes(self, channels: Sequence[str]) -> dict[str, int]:
        return dict.fromkeys(channels, 0) | dict.fromkeys(self._table.occupied(channels), LIFETIME_MS)

    def open_schedule(self, lease_ms: int) -> EmbeddedSchedule:
        return EmbeddedSchedule(self._table)
