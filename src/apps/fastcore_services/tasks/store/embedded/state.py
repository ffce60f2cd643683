"""The embedded store's in-memory state, and its recovery at startup."""

import contextlib
import logging
import time

from fastcore import lsm
from fastcore.jobindex import JobIndex
from fastcore_client._shared.job_options import Limit
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.lifecycle import CANCELLED, DEAD, LEASED, WAITING, StoredJob
from fastcore_services.tasks.core.limits import Usage
from fastcore_services.tasks.core.workers import ANONYMOUS, WorkerRegistry
from fastcore_services.tasks.store.counters import QueueCounters
from fastcore_services.tasks.store.embedded.changed_limits import ChangedLimits
from fastcore_services.tasks.store.embedded.database import (
    RESTORED,
    TOKEN,
    Database,
    Lease,
    QueueSettings,
    decode_lease,
    decode_schedule,
    decode_settings,
    decode_starts,
    encode,
)
from fastcore_services.tasks.store.embedded.expiry_counter import ExpiryCounter
from fastcore_services.tasks.store.embedded.history import HistoryKeyspace
from fastcore_services.tasks.store.embedded.loader import index_simple_jobs
from fastcore_services.tasks.store.embedded.queue_index import SINGLE_QUEUE, QueueIndex
from fastcore_services.tasks.store.history import JobHistory
from fastcore_services.tasks.store.interface import RejectedError, StoreRules, StoreUnavailableError

TOKEN_BLOCK = 100_000  # Number of fencing tokens reserved per disk write.
PROGRESS_SECONDS = 2.0  # Interval between log messages while the jobs are loaded.
CLOSED = b"closed"
"""Metadata key that marks a clean shutdown, in which every reply was sent."""
UNCONFIRMED_MS = 1000
"""Length in milliseconds of the period before a broker crash in which fetch replies may not have been sent.

Recovery treats jobs leased in that period as possibly undelivered. It takes the newest lease as the time of the crash.
"""

log = logging.getLogger("fastcore.tasks")


class MemoryState:
    """Indexes and counters of the store. Each job is in `waiting`, in `leases`, counted in `dead`, or purged."""

    def __init__(self, db: Database, rules: StoreRules, now: int):
        self.db = db
        self.rules = rules
        self.workers = WorkerRegistry()
        self.waiting = QueueIndex(self.job, self._save_limit)
        self.leases: dict[str, Lease] = {}
        self.leased_jobs: dict[str, Job] = {}
        """Some of the leased jobs, which saves a read when they succeed. Those that are not linked may be `trimmed`."""
        self.history = JobHistory(HistoryKeyspace(db, rules.history_max, now), rules.history_max)
        self.lease_expiries = JobIndex()
        """Leases by expiry time. Unlike a heap, the index can remove leases that end early."""
        self.schedules: dict[str, Schedule] = {}
        self.queues: dict[str, QueueSettings] = {}
        self.purges = db.unfinished_purges()
        """The number of each queue's unfinished purge. The purged jobs are still on disk, but not in `waiting`."""
        self.ended: set[str] = set()
        """Ids of jobs that have just ended. The server clears the set after waking the clients that wait for them."""
        self.counters = QueueCounters()
        self.receipts = ExpiryCounter()
        """Counts the job deduplication records and Idempotency-Key records, for `StoreRules.receipts_max`."""
        self.dead = 0
        self.unreadable: list[str] = []
        """The waiting jobs that could not be read at startup."""
        # A timer's key begins with its time, so the first key is the earliest timer.
        timers = db.workflow_timers.scan(limit=1, include_value=False)
        self.workflows_at = next((int.from_bytes(key[:8], "big") for key in timers), None)
        """No workflow needs maintenance before this time."""
        self._token = db.highest_token(now)
        self._tokens_end = self._token
        """The highest fencing token that may be issued before a higher bound must be stored."""
        if RESTORED in db.meta:  # `highest_token` has skipped the tokens that the original may have issued. Store that.
            db.put(db.meta, TOKEN, self._token.to_bytes(8, "big"))
            db.delete(db.meta, RESTORED)
        self._recover(now)

    def _recover(self, now: int) -> None:
        """Rebuild the in-memory state from the database, and delete the records of jobs that no longer exist."""
        db = self.db
        for key, value in db.queues.scan():
            self.queues[key.decode()] = decode_settings(value)
        for key, value in db.schedules.scan():
            self.schedules[key.decode()] = decode_schedule(value)
        for _, value in db.starts.scan(prefix=b"key:"):
            self.waiting.restore_starts(*decode_starts(value), now)
        # Both kinds of record count towards `receipts_max` until they expire.
        for space in (db.receipts, db.idempotency):
            for key in space.scan(include_value=False):
                entry = space.get_entry(key)
                if entry is not None and entry.expires is not None:
                    self.receipts.add(round(entry.expires * 1000), now)
        self._load_leases(now)
        self._recheck_recent_leases(now)
        self._load_jobs(now)
        for key in db.dead.scan(include_value=False, fill_cache=False):
            jid = key[8:]  # The key begins with the time of death.
            if jid not in db.jobs:
                self._remove_orphan(db.dead, key, jid.decode())
        for queue, settings in self.queues.items():
            self.apply_queue_settings(queue, settings)

    def _load_leases(self, now: int) -> None:
        """Restore the leases, the workers that hold them, and their share of each concurrency limit."""
        db = self.db
        for key, value in db.leases.scan():
            lease = decode_lease(value)
            if key not in db.jobs:
                self._remove_orphan(db.leases, key, lease.jid)
                continue
            self.add_lease(lease)
            if lease.worker != ANONYMOUS.wid:
                worker = self.workers.recovered(lease.worker, self.rules.worker_timeout, now)
                worker.jobs.add(lease.jid)
                if lease.cancelled:
                    worker.cancelled.add(lease.jid)
            limit = self.job(lease.jid).options.limit if lease.limit else None
            if limit is not None:
                self.waiting.recovered(limit)
            else:
                lease.limit = ""  # A job that cannot be read does not count against a limit, so it must not free one.

    def _recheck_recent_leases(self, now: int) -> None:
        """Mark the leases whose jobs may not have reached their workers, such as the last ones before a crash."""
        db = self.db
        clean_shutdown = db.meta.get(CLOSED) is not None
        # The time of a crash is unknown, so "recent" is measured from the newest lease.
        newest = max((lease.claimed for lease in self.leases.values()), default=0)
        for lease in self.leases.values():
            is_recent = lease.claimed > newest - UNCONFIRMED_MS
            if lease.unconfirmed or (is_recent and not clean_shutdown):
                self.mark_unconfirmed(lease, now)
        if clean_shutdown:
            # Delete the clean-shutdown marker, so that the next startup can detect a crash and recheck recent leases.
            # Ignore the error if the disk is full, because no new leases can be written then either.
            with contextlib.suppress(RejectedError):
                db.delete(db.meta, CLOSED)

    def _load_jobs(self, now: int) -> None:
        """Index the waiting jobs, and count the dead ones."""
        changed_limits = ChangedLimits(self.db)
        ready = self.waiting.ready.unkeyed
        began = time.monotonic()
        logged = began

        def log_progress(count: int) -> None:
            nonlocal logged
            if time.monotonic() - logged >= PROGRESS_SECONDS:
                logged = time.monotonic()
                log.info("loading the store: read %d jobs in %.0f s", count, logged - began)

        records = self.db.jobs.scan(fill_cache=False)
        # The compiled loader indexes the simple jobs itself, and yields only the others.
        for key, record in index_simple_jobs(ready, records, self.purges, log_progress):
            job = self.db.decode_job(key, record)
            if job.died:
                self.dead += 1
            elif self.is_purged(job):
                continue
            elif job.jid not in self.leases:
                self.waiting.add(job, now)
                if job.fault:
                    self.unreadable.append(job.jid)
            if job.linked:
                changed_limits.note(job)
        # `index_simple_jobs` does not know the leases, so it has also indexed the running jobs.
        for jid in self.leases:
            ready.discard(jid)
        # A limit whose values were changed overrides the values that its jobs carry.
        for limit in changed_limits.current():
            self.waiting.redefine(limit, now)

    def _remove_orphan(self, space: lsm.Keyspace, key: bytes, jid: str) -> None:
        """Delete a lease or dead-job index entry whose job is missing, as can happen after `fastcore store repair`."""
        log.warning("job %s is missing from the store, probably after a repair; removing the reference to it", jid)
        with contextlib.suppress(RejectedError):
            self.db.delete(space, key)

    def _save_limit(self, key: str, limit: Limit | None) -> None:
        """Store the changed values of the limit `key`, or delete its record if `limit` is None."""
        batch = self.db.limits.write_batch()
        if limit is None:
            batch.delete(key.encode())
        else:
            batch.put(key.encode(), encode(limit))
        # Ignore the error if even the disk's reserve is full, because the jobs have already been committed.
        with contextlib.suppress(RejectedError):
            self.db.write(batch, urgent=True)

    def apply_queue_settings(self, queue: str, settings: QueueSettings) -> None:
        """Put a queue's settings into effect in memory: pause or resume it, and set its rate and concurrency limit."""
        self.queues[queue] = settings
        index = self.waiting.ready.unkeyed
        if settings.paused:
            index.pause(queue)
        else:
            index.resume(queue)
        running = 0
        if settings.limit:
            running = sum(lease.queue == queue for lease in self.leases.values())
        usage = Usage(running, [])
        # Recent job starts are stored, so that they still count against the rate after a restart.
        if record := self.db.starts.get(b"queue:" + queue.encode()):
            _, starts = decode_starts(record)
            usage = Usage(running, starts)
        self.waiting.limit_queue(queue, settings.limit, usage)

    def is_purged(self, job: Job) -> bool:
        """Return whether `job` was waiting when its queue was removed, so that it must be discarded."""
        return job.spared_by < self.purges.get(job.queue, 0) and not job.died and job.jid not in self.leases

    def job(self, jid: str) -> Job:
        """Load a job that must exist. Raises StoreUnavailableError if it is missing."""
        job = self.find(jid)
        if job is None:
            raise StoreUnavailableError(f"job {jid!r} is in the index but missing from the store")
        return job

    def find(self, jid: str) -> Job | None:
        """Load a job from disk, or return None if it does not exist."""
        job = self.find_stub(jid)
        if job is not None and job.payload_sizes:
            self.db.payloads.attach(job)
        return job

    def find_stub(self, jid: str) -> Job | None:
        """Load a job like `find`, but only the state and the options of a large one."""
        key = jid.encode()
        packed = self.db.jobs.get(key)
        return None if packed is None else self.db.decode_job(key, packed)

    def load(self, jid: str, job: Job | None = None) -> StoredJob | None:
        """Return a job with its state, or None if it does not exist. `job` is a copy that saves reading it.

        Of a large job, only the stub is read.
        """
        job = job or self.find_stub(jid)
        lease = self.leases.get(jid)
        if lease is not None:
            job = job or self.job(jid)  # This raises, because a leased job must exist.
            state = CANCELLED if lease.cancelled else LEASED
            return StoredJob(job, state, job.run_at, lease.token, lease.worker, lease.claimed)
        if job is None:
            return None
        if job.died:
            return StoredJob(job, DEAD, job.died)
        return StoredJob(job, WAITING, job.run_at)

    def can_add_receipt(self, now: int) -> bool:
        return self.receipts.count(now) < self.rules.receipts_max

    def add_lease(self, lease: Lease) -> None:
        self.leases[lease.jid] = lease
        self.lease_expiries.add(lease.jid, SINGLE_QUEUE, 0, lease.until)

    def mark_unconfirmed(self, lease: Lease, now: int) -> None:
        """Record that a leased job may not have reached its worker.

        The lease then expires after the worker heartbeat timeout, unless the worker shows that it has the job.
        """
        self._set_unconfirmed(lease, True)
        self.lease_expiries.move(lease.jid, run_at=min(lease.until, now + self.rules.worker_timeout))

    def confirm(self, lease: Lease) -> None:
        """Record that the worker has received the leased job.

        If the lease was shortened because delivery was in doubt, its original expiry time is restored.
        """
        if lease.unconfirmed:
            self._set_unconfirmed(lease, False)
            self.lease_expiries.move(lease.jid, run_at=lease.until)

    def _set_unconfirmed(self, lease: Lease, unconfirmed: bool) -> None:
        if lease.unconfirmed != unconfirmed:
            lease.unconfirmed = unconfirmed
            # Ignore the error if the disk is full. The running broker uses the lease in memory, and reads the stored
            # copy only after a restart.
            with contextlib.suppress(RejectedError):
                self.db.put(self.db.leases, lease.jid.encode(), encode(lease))

    def remove_lease(self, lease: Lease, now: int) -> None:
        """Remove a lease from all indexes and release its concurrency permits."""
        del self.leases[lease.jid]
        self.leased_jobs.pop(lease.jid, None)
        self.lease_expiries.remove(lease.jid)
        worker = self.workers.by_wid.get(lease.worker)
        if worker is not None:
            worker.jobs.discard(lease.jid)
            worker.cancelled.discard(lease.jid)
        # Skip the call in the common case that neither the job nor any queue has a limit.
        if lease.limit or self.waiting.queue_limits:
            self.waiting.ended(lease.queue, lease.limit, now)

    def reserve_tokens(self, n: int) -> None:
        """Ensure that `n` more fencing tokens can be issued, by storing a higher upper bound on disk if needed.

        That write can fail, so call this before removing the jobs to be leased from their queues.
        """
        if self._token + n > self._tokens_end:
            end = self._tokens_end + n + TOKEN_BLOCK
            self.db.put(self.db.meta, TOKEN, end.to_bytes(8, "big"))
            self._tokens_end = end

    def next_token(self) -> int:
        """Return the next fencing token for a job lease. The caller must have called `reserve_tokens` first."""
        self._token += 1
        return self._token

    def clear(self) -> None:
        """Remove all jobs and queue settings. Workers and schedules are kept."""
        self.queues.clear()
        self.purges.clear()
        self.waiting.clear()
        self.leases.clear()
        self.leased_jobs.clear()
        self.history.clear_buffer()
        self.lease_expiries.clear()
        self.receipts = ExpiryCounter()
        self.dead = 0
        for worker in self.workers.by_wid.values():
            worker.jobs.clear()
            worker.cancelled.clear()
