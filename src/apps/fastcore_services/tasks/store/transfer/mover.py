"""Moves an embedded store's contents to PostgreSQL, so that at most one of the two can ever run its jobs.

 1. One transaction copies all rows, reads them back for comparison, and records the transfer's id.
 2. The embedded store is marked with that id, after which no broker opens it.
 3. The transaction commits.
 4. The mark is updated to say that the transfer is done.

After an interruption, the id in the database shows whether step 3 took place.
"""

import hashlib
import secrets
from collections.abc import Callable, Iterable
from typing import Any

import psycopg

from fastcore_services.tasks.store.embedded.database import MOVED, Database, Moved, encode
from fastcore_services.tasks.store.postgres.constants import expand_constants
from fastcore_services.tasks.store.postgres.migrations import migrate
from fastcore_services.tasks.store.postgres.pool import ConnectionPool, Row
from fastcore_services.tasks.store.transfer.tables import KEYSPACES, TABLES, Source, Table

ROWS_PER_REPORT = 1000


class TransferError(Exception):
    """The transfer was refused or has failed. The message says what to do."""


class Mover:
    """Performs one transfer.

    Args:
        db: The embedded store, with its clock stopped at `now`, which is in Unix milliseconds.
        worker_timeout: Milliseconds in which the workers of running jobs must reconnect after a broker has started.
        progress: Called with the bytes processed so far and an estimate of the total.
    """

    def __init__(
        self, db: Database, pool: ConnectionPool, now: int, worker_timeout: int, progress: Callable[[int, int], object]
    ):
        self._db = db
        self._pool = pool
        self._now = now
        self._progress = progress
        self._source = Source(db, now, worker_timeout)
        self._done = 0
        self._total = 0
        """The progress in bytes: `_done` have been processed, of an estimated `_total`."""

    def run(self) -> dict[str, int] | None:
        """Return the number of rows in each table, or None if an earlier run has already moved the data.

        Raises:
            TransferError: Either store is in a state that does not allow the transfer, or a statement failed.
            RejectedError, StoreUnavailableError: One of the stores cannot be used.
        """
        self._check_keyspaces()
        migrate(self._pool)
        try:
            with self._pool.connect() as self._connection, self._connection.transaction():
                # Wait for another transfer's outcome, and keep brokers from starting.
                self._execute("LOCK TABLE fastcore.transfers, fastcore.brokers IN EXCLUSIVE MODE")
                self._execute("SET LOCAL synchronous_commit = on; SET LOCAL statement_timeout = 0")
                moved = self._db.moved()
                counts = None
                # If the database has the mark's id, an earlier run has committed, and only the final mark is missing.
                if moved is None or not self._execute("SELECT 1 FROM fastcore.transfers WHERE id = %s", moved.id):
                    moved = self._check_stores(moved)
                    counts = self._fill(moved)
                    self._mark(moved)
        except psycopg.Error as error:
            raise TransferError(
                f"the database reported an error: {error}; correct it and run the command again"
            ) from None
        self._mark(Moved(moved.id, moved.destination, is_done=True))
        return counts

    def _execute(self, statement: str, *parameters: Any) -> list[Row]:
        cursor = self._connection.execute(self._pool.in_schema(expand_constants(statement)), parameters or None)
        return cursor.fetchall() if cursor.description else []

    def _mark(self, moved: Moved) -> None:
        self._db.put(self._db.meta, MOVED, encode(moved))
        self._db.sync()

    def _check_keyspaces(self) -> None:
        """Raise TransferError if a keyspace that would not be moved has data, and estimate the total bytes."""
        for name in self._db.store.keyspaces():
            space = self._db.store.keyspace(name)
            if name not in KEYSPACES and list(space.scan(limit=1)):
                raise TransferError(
                    f"the directory has data in the unknown keyspace {name!r}; use the release that wrote it"
                )
            # Each record is processed twice: once to copy it, and once to verify it.
            self._total += 2 * sum(len(key) + len(value) for key, value in space.scan(fill_cache=False))

    def _check_stores(self, earlier: Moved | None) -> Moved:
        """Check that the transfer may begin, and return its mark. `earlier` is the mark of a previous attempt."""
        info = self._connection.info
        schema = self._pool.schema
        destination = f"schema {schema} of database {info.dbname} on {info.host}:{info.port}"
        if earlier is not None and (earlier.is_done or earlier.destination != destination):
            raise TransferError(earlier.describe())
        if self._execute("SELECT 1 FROM fastcore.brokers WHERE until > extract(epoch FROM clock_timestamp()) * 1000"):
            raise TransferError(f"brokers are using {destination}; stop them, and wait 10 seconds if one was killed")
        # No broker is running, so any sessions are stale. They must not make the schema count as used.
        self._execute("DELETE FROM fastcore.sessions")
        for name in (*(table.name for table in TABLES), "transfers"):
            if self._execute(f"SELECT 1 FROM fastcore.{name} LIMIT 1"):  # noqa: S608
                raise TransferError(
                    f"{destination} has been used before: its table {name} is not empty; drop the schema, or set "
                    "store_schema to a new one"
                )
        return earlier or Moved(secrets.token_hex(16), destination)

    def _fill(self, moved: Moved) -> dict[str, int]:
        """Copy every table, move the sequences past the copied values, and return the number of rows by table."""
        counts = {table.name: self._copy(table) for table in TABLES}
        for sequence, used in (
            ("'fastcore.tokens'", self._db.highest_token(self._now)),
            ("'fastcore.arrivals'", self._db.store.stats().sequence),
            ("pg_get_serial_sequence('fastcore.lanes', 'id')", counts["lanes"]),
        ):
            self._execute(f"SELECT setval({sequence}, greatest(%s, nextval({sequence})))", used)
        # The moved jobs keep their ids, which an earlier FLUSH of this schema would exclude from the history.
        self._execute("UPDATE fastcore.last_flush SET job_id = DEFAULT")
        self._execute(
            # Give each fairness key that has waiting jobs a turn, in the order of its first job's arrival.
            "INSERT INTO fastcore.turns (lane, line, key, due) SELECT lane, '', fairness_key, min(run_at)"
            " FROM fastcore.jobs WHERE fairness_key IS NOT NULL AND state = :WAITING GROUP BY lane, fairness_key"
            " ORDER BY min(id)"
        )
        self._execute("INSERT INTO fastcore.transfers (id) VALUES (%s)", moved.id)
        self._execute("ANALYZE fastcore.jobs")
        return counts

    def _copy(self, table: Table) -> int:
        """Fill a table, verify that it then contains exactly the rows that were sent, and return their number."""
        in_schema = self._pool.in_schema
        with self._connection.cursor().copy(
            in_schema(f"COPY fastcore.{table.name} ({table.columns}) FROM STDIN")
        ) as copy:
            sent_count, sent_checksum = self._summarize(table.rows(self._source), copy.write_row)
        # The rows are streamed one at a time, because each can have many megabytes.
        with self._connection.cursor(binary=True) as cursor:
            rows = cursor.stream(in_schema(f"SELECT {table.columns} FROM fastcore.{table.name}"))  # noqa: S608
            stored_count, stored_checksum = self._summarize(rows, lambda row: None)
        if (stored_count, stored_checksum) != (sent_count, sent_checksum):
            raise TransferError(
                f"verification failed, so nothing was moved: the {stored_count} rows of table {table.name} differ from "
                f"the {sent_count} that were sent; check the schema for triggers and row security policies"
            )
        return sent_count

    def _summarize(self, rows: Iterable[Row], consume: Callable[[Row], None]) -> tuple[int, int]:
        """Pass each row to `consume`. Return their number, and a checksum that does not depend on their order."""
        count = 0
        checksum = 0
        for count, row in enumerate(rows, 1):
            consume(row)
            packed = encode(row)
            checksum += int.from_bytes(hashlib.blake2b(packed, digest_size=16).digest(), "big")
            self._done += len(packed)
            if count % ROWS_PER_REPORT == 0:
                self._progress(self._done, max(self._done, self._total))
        return count, checksum
