"""Transactions of the embedded store, which are written as one batch and then applied in memory."""

import contextlib
from collections.abc import Sequence
from functools import cached_property

import msgspec

from fastcore_services.tasks.core import callbacks, limits, reports
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.dead_letters import notice_for
from fastcore_services.tasks.core.finished import TRACK_STATES, Ending, Outcome, trimmed
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.job import Custom, Job, build_job, to_json
from fastcore_services.tasks.core.reports import Failed
from fastcore_services.tasks.core.retry_backoff import Random
from fastcore_services.tasks.core.timestamps import time_after
from fastcore_services.tasks.core.workers import cancellation_topic
from fastcore_services.tasks.core.workflow_plan import read_plan
from fastcore_services.tasks.core.workflow_run import StepEvent
from fastcore_services.tasks.store import duplicates
from fastcore_services.tasks.store.embedded.database import (
    Lease,
    Tracked,
    decode_group,
    decode_receipt,
    encode,
    encode_schedule,
)
from fastcore_services.tasks.store.embedded.queue_index import QUEUES_MAX, LimitState
from fastcore_services.tasks.store.embedded.state import MemoryState
from fastcore_services.tasks.store.embedded.workflows import WorkflowRecords, decode_workflow
from fastcore_services.tasks.store.history import DetailsBudget
from fastcore_services.tasks.store.interface import RejectedError, too_many_jobs
from fastcore_services.tasks.store.workflow_changes import WorkflowChanges

GROUP_SECONDS = 30 * 86_400


def too_many_queues() -> RejectedError:
    return RejectedError("FULL", f"at most {QUEUES_MAX} different queues can be used until the broker restarts")


class Transaction:
    """A single-use set of changes. `commit` applies them atomically."""

    def __init__(self, memory: MemoryState, now: int, rng: Random):
        self._memory, self._db, self._now, self._rng = memory, memory.db, now, rng
        self._batch = memory.db.store.write_batch()
        self._added: dict[str, Job] = {}
        """Jobs to add to the index of waiting jobs."""
        self._requeued: set[str] = set()
        """The ids of the jobs in `_added` that are not new."""
        self._removed: list[Job] = []
        """Jobs to remove from the index of waiting jobs."""
        self._dead_lettered: dict[str, Job] = {}
        self._ended_leases: dict[str, Lease] = {}
        self._groups: dict[str, Group] = {}
        self._unique_keys: dict[bytes, str] = {}
        self._results: dict[bytes, bytes] = {}
        self._ticked: dict[str, Schedule] = {}
        self._dead = 0
        self._ended: list[str] = []
        self._endings: list[Ending] = []
        self._pushed: list[str] = []
        self._cancelled_leases: list[Lease] = []
        self.step_events: list[StepEvent] = []
        self._workflows: WorkflowChanges | None = None

    @cached_property
    def _details(self) -> DetailsBudget:
        # Descriptions are about as large as their jobs, and would use up the reserve that lets workers drain the queue.
        return DetailsBudget(0) if self._memory.db.is_full(self._now) else DetailsBudget()

    def has_ended(self, lease: Lease) -> bool:
        """Return whether this transaction has already ended the lease."""
        return lease.jid in self._ended_leases

    # --- enqueueing ---

    def admit(self, job: Job, *, forced: bool = False) -> RejectedError | None:
        """Enqueue a job. Return None on success, or a RejectedError with the reason.

        Args:
            forced: Accept the job even if the store is full or its batch is closed. For jobs that the broker creates.
        """
        memory, key = self._memory, job.jid.encode()
        if job.is_workflow:
            return self.workflows.accept(read_plan(job))
        if (existing := self._holder_of_id(job)) is not None:
            return duplicates.resolve_id_conflict(job, existing, job.jid in memory.leases)
        holder = self.unique_holder(job) if job.unique else ""
        # The uniqueness lock is still held by a finished job with the same id, so the new job is a duplicate. A lock
        # outlives its job if the job sets `unique_until: end`.
        if holder == job.jid:
            return duplicates.resolve_id_conflict(job, None)
        if holder:
            return RejectedError("NOTUNIQUE", f"job is not unique: the unique key is held by job {holder}")
        if not forced and len(memory.waiting) + len(memory.leases) + len(self._added) >= memory.rules.jobs_max:
            return too_many_jobs(memory.rules.jobs_max)
        if not forced and len(memory.counters.pushed) >= QUEUES_MAX and job.queue not in memory.counters.pushed:
            return too_many_queues()
        if job.linked and (refused := self._link(job, forced)) is not None:
            return refused
        self._batch.put(key, encode(job), keyspace=memory.db.jobs)
        self._added[job.jid] = job
        self._pushed.append(job.queue)
        return None

    def push_scheduled(self) -> None:
        """Enqueue the periodic jobs that are due, and advance their schedules in the same transaction."""
        for schedule in self._memory.schedules.values():
            if not schedule.paused and (ticks := schedule.due(self._now)):
                for tick in schedule.to_enqueue(ticks, self._now):
                    self.admit(build_job(schedule.job_at(tick, self._now), self._now), forced=True)
                ticked = msgspec.structs.replace(schedule, last=ticks[-1])
                self._batch.put(schedule.name.encode(), encode_schedule(ticked), keyspace=self._db.schedules)
                self._ticked[schedule.name] = ticked

    def _holder_of_id(self, job: Job) -> duplicates.IdHolder | None:
        existing = self._added.get(job.jid) or self._dead_lettered.get(job.jid) or self._memory.find(job.jid)
        if existing is None and job.linked and (packed := self._db.receipts.get(job.jid.encode())) is not None:
            receipt, options = decode_receipt(packed), job.options
            if options.uses_receipts and receipt.applies_to(options, self._now):
                return receipt
        if existing is None and (packed := self._db.workflows.get(job.jid.encode())) is not None:
            return workflow if (workflow := decode_workflow(packed)).holds_id else None
        return existing

    def unique_holder(self, job: Job) -> str:
        """Return the id of the job that currently holds the uniqueness lock that `job` needs, or "" if it is free."""
        holder = self._unique_keys.get(job.unique)
        return (self._db.unique.get(job.unique) or b"").decode() if holder is None else holder

    def _link(self, job: Job, forced: bool) -> RejectedError | None:
        options = job.options
        if options.uses_receipts and not forced and not self._memory.can_add_receipt(self._now):
            return duplicates.too_many_receipts(self._memory.rules.receipts_max)
        group = self._group(options.bid) if options.bid else None
        if options.bid and not forced and (group is None or group.committed):
            return RejectedError("ERR", f"there is no open batch {options.bid}; create or reopen it before adding jobs")
        if job.unique:
            self._unique_keys[job.unique] = job.jid
            self._batch.put(job.unique, job.jid.encode(), ttl=options.unique_for, keyspace=self._db.unique)
        self._join_batch(job, options)
        return None

    def _join_batch(self, job: Job, options: Custom) -> None:
        if options.bid and (group := self._group(options.bid)) is not None:
            job.batch_position = group.total
            group.total += 1

    def enqueue_step(self, job: Job) -> None:
        """Enqueue a job that follows other jobs. If its id or unique key is taken, it is dead-lettered."""
        if (existing := self._holder_of_id(job)) is not None:
            if duplicates.is_repeated_step(job, existing):
                return
            duplicates.dead_letter_under_new_id(job, "the id is in use", self._now)
        elif self.admit(job, forced=True) is None:
            return
        else:
            reports.dead_letter_not_unique(job, self.unique_holder(job), self._now)
        self._join_batch(job, job.options)
        self.dead_letter(job)

    # --- state changes ---

    def done(self, lease: Lease, result: bytes, run_ms: float) -> None:
        """Complete a leased job. `result` is JSON, or empty."""
        key = lease.jid.encode()
        if lease.cancelled:  # A task that returns after it was cancelled may have skipped part of its work.
            self.released(lease, 0)
            return
        if not lease.linked:
            job = self._memory.leased_jobs.get(lease.jid) or trimmed(self._memory.job(lease.jid))
            self._endings.append(Ending(job, "success", self._now, lease.claimed, lease.worker, run_ms))
        else:
            job = self._memory.leased_jobs.get(lease.jid) or self._memory.job(lease.jid)
            self._unlink(job, job.options, self._record_end(job, "success", lease, run_ms), result)
        self._batch.delete(key, keyspace=self._db.jobs)
        self._batch.delete(key, keyspace=self._db.leases)
        self._ended_leases[lease.jid] = lease

    def failed(self, lease: Lease, report: Failed) -> None:
        """End a lease with a failure, and retry, dead-letter or drop the job."""
        job = self._memory.job(lease.jid)
        next_state = reports.fail(job, report, self._now, self._rng, self._memory.rules.crashes_max, lease.claimed)
        self._batch.delete(lease.jid.encode(), keyspace=self._db.leases)
        self._ended_leases[lease.jid] = lease
        if lease.cancelled:
            self._remove(job, "cancelled", lease)
        elif next_state == "waiting":
            self._save_waiting(job)
        elif next_state == "dead":
            self.dead_letter(job)
            if (notice := notice_for(job, lease.worker, self._now)) is not None:
                self.admit(notice, forced=True)
        else:
            self._remove(job, "failed", lease)

    def released(self, lease: Lease, seconds: float) -> None:
        """Requeue a leased job after `seconds` without counting a failure, or remove it if it was cancelled."""
        job = self._memory.job(lease.jid)
        self._batch.delete(lease.jid.encode(), keyspace=self._db.leases)
        self._ended_leases[lease.jid] = lease
        if lease.cancelled:
            self._remove(job, "cancelled", lease, max(0, self._now - lease.claimed))
        else:
            job.run_at = time_after(self._now, seconds)
            self._save_waiting(job)

    def dead_letter(self, job: Job) -> None:
        """Add a leased, waiting or new job to the dead set."""
        job.died = self._now
        self._dead_lettered[job.jid] = job
        key = job.jid.encode()
        self._batch.put(key, encode(job), keyspace=self._db.jobs)
        self._batch.put(self._now.to_bytes(8, "big") + key, b"", keyspace=self._db.dead)
        self._dead += 1
        if job.linked:
            options = job.options
            self._release_unique_key(job, options)
            self._count_in_batch(options, ended=1)
            if job.workflow:
                self.step_events.append(StepEvent(job, "failed"))
            if options.track_seconds:
                self._ended.append(job.jid)

    def drop(self, job: Job, outcome: Outcome) -> None:
        """Delete a waiting job."""
        self._removed.append(job)
        self._remove(job, outcome)

    def discard(self, job: Job) -> None:
        """Delete a waiting or dead job for an operator."""
        if job.died:
            self.purge(job)
            self._record_end(job, "discarded")
        else:
            self.drop(job, "discarded")

    def kill(self, job: Job) -> None:
        """Move a waiting job to the dead set."""
        self._removed.append(job)
        self.dead_letter(job)

    def purge(self, job: Job) -> None:
        """Delete a dead job."""
        key = job.jid.encode()
        self._batch.delete(key, keyspace=self._db.jobs)
        self._batch.delete(job.died.to_bytes(8, "big") + key, keyspace=self._db.dead)
        self._dead -= 1

    def requeue(self, job: Job) -> None:
        """Make a waiting or dead job due now."""
        if job.died:
            self._batch.delete(job.died.to_bytes(8, "big") + job.jid.encode(), keyspace=self._db.dead)
            job.died = job.failures = job.crashes = 0
            self._dead -= 1
            if job.linked:
                self._count_in_batch(job.options, ended=-1)
            if job.workflow:
                self.step_events.append(StepEvent(job, "active"))
        else:
            self._removed.append(job)
        job.run_at = job.enqueued = self._now
        self._save_waiting(job)

    def cancel(self, lease: Lease) -> None:
        """Mark a leased job as cancelled, so that its worker is told to stop it."""
        cancelled = msgspec.structs.replace(lease, cancelled=True)
        self._batch.put(lease.jid.encode(), encode(cancelled), keyspace=self._db.leases)
        self._cancelled_leases.append(lease)

    def _save_waiting(self, job: Job) -> None:
        self._batch.put(job.jid.encode(), encode(job), keyspace=self._db.jobs)
        self._added[job.jid] = job
        self._requeued.add(job.jid)

    def _remove(self, job: Job, outcome: Outcome, lease: Lease | None = None, run_ms: float | None = None) -> None:
        self._batch.delete(job.jid.encode(), keyspace=self._db.jobs)
        ending = self._record_end(job, outcome, lease, run_ms)
        if job.linked:
            self._unlink(job, job.options, ending, b"")

    def _record_end(
        self, job: Job, outcome: Outcome, lease: Lease | None = None, run_ms: float | None = None
    ) -> Ending:
        started, wid = (0, "") if lease is None else (lease.claimed, lease.worker)
        self._endings.append(Ending(trimmed(job), outcome, self._now, started, wid, run_ms))
        return self._endings[-1]

    # --- leases ---

    def lease(self, lease: Lease, job: Job) -> None:
        """Store a worker's new lease on `job`, and record the job's start for rate limiting."""
        self._batch.put(lease.jid.encode(), encode(lease), keyspace=self._db.leases)
        waiting = self._memory.waiting
        if lease.limit:
            self._save_starts("key:" + lease.limit, waiting.key_limits[lease.limit])
        if (queue_limit := waiting.queue_limits.get(lease.queue)) is not None:
            self._save_starts("queue:" + lease.queue, queue_limit)
        if job.unique and job.options.unique_until == "start":
            self._release_unique_key(job, job.options)

    def _save_starts(self, name: str, limit_state: LimitState) -> None:
        if limit_state.limit.rate is not None:
            seconds = (limits.window_end(limit_state.limit, limit_state.usage) - self._now) / 1000
            started = encode((limit_state.limit, limit_state.usage.starts))
            self._batch.put(name.encode(), started, ttl=seconds, keyspace=self._db.starts)

    # --- unique keys, results and batches ---

    def _unlink(self, job: Job, options: Custom, ending: Ending, result: bytes) -> None:
        state = TRACK_STATES[ending.outcome]
        self._release_unique_key(job, options)
        if job.workflow:
            self.step_events.append(StepEvent.of_deleted(ending, result, self._details.for_step(ending)))
        if (receipt := duplicates.make_receipt(options, state == "success", self._now)) is not None:
            seconds = (receipt.until - self._now) / 1000
            self._batch.put(job.jid.encode(), encode(receipt), ttl=seconds, keyspace=self._db.receipts)
            self._memory.receipts.add(receipt.until, self._now)
        self._count_in_batch(options, ended=1, done=int(state == "success"))
        self._save_result(job, options, result)
        if options.track_seconds:
            self._ended.append(job.jid)
            failure = b"" if job.failure is None or state == "success" else to_json(job.failure_info())
            record = Tracked(self._now, state, 100 if state == "success" else None, None, result, failure)
            record.details = self._details.encode(ending.describe())
            self._batch.put(job.jid.encode(), encode(record), ttl=options.track_seconds, keyspace=self._db.tracks)

    def _save_result(self, job: Job, options: Custom, result: bytes) -> None:
        if options.bid and result and (group := self._group(options.bid)) is not None and group.collects_results:
            key = options.bid.encode() + b"\0" + job.batch_position.to_bytes(4, "big")
            self._results[key] = result
            self._batch.put(key, result, ttl=GROUP_SECONDS, keyspace=self._db.results)

    def _release_unique_key(self, job: Job, options: Custom) -> None:
        """Release the job's uniqueness lock, so that an identical job can be enqueued.

        With `unique_until: end`, the lock is kept instead until its `unique_for` period expires.
        """
        if not job.unique or options.unique_until == "end":
            return
        if (self._db.unique.get(job.unique) or b"").decode() == job.jid:
            self._batch.delete(job.unique, keyspace=self._db.unique)
            self._unique_keys[job.unique] = ""

    def _group(self, bid: str) -> Group | None:
        group = self._groups.get(bid)
        if group is None and (packed := self._db.groups.get(bid.encode())) is not None:
            group = self._groups[bid] = decode_group(packed)
        return group

    def save_group(self, group: Group) -> None:
        """Store the state of a batch of jobs.

        The IDs of its callback jobs are indexed too, so that clients can query their status before they are enqueued.
        """
        self._groups[group.bid] = group
        for jid in group.pending_callbacks():
            self._batch.put(jid.encode(), group.bid.encode(), ttl=GROUP_SECONDS, keyspace=self._db.callbacks)

    def _count_in_batch(self, options: Custom, *, ended: int = 0, done: int = 0) -> None:
        if options.bid and (group := self._group(options.bid)) is not None:
            group.ended += ended
            group.done += done
            if ended > done:
                self._ended.append(group.bid)

    def _finalize_groups(self) -> None:
        called = True
        while called:
            called = False
            for group in list(self._groups.values()):
                for text in group.callbacks():
                    called = True
                    callback = callbacks.encode_callback(text, self._collect_results(group))
                    self.enqueue_step(build_job(callback, self._now))
        for bid, group in self._groups.items():
            self._batch.put(bid.encode(), encode(group), ttl=GROUP_SECONDS, keyspace=self._db.groups)

    def _collect_results(self, group: Group) -> bytes:
        """Return the results of a batch's jobs as a JSON array, with null for each job that has no result."""
        if not group.collects_results:
            return b"null"
        prefix = group.bid.encode() + b"\0"
        found = dict(self._db.results.scan(prefix=prefix))
        found |= {position: result for position, result in self._results.items() if position.startswith(prefix)}
        results = [found.get(prefix + position.to_bytes(4, "big"), b"null") for position in range(group.total)]
        return msgspec.json.encode([msgspec.Raw(result) for result in results])

    # --- workflows ---

    @property
    def workflows(self) -> WorkflowChanges:
        """The changes to workflows that are committed with this transaction."""
        if self._workflows is None:
            self._workflows = WorkflowChanges(WorkflowRecords(self._memory), self, self._memory.rules, self._now)
        return self._workflows

    def ids_in_use(self, jobs: Sequence[Job]) -> list[str]:
        return [job.jid for job in jobs if self._holder_of_id(job) is not None]

    def retry_step(self, jid: str, workflow_id: str) -> Job | None:
        job = self._memory.find(jid)
        if job is None or job.workflow != workflow_id or not job.died:
            return None
        job.expires = None
        self.requeue(job)
        return job

    def cancel_steps(self, jids: list[str], workflow_id: str) -> None:
        for job in map(self._memory.find, jids):
            if job is None or job.workflow != workflow_id:
                continue
            if (lease := self._memory.leases.get(job.jid)) is not None:
                self.cancel(lease)
            elif job.died:
                self.purge(job)
            else:
                self.drop(job, "cancelled")

    def _write_workflows(self) -> list[str]:
        """Add the changes of workflows to the write batch. Return the ids of those that have a backlog."""
        changes, records, memory = self.workflows, WorkflowRecords(self._memory), self._memory
        changes.finish()
        for workflow in changes.deleted.values():
            records.delete(self._batch, workflow)
        for run in changes.runs.values():
            records.write(self._batch, run)
            self._ended += run.ended
            if (at := run.workflow.wake_at) is not None and (memory.workflows_at is None or at < memory.workflows_at):
                memory.workflows_at = at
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
            txn = Transaction(self._memory, self._now, self._rng)
            txn.workflows.maintain(backlogged.pop())
            with contextlib.suppress(RejectedError):
                backlogged += txn._commit()

    def _commit(self) -> list[str]:
        if self._groups:
            self._finalize_groups()
        backlogged = self._write_workflows() if self.step_events or self._workflows is not None else []
        memory, now = self._memory, self._now
        if len(self._batch):
            is_new = self._workflows is not None and any(run.plan for run in self._workflows.runs.values())
            # Changes to existing jobs may use the emergency disk space reserve. On a full disk, new jobs are then
            # rejected, but workers can still finish the stored ones.
            memory.db.write(self._batch, urgent=not (self._pushed or is_new) or bool(self._ended_leases))
        for lease in self._cancelled_leases:
            lease.cancelled = True
            if (worker := memory.workers.by_wid.get(lease.worker)) is not None:
                worker.cancelled.add(lease.jid)
                memory.ended.add(cancellation_topic(worker.wid))
        # Remove jobs that are blocked by a rate or concurrency limit before jobs that are ready to run. Removing a
        # ready job can unblock another job and load it from disk, which would fail if this transaction had deleted that
        # job.
        for job in sorted(self._removed, key=lambda job: job.jid in memory.waiting.ready):
            memory.waiting.discard(job, now)
        for job in self._added.values():
            memory.waiting.add(job, now)
            if (limit := job.limit) is not None:
                memory.waiting.reconcile(limit, job.jid not in self._requeued, now)
        # End leases last. A limit is forgotten when no job uses it, and requeued jobs would bring back older values.
        for lease in self._ended_leases.values():
            memory.remove_lease(lease, now)
        memory.schedules.update(self._ticked)
        if self._endings:
            memory.history.add(self._endings, now)
        memory.dead += self._dead
        memory.ended.update(self._ended)
        for queue in self._pushed:
            memory.counters.pushed[queue] += 1
        return backlogged
