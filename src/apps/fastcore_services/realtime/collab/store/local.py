"""The document store of a single machine: an SQLite database that all workers share."""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import ParamSpec, TypeVar

from gevent.threadpool import ThreadPool

from fastcore_services.common.runtime.threads import in_thread_of
from fastcore_services.realtime.collab.store.base import Log, Notification, Position, Version, Writer
from fastcore_services.realtime.collab.store.database import LOG_FILE, Database
from fastcore_services.realtime.collab.store.log_sync import LogSync
from fastcore_services.realtime.collab.store.room_locks import RoomLocks
from fastcore_services.realtime.config.collab import Collab

P = ParamSpec("P")
T = TypeVar("T")


class LocalStore:
    """Implements `Store` and `Writer`. One thread makes the SQLite calls, and another syncs the write-ahead log."""

    def __init__(self, settings: Collab, *, notifies: bool = False, on_failure: Callable[[], None] = lambda: None):
        """Open the database in `settings.directory`. Raises OSError or sqlite3.Error."""
        assert settings.directory is not None
        self._thread = ThreadPool(1)
        self._db = self._call(Database, settings, notifies=notifies)
        self._log_sync = LogSync(Path(settings.directory, LOG_FILE), on_failure)
        self._locks = RoomLocks(settings.directory)

    def close(self) -> None:
        self._log_sync.close()
        self._call(self._db.close)
        self._thread.kill()
        self._locks.close()

    @property
    def failure(self) -> str | None:
        return self._log_sync.failure

    @contextlib.contextmanager
    def locking(self, name: str, size: int = 0) -> Iterator[Writer]:
        with self._locks.holding(name):
            yield self

    def sync(self) -> None:
        self._log_sync.sync()

    def read(self, name: str, known: Version | None) -> Log:
        return self._call(self._db.read, name, known)

    def append(self, name: str, known: Version, updates: Sequence[bytes]) -> Version:
        return self._modify(self._db.append, name, known, updates)

    def replace(self, name: str, known: Version, snapshot: bytes) -> None:
        self._modify(self._db.replace, name, known, snapshot)

    def remove(self, name: str) -> None:
        self._modify(self._db.remove, name)

    def positions(self, names: Sequence[str]) -> list[Position]:
        return self._call(self._db.positions, names)

    def listing(self, prefix: str, after: str, limit: int) -> list[tuple[str, int, int]]:
        return self._call(self._db.listing, prefix, after, limit)

    def touch(self, names: Iterable[str], now: int) -> None:
        self._modify(self._db.touch, names, now)

    def remove_unused(self, since: int) -> None:
        self._modify(self._db.remove_unused, since)

    # The methods below need no sync. If a power cut undoes one, the notification is only sent again.

    def claim_notifications(self, limit: int, lease: float) -> list[Notification]:
        return self._call(self._db.claim_notifications, limit, lease)

    def complete_notification(self, notification: Notification) -> None:
        self._call(self._db.complete_notification, notification)

    def postpone_notification(self, notification: Notification, delay: float) -> None:
        self._call(self._db.postpone_notification, notification, delay)

    def _modify(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run `function`, a `Database` method that writes, in the database thread, and schedule a sync to disk.

        Raises SyncFailedError without writing if an earlier sync has failed.
        """
        self._log_sync.check()
        result = self._call(function, *args, **kwargs)
        self._log_sync.schedule()
        return result

    def _call(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        return in_thread_of(self._thread, function, *args, **kwargs)
