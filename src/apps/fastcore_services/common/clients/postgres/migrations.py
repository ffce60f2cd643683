"""Schema migrations: numbered SQL files that the first process to start applies in order.

Functions, views and triggers can instead be kept as definitions, which use CREATE OR REPLACE. They are executed again
after any migration, so a change to one of them needs a new migration file, even if that holds only a comment.
"""

import logging
import time
from collections.abc import Sequence

import psycopg

from fastcore_services.common.clients.postgres.pool import ConnectionPool, Row
from fastcore_services.common.runtime.store_errors import StoreUnavailableError

SERVER_MIN = 140_000  # The oldest supported server version, PostgreSQL 14.
LOCK = 0x66632D74  # Key of the PostgreSQL advisory lock that serializes migrations. The value is arbitrary.
LOCK_WAIT_MS = 1500
"""How long a migration waits for a table. After one second, PostgreSQL cancels an autovacuum that is in the way."""

log = logging.getLogger("fastcore")


def apply_migrations(db: ConnectionPool, known: list[str], table: str, definitions: Sequence[str] = ()) -> int:
    """Apply the migrations in `known` that `table` does not list yet, then `definitions`. Return the schema version.

    Raises:
        StoreUnavailableError: The schema is newer than this program, it has tables that `table` does not account for,
            or the database cannot be used. The schema is then unchanged.
    """
    try:
        with db.connect() as connection:
            _check_server(connection)
            while True:
                try:
                    _apply(known, definitions, connection, db, table)
                    return len(known)
                except psycopg.errors.LockNotAvailable, psycopg.errors.DeadlockDetected:
                    # Running servers and applications queue behind a migration that waits for a lock. Let them pass.
                    log.warning("waiting to migrate schema %r, because an open transaction uses its tables", db.schema)
                    time.sleep(2 * LOCK_WAIT_MS / 1000)
    except psycopg.errors.DuplicateTable as error:
        raise StoreUnavailableError(
            f"schema {db.schema!r} has tables of an unsupported version of fastcore or of another program, and was "
            f"left unchanged: {error}; use another schema, or drop this one once you no longer need its data"
        ) from error
    except psycopg.Error as error:
        raise StoreUnavailableError(f"cannot migrate schema {db.schema!r}: {error}") from error


def _apply(
    known: list[str], definitions: Sequence[str], connection: psycopg.Connection[Row], db: ConnectionPool, table: str
) -> None:
    """Apply the missing migrations in one transaction. If there were any, execute the `definitions` again."""
    with connection.transaction():
        # Let only one process migrate the schema at a time. The lock is scoped to the transaction, because
        # session locks do not work through a connection pooler such as PgBouncer.
        connection.execute("SELECT pg_advisory_xact_lock(%s, hashtext(%s))", (LOCK, db.schema))
        version = _version(connection, db, table)
        if version > len(known):
            raise StoreUnavailableError(
                f"schema {db.schema!r} has version {version}, but this release supports up to {len(known)}; "
                "install a newer release or use another schema"
            )
        # Limit the wait for table locks, because other queries queue behind it. `true` applies it to this transaction
        # only.
        connection.execute("SELECT set_config('lock_timeout', %s, true)", (str(LOCK_WAIT_MS),))
        for number, statements in enumerate(known[version:], version + 1):
            connection.execute(db.in_schema(statements))
            record = f"INSERT INTO fastcore.{table} (version) VALUES (%s)"  # noqa: S608
            connection.execute(db.in_schema(record), (number,))
        if version < len(known):
            for statements in definitions:
                connection.execute(db.in_schema(statements))


def _check_server(connection: psycopg.Connection[Row]) -> None:
    """Raise StoreUnavailableError if the server is too old, or its isolation level is not read committed."""
    version = connection.info.server_version  # This is the major version times 10,000, plus the minor one.
    if version < SERVER_MIN:
        raise StoreUnavailableError(
            f"the database server has version {version // 10_000}; {SERVER_MIN // 10_000} or later is required"
        )
    [(isolation,)] = connection.execute("SHOW default_transaction_isolation").fetchall()
    if isolation != "read committed":
        raise StoreUnavailableError(
            f"the transaction isolation level must be read committed, not {isolation}; run ALTER ROLE ... SET "
            "default_transaction_isolation = 'read committed'"
        )


def _version(connection: psycopg.Connection[Row], db: ConnectionPool, table: str) -> int:
    """Return the latest migration that is recorded in `table`, or 0. Create the schema and the table if necessary."""
    [(has_table,)] = connection.execute("SELECT to_regclass(%s) IS NOT NULL", (f'"{db.schema}".{table}',)).fetchall()
    if not has_table:
        [(has_schema,)] = connection.execute("SELECT to_regnamespace(%s) IS NOT NULL", (f'"{db.schema}"',)).fetchall()
        if not has_schema:
            connection.execute(db.in_schema("CREATE SCHEMA fastcore"))
        connection.execute(
            db.in_schema(
                f"CREATE TABLE fastcore.{table}"
                " (version integer PRIMARY KEY, applied timestamptz NOT NULL DEFAULT now())"
            )
        )
    [(version,)] = connection.execute(
        db.in_schema(f"SELECT coalesce(max(version), 0) FROM fastcore.{table}")  # noqa: S608
    ).fetchall()
    return int(version)
