"""The schema in the database: numbered files, applied in their order, each once, whoever comes first."""

import logging
from importlib import resources

import psycopg

from fastcore_services.tasks.store.interface import StoreFailed
from fastcore_services.tasks.store.postgres.pool import Connections, Row

SERVER_MIN = 140_000  # PostgreSQL 14
LOCK = 0x66632D74  # any number that others do not use

log = logging.getLogger("fastcore.tasks")


def known_migrations() -> list[str]:
    """The first of them makes version 1."""
    files = resources.files(__package__).joinpath("migrations").iterdir()
    return [file.read_text() for file in sorted(files, key=lambda file: file.name) if file.name.endswith(".sql")]


def migrate(db: Connections) -> int:
    """Brings the schema up to date and answers its version. Raises StoreFailed: it is newer than this program, or
    cannot be used."""
    known = known_migrations()
    try:
        with db.connect() as connection:
            _check_server(connection)
            with connection.transaction():
                # Held to the end of the transaction, as a pooler needs it; who waits for it finds everything done.
                connection.execute("SELECT pg_advisory_xact_lock(%s, hashtext(%s))", (LOCK, db.schema))
                version = _version(connection, db)
                if version > len(known):
                    raise StoreFailed(
                        f"schema {db.schema!r} has version {version}, and this program knows up to {len(known)}: a"
                        " newer one has used it. Install that version or a later one, or name another schema"
                    )
                for number, statements in enumerate(known[version:], version + 1):
                    connection.execute(db.in_schema(statements))
                    connection.execute(db.in_schema("INSERT INTO fastcore.migrations (version) VALUES (%s)"), (number,))
    except psycopg.Error as error:
        raise StoreFailed(f"schema {db.schema!r} cannot be brought up to date: {error}") from error
    return len(known)


def _check_server(connection: psycopg.Connection[Row]) -> None:
    version = connection.info.server_version
    if version < SERVER_MIN:
        raise StoreFailed(
            f"the database server has version {version // 10_000}; {SERVER_MIN // 10_000} or later is needed"
        )
    isolation, commit = connection.execute(
        "SELECT current_setting('default_transaction_isolation'), current_setting('synchronous_commit')"
    ).fetchall()[0]
    if isolation != "read committed":
        raise StoreFailed(
            f"transactions of this user are {isolation}, which fails where many change the same; say"
            " ALTER ROLE ... SET default_transaction_isolation = 'read committed'"
        )
    if commit == "off":
        log.warning(
            "synchronous_commit is off in the database: jobs that were answered OK are lost when its machine fails"
        )


def _version(connection: psycopg.Connection[Row], db: Connections) -> int:
    [(there,)] = connection.execute("SELECT to_regclass(%s) IS NOT NULL", (f'"{db.schema}".migrations',)).fetchall()
    if not there:
        [(there,)] = connection.execute("SELECT to_regnamespace(%s) IS NOT NULL", (f'"{db.schema}"',)).fetchall()
        if not there:
            connection.execute(db.in_schema("CREATE SCHEMA fastcore"))
        connection.execute(
            db.in_schema(
                "CREATE TABLE fastcore.migrations"
                " (version integer PRIMARY KEY, applied timestamptz NOT NULL DEFAULT now())"
            )
        )
    [(version,)] = connection.execute(
        db.in_schema("SELECT coalesce(max(version), 0) FROM fastcore.migrations")
    ).fetchall()
    return int(version)
