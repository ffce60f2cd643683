"""Presence tables in shared memory. Each worker writes its own table and reads those of all workers."""

from collections.abc import Iterable, Iterator
from itertools import product

from fastcore.shm import Region
from fastcore.skiplist import SharedSkipList

# Maximum number of presence tables. Each worker process owns one, and the shared-memory channels support at most 64
# processes (fc/shm/channels.h).
TABLES_MAX = 64


class PresenceTable:
    """Records which clients are in each channel, in shared memory.

    Each worker writes to its own table of `size` bytes, and can read the tables of all workers.
    """

    def __init__(self, region: Region, size: int):
        self.region = region
        self.size = size
        self._tables: dict[int, SharedSkipList[tuple[str, str]]] = {}
        self._index = next(index for index in range(TABLES_MAX) if self._try_acquire(index))
        self._own_table = self._table(self._index)
        self._has_inherited_entries = bool(self._own_table)

    def _try_acquire(self, index: int) -> bool:
        """Try to take ownership of presence table number `index`. Return False if another live worker owns it."""
        try:
            self._table(index).become_writer()
        except TimeoutError:
            return False
        return True

    def _table(self, index: int) -> SharedSkipList[tuple[str, str]]:
        if index not in self._tables:
            self._tables[index] = SharedSkipList(self.region, f"presence-{index}", self.size, key=(str, str))
        return self._tables[index]

    def orphaned_entries(self) -> Iterator[list[tuple[str, str, bytes]]]:
        """Yield the presence entries that each dead worker left behind, as a list of (channel, client ID, info).

        A list's entries are deleted from shared memory when the caller advances the iterator.
        """
        if self._has_inherited_entries:  # This worker has taken over the table of a dead one.
            self._has_inherited_entries = False
            yield self.own_entries()
            self._own_table.clear()
        for index, table in self._written_tables():
            if index != self._index and self._try_acquire(index):  # A live worker holds the lock of its table.
                yield _entries(table)
                table.clear()
                table.release_writer()

    def own_entries(self) -> list[tuple[str, str, bytes]]:
        """Return (channel, client ID, encoded ClientInfo) for each of this worker's presence entries, by channel."""
        return _entries(self._own_table)

    def add(self, channel: str, client: str, info: bytes) -> None:
        """Add or update a client's presence entry. Raises SkipListFullError if the table is full."""
        self._own_table[channel, client] = info

    def info(self, channel: str, client: str) -> bytes | None:
        """Return the encoded ClientInfo of a client connected to this worker, or None if it is not in the channel."""
        return self._own_table.get((channel, client))

    def remove(self, channel: str, client: str) -> None:
        self._own_table.pop((channel, client), None)

    def get(self, channel: str) -> dict[str, bytes]:
        """Return the encoded ClientInfo of each client in the channel, by client ID, across all workers."""
        clients = {}
        for _, table in self._written_tables():
            for (_, client), info in table.range((channel, ""), (channel, "\U0010ffff")):
                clients[client] = info
        return clients

    def occupied(self, channels: Iterable[str]) -> set[str]:
        """Return those of `channels` that have a client in any worker."""
        tables = product(self._written_tables(), channels)
        return {channel for (_, table), channel in tables if any(table.irange((channel, ""), (channel, "\U0010ffff")))}

    def _written_tables(self) -> list[tuple[int, SharedSkipList[tuple[str, str]]]]:
        """Return (index, table) for each presence table that has an owning worker, even if that worker has died."""
        existing = self.region.sections()
        tables = ((index, self._table(index)) for index in range(TABLES_MAX) if f"presence-{index}" in existing)
        return [(index, table) for index, table in tables if table.writer_pid is not None]

    def count_workers(self) -> int:
        return len(self._written_tables())

    def close(self) -> None:
        """Give up this worker's table. The other tables remain readable."""
        self._own_table.clear()
        self._own_table.release_writer()


def _entries(table: SharedSkipList[tuple[str, str]]) -> list[tuple[str, str, bytes]]:
    return [(channel, client, info) for (channel, client), info in table.items()]
