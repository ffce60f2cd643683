"""A worker's connections to PostgreSQL.

A few nodes can have almost as many workers as PostgreSQL allows connections by default, and the application needs some
too. A worker therefore keeps one connection, and has more only while it needs them and the server can spare them.
"""

import contextlib
import logging
import time

import gevent
import psycopg
from gevent.lock import Semaphore

from fastcore_services.common.clients.postgres.pool import ConnectionPool
from fastcore_services.common.runtime.store_errors import StoreUnavailableError

log = logging.getLogger("fastcore.realtime")

CONNECTIONS_MAX = 16
WAIT_SECONDS = 0.02  # The pool grows when a caller has waited this long for a connection.
IDLE_SECONDS = 5.0  # The pool shrinks when no caller has had to wait that long during this time.
RETRY_SECONDS = 2.0  # Delay after a failed attempt to grow.
ATTEMPT_SECONDS = 10.0
HAS_SPARE_CONNECTIONS = "SELECT sum(numbackends) <= 0.8 * current_setting('max_connections')::int FROM pg_stat_database"


class ElasticPool(ConnectionPool):
    """A pool of 1 to CONNECTIONS_MAX connections. A greenlet that holds one must not wait for another."""

    def __init__(self, dsn: str, schema: str):
        super().__init__(dsn, schema, CONNECTIONS_MAX)
        self._permits = self
        self._size, self._free = 1, Semaphore(1)
        self._waiters: dict[object, None] = {}
        self._resizer: gevent.Greenlet[[], None] | None = None
        self._is_warned = False

    def stop(self) -> None:
        if self._resizer is not None:
            self._resizer.kill()
        self.close()

    def __enter__(self) -> None:
        """Wait for the permit to use a connection."""
        if self._free.locked() and not self._resizer:  # A greenlet that has finished is false.
            self._resizer = gevent.spawn(self._resize)
        self._waiters[waiter := object()] = None
        try:
            self._free.acquire()
        finally:
            del self._waiters[waiter]

    def __exit__(self, *_: object) -> None:
        self._free.release()

    def _resize(self) -> None:
        needed_at = time.monotonic()
        while self._waiters or self._size > 1:
            newest = next(reversed(self._waiters), None)
            gevent.sleep(WAIT_SECONDS)
            if newest in self._waiters:
                needed_at = time.monotonic()
                if self._size < CONNECTIONS_MAX and not self._grow():
                    gevent.sleep(RETRY_SECONDS)
            elif self._size > 1 and time.monotonic() > needed_at + IDLE_SECONDS and self._free.acquire(blocking=False):
                self._size -= 1
                if self._idle:
                    self._idle.pop(0).close()

    def _grow(self) -> bool:
        """Add a connection if the server can spare it. Otherwise, callers keep waiting for the existing ones."""
        with (
            contextlib.suppress(StoreUnavailableError, psycopg.Error),
            gevent.Timeout(ATTEMPT_SECONDS, StoreUnavailableError),
            contextlib.ExitStack() as cleanup,
        ):
            connection = self.connect()
            cleanup.callback(connection.close)
            if connection.execute(HAS_SPARE_CONNECTIONS).fetchone() == (True,):
                cleanup.pop_all()
                self._idle.append(connection)
                self._size += 1
                self._free.release()
                return True
            if not self._is_warned:
                self._is_warned = True
                log.warning(
                    "collab.store: rooms have to wait for each other, because over 80% of PostgreSQL's connections are "
                    "in use; raise max_connections or use fewer workers"
                )
        return False
