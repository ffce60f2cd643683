"""A small PostgreSQL connection pool that connects on demand and reconnects after an outage.

psycopg_pool was rejected because it connects in background threads. After a ten-second outage it took four more seconds
to recover, and callers saw a timeout instead of the connection error.
"""

import contextlib
import re
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, LiteralString, TypeVar

import gevent.lock
import gevent.monkey
import psycopg
from psycopg import errors
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.pq import TransactionStatus

from fastcore_services.common.clients.postgres.binary_query import fetch_value
from fastcore_services.common.runtime.store_errors import StoreUnavailableError

# Default connection timeouts, which the connection string can override. libpq would otherwise wait forever.
DEFAULT_TIMEOUTS = {
    "connect_timeout": 5,
    "keepalives_idle": 5,
    "keepalives_interval": 5,
    "keepalives_count": 3,
    "tcp_user_timeout": 15_000,
}
ATTEMPTS_MAX = 10

Row = tuple[Any, ...]
P = TypeVar("P")
T = TypeVar("T")


def _fetch_rows(
    connection: psycopg.Connection[Row], query: bytes, parameters: Sequence[Any] | Mapping[str, Any]
) -> list[Row]:
    cursor = connection.execute(query, parameters, binary=True)
    has_columns = cursor.pgresult is not None and cursor.pgresult.nfields > 0  # `description` is slow to build.
    return cursor.fetchall() if has_columns else []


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
        except psycopg.Error, ValueError:
            # Do not pass on libpq's error message: it quotes the malformed text, which may contain the password.
            raise StoreUnavailableError("the connection string is malformed or has an unknown parameter") from None
        # With UTF-8, the server rejects text that its encoding lacks. Otherwise psycopg raises UnicodeEncodeError.
        session = {"application_name": "fastcore", "client_encoding": "UTF8"}
        self._conninfo = make_conninfo("", **(DEFAULT_TIMEOUTS | session | options))
        self._requires_primary = "target_session_attrs" not in options
        self._idle: list[psycopg.Connection[Row]] = []
        # Once it is monkey-patched, the standard semaphore yields to the event loop on every release.
        locks = gevent.lock if gevent.monkey.is_module_patched("threading") else threading
        self._permits = locks.BoundedSemaphore(max_size)
        self.failure = ""
        """The last database error, or empty if the last statement succeeded."""
        self.failures = 0
        """The number of statements that failed because the database could not be used."""
        self.lost_results = 0
        """Number of statements whose outcome is unknown because the connection broke."""
        self.generation = 0
        """Incremented when the server turns out to be read-only. Connections from `connect` must then be reopened."""

    def connect(self) -> psycopg.Connection[Row]:
        """Open a connection outside the pool. The caller must close it.

        It uses autocommit and no prepared statements, so that it works through a pooler such as PgBouncer.
        """
        try:
            return self._connect_to_primary() if self._requires_primary else self._open()
        except psycopg.Error as error:
            raise self._failed(error) from error

    def _open(self, **options: Any) -> psycopg.Connection[Row]:
        return psycopg.connect(self._conninfo, autocommit=True, prepare_threshold=None, **options)

    def _connect_to_primary(self) -> psycopg.Connection[Row]:
        """Open a writable connection. During a switchover, the address can briefly lead to a standby."""
        try:
            return self._open(target_session_attrs="read-write")
        except psycopg.OperationalError as error:
            if "read-only" not in str(error):
                raise
            # libpq trusts the handshake, but PgBouncer replays that of its first server connection, even after that
            # server has been promoted. Only a query shows the current state.
            with contextlib.ExitStack() as cleanup:
                connection = self._open()
                cleanup.callback(connection.close)
                if connection.execute("SHOW transaction_read_only").fetchone() != ("off",):
                    raise
                cleanup.pop_all()
                return connection

    def in_schema(self, statement: str) -> bytes:
        """Replace the schema name `fastcore` in `statement` with the configured schema."""
        return re.sub(r"\bfastcore\b", f'"{self.schema}"', statement).encode()

    def run(self, statement: LiteralString, parameters: Sequence[Any] | Mapping[str, Any] = ()) -> list[Row]:
        """Execute one SQL statement in its own transaction, and return its rows.

        The statement must be idempotent, because it is sent again if a reused connection turns out to be broken.

        Raises:
            StoreUnavailableError: The database is unreachable, or the statement failed; see `translate`.
        """
        return self._run(_fetch_rows, statement, parameters)

    def run_binary(self, statement: LiteralString, values: Sequence[bytes]) -> bytes | None:
        """Execute a query like `run`, at a fraction of its CPU time, and return the only value of its result.

        The placeholders are `$1`, `$2` and so on. `values` and the result are in PostgreSQL's binary format.
        """
        return self._run(fetch_value, statement, values)

    def _run(self, execute: Callable[[psycopg.Connection[Row], bytes, P], T], statement: str, parameters: P) -> T:
        query = statement.encode() if self.schema == "fastcore" else self.in_schema(statement)
        try:
            return self._retry(execute, query, parameters)
        except StoreUnavailableError:
            self.failures += 1
            raise

    def _retry(self, execute: Callable[[psycopg.Connection[Row], bytes, P], T], query: bytes, parameters: P) -> T:
        """Call `execute` on a pooled connection. Repeat it after a deadlock, or if a reused connection was stale."""
        with self._permits:
            for _ in range(ATTEMPTS_MAX):
                connection, is_reused = self._take()
                try:
                    result = execute(connection, query, parameters)
                except errors.DeadlockDetected, errors.SerializationFailure:
                    self._idle.append(connection)
                    continue
                except errors.ReadOnlySqlTransaction as error:
                    connection.close()
                    if not is_reused:
                        raise self._failed(error) from error
                    self._discard_read_only()  # A new connection may reach the new primary.
                    continue
                except psycopg.Error as error:
                    if not connection.broken:
                        self._idle.append(connection)
                        raise self.translate(error) from error
                    self.lost_results += 1
                    if is_reused:
                        # The connection broke while idle, so the other idle connections are probably broken too.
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
                return result
        raise StoreUnavailableError(
            f"the statement failed {ATTEMPTS_MAX} times because of deadlocks or serialization failures"
        )

    @contextlib.contextmanager
    def transaction(self, opening: str) -> Iterator[psycopg.Connection[Row]]:
        """Begin a transaction, execute the SQL in `opening`, and yield the connection for use with `run_on`.

        The caller must run COMMIT or ROLLBACK. Otherwise the connection is closed, which rolls the transaction back.

        Raises:
            StoreUnavailableError: The database is unreachable, or `opening` failed.
        """
        with self._permits:
            while True:
                connection, is_reused = self._take()
                try:
                    try:
                        connection.execute(f"BEGIN; {opening}".encode())
                    except psycopg.Error as error:
                        # Only a connection that broke while it was idle is worth another attempt.
                        if not (is_reused and connection.broken):
                            raise self._failed(error) from error
                        self.close()  # The other idle connections are probably broken too.
                        continue
                    yield connection
                    return
                finally:
                    if connection.info.transaction_status == TransactionStatus.IDLE:
                        self._idle.append(connection)
                    else:
                        connection.close()

    def run_on(
        self,
        connection: psycopg.Connection[Row],
        statement: LiteralString,
        parameters: Sequence[Any] | Mapping[str, Any],
    ) -> list[Row]:
        """Execute one SQL statement in a `transaction`, and return its rows. Raises StoreUnavailableError.

        Any failure closes the connection, because COMMIT would report success for an aborted transaction.
        """
        try:
            return _fetch_rows(connection, self.in_schema(statement), parameters)
        except psycopg.Error as error:
            connection.close()
            raise self._failed(error) from error

    def translate(self, error: psycopg.Error) -> Exception:
        """Return the exception that `run` raises when the server rejects a statement. Subclasses may add others."""
        return self._failed(error)

    def _take(self) -> tuple[psycopg.Connection[Row], bool]:
        """Return an idle or a new connection, and whether it has been used before."""
        try:
            return self._idle.pop(), True
        except IndexError:
            return self.connect(), False

    def _discard_read_only(self) -> None:
        """Close the idle connections, which would stay read-only after the address leads to a primary again."""
        self.generation += 1
        self.close()

    def _failed(self, error: psycopg.Error) -> StoreUnavailableError:
        if isinstance(error, errors.ReadOnlySqlTransaction):
            self._discard_read_only()
        self.failure = " ".join(str(error).split())
        return StoreUnavailableError(f"the database cannot be used: {self.failure}")

    def close(self) -> None:
        """Close all idle connections."""
        free = self._idle
        self._idle = []
        for connection in free:
            connection.close()
