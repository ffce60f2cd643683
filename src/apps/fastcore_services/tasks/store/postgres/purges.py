"""Deletes the waiting jobs of removed queues.

A large purge only records the last row id in the table `purges`. Waiting jobs up to that id are then neither claimed
nor counted, and the leader discards them in the background. A job that is requeued meanwhile gets a new row id.
"""

from collections.abc import Iterable
from typing import Any

from fastcore_services.tasks.store.jobs import PURGE_CHUNK
from fastcore_services.tasks.store.postgres.batching import isolate_rejected
from fastcore_services.tasks.store.postgres.committer import Committer
from fastcore_services.tasks.store.postgres.pool import ConnectionPool, Row
from fastcore_services.tasks.store.postgres.rows import COLUMNS, decode_row, select_chunk

_WAITING = "SELECT " + COLUMNS + " FROM fastcore.waiting_jobs(%s, %s, %s)"  # noqa: S608
_PURGED = "SELECT " + COLUMNS + " FROM fastcore.purged_jobs(%s, %s)"  # noqa: S608


class Purges:
    def __init__(self, db: ConnectionPool, committer: Committer):
        self._db = db
        self._committer = committer

    def start(self, queues: list[str], now: int) -> None:
        """Delete the queues' waiting jobs. If they are many or large, leave the work to `clean_up`."""
        # Deleting a job can enqueue a workflow step in one of the queues, so repeat until they are empty.
        while True:
            rows, is_full = select_chunk(self._db, _WAITING, (queues, None, PURGE_CHUNK + 1))
            if not rows:
                return
            if is_full or len(rows) > PURGE_CHUNK:
                self._db.run("SELECT fastcore.start_purge(%s, %s)", (queues, now))
                return
            self._discard(rows, now)

    def clean_up(self, now: int) -> bool:
        """Discard some purged jobs, and return whether more may remain."""
        purges = self._db.run("SELECT queue, last_id FROM fastcore.purges LIMIT 1")
        if not purges:
            return False
        [(queue, last_id)] = purges
        rows, _ = select_chunk(self._db, _WAITING, ([queue], last_id, PURGE_CHUNK))
        if rows:
            self._discard(rows, now)
        else:
            self._db.run("DELETE FROM fastcore.purges WHERE queue = %s AND last_id = %s", (queue, last_id))
        return True

    def finish(self, jids: Iterable[str], keys: Iterable[bytes], now: int) -> bool:
        """Discard the purged jobs that have one of these ids or uniqueness keys. Return whether there were any."""
        # There is usually no purge, and the query below takes several times as long to say so.
        if self._db.run_binary("SELECT EXISTS (SELECT FROM fastcore.purges)", ()) != b"\1":
            return False
        unique_keys = [key for key in keys if key]
        storable_jids = [jid for jid in jids if "\0" not in jid]

        def select(some_names: list[str]) -> list[Any]:
            rows, _ = select_chunk(self._db, _PURGED, (some_names, unique_keys))
            return rows

        found = False
        # Ignore the ids that PostgreSQL rejects, because no stored job can have one.
        while rows := isolate_rejected(select, storable_jids, lambda name, error: None):
            self._discard(rows, now)
            found = True
        return found

    def _discard(self, rows: list[Row], now: int) -> None:
        txn = self._committer.begin(now)
        for row in map(decode_row, rows):
            txn.discard(row)
        self._committer.try_commit(txn)
