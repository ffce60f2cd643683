"""The store in an SQLite file, for the gateways of one machine. Statements run in threads."""

import contextlib
import fcntl
import math
import os
import sqlite3
from collections.abc import Iterator
from pathlib import Path

from fastcore._internal import durable
from fastcore_services.common.clients.postgres.sql_files import read_sql
from fastcore_services.common.runtime.gitignore import make_ignored_directory
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.gateway.store.database import TIMEOUT_SECONDS, Row, Session

DIRTY_PAGES_MAX = 8000  # 32 MB, which are used only during a large transaction.
_DIALECT = {
    "fastcore.": "",
    "%s": "?",
    ' COLLATE "C"': "",
    "/* clustered */": "WITHOUT ROWID",
    "bytea": "blob",
    "(random() * 1e15)::bigint": "abs(random() / 10000)",
}


class _Session:
    """A connection. It belongs to one greenlet at a time."""

    now = "((julianday('now') - 2440587.5) * 86400)"

    def __init__(self, path: Path):
        self._path = path
        with self._translating_errors():
            self._connection = in_thread(_connect, path)

    def run(self, statement: str, *parameters: object) -> list[Row]:
        translated = _translate(statement)
        with self._translating_errors():
            return in_thread(lambda: self._connection.execute(translated, parameters).fetchall())

    @staticmethod
    def rows_of(**types: str) -> str:
        columns = (f"json_extract(value, '$[{index}]') AS {name}" for index, name in enumerate(types))
        return f"(SELECT {', '.join(columns)} FROM json_each(%s))"

    def close(self) -> None:
        """Close the connection, which rolls back its transaction."""
        in_thread(self._connection.close)

    @contextlib.contextmanager
    def _translating_errors(self) -> Iterator[None]:
        try:
            yield
        except (OSError, sqlite3.Error) as error:
            reason = getattr(error, "strerror", None) or error
            if not os.path.lexists(self._path):
                reason = f"{reason}; set `store` or STATE_DIRECTORY to a place that the workers can write"
            raise StoreUnavailableError(f"cannot use {self._path}: {reason}") from None


class SqliteDatabase:
    """Implements `Database`. Any number of processes may open the file."""

    now = _Session.now
    rows_of = staticmethod(_Session.rows_of)

    def __init__(self, path: Path):
        self._path = path
        self.name = str(path.absolute())
        self._idle: list[_Session] = []

    def exists(self) -> bool:
        directory = self._path.parent
        # The file may exist in a directory that this user cannot enter. Using it then reports the error.
        return os.path.lexists(self._path if os.access(directory, os.X_OK) else directory)

    def age(self) -> float:
        return math.inf

    def run(self, statement: str, *parameters: object) -> list[Row]:
        with self._session() as session:
            return session.run(statement, *parameters)

    @contextlib.contextmanager
    def reading(self) -> Iterator[Session]:
        with self._session() as session:
            session.run("BEGIN")
            yield session
            session.run("COMMIT")

    @contextlib.contextmanager
    def writing(self, *, is_durable: bool = True) -> Iterator[Session]:
        with self._session() as session:
            session.run(f"PRAGMA synchronous = {'FULL' if is_durable else 'NORMAL'}")
            session.run("BEGIN IMMEDIATE")
            yield session
            session.run("COMMIT")

    def disconnect(self) -> None:
        while self._idle:
            self._idle.pop().close()

    @contextlib.contextmanager
    def _session(self) -> Iterator[_Session]:
        session = self._idle.pop() if self._idle else _Session(self._path)
        try:
            yield session
        except Exception:  # If the greenlet is killed, a thread may still use the connection.
            session.close()
            raise
        self._idle.append(session)


def _translate(statement: str) -> str:
    for postgres, sqlite in _DIALECT.items():
        statement = statement.replace(postgres, sqlite)
    return statement


def _connect(path: Path) -> sqlite3.Connection:
    """Open the database, and create or migrate it if necessary."""
    if not path.parent.exists():
        make_ignored_directory(path.parent)
    migrations = read_sql(__package__, "migrations")
    with contextlib.ExitStack() as stack:
        directory = os.open(path.parent, os.O_RDONLY)
        stack.callback(os.close, directory)
        fcntl.flock(directory, fcntl.LOCK_EX)  # SQLite does not wait for others when it changes the journal mode.
        # Create the file here, so that it gets a private mode, which the journal inherits. An existing file must not be
        # opened, because closing it would release the locks that SQLite holds in this process.
        if not path.exists():
            durable.create(path, b"")
        connection = sqlite3.connect(path, timeout=TIMEOUT_SECONDS, isolation_level=None, check_same_thread=False)
        with contextlib.ExitStack() as on_error:
            on_error.callback(connection.close)
            [(version,)] = connection.execute("PRAGMA user_version").fetchall()
            if version > len(migrations):
                raise OSError(f"its schema has version {version}, but this release supports up to {len(migrations)}")
            connection.execute("PRAGMA journal_mode = WAL")
            connection.execute("PRAGMA temp_store = MEMORY")  # There may be no writable directory for temporary files.
            # Folding the usage changes rows in random order, and would otherwise write the same pages many times.
            connection.execute(f"PRAGMA cache_spill = {DIRTY_PAGES_MAX}")
            for number, script in enumerate(migrations[version:], version + 1):
                connection.executescript(f"BEGIN; {_translate(script)}; PRAGMA user_version = {number}; COMMIT")
            on_error.pop_all()
    return connection
