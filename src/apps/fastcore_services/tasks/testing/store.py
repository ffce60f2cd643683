"""The embedded store on an in-memory disk, with the hooks that in-process brokers need."""

import random
from collections.abc import Callable
from typing import Any

import msgspec

from fastcore import lsm
from fastcore.disk import SimDisk
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.embedded.database import SEGMENT_BYTES, Database
from fastcore_services.tasks.store.embedded.workflows import WorkflowRecords
from fastcore_services.tasks.store.interface import RejectedError, StoreRules, StoreUnavailableError

# One write can use at most half of a log segment. Allocating the segments of a real broker takes a quarter of a
# second, so the store starts with small ones.
SMALL_SEGMENT_BYTES = 1 << 20
ENGINE_OPTIONS: dict[str, Any] = {"log_bytes_max": 8 << 20, "cache_bytes": 1 << 20, "ballast": False}


class StoreResizedError(StoreUnavailableError):
    """A write was too large and has changed nothing. The store has grown, so the operation must be repeated."""


class MemoryStore(EmbeddedStore):
    """An embedded store that calls `on_waiting` with each job that is enqueued, or requeued for another attempt."""

    def __init__(self, rules: StoreRules, now: int, on_waiting: Callable[[Job], None]):
        # A fixed seed makes test runs reproducible.
        rng = random.Random(0).random  # noqa: S311
        self._disk = SimDisk()
        # Nothing reads the job history here, and its timer would advance the simulated clock.
        rules = msgspec.structs.replace(rules, history_max=0)
        super().__init__(self._disk, rules, now, rng=rng, segment_bytes=SMALL_SEGMENT_BYTES, **ENGINE_OPTIONS)
        self._db.write = self._write_or_resize  # type: ignore[method-assign]
        add = self._memory.waiting.add

        def add_and_notify(job: Job, now: int) -> None:
            add(job, now)
            on_waiting(job)

        self._memory.waiting.add = add_and_notify  # type: ignore[method-assign]

    def _write_or_resize(self, batch: lsm.WriteBatch, urgent: bool = False) -> None:
        """Write `batch`. If it is too large, reopen the store with real segments and raise StoreResizedError."""
        try:
            Database.write(self._db, batch, urgent)
        except (RejectedError, StoreUnavailableError) as error:
            if not isinstance(error.__cause__, lsm.TooLargeError):
                raise
            self._db.store.close()
            del self._db.write  # Remove this override, because the store grows only once.
            Database.__init__(self._db, self._disk, lambda: self._now / 1000, SEGMENT_BYTES, **ENGINE_OPTIONS)
            self._intake = self._open_intake()
            raise StoreResizedError("the in-memory store has grown; repeat the operation") from None

    def tick(self, now: int) -> None:
        try:
            super().tick(now)
        except StoreResizedError:
            super().tick(now)

    def _fast_path_capacity(self, now: int) -> int:
        return 0  # The fast path writes to the index directly, so its jobs would not be observed.

    def is_duplicate(self, job: Job, now: int) -> bool:
        """Return whether the job's id belongs to a job that exists, or that has ended but still prevents duplicates."""
        if job.is_workflow:
            workflow = WorkflowRecords(self._memory).workflow(job.jid)
            return workflow is not None and not 0 <= workflow.blocks_until <= now
        return self._begin(now)._holder_of_id(job) is not None

    def continue_workflows(self, now: int) -> None:
        """Start the workflow steps that were left waiting by a StoreResizedError."""
        self._maintain_workflows(now)

    def reclaim_memory(self) -> None:
        """Do the clean-up that a real broker leaves to its executor and to the storage engine's threads."""
        self.ended.clear()
        self._db.store.step()
