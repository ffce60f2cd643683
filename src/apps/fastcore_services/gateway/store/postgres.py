"""The store in PostgreSQL, for gateways on several machines. It works through a pooler such as PgBouncer."""

import contextlib
from collections.abc import Iterator

import gevent
import psycopg

from fastcore_services.common.clients.postgres.migrations import apply_migrations
from fastcore_services.common.clients.postgres.pool import ConnectionPool
from fastcore_services.common.clients.postgres.sql_files import read_sql
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.gateway.store.database import TIMEOUT_SECONDS, Row, Session

CONNECTIONS_MAX = 4
# The server ends the transaction of a gateway that has stalled or vanished, so that it cannot keep a lock.
_TIMEOUTS = (
    f"SET LOCAL idle_in_transaction_session_timeout = '{TIMEOUT_SECONDS // 2}s'; "
    f"SET LOCAL statement_timeout = '{TIMEOUT_SECONDS}s'"
)


class _Transaction:
    now = "extract(epoch FROM clock_timestamp())::double precision"

    def __init__(self, pool: ConnectionPool, connection: psycopg.Connection[Row]):
        self._pool = pool
        self._connection = connection

    def run(self, statement: str, *parameters: object) -> list[Row]:
        with _deadline(self._pool):
            return self._pool.run_on(self._connection, statement, parameters)

    @staticmethod
    def rows_of(**types: str) -> str:
        columns = (f"(value ->> {index})::{kind} AS {name}" for index, (name, kind) in enumerate(types.items()))
        return f"(SELECT {', '.join(columns)} FROM jsonb_array_elements(%s::jsonb))"


class PostgresDatabase:
    """Implements `Database`. The constructor raises StoreUnavailableError if `url` is malformed."""

    now = _Transaction.now
    rows_of = staticmethod(_Transaction.rows_of)
    name = "the PostgreSQL database"

    def __init__(self, url: str):
        self._pool = ConnectionPool(url, max_size=CONNECTIONS_MAX)
        self._is_migrated = False

    def exists(self) -> bool:
        return True

    def age(self) -> float:
        [(seconds,)] = self.run("SELECT extract(epoch FROM now() - min(applied)) FROM fastcore.gateway_migrations")
        return float(seconds)

    def run(self, statement: str, *parameters: object) -> list[Row]:
        with _deadline(self._pool):
            self._migrate()
            return self._pool.run(statement, parameters)

    def reading(self) -> contextlib.AbstractContextManager[Session]:
        return self._transaction("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY")

    def writing(self, *, is_durable: bool = True) -> contextlib.AbstractContextManager[Session]:
        return self._transaction("" if is_durable else "SET LOCAL synchronous_commit = off")

    def disconnect(self) -> None:
        self._pool.close()

    @contextlib.contextmanager
    def _transaction(self, options: str) -> Iterator[Session]:
        with contextlib.ExitStack() as stack:
            with _deadline(self._pool):
                self._migrate()
                connection = stack.enter_context(self._pool.transaction(f"{options}; {_TIMEOUTS}"))
            transaction = _Transaction(self._pool, connection)
            yield transaction
            transaction.run("COMMIT")

    def _migrate(self) -> None:
        if not self._is_migrated:
            apply_migrations(self._pool, read_sql(__package__, "migrations"), "gateway_migrations")
            self._is_migrated = True


@contextlib.contextmanager
def _deadline(pool: ConnectionPool) -> Iterator[None]:
    """Fail if the block takes too long. A frozen server still acknowledges packets, so TCP's timeouts never expire."""
    with gevent.Timeout(TIMEOUT_SECONDS) as timeout:
        try:
            yield
        except gevent.Timeout as error:
            if error is not timeout:
                raise
            pool.close()  # The idle connections probably lead to the same server.
            raise StoreUnavailableError(f"the database has not replied for {TIMEOUT_SECONDS} s") from None
