"""Who is where. Each worker writes a table of its own and reads those of all that live: what a dead one wrote is not
believed from the moment he dies."""

from collections.abc import Iterator

from fastcore.shm import Region
from fastcore.skiplist import SharedSkipList

PLACES = 64  # as many processes may follow the channels (fc/shm/channels.h)


class Presence:
    """size: bytes of a worker's table."""

    def __init__(self, region: Region, size: int):
        self._region, self._size = region, size
        self._tables: dict[int, SharedSkipList[tuple[str, str]]] = {}
        self._place = next(place for place in range(PLACES) if self._take(place))
        self._mine = self._table(self._place)

    def _take(self, place: int) -> bool:
        """Is it free, or its writer dead?"""
        try:
            self._table(place).become_writer()
        except TimeoutError:
            return False
        return True

    def _table(self, place: int) -> SharedSkipList[tuple[str, str]]:
        if place not in self._tables:
            self._tables[place] = SharedSkipList(self._region, f"presence-{place}", self._size, key=(str, str))
        return self._tables[place]

    def left_behind(self) -> Iterator[list[tuple[str, str, bytes]]]:
        """Yield the entries of each dead worker, in the form of `mine`. They are deleted when the iteration resumes."""
        yield self.mine()
        self._mine.clear()
        for place, table in self._written_tables():
            if place != self._place and self._take(place):
                yield _entries(table)
                table.clear()
                table.release_writer()

    def mine(self) -> list[tuple[str, str, bytes]]:
        """Return the channel, client id and info of this worker's entries, ordered by channel."""
        return _entries(self._mine)

    def enter(self, channel: str, client: str, info: bytes) -> None:
        """Raises SkipListFull."""
        self._mine[channel, client] = info

    def info(self, channel: str, client: str) -> bytes | None:
        """Return the info of a client of this worker, or None if it is not in the channel."""
        return self._mine.get((channel, client))

    def leave(self, channel: str, client: str) -> None:
        self._mine.pop((channel, client), None)

    def present(self, channel: str) -> dict[str, bytes]:
        return {
            client: info
            for _, table in self._written_tables()
            for (_, client), info in table.range((channel, ""), (channel, "\U0010ffff"))
        }

    def _written_tables(self) -> list[tuple[int, SharedSkipList[tuple[str, str]]]]:
        """Return the place and table of each worker that has not released its table. The worker may be dead."""
        existing = self._region.sections()
        tables = ((place, self._table(place)) for place in range(PLACES) if f"presence-{place}" in existing)
        return [(place, table) for place, table in tables if table.writer_pid is not None]

    def close(self) -> None:
        self._mine.clear()
        for table in self._tables.values():
            table.close()


def _entries(table: SharedSkipList[tuple[str, str]]) -> list[tuple[str, str, bytes]]:
    return [(channel, client, info) for (channel, client), info in table.items()]
