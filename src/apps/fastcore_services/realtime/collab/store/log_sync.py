"""Syncs SQLite's write-ahead log, which makes every transaction that was committed before it durable.

With `synchronous = NORMAL`, SQLite syncs only around checkpoints, and with `FULL` every keystroke would wait for the
disk while it holds the write lock of all workers. This sync takes no database lock and has its own thread.
"""

import contextlib
import logging
import os
from collections.abc import Callable
from pathlib import Path

import gevent
from gevent.lock import Semaphore
from gevent.threadpool import ThreadPool

from fastcore._internal import durable
from fastcore_services.common.runtime.threads import in_thread_of

log = logging.getLogger("fastcore.realtime")

# Delay between storing a document update and starting the fsync. Updates must be on disk within one second, so this
# leaves half a second for the fsync itself.
DELAY_SECONDS = 0.5


class SyncFailedError(Exception):
    """Syncing the document database to disk has failed, so the documents are read-only."""


class LogSync:
    """Syncs SQLite's write-ahead log to disk for one worker. Create it after opening the database, which creates the
    log.
    """

    def __init__(self, file: Path, on_failure: Callable[[], None]):
        self._file = file
        self._on_failure = on_failure
        self._thread = ThreadPool(1)
        self._lock = Semaphore()
        self._started = 0  # The number of the latest sync that has begun.
        self._finished = 0  # The number of the latest sync that has ended.
        self._timer: gevent.Greenlet[..., None] | None = None
        self.failure: str | None = None
        """The error message of a failed fdatasync, or None. It is never cleared: the kernel drops the unwritten pages
        after a failure, so a retry would report success although data was lost.
        """
        # The file stays open because Linux reports a write error only to descriptors that were open when it occurred.
        self._fd = os.open(file, os.O_RDONLY)
        # Sync at startup, because a previous worker may have been killed before it synced its last updates.
        in_thread_of(self._thread, os.fdatasync, self._fd)
        in_thread_of(self._thread, durable.sync, file.parent)

    def check(self) -> None:
        """Raise SyncFailedError if an earlier attempt to sync the document database to disk has failed."""
        if self.failure is not None:
            raise SyncFailedError(self.failure)

    def sync(self) -> None:
        """Wait until all committed transactions are on disk. Concurrent calls share a sync. Raises SyncFailedError."""
        # Syncs are numbered. One that is already running may miss the latest commits, so only the next one counts.
        needed_number = self._started + 1
        with self._lock:
            if self._finished < needed_number and self.failure is None:
                self._started += 1
                own_number = self._started
                try:
                    in_thread_of(self._thread, os.fdatasync, self._fd)
                except OSError as error:
                    self._fail(error)
                self._finished = own_number
        self.check()

    def schedule(self) -> None:
        """Sync the committed transactions to disk in the background, starting within DELAY_SECONDS."""
        if self._timer is None:
            self._timer = gevent.spawn_later(DELAY_SECONDS, self._sync_scheduled)

    def close(self) -> None:
        """Sync the write-ahead log a final time, then close the file and stop the sync thread."""
        if self._timer is not None:
            self._timer.kill()
        self._sync_scheduled()
        self._thread.kill()
        os.close(self._fd)

    def _sync_scheduled(self) -> None:
        self._timer = None
        with contextlib.suppress(SyncFailedError):  # `_fail` has already logged the error.
            self.sync()

    def _fail(self, error: OSError) -> None:
        self.failure = f"documents are read-only because a sync failed ({error.strerror}); fix the disk and restart"
        log.error("%s: %s", self._file, self.failure)
        self._on_failure()
