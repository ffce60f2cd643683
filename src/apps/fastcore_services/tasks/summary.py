"""Keeps a recent summary of the store in memory, so that status, metrics and problems never wait for a database."""

import logging
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, NamedTuple

import gevent

from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.store.interface import JobStore, QueueStats, State, StoreUnavailableError

log = logging.getLogger("fastcore.tasks")

WAIT_SECONDS = 0.5


class Summary(NamedTuple):
    """The state of the store at `now`, in Unix milliseconds."""

    now: int
    queues: list[QueueStats]
    workers: list[Worker]
    counts: dict[State, int]


def summarize(store: JobStore, now: int) -> Summary:
    return Summary(now, store.queues(now), store.list_workers(now), store.counts(now))


class CachedQuery[Result]:
    """Runs `query(store, now)` in the background, under the executor's `lock`, and remembers its last result."""

    def __init__(
        self,
        query: Callable[[JobStore, int], Result],
        store: JobStore,
        lock: AbstractContextManager[Any],
        clock: Callable[[], int],
    ):
        self._query = query
        self._store = store
        self._lock = lock
        self._clock = clock
        self._running: gevent.Greenlet[[], None] | None = None
        self._started = 0.0
        self.latest: Result | None = None
        """The last result, or None if the store has never answered."""

    def refresh(self) -> Result | None:
        """Run the query, and return `latest`. A query is awaited only until it is WAIT_SECONDS old."""
        if self._running is None or self._running.ready():
            self._running = gevent.spawn(self._run)
            self._started = time.monotonic()
        self._running.join(max(0.0, self._started + WAIT_SECONDS - time.monotonic()))
        return self.latest

    def stop(self) -> None:
        """Abandon a query that is in progress. Call this before the store is closed."""
        if self._running is not None:
            self._running.kill()

    def _run(self) -> None:
        try:
            with self._lock:
                self.latest = self._query(self._store, self._clock())
        except StoreUnavailableError as error:
            log.debug("the store's summary is out of date: %s", error)  # The executor reports the outage.
