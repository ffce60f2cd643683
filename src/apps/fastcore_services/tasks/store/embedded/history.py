"""The job history's records in the embedded store."""

import contextlib
from itertools import islice

from fastcore_services.tasks.store.embedded.database import Database
from fastcore_services.tasks.store.history import RETENTION_MS, Key
from fastcore_services.tasks.store.interface import RejectedError


def split_record(value: bytes) -> tuple[int, bytes]:
    """Return the position and the encoded `FinishedJob` of a value in the `history` keyspace."""
    return int.from_bytes(value[:8], "big"), value[8:]


class HistoryKeyspace:
    """Implements `HistoryRecords`, with an index in memory."""

    def __init__(self, db: Database, size: int, now: int):
        """Index the stored records, and evict the oldest if there are more than `size`."""
        self._db = db
        self._size = size
        keys = []
        for key, value in db.history.scan(fill_cache=False):
            position, _ = split_record(value)
            keys.append((position, key.decode()))
        keys.sort()
        self._positions = {jid: position for position, jid in keys}
        """The position of each record, oldest first. Records that have expired may still be listed."""
        if len(keys) > size:  # The limit was lowered.
            with contextlib.suppress(RejectedError):
                self.write([], now)

    def write(self, records: list[tuple[Key, bytes, int]], now: int) -> None:
        """Store `records`, and evict the oldest ones beyond the size of the history."""
        batch = self._db.history.write_batch()
        positions = self._positions
        added = {jid: position for (position, jid), *_ in records}
        excess = len(positions) + sum(jid not in positions for jid in added) - self._size
        oldest_first = (jid for jid in positions if jid not in added)
        evicted = list(islice(oldest_first, max(0, excess)))
        for (position, jid), text, _ in records:
            batch.put(jid.encode(), position.to_bytes(8, "big") + text, ttl=RETENTION_MS / 1000)
        for jid in evicted:
            batch.delete(jid.encode())
        # A batch that only evicts may use the disk's reserve. It is written first, so that a failure leaves `positions`
        # unchanged.
        self._db.write(batch, urgent=not records)
        # A rewritten job is removed too, so that adding it again moves it to the end of the order.
        for jid in (*evicted, *added):
            positions.pop(jid, None)
        positions.update(added)

    def get(self, jid: str) -> bytes | None:
        value = self._db.history.get(jid.encode())
        return None if value is None else split_record(value)[1]

    def page(self, before: Key | None, limit: int) -> list[tuple[Key, bytes]]:
        """Return up to `limit` unexpired records whose keys are below `before`, newest first."""
        keys = sorted(((position, jid) for jid, position in self._positions.items()), reverse=True)
        page: list[tuple[Key, bytes]] = []
        for key in keys:
            if len(page) >= limit:
                break
            if before is not None and key >= before:
                continue
            _, jid = key
            text = self.get(jid)
            if text is not None:
                page.append((key, text))
        return page
