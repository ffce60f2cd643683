"""Holds back the jobs of `enqueue_with` until the application's transaction commits, without the broker's schema.

Each database library needs its own way to observe commits and savepoints. A library is imported only when one of its
connections is seen.
"""

import secrets
import sys
import weakref
from collections.abc import Callable
from typing import Any

from fastcore.tasks._internal.databases import Database
from fastcore.tasks._internal.operation import Operation, arun, run, step
from fastcore_services.tasks.testing import django_commits

Delivery = Callable[[], Operation[None]]
"""Sends jobs to the broker. The only strong references to it are dropped when its transaction ends."""


def after_commit_op(connection: Any, delivery: Delivery) -> Operation[None]:
    """Run `delivery` once the current transaction of `connection` has committed, or now if there is none.

    Raises TypeError if `enqueue_with` does not accept the connection. Databases other than PostgreSQL are allowed.
    """
    database = Database(connection)

    def register() -> None:
        database.require_blocking()
        if database.library == "django":
            django_commits.on_commit(connection, lambda: run(delivery()))
        elif database.library == "sqlalchemy" and hasattr(connection, "begin_nested"):
            _sqlalchemy_after_commit(connection, delivery)
        elif hasattr(driver := getattr(connection, "driver_connection", connection), "pgconn"):
            notifications = _PsycopgLock.of(driver).notifications
            driver.execute(notifications.listen)
            driver.execute(notifications.notify(delivery))
        else:  # psycopg2 offers no way to observe a commit.
            run(delivery())

    async def aregister() -> None:
        database.require_async()
        if database.library == "sqlalchemy":
            target = connection if hasattr(connection, "run_sync") else connection()  # A scoped session is a factory.
            await target.run_sync(_sqlalchemy_after_commit, delivery)
        else:
            is_asyncpg = database.library == "asyncpg"
            notifications = _observe_asyncpg(connection) if is_asyncpg else _PsycopgLock.of(connection).notifications
            await connection.execute(notifications.listen)
            await connection.execute(notifications.notify(delivery))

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


# --- psycopg and asyncpg ---


class _Notifications:
    """Observes commits with NOTIFY, which PostgreSQL delivers only if its transaction and savepoints are committed.

    A session receives its own notifications before the reply to COMMIT.
    """

    def __init__(self) -> None:
        self._channel = f"fastcore_test_{secrets.token_hex(8)}"
        self.listen = f"LISTEN {self._channel}"
        self._uncommitted: dict[str, Delivery] = {}
        self._committed: list[Delivery] = []

    def notify(self, delivery: Delivery) -> str:
        """Return the statement that ties `delivery` to the current transaction."""
        payload = secrets.token_hex(8)
        self._uncommitted[payload] = delivery
        return f"NOTIFY {self._channel}, '{payload}'"

    def receive(self, channel: str, payload: str) -> bool:
        """Handle a notification. Return False if it is the application's."""
        if channel == self._channel and payload in self._uncommitted:
            self._committed.append(self._uncommitted.pop(payload))
        return channel == self._channel

    def end_transaction_op(self) -> Operation[None]:
        committed, self._committed, self._uncommitted = self._committed, [], {}
        return _deliver_op(committed)


class _PsycopgLock:
    """Wraps the lock that psycopg holds during each command, to deliver jobs once the connection is usable again."""

    def __init__(self, connection: Any):
        self.notifications = _Notifications()
        self._lock, self._pgconn = connection.lock, connection.pgconn
        notifications, forward = self.notifications, self._pgconn.notify_handler

        def receive(message: Any) -> None:
            if not notifications.receive(message.relname.decode("latin-1"), message.extra.decode("latin-1")):
                forward(message)

        self._pgconn.notify_handler = receive

    @classmethod
    def of(cls, connection: Any) -> "_PsycopgLock":
        lock = connection.lock
        if not isinstance(lock, cls):
            lock = connection.lock = cls(connection)
        return lock

    def __getattr__(self, name: str) -> Any:
        return getattr(self._lock, name)

    def __enter__(self) -> None:
        self._lock.__enter__()

    def __exit__(self, *error: object) -> None:
        ending = self._end_op()
        self._lock.__exit__(*error)
        run(ending)

    async def __aenter__(self) -> None:
        await self._lock.__aenter__()

    async def __aexit__(self, *error: object) -> None:
        ending = self._end_op()
        await self._lock.__aexit__(*error)
        await arun(ending)

    def _end_op(self) -> Operation[None]:
        is_idle = self._pgconn.transaction_status == sys.modules["psycopg"].pq.TransactionStatus.IDLE
        return self.notifications.end_transaction_op() if is_idle else _deliver_op([])


def _observe_asyncpg(connection: Any) -> _Notifications:
    """Make an asyncpg connection deliver jobs after the `execute` call that commits.

    Its public listeners do not serve: they are called too late, and a pool warns about those that are left.
    """
    connection = getattr(connection, "_con", connection)  # A pool hands out proxies.
    if not hasattr(connection, "fastcore_notifications"):
        base, notifications = type(connection), _Notifications()

        def receive(self: Any, pid: int, channel: str, payload: str) -> None:
            if not notifications.receive(channel, payload):
                base._process_notification(self, pid, channel, payload)

        async def execute(self: Any, *args: Any, **kwargs: Any) -> Any:
            status = await base.execute(self, *args, **kwargs)
            if not self.is_in_transaction():
                await arun(notifications.end_transaction_op())
            return status

        members = {"_process_notification": receive, "execute": execute, "fastcore_notifications": notifications}
        connection.__class__ = type(base.__name__, (base,), {"__slots__": (), "__module__": base.__module__, **members})
    found: _Notifications = connection.fastcore_notifications
    return found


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
        deliveries, self._deliveries = self._deliveries, []
        if is_committed:
            _run_in_sqlalchemy(_deliver_op([delivery for _, delivery in deliveries]))


_observed: "weakref.WeakKeyDictionary[Any, _Savepoints]" = weakref.WeakKeyDictionary()


def _sqlalchemy_after_commit(target: Any, delivery: Delivery) -> None:
    from sqlalchemy import Connection

    if callable(target):  # A scoped session is a factory.
        target = target()
    connection = target if isinstance(target, Connection) else target.connection()
    if getattr(connection.connection.dbapi_connection, "autocommit", False) is True:
        _run_in_sqlalchemy(delivery())
        return
    if not connection.in_transaction():
        connection.begin()  # As the statement that inserts the job would.
    if target not in _observed:
        _observed[target] = _observe_connection(target) if target is connection else _observe_session(target)
    _observed[target].add(delivery)


def _observe_connection(connection: Any) -> _Savepoints:
    from sqlalchemy import event

    savepoints, commit = _Savepoints(), connection._commit_impl

    def commit_and_deliver() -> None:
        is_committed = False
        try:
            commit()
            is_committed = True
        finally:
            savepoints.end_transaction(is_committed)

    connection._commit_impl = commit_and_deliver  # The "commit" event comes before the commit, which may still fail.
    event.listen(connection, "rollback", lambda *_: savepoints.end_transaction(False))
    event.listen(connection, "savepoint", lambda *_: savepoints.begin())
    event.listen(connection, "release_savepoint", lambda *_: savepoints.end(True))
    event.listen(connection, "rollback_savepoint", lambda *_: savepoints.end(False))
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
        nonlocal has_committed
        is_committed, has_committed = has_committed, False
        if transaction.nested:
            savepoints.end(is_committed)
        elif transaction.parent is None:
            savepoints.end_transaction(is_committed)

    event.listen(session, "after_transaction_create", lambda _, new: savepoints.begin() if new.nested else None)
    event.listen(session, "after_commit", on_commit)
    event.listen(session, "after_transaction_end", on_end)
    return savepoints


def _run_in_sqlalchemy(operation: Operation[None]) -> None:
    """Run an operation from synchronous SQLAlchemy code, which may be running on behalf of a coroutine."""
    from sqlalchemy.util import concurrency

    if concurrency.in_greenlet():
        concurrency.await_only(arun(operation))
    else:
        run(operation)
