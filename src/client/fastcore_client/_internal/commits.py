"""Holds back a delivery, such as the jobs of `enqueue_with` in a test, until the application's transaction commits.

Django and SQLAlchemy each need their own way to observe commits and savepoints. A library is imported only when one of
its connections is seen.
"""

import weakref
from collections.abc import Callable
from typing import Any

from fastcore_client._internal import django_commits
from fastcore_client._internal.databases import Database
from fastcore_client._internal.operation import Operation, arun, run, step

Delivery = Callable[[], Operation[None]]
"""Sends jobs or a publication. The only strong references to it are dropped when its transaction ends."""


def after_commit_op(connection: Any, delivery: Delivery) -> Operation[None]:
    """Run `delivery` once the current transaction of `connection` has committed, or now if there is none.

    With a bare psycopg, psycopg2 or asyncpg connection, it always runs now.

    Raises TypeError if `enqueue_with` does not accept the connection. Databases other than PostgreSQL are allowed.
    """
    database = Database(connection)

    def register() -> None:
        database.require_blocking()
        if database.library == "django":
            django_commits.on_commit(connection, lambda: run(delivery()))
        elif database.library == "sqlalchemy" and hasattr(connection, "begin_nested"):  # A session or a Connection.
            _sqlalchemy_after_commit(connection, delivery)
        else:  # The drivers themselves offer no way to observe a commit.
            run(delivery())

    async def aregister() -> None:
        database.require_async()
        if database.library == "sqlalchemy":
            target = connection if hasattr(connection, "run_sync") else connection()  # A scoped session is a factory.
            await target.run_sync(_sqlalchemy_after_commit, delivery)
        else:
            await arun(delivery())

    return step(register, aregister)


def _deliver_op(deliveries: list[Delivery]) -> Operation[None]:
    """Run all deliveries. In eager mode they can raise their tasks' exceptions, which must not drop the others."""
    errors = []
    for delivery in deliveries:
        try:
            yield from delivery()
        except Exception as error:
            errors.append(error)
    if errors:
        raise errors[0]


# --- SQLAlchemy ---


class _Savepoints:
    """The deliveries of a transaction, each with the nesting level of the savepoint on which it depends."""

    def __init__(self) -> None:
        self._level = 0
        self._deliveries: list[tuple[int, Delivery]] = []

    def add(self, delivery: Delivery) -> None:
        self._deliveries.append((self._level, delivery))

    def begin(self) -> None:
        self._level += 1

    def end(self, is_released: bool) -> None:
        self._level -= 1
        kept = [(level, delivery) for level, delivery in self._deliveries if is_released or level <= self._level]
        self._deliveries = [(min(level, self._level), delivery) for level, delivery in kept]

    def end_transaction(self, is_committed: bool) -> None:
        deliveries = self._deliveries
        self._deliveries = []
        if is_committed:
            _run_in_sqlalchemy(_deliver_op([delivery for _, delivery in deliveries]))


_observed: "weakref.WeakKeyDictionary[Any, _Savepoints]" = weakref.WeakKeyDictionary()


def _sqlalchemy_after_commit(target: Any, delivery: Delivery) -> None:
    """Run `delivery` when the transaction of a SQLAlchemy session or connection commits, or now under autocommit."""
    from sqlalchemy import Connection

    if callable(target):  # A scoped session is a factory.
        target = target()
    connection = target if isinstance(target, Connection) else target.connection()
    if getattr(connection.connection.dbapi_connection, "autocommit", False) is True:
        _run_in_sqlalchemy(delivery())
        return
    if not connection.in_transaction():
        connection.begin()  # With a real broker, the statement that inserts the job would begin a transaction.
    if target not in _observed:
        _observed[target] = _observe_connection(target) if target is connection else _observe_session(target)
    _observed[target].add(delivery)


def _observe_connection(connection: Any) -> _Savepoints:
    """Return a tracker that follows the commits, rollbacks and savepoints of a SQLAlchemy connection."""
    from sqlalchemy import event

    from fastcore_client._compat.sqlalchemy import after_commit

    savepoints = _Savepoints()
    after_commit(connection, savepoints.end_transaction)
    event.listen(connection, "rollback", lambda *_: savepoints.end_transaction(is_committed=False))
    event.listen(connection, "savepoint", lambda *_: savepoints.begin())
    event.listen(connection, "release_savepoint", lambda *_: savepoints.end(is_released=True))
    event.listen(connection, "rollback_savepoint", lambda *_: savepoints.end(is_released=False))
    return savepoints


def _observe_session(session: Any) -> _Savepoints:
    """Observe a session, not its connection, so that commits count inside a transaction that a test rolls back."""
    from sqlalchemy import event

    savepoints = _Savepoints()
    has_committed = False

    def on_commit(_: Any) -> None:
        nonlocal has_committed
        has_committed = True

    def on_end(_: Any, transaction: Any) -> None:
        """End the savepoint or the transaction. It has committed if `on_commit` was called just before."""
        nonlocal has_committed
        is_committed = has_committed
        has_committed = False
        if transaction.nested:
            savepoints.end(is_committed)
        elif transaction.parent is None:  # SQLAlchemy also reports its internal subtransactions.
            savepoints.end_transaction(is_committed)

    def on_create(_: Any, transaction: Any) -> None:
        if transaction.nested:
            savepoints.begin()

    event.listen(session, "after_transaction_create", on_create)
    event.listen(session, "after_commit", on_commit)
    event.listen(session, "after_transaction_end", on_end)
    return savepoints


def _run_in_sqlalchemy(operation: Operation[None]) -> None:
    """Run an operation from synchronous SQLAlchemy code, which may be running on behalf of a coroutine."""
    from fastcore_client._compat.sqlalchemy import coroutine_bridge

    if (wait_for := coroutine_bridge()) is not None:
        wait_for(arun(operation))
    else:
        run(operation)
