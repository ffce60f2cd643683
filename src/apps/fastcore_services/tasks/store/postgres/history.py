"""The job history's records in the PostgreSQL store."""

from fastcore_services.tasks.store.history import RETENTION_MS, Key
from fastcore_services.tasks.store.postgres.pool import ConnectionPool


class HistoryTable:
    """Implements `HistoryRecords`. All brokers share the table and its size limit."""

    def __init__(self, db: ConnectionPool, size: int):
        self._db = db
        self._size = size
        self._deleted = 0
        """The position before which no record is left."""

    def write(self, records: list[tuple[Key, bytes, int]], now: int) -> None:
        """Store `records`, and delete those that are expired or beyond the size limit. Flushed jobs are left out."""
        positions = []
        jids = []
        texts = []
        row_ids = []
        for (position, jid), text, row_id in records:
            positions.append(position)
            jids.append(jid)
            texts.append(text)
            row_ids.append(row_id)
        # The row lock makes a concurrent FLUSH wait for this write, whose records it then deletes.
        # A record's position is based on its time in microseconds, so the retention limit is multiplied by 1000.
        [(self._deleted,)] = self._db.run(
            "SELECT fastcore.write_history(array_agg(ordinal), array_agg(jid), array_agg(record), %s::integer,"
            " %s::bigint, %s::bigint)"
            " FROM unnest(%s::bigint[], %s::text[], %s::bytea[], %s::bigint[]) t (ordinal, jid, record, id)"
            " WHERE id > (SELECT job_id FROM fastcore.last_flush FOR SHARE)",
            (self._size, (now - RETENTION_MS) * 1000, self._deleted, positions, jids, texts, row_ids),
        )

    def get(self, jid: str) -> bytes | None:
        if "\0" in jid:  # PostgreSQL rejects NUL, so no record has this id.
            return None
        rows = self._db.run("SELECT record FROM fastcore.history WHERE jid = %s", (jid,))
        return rows[0][0] if rows else None

    def page(self, before: Key | None, limit: int) -> list[tuple[Key, bytes]]:
        rows = self._db.run(
            "SELECT ordinal, jid, record FROM fastcore.history WHERE (ordinal, jid) < (%s::bigint, %s)"
            " ORDER BY ordinal DESC, jid DESC LIMIT %s",
            (*(before or ((1 << 63) - 1, "")), limit),
        )
        return [((position, jid), text) for position, jid, text in rows]
