"""One worker's access to the consumers. It keeps the shared auth caches consistent with the database."""

import logging
import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import gevent
from gevent.threadpool import ThreadPool

from fastcore._internal.jwt import CredentialError
from fastcore.sharedcache import SharedCache
from fastcore_services.common.runtime.threads import in_thread_of
from fastcore_services.gateway.auth.verification import ALL_PROVIDERS, tag
from fastcore_services.gateway.consumers.database import Database, Record
from fastcore_services.gateway.state_directory import state_directory

log = logging.getLogger("fastcore.gateway")

POLL_SECONDS = 0.2
NOT_LOADED = "consumers: API keys are refused until the consumers have been loaded from Redis"
_APPLIED = b"consumers"  # The key, in the auth cache, of the last transaction that the caches reflect.

T = TypeVar("T")


class _Connection:
    """Runs functions on a database connection in its own thread. Raises OSError if the database fails."""

    def __init__(self, path: Path):
        self._path = path
        self._thread = ThreadPool(1)
        self._database: Database | None = None

    def __call__(self, function: Callable[[Database], T]) -> T:
        return in_thread_of(self._thread, self._call, function)

    def _call(self, function: Callable[[Database], T]) -> T:
        try:
            self._database = self._database or Database(self._path)
            return function(self._database)
        except (OSError, sqlite3.Error) as error:
            raise OSError(f"cannot use {self._path}: {getattr(error, 'strerror', None) or error}") from None


class ConsumerStore:
    """Looks up keys, and removes the cached results of consumers that any process has changed."""

    def __init__(self, verified: SharedCache, refused: SharedCache, *, is_replica: bool):
        self._verified = verified
        self._refused = refused
        path = state_directory() / "consumers.db"
        # Lookups have their own connection, so that they wait for neither writes nor searches.
        self._read = _Connection(path)
        self.execute = _Connection(path)
        self.is_loading = is_replica  # A replica refuses API keys until it has loaded the consumers from Redis.
        self._error = ""
        self.refresh()

    @property
    def problem(self) -> str:
        """Why keys cannot be verified, or an empty string."""
        if self._error:
            return self._error
        return NOT_LOADED if self.is_loading else ""

    def owner_of(self, digest: str) -> Record | None:
        """Return the consumer that has the key with this hash. Raises CredentialError if that cannot be determined."""
        if self.problem:
            raise CredentialError("unavailable")
        return self._read(lambda database: database.owner_of(digest))

    def run(self) -> None:
        # Polling also covers a worker that was killed between its commit and its call of `refresh`.
        while True:
            gevent.sleep(POLL_SECONDS)
            self.refresh()

    def refresh(self) -> None:
        """Make all workers of this gateway see the committed changes. A failure sets `problem`, and is logged once."""
        try:
            self._read(self._invalidate)
        except OSError as error:
            if not self._error:
                log.error("consumers: %s; set STATE_DIRECTORY to a directory that the workers can write", error)
            self._error = f"consumers: {error}"
        else:
            self._error = ""

    def _invalidate(self, database: Database) -> None:
        """Drop the cached auth results that the changes to the database since the last call have made obsolete."""
        stored_number = self._verified.get(_APPLIED)
        applied_transaction = int(stored_number) if stored_number else None
        last_transaction, changed_consumers = database.changes(applied_transaction)
        if last_transaction == applied_transaction:
            return
        # Forget the refusals, because a client may have tried a key before it existed. This must come first: it also
        # keeps verifications in progress from caching an outdated result (see auth/result_cache.pxi).
        self._refused.clear()
        # Without a number, or with one that this database has not reached, the changes are unknown.
        if applied_transaction is None or last_transaction < applied_transaction:
            self._verified.clear()
        for name in changed_consumers:
            self._verified.invalidate_tag(tag("sub", ALL_PROVIDERS, name))
        self._verified.set(_APPLIED, b"%d" % last_transaction)
