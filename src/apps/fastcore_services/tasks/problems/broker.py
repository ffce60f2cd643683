"""Watches one broker: assembles its checks, and observes the state of its store."""

from collections.abc import Callable, Iterator

from fastcore.metrics import Metrics
from fastcore.shm import Region
from fastcore_services.common.problems.checks import Current, observe_disk, postgres_outage
from fastcore_services.common.problems.conditions import POSTGRES_UNAVAILABLE, Observation
from fastcore_services.common.problems.monitor import Monitor
from fastcore_services.tasks.config import Tasks
from fastcore_services.tasks.data.server import TaskServer
from fastcore_services.tasks.problems.attempts import AttemptCheck
from fastcore_services.tasks.problems.conditions import READ_ONLY
from fastcore_services.tasks.problems.queues import QueueCheck
from fastcore_services.tasks.problems.stuck_jobs import StuckJobCheck, StuckJobFinder
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.interface import DATABASE_BLOCKED, RejectedError, StoreUnavailableError
from fastcore_services.tasks.summary import CachedQuery, Summary

LEASE_PREFIX = "\tproblem "  # The key of a request cannot begin with a tab.


class BrokerWatch:
    """The monitor of the broker `server`, with the queries that feed it."""

    def __init__(
        self,
        server: TaskServer,
        summary: CachedQuery[Summary],
        settings: Callable[[], Tasks],
        region: Region,
        metrics: Metrics,
    ):
        self._server = server
        self._settings = settings
        self._stuck_jobs = CachedQuery(StuckJobFinder(), server.store, server.executor.lock, server.clock)
        checks = [
            Current(self._observe_store),
            QueueCheck(lambda: self._if_available(summary), lambda: settings().limits.jobs),
            AttemptCheck(server.store.counters),
            StuckJobCheck(lambda: self._if_available(self._stuck_jobs)),
        ]
        self.monitor = Monitor("tasks", settings, region, metrics, checks, self._lease)

    def stop(self) -> None:
        self.monitor.stop()
        self._stuck_jobs.stop()

    def _if_available[Result](self, query: CachedQuery[Result]) -> Result | None:
        """Return the result of `query`, or None during an outage, in which the last one would mislead."""
        return query.refresh() if self._server.is_store_available else None

    def _observe_store(self) -> Iterator[Observation]:
        store = self._server.store
        executor = self._server.executor
        if isinstance(store, EmbeddedStore):
            if executor.failed:
                summary = f"The job store is read-only, so jobs can be neither enqueued nor started: {executor.failed}."
                yield READ_ONLY.observed(summary)
            yield from observe_disk(self._settings().data, is_store_full=store.is_disk_full())
        elif store.is_blocked():
            yield POSTGRES_UNAVAILABLE.observed(f"PostgreSQL hangs: {DATABASE_BLOCKED}.")
        elif executor.failed:
            yield postgres_outage(executor.failure_cause)

    def _lease(self, name: str, holder: str, seconds: float) -> bool:
        """Implement `problems.webhook.Lease` with the store's expiring records."""
        store = self._server.store
        if not store.is_remote:
            return True
        if not self._server.is_store_available:
            raise StoreUnavailableError(DATABASE_BLOCKED)
        now = self._server.clock()
        until = now + int(seconds * 1000)
        record = holder.encode()
        try:
            current = store.swap_idempotency_record(LEASE_PREFIX + name, record, record, until, now)
            if current is None:
                current = store.swap_idempotency_record(LEASE_PREFIX + name, None, record, until, now)
        except RejectedError as error:
            raise StoreUnavailableError(str(error)) from None
        return current == record
