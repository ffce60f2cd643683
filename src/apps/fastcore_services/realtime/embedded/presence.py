"""Who is where. Each worker writes a table of its own and reads those of all that live: what a dead one wrote is not
believed from the moment he dies."""

from fastcore.shm import Region
from fastcore.skiplist import SharedSkipList

PLACES = 64  # as many processes may follow the channels (fc/channels.h)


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

    def left_behind(self) -> list[tuple[str, str, bytes]]:
        """Channel, client and info of those who were there when the last worker in this place died. They are
        forgotten."""
        left = self.mine()
        self._mine.clear()
        return left

    def mine(self) -> list[tuple[str, str, bytes]]:
        """Channel, client and info of this worker's, by channel."""
        return [(channel, client, info) for (channel, client), info in self._mine.items()]

    def enter(self, channel: str, client: str, info: bytes) -> None:
        """Raises SkipListFull."""
        self._mine[channel, client] = info

    def leave(self, channel: str, client: str) -> None:
        if (channel, client) in self._mine:
            del self._mine[channel, client]

    def present(self, channel: str) -> dict[str, bytes]:
        found = {}
        existing = self._region.sections()
        for place in range(PLACES):
            if f"presence-{place}" not in existing:
                continue
            table = self._table(place)
            if place == self._place or table.writer_pid is not None:
                for (_, client), info in table.range((channel, ""), (channel, "\U0010ffff")):
                    found[client] = info
        return found

    def close(self) -> None:
        self._mine.clear()
        for table in self._tables.values():
            table.close()
