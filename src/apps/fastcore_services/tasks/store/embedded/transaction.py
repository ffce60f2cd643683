"""Transactions of the embedded store, which are written as one batch and then applied in memory."""

import contextlib
from collections.abc import Sequence
from functools import cached_property

import msgspec

from fastcore_client._shared.retry_backoff import Random
from fastcore_client.job import NoticeEnding
from fastcore_services.tasks.core import duplicates, limits
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.finished import DetailsBudget, Tracked
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.lifecycle import DEAD, Lifecycle, StoredJob
from fastcore_services.tasks.core.workflow_plan import read_plan
from fastcore_services.tasks.store.embedded.database import (
    Lease,
    decode_receipt,
    encode,
    encode_schedule,
)
from fastcore_services.tasks.store.embedded.payloads import is_stub
from fastcore_services.tasks.store.embedded.queue_index import QUEUES_MAX, LimitState
from fastcore_services.tasks.store.embedded.state import MemoryState
from fastcore_services.tasks.store.embedded.workflows import WorkflowRecords, decode_workflow
from fastcore_services.tasks.store.interface import RejectedError, too_many_jobs
from fastcore_services.tasks.store.jobs import CHUNK_BYTES
from fastcore_services.tasks.store.workflow_changes import WorkflowChanges


def too_many_queues() -> RejectedError:
    return RejectedError("FULL", f"at most {QUEUES_MAX} different queues can be used until the broker restarts")


class Transaction(Lifecycle[StoredJob]):
    """A single-use set of changes. `commit` applies them atomically."""

    def __init__(self, memory: MemoryState, now: int, rng: Random):
        super().__init__(now, rng, memory.rules.crashes_max)
        self._memory = memory
        self._db = memory.db
        self._batch = memory.db.store.write_batch()
        self._added: dict[str, Job] = {}
        """Jobs to add to the index of waiting jobs."""
        self._requeued: set[str] = set()
        """The ids of the jobs in `_added` that are not new."""
        self._removed: list[Job] = []
        """Jobs to remove from the index of waiting jobs."""
        self._dead_lettered: dict[str, Job] = {}
        self.ended_leases: dict[str, Lease] = {}
        self._unique_keys: dict[bytes, str] = {}
        self._ticked: dict[str, Schedule] = {}
        """The schedules whose last run time has advanced."""
        self._dead = 0
        """The change in the number of dead jobs."""
        self._pushed: list[str] = []
        """The queue of each new job."""
        self._loaded_bytes = 0
        """The size of the jobs whose state has changed, which stay in memory until the commit."""
        self._cancelled_leases: list[Lease] = []
        self._workflows: WorkflowChanges | None = None

    @cached_property
    def _details(self) -> DetailsBudget:
        # Descriptions are about as large as their jobs, and would use up the reserve that lets workers drain the queue.
        return DetailsBudget(0) if self._memory.db.is_full(self.now) else DetailsBudget()

    @property
    def is_large(self) -> bool:
        """Whether the transaction should be committed before it changes further jobs."""
        return self._batch.bytes > CHUNK_BYTES or self._loaded_bytes > CHUNK_BYTES

    def load(self, jids: list[str]) -> dict[str, StoredJob]:
        found = {}
        for jid in jids:
            stored = self._memory.load(jid)
            if stored is not None:
                found[jid] = stored
        return found

    def _trim(self, job: Job) -> Job:
        return super()._trim(self._db.payloads.preview(job) if is_stub(job) else job)

    # --- enqueueing ---

    def admit(self, job: Job, *, forced: bool = False) -> RejectedError | None:
        """Enqueue a job. Return None on success, or a RejectedError with the reason.

        Args:
            forced: Accept the job even if the store is full. For jobs that the broker creates.
        """
        memory = self._memory
        if job.is_workflow:
            return self.workflows.accept(read_plan(job))
        existing = self._holder_of_id(job)
        if existing is not None:
            return duplicates.resolve_id_conflict(job, existing, job.jid in memory.leases)
        holder = self.unique_holder(job) if job.unique else ""
        # The uniqueness lock is still held by a finished job with the same id, so the new job is a duplicate. A lock
        # outlives its job if the job sets `unique_until: end`.
        if holder == job.jid:
            return duplicates.resolve_id_conflict(job, None)
        if holder:
            return RejectedError("NOTUNIQUE", f"job is not unique: the unique key is held by job {holder}")
        if not forced:
            job_count = len(memory.waiting) + len(memory.leases) + len(self._added)
            if job_count >= memory.rules.jobs_max:
                return too_many_jobs(memory.rules.jobs_max)
            # `counters.pushed` has one entry per queue, so it also serves as the set of known queues.
            if len(memory.counters.pushed) >= QUEUES_MAX and job.queue not in memory.counters.pushed:
                return too_many_queues()
        if job.linked:
            refused = self._link(job, forced)
            if refused is not None:
                return refused
        self._put_waiting(job)
        self._pushed.append(job.queue)
        return None

    def enqueue_own(self, job: Job) -> None:
        if job.died:
            self.enqueue_step(job)
        else:
            self.admit(job, forced=True)

    def _enqueue_notice(self, job: Job, ending: NoticeEnding) -> None:
        if is_stub(job):  # The notice contains the complete job.
            self._db.payloads.attach(job)
        super()._enqueue_notice(job, ending)

    def push_scheduled(self) -> None:
        """Enqueue the periodic jobs that are due, and advance their schedules in the same transaction."""
        for schedule in self._memory.schedules.values():
            if self.is_large:
                break
            if schedule.paused:
                continue
            ticks = schedule.due(self.now)
            if not ticks:
                continue
            last = ticks[-1]
            runs = schedule.to_enqueue(ticks, self.now)
            for tick in runs:
                self.enqueue_own(schedule.build_run(tick, self.now))
                if self.is_large and tick != runs[-1]:  # The later runs stay due.
                    last = tick
                    break
            advanced = msgspec.structs.replace(schedule, last=last)
            self._batch.put(schedule.name.encode(), encode_schedule(advanced), keyspace=self._db.schedules)
            self._ticked[schedule.name] = advanced

    def _holder_of_id(self, job: Job) -> duplicates.IdHolder | None:
        """Return the job, deduplication receipt or workflow that already has the id of `job`, if any."""
        existing = self._added.get(job.jid) or self._dead_lettered.get(job.jid) or self._memory.find(job.jid)
        if existing is not None:
            return existing
        key = job.jid.encode()
        # Only a linked job can have deduplication options, so the others save this read.
        packed = self._db.receipts.get(key) if job.linked else None
        if packed is not None:
            receipt = decode_receipt(packed)
            options = job.options
            if options.uses_receipts and receipt.applies_to(options, self.now):
                return receipt
        packed = self._db.workflows.get(key)
        if packed is None:
            return None
        workflow = decode_workflow(packed)
        return workflow if workflow.holds_id else None

    def unique_holder(self, job: Job) -> str:
        holder = self._unique_keys.get(job.unique)
        if holder is not None:  # This transaction has taken or released the key.
            return holder
        stored = self._db.unique.get(job.unique) or b""
        return stored.decode()

    def _link(self, job: Job, forced: bool) -> RejectedError | None:
        """Take a new job's uniqueness lock, or return why its options forbid accepting it."""
        options = job.options
        if options.uses_receipts and not forced and not self._memory.can_add_receipt(self.now):
            return duplicates.too_many_receipts(self._memory.rules.receipts_max)
        if job.unique:
            self._unique_keys[job.unique] = job.jid
            self._batch.put(job.unique, job.jid.encode(), ttl=options.unique_for, keyspace=self._db.unique)
        return None

    def _add_step(self, job: Job) -> None:
        """Store a workflow step. One that cannot be admitted is dead."""
        if job.died or self.admit(job, forced=True) is not None:  # `admit` stores the job, or returns an error.
            job.died = self.now
            self._put_dead(job)
            self.ended.append(job.jid)

    # --- state changes ---

    def _save(self, stored: StoredJob, state: str, run_at: int) -> None:
        """Replace a stored job's state with DEAD or WAITING. The due time is taken from the job itself."""
        job = stored.job
        self._leave_state(stored)
        if state == DEAD:
            self._put_dead(job)
        else:
            self._put_waiting(job)
            self._requeued.add(job.jid)

    def _put_waiting(self, job: Job) -> None:
        job.spared_by = self._memory.purges.get(job.queue, 0)
        self._db.put_job(self._batch, job)
        self._added[job.jid] = job

    def _put_dead(self, job: Job) -> None:
        key = job.jid.encode()
        self._db.put_job(self._batch, job)
        self._batch.put(job.died.to_bytes(8, "big") + key, b"", keyspace=self._db.dead)
        self._dead_lettered[job.jid] = job
        self._dead += 1

    def delete(self, stored: StoredJob) -> None:
        self._batch.delete(self._leave_state(stored), keyspace=self._db.jobs)
        if stored.job.payload_sizes:
            self._db.payloads.delete(stored.job, self._batch)

    def _leave_state(self, stored: StoredJob) -> bytes:
        """Take a job out of the leases, the dead set or the waiting jobs, and return its key."""
        key = stored.job.jid.encode()
        self._loaded_bytes += len(stored.job.members) + len(stored.job.custom)
        lease = self._memory.leases.get(stored.job.jid)
        if lease is not None:
            self._batch.delete(key, keyspace=self._db.leases)
            self.ended_leases[lease.jid] = lease
        elif stored.state == DEAD:
            # For a dead job, `run_at` is the time of death, with which its key in the dead set begins.
            self._batch.delete(stored.run_at.to_bytes(8, "big") + key, keyspace=self._db.dead)
            self._dead -= 1
        else:
            self._removed.append(stored.job)
        return key

    def _mark_cancelled(self, stored: StoredJob) -> None:
        lease = self._memory.leases[stored.job.jid]
        cancelled = msgspec.structs.replace(lease, cancelled=True)
        self._batch.put(lease.jid.encode(), encode(cancelled), keyspace=self._db.leases)
        self._cancelled_leases.append(lease)

    # --- leases ---

    def lease(self, lease: Lease, job: Job) -> None:
        """Store a worker's new lease on `job`, and record the job's start for rate limiting."""
        self._batch.put(lease.jid.encode(), encode(lease), keyspace=self._db.leases)
        waiting = self._memory.waiting
        if lease.limit:
            self._save_starts("key:" + lease.limit, waiting.key_limits[lease.limit])
        queue_limit = waiting.queue_limits.get(lease.queue)
        if queue_limit is not None:
            self._save_starts("queue:" + lease.queue, queue_limit)
        if job.unique:  # A job that is unique only until it starts releases its key now.
            self.start(job)

    def _save_starts(self, name: str, limit_state: LimitState) -> None:
        if limit_state.limit.rate is not None:
            seconds = (limits.window_end(limit_state.limit, limit_state.usage) - self.now) / 1000
            started = encode((limit_state.limit, limit_state.usage.starts))
            self._batch.put(name.encode(), started, ttl=seconds, keyspace=self._db.starts)

    # --- unique keys and results ---

    def _save_receipt(self, jid: str, receipt: duplicates.Receipt) -> None:
        seconds = (receipt.until - self.now) / 1000
        self._batch.put(jid.encode(), encode(receipt), ttl=seconds, keyspace=self._db.receipts)
        self._memory.receipts.add(receipt.until, self.now)

    def _save_status(self, jid: str, status: Tracked, seconds: int) -> None:
        self._batch.put(jid.encode(), encode(status), ttl=seconds, keyspace=self._db.tracks)

    def _release_unique_key(self, job: Job) -> None:
        if (self._db.unique.get(job.unique) or b"").decode() == job.jid:
            self._batch.delete(job.unique, keyspace=self._db.unique)
            self._unique_keys[job.unique] = ""

    # --- workflows ---

    @property
    def workflows(self) -> WorkflowChanges:
        """The changes to workflows that are committed with this transaction."""
        if self._workflows is None:
            self._workflows = WorkflowChanges(WorkflowRecords(self._memory), self, self._memory.rules, self.now)
        return self._workflows

    def ids_in_use(self, jobs: Sequence[Job]) -> list[str]:
        return [job.jid for job in jobs if self._holder_of_id(job) is not None]

    def _write_workflows(self) -> list[str]:
        """Add the changes of workflows to the write batch. Return the ids of those that have a backlog."""
        changes = self.workflows
        records = WorkflowRecords(self._memory)
        memory = self._memory
        changes.finish()
        for workflow in changes.deleted.values():
            records.delete(self._batch, workflow)
        for run in changes.runs.values():
            records.write(self._batch, run)
            self.ended += run.ended
            wake_at = run.workflow.wake_at
            if wake_at is None:
                continue
            if memory.workflows_at is None or wake_at < memory.workflows_at:
                memory.workflows_at = wake_at
        return [id for id, run in changes.runs.items() if run.workflow.backlog]

    # --- commit ---

    def commit(self) -> None:
        """Write the changes and apply them in memory. If the write fails, nothing changes.

        Raises:
            RejectedError: The disk is full.
            StoreUnavailableError: The disk has failed.
        """
        backlogged = self._commit()
        # If the disk fills up, maintenance continues with the backlog later.
        while backlogged:
            txn = Transaction(self._memory, self.now, self._rng)
            txn.workflows.maintain(backlogged.pop())
            with contextlib.suppress(RejectedError):
                backlogged += txn._commit()

    def _commit(self) -> list[str]:
        """Write the batch, then apply the changes to memory. Return the ids of the workflows that have a backlog."""
        backlogged = []
        if self.step_events or self._workflows is not None:
            backlogged = self._write_workflows()
        memory = self._memory
        now = self.now
        if len(self._batch):
            adds_workflow = self._workflows is not None and any(run.plan for run in self._workflows.runs.values())
            adds_work = self._pushed or adds_workflow
            # Changes to existing jobs may use the emergency disk space reserve. On a full disk, new jobs are then
            # rejected, but workers can still finish the stored ones.
            memory.db.write(self._batch, urgent=not adds_work or bool(self.ended_leases))
        for lease in self._cancelled_leases:
            lease.cancelled = True
            worker = memory.workers.by_wid.get(lease.worker)
            if worker is not None:
                worker.cancelled.add(lease.jid)
        # Remove jobs that are blocked by a rate or concurrency limit before jobs that are ready to run. Removing a
        # ready job can unblock another job and load it from disk, which would fail if this transaction had deleted that
        # job.
        if self._removed:
            for job in sorted(self._removed, key=lambda job: job.jid in memory.waiting.ready):
                memory.waiting.discard(job, now)
        for job in self._added.values():
            memory.waiting.add(job, now)
            limit = job.limit
            if limit is not None:
                memory.waiting.reconcile(limit, is_new=job.jid not in self._requeued, now=now)
        # End leases last. A limit is forgotten when no job uses it, and requeued jobs would bring back older values.
        for lease in self.ended_leases.values():
            memory.remove_lease(lease, now)
        if self._ticked:
            memory.schedules.update(self._ticked)
        if self.endings:
            memory.history.add(self.endings, now)
        if self.attempts:
            memory.counters.record(self.attempts, now)
        memory.dead += self._dead
        memory.ended.update(self.ended)
        for queue in self._pushed:
            memory.counters.pushed[queue] += 1
        return backlogged
