"""Connections to the database: few, made when they are needed, and made anew when the database was away.

psycopg_pool was tried. It connects in threads of its own: after ten seconds without a server it took four more to
notice that it was back, and whoever waited for a connection heard of a timeout and not of its reason.
"""

import re
import threading
from collections.abc import Mapping, Sequence
from typing import Any, LiteralString

import msgspec
import psycopg
from psycopg import errors
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from fastcore_services.tasks.store.interface import Refused, StoreFailed

#: What libpq would wait for without end: a host that is gone, a network that is cut. Whoever says otherwise is heard.
PATIENCE = {
    "connect_timeout": 5,
    "keepalives_idle": 5,
    "keepalives_interval": 5,
    "keepalives_count": 3,
    "tcp_user_timeout": 15_000,
}
CHANGED = "FC001"
"""SQLSTATE of `fastcore.change` when something is not as it was."""
AGAIN_MAX = 10

Row = tuple[Any, ...]


class Missed(Exception):
    """Nothing was done, for what it was decided on has changed: `names` says what."""

    def __init__(self, names: frozenset[str]):
        super().__init__(", ".join(sorted(names)))
        self.names = names


class Connections:
    def __init__(self, dsn: str, schema: str = "fastcore", most: int = 8):
        """Raises ValueError if `schema` would need quoting, and StoreFailed if `dsn` is malformed."""
        if not re.fullmatch("[A-Za-z_][A-Za-z0-9_]{0,62}", schema):
            raise ValueError(f"schema: {schema!r} must be a letter and at most 62 letters, digits and _")
        self.schema = schema
        try:
            options = conninfo_to_dict(dsn)
        except (psycopg.Error, ValueError):  # libpq's message quotes the malformed part, which may be the password.
            raise StoreFailed("the connection string is malformed or has an unknown parameter") from None
        self._conninfo = make_conninfo("", **(PATIENCE | {"application_name": "fastcore"} | options))
        self._free: list[psycopg.Connection[Row]] = []
        self._places = threading.BoundedSemaphore(most)
        self.failure = ""
        """Why the database could not be asked the last time; empty: it could."""
        self.failures = 0
        """The number of statements that failed because the database could not be used."""
        self.lost_answers = 0
        """Statements whose connection broke: whether they were carried out is not known."""

    def connect(self) -> psycopg.Connection[Row]:
        """One of the caller's own. Works behind a pooler: each statement is a transaction, and none is prepared."""
        try:
            return psycopg.connect(self._conninfo, autocommit=True, prepare_threshold=None)
        except psycopg.Error as error:
            raise self._failed(error) from error

    def in_schema(self, statement: str) -> bytes:
        """Statements name the schema `fastcore`, whatever it is called here."""
        return re.sub(r"\bfastcore\b", f'"{self.schema}"', statement).encode()

    def run(self, statement: LiteralString, parameters: Sequence[Any] | Mapping[str, Any] = ()) -> list[Row]:
        """Execute one statement as one transaction. It must be idempotent: it is resent if its connection was stale.

        Raises:
            Missed: A precondition no longer holds.
            Refused: PostgreSQL cannot store one of the values.
            StoreFailed: The database cannot be used.
        """
        try:
            return self._run(statement, parameters)
        except StoreFailed:
            self.failures += 1
            raise

    def _run(self, statement: LiteralString, parameters: Sequence[Any] | Mapping[str, Any]) -> list[Row]:
        query = statement if self.schema == "fastcore" else self.in_schema(statement)
        with self._places:
            for _ in range(AGAIN_MAX):
                try:
                    connection, used = self._free.pop(), True
                except IndexError:
                    connection, used = self.connect(), False
                try:
                    cursor = connection.execute(query, parameters, binary=True)
                    rows = cursor.fetchall() if cursor.description else []
                except (errors.DeadlockDetected, errors.SerializationFailure):
                    self._free.append(connection)
                    continue
                except psycopg.Error as error:
                    if error.sqlstate == CHANGED:
                        self._free.append(connection)
                        raise Missed(frozenset(_names(error))) from None
                    if not connection.broken:
                        self._free.append(connection)
                        if isinstance(error, psycopg.DataError | errors.ProgramLimitExceeded):
                            raise Refused("ERR", f"invalid value: {error.diag.message_primary or error}") from error
                        raise self._failed(error) from error
                    self.lost_answers += 1
                    if used:  # since it was used last the database was away; then the others are broken as well
                        self.close()
                        continue
                    raise self._failed(error) from error
                except BaseException:  # whoever waits was killed: an answer may still be on its way
                    self.lost_answers += 1
                    connection.close()
                    raise
                self._free.append(connection)
                self.failure = ""
                return rows
        raise StoreFailed("the database has so many conflicts that nothing gets done")

    def _failed(self, error: psycopg.Error) -> StoreFailed:
        self.failure = " ".join(str(error).split())
        return StoreFailed(f"the database cannot be used: {self.failure}")

    def close(self) -> None:
        """Those that nobody uses now."""
        free, self._free = self._free, []
        for connection in free:
            connection.close()


def _names(error: psycopg.Error) -> list[str]:
    return msgspec.json.decode(error.diag.message_detail or "[]", type=list[str])
