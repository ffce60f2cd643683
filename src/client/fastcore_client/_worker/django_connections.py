"""Manages Django's database connections around each job, as Django does around each request."""

import contextlib
import inspect
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor

from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.core.cache import caches
from django.db import Error, connections, reset_queries

from fastcore_client._compat import django as internals
from fastcore_client._internal.middleware import RunMiddleware
from fastcore_client.app import App
from fastcore_client.context import Context

_ACCEPTS_EXECUTOR = "executor" in inspect.signature(ThreadSensitiveContext).parameters
"""False with asgiref before 3.14, which Django also allows. An async job's database thread then ends with the job."""


class ConnectionCleanup:
    """Execution middleware that closes broken and expired connections before and after each job.

    Args:
        reuses_threads: Whether synchronous tasks run in long-lived threads. A greenlet ends with its job, so its
            connections are closed regardless of CONN_MAX_AGE.
    """

    def __init__(self, reuses_threads: bool):
        self._reuses_threads = reuses_threads
        self._idle_executors: list[ThreadPoolExecutor] = []
        """Database threads of finished async jobs. There are at most as many as jobs have run at once."""

    def install(self, app: App) -> None:
        """Add the middleware outside all others, so that they can use the database too."""
        enable_health_checks()
        middleware = RunMiddleware(self._around, self.around_async)
        app.run_middleware.insert(0, middleware)
        app.hooks.middleware.append(middleware)

    def _around(self, _: Context) -> Iterator[None]:
        """Clean up the connections before and after a synchronous job, which runs at the `yield`."""
        if _in_transaction():  # A task runs this job inline, and its transaction must stay open.
            yield
            return
        _clean_up()
        try:
            yield
        finally:
            _clean_up(keep=self._reuses_threads)

    async def around_async(self, _: Context | None = None) -> AsyncIterator[None]:
        """Give the job's queries a thread of their own. By default, all coroutines would share one connection."""
        async with self._database_thread():
            await sync_to_async(_clean_up)()
            try:
                yield
            finally:
                # With older versions of asgiref, the thread ends with the job, so its connections cannot be kept.
                await sync_to_async(_clean_up)(keep=_ACCEPTS_EXECUTOR)

    @contextlib.asynccontextmanager
    async def _database_thread(self) -> AsyncIterator[None]:
        """Make `sync_to_async` use a thread that no other running job uses. Reusing it keeps its connections open."""
        if not _ACCEPTS_EXECUTOR:  # With older versions of asgiref, the thread ends with the job.
            async with ThreadSensitiveContext():
                yield
            return
        executor = self._idle_executors.pop() if self._idle_executors else ThreadPoolExecutor(1, "database")
        try:
            async with ThreadSensitiveContext(executor=executor):
                yield
        finally:
            self._idle_executors.append(executor)


def enable_health_checks() -> None:
    """Make each job test a reused connection before its first query, so that no job fails for an earlier restart."""
    for settings in connections.settings.values():
        settings["CONN_HEALTH_CHECKS"] = True
    # A connection or pool reads the setting when it is opened, which may have happened during an import.
    for connection in connections.all(initialized_only=True):
        internals.enable_health_checks(connection)


def close_before_fork() -> None:
    """Close the connections that were opened during the import, which all children would otherwise share."""
    caches.close_all()
    for connection in connections.all(initialized_only=True):
        connection.close()
        if connection.settings_dict["OPTIONS"].get("pool") and hasattr(connection, "close_pool"):
            connection.close_pool()


def _in_transaction() -> bool:
    return any(map(internals.in_atomic_block, connections.all(initialized_only=True)))


def _clean_up(keep: bool = True) -> None:
    """Clear the query log, and close this thread's connections unless they may be used again and `keep` is true."""
    reset_queries()
    for connection in connections.all(initialized_only=True):
        # The connection is discarded even if closing it fails, and that must not change the job's outcome.
        with contextlib.suppress(Error):
            if internals.in_atomic_block(connection):  # The job left a transaction open, so the wrapper is unusable.
                del connections[connection.alias]
                connection.close()
            elif keep:
                internals.close_if_obsolete(connection)
            else:
                connection.close()
