"""Presence in shared memory."""

from fastcore.skiplist import SkipListFullError
from fastcore_services.realtime.engine.base import EngineError, OrphanHandler
from fastcore_services.realtime.engine.embedded.presence_counts import PresenceCounts
from fastcore_services.realtime.engine.presence_table import PresenceTable


class EmbeddedPresence:
    """Implements `Presence` with the workers' presence tables, and counts their entries."""

    def __init__(self, table: PresenceTable, counts: PresenceCounts):
        self._table, self._counts = table, counts

    def start(self, on_orphan: OrphanHandler) -> None:
        for entries in self._table.orphaned_entries():
            for channel, client, info in entries:
                self._counts.remove(channel, client, info)
                on_orphan(channel, info)
            for channel in {channel for channel, _, _ in entries}:
                self._counts.recount(channel)

    def stop(self) -> None:
        for entry in self._table.own_entries():
            self._counts.remove(*entry)
        self._counts.close()
        self._table.close()

    # Order matters below: add a client to `_table` before `_counts`, and remove it from `_counts` before
    # `_table`. Every counted client then has a presence entry, so if this worker crashes, its replacement knows
    # which clients to subtract from the counts.

    def add(self, channel: str, client: str, info: bytes) -> None:
        is_new = self._table.info(channel, client) is None
        try:
            self._table.add(channel, client, info)
            if is_new:
                self._counts.add(channel, client, info)
        except SkipListFullError:
            if is_new:
                self.remove(channel, client)
            raise EngineError("the presence table is full; raise memory.presence") from None

    def remove(self, channel: str, client: str) -> None:
        if (info := self._table.info(channel, client)) is not None:
            self._counts.remove(channel, client, info)
            self._table.remove(channel, client)

    def get(self, channel: str) -> dict[str, bytes]:
        return self._table.get(channel)

    def stats(self, channel: str) -> tuple[int, int]:
        return self._counts.get(channel)
