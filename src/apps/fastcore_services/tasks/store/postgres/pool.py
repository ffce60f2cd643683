"""A small PostgreSQL connection pool that connects on demand and reconnects after an outage.

psycopg_pool was rejected because it connects in background threads. After a ten-second outage it took four more seconds
to recover, and callers saw a timeout instead of the connection error.
"""

import re
import threading
from collections.abc import Mapping, Sequence
from typing import Any, LiteralString

import msgspec
import psycopg
from psycopg import errors
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from fastcore_services.tasks.store.interface import RejectedError, StoreUnavailableError

# Default connection timeouts, which the connection string can override. libpq would otherwise wait forever.
DEFAULT_TIMEOUTS = {
    "connect_timeout": 5,
    "keepalives_idle": 5,
    "keepalives_interval": 5,
    "keepalives_count": 3,
    "tcp_user_timeout": 15_000,
}
CONFLICT_SQLSTATE = "FC001"
"""The SQLSTATE that `fastcore.change` raises when a precondition fails."""
ATTEMPTS_MAX = 10

Row = tuple[Any, ...]


class ConflictError(Exception):
    """A statement was rolled back because rows that it depends on were modified after the caller read them.

    `names` identifies those rows, for example by job id.
    """

    def __init__(self, names: frozenset[str]):
        super().__init__(", ".join(sorted(names)))
        self.names = names


class ConnectionPool:
    """Runs statements on a bounded number of reusable connections."""

    def __init__(self, dsn: str, schema: str = "fastcore", max_size: int = 8):
        """Create a pool of up to `max_size` connections, without connecting yet.

        Raises ValueError if `schema` is not a plain identifier, and StoreUnavailableError if `dsn` is malformed.
        """
        if not re.fullmatch("[A-Za-z_][A-Za-z0-9_]{0,62}", schema):
            raise ValueError(
                f"schema: {schema!r} must be 1 to 63 letters, digits or underscores, and must not start with a digit"
            )
        self.schema = schema
        try:
            options = conninfo_to_dict(dsn)
        except (psycopg.Error, ValueError):
            # Do not pass on libpq's error message: it quotes the malformed text, which may contain the password.
            raise StoreUnavailableError("the connection string is malformed or has an unknown parameter") from None
        self._conninfo = make_conninfo("", **(DEFAULT_TIMEOUTS | {"application_name": "fastcore"} | options))
        self._idle: list[psycopg.Connection[Row]] = []
        self._permits = threading.BoundedSemaphore(max_size)
        self.failure = ""
        """The last database error, or empty if the last statement succeeded."""
        self.failures = 0
        """The number of statements that failed because the database could not be used."""
        self.lost_results = 0
        """Number of statements whose outcome is unknown because the connection broke."""

    def connect(self) -> psycopg.Connection[Row]:
        """Open a connection outside the pool. The caller must close it.

        It uses autocommit and no prepared statements, so that it works through a pooler such as PgBouncer.
        """
        try:
            return psycopg.connect(self._conninfo, autocommit=True, prepare_threshold=None)
        except psycopg.Error as error:
            raise self._failed(error) from error

    def in_schema(self, statement: str) -> bytes:
        """Replace the schema name `fastcore` in `statement` with the configured schema."""
        return re.sub(r"\bfastcore\b", f'"{self.schema}"', statement).encode()

    def run(self, statement: LiteralString, parameters: Sequence[Any] | Mapping[str, Any] = ()) -> list[Row]:
        """Execute one SQL statement in its own transaction, and return its rows.

        The statement must be idempotent, because it is sent again if a reused connection turns out to be broken.

        Raises:
            ConflictError: Rows that the statement depends on were modified after the caller read them.
            RejectedError: PostgreSQL cannot store one of the values.
            StoreUnavailableError: The database is unreachable, or the statement failed for another reason.
        """
        try:
            return self._run(statement, parameters)
        except StoreUnavailableError:
            self.failures += 1
            raise

    def _run(self, statement: LiteralString, parameters: Sequence[Any] | Mapping[str, Any]) -> list[Row]:
        query = statement if self.schema == "fastcore" else self.in_schema(statement)
        with self._permits:
            for _ in range(ATTEMPTS_MAX):
                try:
                    connection, used = self._idle.pop(), True
                except IndexError:
                    connection, used = self.connect(), False
                try:
                    cursor = connection.execute(query, parameters, binary=True)
                    rows = cursor.fetchall() if cursor.description else []
                except (errors.DeadlockDetected, errors.SerializationFailure):
                    self._idle.append(connection)
                    continue
                except psycopg.Error as error:
                    if error.sqlstate == CONFLICT_SQLSTATE:
                        self._idle.append(connection)
                        raise ConflictError(frozenset(_names(error))) from None
                    if not connection.broken:
                        self._idle.append(connection)
                        if isinstance(error, psycopg.DataError | errors.ProgramLimitExceeded):
                            raise RejectedError(
                                "ERR", f"invalid value: {error.diag.message_primary or error}"
                            ) from error
                        raise self._failed(error) from error
                    self.lost_results += 1
                    if used:  # The connection broke while idle, so the other idle connections are probably broken too.
                        self.close()
                        continue
                    raise self._failed(error) from error
                except BaseException:
                    # The calling greenlet was killed mid-query. Close the connection, so that its next user does not
                    # get this result.
                    self.lost_results += 1
                    connection.close()
                    raise
                self._idle.append(connection)
                self.failure = ""
                return rows
        raise StoreUnavailableError(
            f"the statement failed {ATTEMPTS_MAX} times because of deadlocks or serialization failures"
        )

    def _failed(self, error: psycopg.Error) -> StoreUnavailableError:
        self.failure = " ".join(str(error).split())
        return StoreUnavailableError(f"the database cannot be used: {self.failure}")

    def close(self) -> None:
        """Close all idle connections."""
        free, self._idle = self._idle, []
        for connection in free:
            connection.close()


def _names(error: psycopg.Error) -> list[str]:
    return msgspec.json.decode(error.diag.message_detail or "[]", type=list[str])
