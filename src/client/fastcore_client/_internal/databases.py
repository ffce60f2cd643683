"""One interface to the connections of psycopg, psycopg2, Django, SQLAlchemy and asyncpg.

No library is imported here. An object can only be an instance of a class whose module the application has imported.
"""

import sys
from collections.abc import Mapping
from typing import Any

from fastcore_client._internal.operation import Operation, step

_DBAPI = ("psycopg.Connection", "psycopg2.extensions.connection", "sqlalchemy.pool.PoolProxiedConnection")
_DJANGO = ("django.db.backends.base.base.BaseDatabaseWrapper", "django.utils.connection.ConnectionProxy")
_SESSION = ("sqlalchemy.orm.Session", "sqlalchemy.orm.scoped_session")
_ASYNC_SESSION = ("sqlalchemy.ext.asyncio.AsyncSession", "sqlalchemy.ext.asyncio.async_scoped_session")
_CONNECTION = "sqlalchemy.engine.Connection"
_ASYNC_CONNECTION = "sqlalchemy.ext.asyncio.AsyncConnection"
_BLOCKING = (*_DBAPI, *_DJANGO, *_SESSION, _CONNECTION)
_ASYNC = ("psycopg.AsyncConnection", "asyncpg.Connection", *_ASYNC_SESSION, _ASYNC_CONNECTION)


class Database:
    """Runs queries in the current transaction of an application's connection or session.

    Raises:
        TypeError: The object is not a supported connection or session.
    """

    def __init__(self, connection: Any):
        self._connection = connection
        self._name = f"{type(connection).__module__}.{type(connection).__qualname__}"
        self._is_async = self._is(*_ASYNC)
        if not self._is_async and not self._is(*_BLOCKING):
            raise TypeError(
                f"cannot enqueue in a transaction of {self._name}: pass the PostgreSQL connection or session that runs "
                "the transaction (psycopg, psycopg2, Django, SQLAlchemy or asyncpg), not an engine, pool or cursor"
            )

    @property
    def library(self) -> str:
        """The package that the connection belongs to."""
        path = next(path for path in (*_BLOCKING, *_ASYNC) if self._is(path))
        return path.partition(".")[0]

    def require_postgresql(self) -> None:
        """Raise TypeError for a Django connection to another database. SQLAlchemy's are checked when they are used."""
        if self._is(*_DJANGO):
            _require_postgresql(self._connection.vendor)

    def require_blocking(self) -> None:
        if self._is_async:
            raise TypeError(f"{self._name} is asynchronous; await aenqueue_with() or aenqueue_many() instead")

    def require_async(self) -> None:
        if not self._is_async:
            raise TypeError(
                f"{self._name} is synchronous and would block the event loop; call enqueue_with() or enqueue_many() in "
                "the thread that runs the transaction"
            )

    def query_op(self, statement: str, *parameters: Any) -> Operation[str]:
        """Run a statement that returns one text value. It may have one parameter, written as `%s`."""
        return step(self._query, self._aquery, statement, parameters)

    def _query(self, statement: str, parameters: tuple[Any, ...]) -> str:
        """Run a statement on a blocking connection, and return its only value."""
        connection = self._connection
        self.require_blocking()
        if self._is(*_SESSION):
            return _query_sqlalchemy(connection.connection(), statement, parameters)
        if self._is(_CONNECTION):
            return _query_sqlalchemy(connection, statement, parameters)
        with self._cursor() as cursor:
            cursor.execute(_with_placeholder_of(cursor, statement), parameters)
            return _only_column(cursor.fetchone())

    async def _aquery(self, statement: str, parameters: tuple[Any, ...]) -> str:
        """Run a statement on an asynchronous connection, in the way that its library requires, and return its value."""
        connection = self._connection
        self.require_async()
        if self._is("asyncpg.Connection"):
            return str(await connection.fetchval(statement.replace("%s", "$1"), *parameters))
        if self._is("psycopg.AsyncConnection"):
            async with self._cursor() as cursor:
                await cursor.execute(_with_placeholder_of(cursor, statement), parameters)
                return _only_column(await cursor.fetchone())
        if self._is(*_ASYNC_SESSION):
            connection = await connection.connection()
        return str(await connection.run_sync(_query_sqlalchemy, statement, parameters))

    def _cursor(self) -> Any:
        if self._is("psycopg.Connection", "psycopg.AsyncConnection"):  # Its row factory may build any class.
            return self._connection.cursor(row_factory=sys.modules["psycopg.rows"].tuple_row)
        return self._connection.cursor()

    def _is(self, *classes: str) -> bool:
        return _is_instance(self._connection, *classes)


def _is_instance(value: Any, *classes: str) -> bool:
    for path in classes:
        module, _, name = path.rpartition(".")
        if isinstance(value, getattr(sys.modules.get(module), name, ())):
            return True
    return False


def _with_placeholder_of(cursor: Any, statement: str) -> str:
    is_raw = _is_instance(cursor, "psycopg.RawCursor", "psycopg.AsyncRawCursor")
    return statement.replace("%s", "$1") if is_raw else statement


def _query_sqlalchemy(connection: Any, statement: str, parameters: tuple[Any, ...]) -> str:
    _require_postgresql(connection.dialect.name)
    clause = sys.modules["sqlalchemy"].text(statement.replace("%s", ":value"))
    values = {"value": parameters[0]} if parameters else {}
    return str(connection.scalar(clause, values))


def _require_postgresql(vendor: str) -> None:
    if vendor != "postgresql":
        raise TypeError(
            f"cannot enqueue in a {vendor} transaction: the connection must be to the PostgreSQL database in which the "
            "broker stores its jobs; otherwise, call enqueue() after the commit"
        )


def _only_column(row: Any) -> str:
    """Return a row's only column, whichever row factory the application's connection has."""
    if isinstance(row, str):
        return row
    columns = row.values() if isinstance(row, Mapping) else row
    return str(next(iter(columns)))
