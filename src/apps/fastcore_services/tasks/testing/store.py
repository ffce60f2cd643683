"""The embedded store on an in-memory disk, with the hooks that in-process brokers need."""

import random
from collections.abc import Callable

from fastcore.disk import SimDisk
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.embedded.transaction import Transaction
from fastcore_services.tasks.store.interface import StoreRules

# One write can use at most a quarter of a log segment, and must be able to hold a request of the maximum size.
SEGMENT_BYTES = 8 << 20
CACHE_BYTES = 1 << 20


class _ObservedTransaction(Transaction):
    store: "MemoryStore"

    def push_scheduled(self) -> None:
        if self.store.runs_schedules:
            super().push_scheduled()

    def _begin_next(self) -> Transaction:
        return self.store._begin(self._now)

    def _commit(self) -> list[str]:
        backlogged = super()._commit()
        for job in self._added.values():
            self.store.on_waiting(job)
        return backlogged


class MemoryStore(EmbeddedStore):
    """An embedded store that calls `on_waiting` with each job that is enqueued, or requeued for another attempt."""

    runs_schedules = True

    def __init__(self, rules: StoreRules, now: int, on_waiting: Callable[[Job], None]):
        self.on_waiting = on_waiting
        # A fixed seed makes test runs reproducible.
        rng = random.Random(0).random  # noqa: S311
        sizes = {"segment_bytes": SEGMENT_BYTES, "log_bytes_max": SEGMENT_BYTES, "cache_bytes": CACHE_BYTES}
        super().__init__(SimDisk(), rules, now, rng=rng, **sizes)

    def _begin(self, now: int) -> Transaction:
        self._now = now
        transaction = _ObservedTransaction(self._memory, now, self._rng)
        transaction.store = self
        return transaction

    def _fast_path_capacity(self) -> int:
        return 0  # The fast path uses no transaction, so its jobs would not be observed.

    def reclaim_memory(self) -> None:
        """Do the clean-up that a real broker leaves to its executor and to the storage engine's threads."""
        self.ended.clear()
        self._db.store.step()

    def reset_rate_limits(self, now: int) -> None:
        """Forget recent job starts, so that no job has to wait for a rate limit."""
        waiting = self._memory.waiting
        for key, limit_state in list(waiting.key_limits.items()):
            if limit_state.usage.starts:
                limit_state.usage.starts = []
                waiting._admit(key, now)
