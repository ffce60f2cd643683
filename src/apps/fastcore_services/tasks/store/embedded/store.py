"""The embedded implementation of `JobStore`.

Invariants:
 1. Each job is in exactly one state: waiting, leased or dead.
 2. A change is written in one atomic batch before it is applied in memory, so a failed write changes nothing.
 3. Fencing tokens increase monotonically, also across restarts.
"""

import contextlib
import random
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from itertools import chain
from os import PathLike
from typing import Any

from fastcore.disk import Disk
from fastcore.jobindex import Job as IndexEntry
from fastcore_client._shared.retry_backoff import Random
from fastcore_client.job import LARGE_BYTES
from fastcore_services.tasks.core.checkpoints import add_checkpoint
from fastcore_services.tasks.core.cron import ScheduleTable, earliest_run
from fastcore_services.tasks.core.duplicates import too_many_receipts
from fastcore_services.tasks.core.finished import Tracked, trimmed
from fastcore_services.tasks.core.job import RESERVED_OPTIONS, Checkpoint, InvalidJobError, Job
from fastcore_services.tasks.core.lifecycle import WAITING, StoredJob
from fastcore_services.tasks.core.reports import Done, Released, Report
from fastcore_services.tasks.core.workers import ANONYMOUS, Worker
from fastcore_services.tasks.store.embedded.admin import AdminMixin
from fastcore_services.tasks.store.embedded.database import SEGMENT_BYTES, Database, Lease, encode, encode_schedule
from fastcore_services.tasks.store.embedded.intake import Intake
from fastcore_services.tasks.store.embedded.queue_index import QUEUES_MAX, SINGLE_QUEUE
from fastcore_services.tasks.store.embedded.snapshot import Snapshot
from fastcore_services.tasks.store.embedded.state import CLOSED, MemoryState
from fastcore_services.tasks.store.embedded.transaction import Transaction
from fastcore_services.tasks.store.embedded.workflows import WorkflowRecords
from fastcore_services.tasks.store.history import LEASED_JOBS_MAX
from fastcore_services.tasks.store.interface import (
    CLAIM_BYTES_MAX,
    BlockedFetch,
    RejectedError,
    StoreRules,
    StoreUnavailableError,
)
from fastcore_services.tasks.store.push import PushMixin, split_array
from fastcore_services.tasks.store.schedules import SchedulesMixin
from fastcore_services.tasks.store.trace_log import TRACE_MARKER, log_enqueued_texts, log_pushed
from fastcore_services.tasks.store.workflow_changes import WorkflowChanges

PURGE_INTERVAL_MS = 60_000  # Minimum interval between purges of old dead jobs.
CHUNK_SIZE = 1000  # Maximum number of dead jobs purged, or leases expired, per transaction.
FLUSHED_BACKLOG = 50_000  # With more jobs, a shutdown saves the next start the replay of the log.
WORKFLOWS_PER_TICK = 50
PROGRESS_SECONDS = 86_400


class EmbeddedStore(AdminMixin, PushMixin, SchedulesMixin):
    """A `JobStore` in a local directory.

    Args:
        segment_bytes: Size to which the write-ahead log's segments grow. One write can use at most half of it.
        **engine_options: Further arguments for `fastcore.lsm.Store`.

    Raises:
        fastcore.lsm.StoreError: The directory cannot be opened.
        StoreUnavailableError: It has another format, or its contents were moved to PostgreSQL.
    """

    schema: str | None = None
    is_remote = False

    def __init__(
        self,
        location: str | PathLike[str] | Disk,
        rules: StoreRules | None = None,
        now: int = 0,
        *,
        rng: Random = random.random,
        segment_bytes: int = SEGMENT_BYTES,
        **engine_options: Any,
    ):
        self._now = now
        db = Database(location, lambda: self._now / 1000, segment_bytes, **engine_options)
        moved = db.moved()
        if moved is not None:
            db.store.close()
            raise StoreUnavailableError(moved.describe())
        super().__init__(db, MemoryState(db, rules or StoreRules(), now), now, rng)
        self.on_change = lambda: None  # Never called, because no other process changes this store.
        # This is never called either, because only a remote store hands jobs over.
        self.reserve_fetch: Callable[[str], BlockedFetch | None] = lambda queue: None
        self._intake = self._open_intake()
        self.workers = self._memory.workers
        self.ended = self._memory.ended
        self._purge_at = now + PURGE_INTERVAL_MS
        self._next_tick = earliest_run(self._memory.schedules.values())
        # Dead-letter the unreadable jobs now instead of when they are fetched, because one that has lost the name of
        # its queue may never be fetched. If the disk is full, they stay where they are.
        with contextlib.suppress(RejectedError):
            self._change_in_chunks(self._memory.unreadable, Transaction.kill_if_unreadable, now)

    # --- producers ---

    def _open_intake(self) -> Intake:
        db = self._db
        return Intake(db.jobs, self._memory.waiting.ready.unkeyed, RESERVED_OPTIONS, db.workflows, db.receipts)

    def push(self, jobs: Sequence[Job], now: int) -> list[RejectedError | None]:
        """Enqueue jobs in one transaction. Return, for each, None if it was accepted or else the error."""
        if any(job.is_workflow for job in jobs):
            return self._push_with_workflows(jobs, now)
        if self._memory.purges:
            # A purged job that is still on disk must not keep a new job from its id or its uniqueness key.
            holders = [self._db.unique.get(job.unique, b"").decode() for job in jobs if job.unique]
            self._discard_purged([job.jid for job in jobs] + holders, now)
        txn = self._begin(now)
        results = [txn.admit(job) for job in jobs]
        txn.commit()
        log_pushed(jobs, results)
        return results

    def push_texts(self, texts: list[bytes], now: int) -> list[InvalidJobError | RejectedError | None]:
        """Enqueue JSON jobs, through the compiled fast path if possible. Return None or the error for each."""
        is_large = sum(map(len, texts)) > LARGE_BYTES
        if is_large and len(texts) > 1:  # The jobs of many clients may not fit in one write.
            half = len(texts) // 2
            return self.push_texts(texts[:half], now) + self.push_texts(texts[half:], now)
        errors: list[InvalidJobError | RejectedError | None] = [None] * len(texts)
        fast_result = None
        if not is_large and self._fast_path_capacity(now) >= len(texts):
            try:
                with self._db.errors():
                    fast_result = self._intake.push(texts, now)
            except RejectedError as full:
                return [full] * len(texts)
        # `added` counts the jobs that the fast path has enqueued, by queue. `slow_path` has the indexes of the other
        # jobs. Without a result from the fast path, all jobs take the slow one.
        added, slow_path = fast_result or ({}, range(len(texts)))
        for queue, count in added.items():
            self.counters.pushed[queue] += count
        if added and TRACE_MARKER in b"".join(texts):
            log_enqueued_texts(texts, slow_path)
        for index in slow_path:
            try:
                self.push_text(texts[index], now)
            except (InvalidJobError, RejectedError) as error:
                errors[index] = error
        return errors

    def push_array(self, text: bytes, now: int) -> dict[str, str]:
        """Enqueue a JSON array of jobs, through the compiled fast path if possible. Return the errors by job id."""
        with self._db.errors():
            fast_result = self._intake.push_array(text, now, max(0, self._fast_path_capacity(now)))
        if fast_result is None:
            return super().push_array(text, now)
        added, slow_path = fast_result
        self.counters.pushed.update(added)
        if added and TRACE_MARKER in text:
            with contextlib.suppress(ValueError, RecursionError):  # A job that was left out may be nested too deeply.
                log_enqueued_texts(split_array(text), (index for index, _ in slow_path))
        return self.push_each(slow_path, now) if slow_path else {}

    def _fast_path_capacity(self, now: int) -> int:
        """Return how many more jobs the compiled fast path for pushes may enqueue without exceeding `limits.jobs`.

        Returns 0 once the limit on distinct queues or on receipts is reached, because the fast path does not enforce
        those, and during a purge, because it does not set `Job.spared_by`.
        """
        if self._memory.purges or len(self.counters.pushed) >= QUEUES_MAX or not self._memory.can_add_receipt(now):
            return 0
        return self._memory.rules.jobs_max - len(self._memory.waiting) - len(self._memory.leases)

    def cancel(self, jids: Iterable[str], now: int) -> dict[str, str]:
        outcomes = dict.fromkeys(jids, "unknown")

        def cancel_one(txn: Transaction, stored: StoredJob) -> None:
            outcomes[stored.job.jid] = txn.cancel(stored)

        self._change_in_chunks(list(outcomes), cancel_one, now)
        return self._cancel_in_workflows(outcomes, now)

    def revoke(self, jids: list[str], seconds: int, now: int) -> dict[str, str]:
        outcomes = dict.fromkeys(jids, "blocked")

        def revoke_one(txn: Transaction, stored: StoredJob) -> None:
            outcomes[stored.job.jid] = txn.revoke(stored)

        self._change_in_chunks(list(outcomes), revoke_one, now)
        txn = self._begin(now)
        for jid, outcome in outcomes.items():
            if outcome == "blocked":
                txn.block(jid, seconds)
        txn.commit()
        return outcomes

    def swap_idempotency_record(
        self, key: str, expected: bytes | None, record: bytes | None, until: int, now: int
    ) -> bytes | None:
        """Replace the key's record if it is `expected`, and return the record that the key has afterwards."""
        self._now = now
        current = self._db.idempotency.get(key.encode())
        if current != expected:
            return current
        if record is None:
            self._db.delete(self._db.idempotency, key.encode())
            return None
        if current is None and not self._memory.can_add_receipt(now):
            raise too_many_receipts(self._memory.rules.receipts_max)
        ttl_seconds = max(1, until - now) / 1000
        self._db.put(self._db.idempotency, key.encode(), record, ttl_seconds)
        if current is None:
            self._memory.receipts.add(until, now)
        return record

    # --- workers ---

    def hello(self, wid: str, hello: dict[str, Any], now: int, timeout: int | None = None) -> Worker:
        worker = self.workers.hello(wid, hello, timeout or self._memory.rules.worker_timeout, now)
        # Leases are shortened when it is uncertain whether their jobs reached the worker. Restore their full duration
        # for a fastcore SDK worker: it reports which jobs it has when it connects, and the others are then requeued.
        is_fastcore_sdk = "fastcore" in hello
        if is_fastcore_sdk:
            for jid in worker.jobs:
                self._memory.confirm(self._memory.leases[jid])
        return worker

    def release_unheld(self, worker: Worker, holds: Collection[str], epoch: int, now: int) -> bool:
        if 0 < epoch < worker.epoch:
            return False
        unheld = sorted(worker.jobs.difference(holds))
        self.report(worker, Report(released=[Released(jid) for jid in unheld]), now)
        return True

    def claim(self, worker: Worker, queues: Sequence[str], n: int, now: int) -> list[bytes]:
        worker = self._touch_worker(worker, queues, now)
        return [] if worker.quiet else self._claim([worker] * n, queues, now)

    def claim_shares(
        self, worker: Worker, queues: Sequence[str], shares: Mapping[str, int], now: int
    ) -> dict[str, list[bytes]]:
        """Lease up to `shares[queue]` jobs from each queue, and return their JSON by queue."""
        worker = self._touch_worker(worker, queues, now)
        found: dict[str, list[bytes]] = {queue: [] for queue in shares}
        leased_bytes = 0
        for queue, share in shares.items():
            if worker.quiet or leased_bytes > CLAIM_BYTES_MAX:
                break
            try:
                found[queue] = self._claim([worker] * share, (queue,), now)  # Each list entry gets one job.
            except RejectedError:  # The disk is full. The jobs that are already leased must reach the worker.
                if not leased_bytes:
                    raise
            leased_bytes += sum(map(len, found[queue]))
        return found

    def claim_each(self, requests: Sequence[tuple[Worker, tuple[str, ...]]], now: int) -> list[bytes | None]:
        """Lease one job for each (worker, queues) request, and return its JSON or None.

        Requests for the same queues share one claim, and therefore one write.
        """
        payload_by_request: list[bytes | None] = [None] * len(requests)
        by_queues: dict[tuple[str, ...], list[tuple[int, Worker]]] = {}
        for index, (worker, queues) in enumerate(requests):
            worker = self._touch_worker(worker, queues, now)
            if not worker.quiet:
                by_queues.setdefault(queues, []).append((index, worker))
        for queues, claimants in by_queues.items():
            payloads = self._claim([worker for _, worker in claimants], queues, now)
            for (index, _), payload in zip(claimants, payloads, strict=False):
                payload_by_request[index] = payload
        return payload_by_request

    def _touch_worker(self, worker: Worker, queues: Sequence[str], now: int) -> Worker:
        """Record that `worker` is alive and fetches from `queues`, and return its entry in the registry."""
        if worker is ANONYMOUS:
            return worker
        worker = self.workers.ensure_registered(worker)
        worker.seen = now
        if not worker.queues.issuperset(queues):
            worker.add_queues(queues)
        return worker

    def _claim(self, workers: Sequence[Worker], queues: Sequence[str], now: int) -> list[bytes]:
        """Lease one job to each of `workers`, in order, while jobs are available."""
        payloads: list[bytes] = []
        while len(payloads) < len(workers):
            wanted = len(workers) - len(payloads)
            self._memory.reserve_tokens(wanted)
            batches = self._memory.waiting.take(queues, wanted, now)
            first = next(batches, None)  # Peek, so that no transaction begins if there is no job.
            if first is None:
                break
            leased, examined = self._lease(chain([first], batches), workers[len(payloads) :], now)
            payloads += leased
            # Go round again only if the index had enough jobs, but some of them could not be leased.
            if examined < wanted or sum(map(len, payloads)) > CLAIM_BYTES_MAX:
                break
        return payloads

    def _lease(
        self, batches: Iterable[list[IndexEntry]], workers: Sequence[Worker], now: int
    ) -> tuple[list[bytes], int]:
        """Lease the jobs in `batches` to `workers`, one each. Return their JSON, and the number of jobs examined.

        Expired jobs are deleted, and unreadable ones are dead-lettered. Jobs that exceed a rate, concurrency or reply
        size limit go back to waiting.
        """
        memory = self._memory
        waiting = self._memory.waiting
        txn = self._begin(now)
        payloads: list[bytes] = []
        leases: list[tuple[Lease, Job, Worker]] = []
        not_started: list[IndexEntry] = []
        reply_bytes = 0
        examined = 0

        def entries() -> Iterator[IndexEntry]:
            for batch in batches:
                yield from batch
                if reply_bytes > CLAIM_BYTES_MAX:
                    return

        for entry in entries():
            examined += 1
            if reply_bytes > CLAIM_BYTES_MAX:
                not_started.append(entry)
                continue
            job = memory.job(str(entry.id))
            if job.expires is not None and txn.drop_if_expired(StoredJob(job, WAITING, job.run_at)):
                not_started.append(entry)
                continue
            if job.fault:
                txn.kill_if_unreadable(StoredJob(job, WAITING, job.run_at))
                not_started.append(entry)
                reply_bytes += job.size  # Dead-lettering rewrites the job, so it counts towards the size limit.
                continue
            limit_key = waiting.start(job, now)
            if limit_key is None:  # The job's limit is exhausted, and `start` has put it back.
                continue
            token = memory.next_token()
            worker = workers[len(payloads)]
            lease = Lease(job.jid, job.queue, worker.wid, token, now, now + job.reserve * 1000, job.linked, limit_key)
            txn.lease(lease, job)
            leases.append((lease, job, worker))
            payloads.append(job.to_wire(token))
            reply_bytes += len(payloads[-1])
        # Expired and unreadable jobs go back too. The commit removes them, and if it fails, they are still indexed.
        for entry in not_started:
            waiting.put_back(entry)
        try:
            txn.commit()
        except BaseException:  # Nothing was leased, so return the jobs and free their share of the limits.
            for lease, job, _ in leases:
                waiting.add(job, now)
                waiting.ended(lease.queue, lease.limit, now)
            raise
        for lease, job, worker in leases:
            memory.add_lease(lease)
            if len(memory.leased_jobs) < LEASED_JOBS_MAX:
                # Cache the job to save a read when it succeeds. Ending a linked job needs all of it, not a trimmed
                # copy.
                kept = trimmed(job)
                if kept is job or not job.linked:
                    memory.leased_jobs[lease.jid] = kept
            if worker is not ANONYMOUS:
                worker.jobs.add(lease.jid)
            waited_ms = now - job.run_at if job.run_at < now else 0
            self.counters.started(lease.queue, waited_ms)
        return payloads, examined

    def report(self, worker: Worker | None, report: Report, now: int) -> dict[str, RejectedError]:
        [refused] = self.report_each([(worker, report)], now)
        return refused

    def report_each(self, reports: Sequence[tuple[Worker | None, Report]], now: int) -> list[dict[str, RejectedError]]:
        """Record the outcomes, in as many transactions as the jobs' sizes require. Return each report's errors."""
        memory = self._memory
        txn = self._begin(now)
        refusals: list[dict[str, RejectedError]] = [{} for _ in reports]
        for (worker, report), refused in zip(reports, refusals, strict=True):
            if worker is not None:
                worker.seen = now
            for outcome in report.outcomes():
                if txn.is_large:
                    txn.commit()
                    txn = self._begin(now)
                jid = outcome.jid
                # The cached copy may be trimmed. That suffices for a success, but other outcomes store the job again.
                cached = memory.leased_jobs.pop(jid, None) if isinstance(outcome, Done) else None
                stored = memory.load(jid, cached)
                # The job has already ended, so this outcome is a repetition and not an error.
                if stored is None or jid in txn.ended_leases:
                    continue
                if error := txn.report(stored, worker, outcome):
                    refused[jid] = error
        txn.commit()
        return refusals

    def disconnect(self, worker: Worker, now: int, graceful: bool = False) -> None:
        worker.connections -= 1
        is_lost = worker.connections <= 0 and now >= worker.excused_until
        if (graceful or is_lost) and self.workers.by_wid.get(worker.wid) is worker:
            self._remove_worker(worker, now, graceful)

    def _remove_worker(self, worker: Worker, now: int, graceful: bool = False) -> None:
        change = Transaction.take_back if graceful else Transaction.lose_worker
        self._change_in_chunks(sorted(worker.jobs), change, now)
        del self.workers.by_wid[worker.wid]

    def excuse_workers(self, now: int) -> None:
        for worker in self.workers.by_wid.values():
            worker.seen = now
            worker.excused_until = worker.expires_at

    def mark_unconfirmed(self, worker: Worker, jid: str, now: int) -> None:
        lease = self._memory.leases.get(jid)
        if lease is not None and lease.worker == worker.wid:
            self._memory.mark_unconfirmed(lease, now)

    def beat(self, worker: Worker, now: int, rss_kb: int = 0) -> list[str]:
        worker.seen = now
        worker.rss_kb = rss_kb
        return sorted(worker.cancelled)

    def find_worker(self, wid: str, now: int) -> Worker | None:
        return self.workers.by_wid.get(wid)

    def list_workers(self, now: int, with_jobs: bool = False) -> list[Worker]:
        return list(self.workers.by_wid.values())

    def long_leases(self, claimed_before: int, limit: int) -> list[tuple[str, int]]:
        leases = [lease for lease in self._memory.leases.values() if lease.claimed < claimed_before]
        leases.sort(key=lambda lease: lease.claimed)
        return [(lease.jid, lease.claimed) for lease in leases[:limit]]

    def signal_worker(self, wid: str, state: str) -> None:
        worker = self.workers.by_wid.get(wid)
        if worker is not None and worker.state != "terminate":
            worker.state = state

    # --- timers and periodic maintenance ---

    def next_at(self) -> int | None:
        """Return the earliest time at which `tick` has work to do."""
        times = (
            self.workers.next_expiry(),
            self._memory.lease_expiries.next_run_at(SINGLE_QUEUE),
            self._next_tick,
            # The purge of a removed queue continues at once. `_purge_at` is the next purge of old dead jobs.
            self._now if self._memory.purges else self._purge_at,
            self._memory.workflows_at,
            self._history.flush_at,
        )
        return min(time for time in times if time is not None)

    def tick(self, now: int) -> None:
        """Run the maintenance that is due: worker timeouts, lease expiries, schedules, retention and purges."""
        self._now = now
        self._history.flush_if_due(now)
        while dead := self.workers.dead(now):
            for worker in dead:
                self._remove_worker(worker, now)
        self._expire_leases(now)
        if self._next_tick is not None and self._next_tick <= now:
            self._push_scheduled(now)
        if self._purge_at <= now:
            self._purge_dead(now)
        if self._memory.workflows_at is not None and self._memory.workflows_at <= now:
            self._maintain_workflows(now)
        if self._memory.purges:
            self._continue_purges(now)

    def _push_scheduled(self, now: int) -> None:
        """Enqueue the periodic jobs that are due. A large job leaves the rest to the next tick."""
        txn = self._begin(now)
        txn.push_scheduled()
        txn.commit()
        self._next_tick = earliest_run(self._memory.schedules.values())

    def _expire_leases(self, now: int) -> None:
        """End up to CHUNK_SIZE expired leases. A job that may never have reached its worker counts no failure."""

        def end(txn: Transaction, stored: StoredJob) -> None:
            if self._memory.leases[stored.job.jid].unconfirmed:
                txn.take_back(stored)
            else:
                txn.expire_lease(stored)

        expired = self._memory.lease_expiries.claim(SINGLE_QUEUE, now, CHUNK_SIZE)
        # `claim` pops the leases from the expiry index. Put them back, so that the next tick finds them again if a
        # commit fails. A successful commit removes them.
        for entry in expired:
            self._memory.lease_expiries.add(entry.id, SINGLE_QUEUE, priority=0, run_at=entry.run_at)
        self._change_in_chunks([str(entry.id) for entry in expired], end, now)

    def _maintain_workflows(self, now: int) -> None:
        """Continue with interrupted backlogs, and delete the workflows whose retention has expired."""
        records = WorkflowRecords(self._memory)
        for at, id in records.timers(WORKFLOWS_PER_TICK):
            if at <= now:
                self._change_workflow(id, now, partial(WorkflowChanges.maintain, id=id))
        self._memory.workflows_at = next((at for at, _ in records.timers(1)), None)

    def _purge_dead(self, now: int) -> None:
        """Delete the dead jobs whose retention has expired, and schedule the next purge."""
        retention_ms = int(self._memory.rules.dead_days * 86_400_000)
        keys = self._db.dead.scan(limit=CHUNK_SIZE, include_value=False)
        expired = []
        next_expiry = now + retention_ms
        for key in list(keys):  # Each key is the time of death, followed by the job's id.
            expiry = int.from_bytes(key[:8], "big") + retention_ms
            if expiry > now:
                next_expiry = expiry
                break
            expired.append(key[8:].decode())
        self._change_in_chunks(expired, Transaction.delete, now)
        if len(expired) == CHUNK_SIZE:  # More jobs may have expired.
            self._purge_at = now
        else:
            self._purge_at = max(now + PURGE_INTERVAL_MS, next_expiry)

    def next_due(self, queues: Iterable[str], now: int) -> int | None:
        return self._memory.waiting.next_due(queues, now)

    # --- schedules ---

    def _edit_schedules(self, edit: Callable[[ScheduleTable], None], names: Collection[str] | None) -> ScheduleTable:
        """Apply `edit` to a copy of the schedules, and store the differences. Return the schedules as they were."""
        before = self._memory.schedules
        after = dict(self._memory.schedules)
        edit(after)
        if after != before:
            batch = self._db.schedules.write_batch()
            for name in before.keys() - after.keys():
                batch.delete(name.encode())
            for name, schedule in after.items():
                if schedule != before.get(name):
                    batch.put(name.encode(), encode_schedule(schedule))
            self._db.write(batch, urgent=True)
            self._memory.schedules = after
            self._next_tick = earliest_run(after.values())
        return before

    # --- progress ---

    def progress(
        self, jid: str, percent: int | None, desc: str | None, now: int, reserve_until: int | None = None
    ) -> None:
        """Store a running job's progress, and extend its lease to `reserve_until`. Any other job is ignored."""
        lease = self._memory.leases.get(jid)
        if lease is None:
            return
        self._memory.confirm(lease)  # The report proves that the worker has received the job.
        self._now = now
        if percent is not None or desc is not None:
            tracked = Tracked(updated=now, state="", percent=percent, desc=desc)
            self._db.put(self._db.tracks, jid.encode(), encode(tracked), PROGRESS_SECONDS)
        if reserve_until is not None:
            lease.until = max(now, reserve_until)
            self._db.put(self._db.leases, jid.encode(), encode(lease))
            self._memory.lease_expiries.move(jid, run_at=lease.until)

    def checkpoint(self, jid: str, token: int, checkpoint: Checkpoint) -> bool:
        batch = self._db.store.write_batch()
        self._db.put_job(batch, add_checkpoint(self._memory.load(jid), token, checkpoint))
        self._db.write(batch, urgent=True)  # The step has had its effect, so it may use the reserve of a full disk.
        self._memory.leased_jobs.pop(jid, None)
        return jid in self._memory.leases

    # --- lifecycle ---

    def set_rules(self, rules: StoreRules) -> None:
        """Change the limits and timeouts, except for `history_max`."""
        self._memory.rules = rules
        self._purge_at = min(self._purge_at, self._now + PURGE_INTERVAL_MS)  # `dead_days` may be lower now.

    def snapshot(self) -> Snapshot:
        """Return a snapshot of all changes so far, which the caller must close. Other greenlets run meanwhile."""
        return Snapshot(self._db)

    def is_disk_full(self) -> bool:
        return self._db.store.stats().log.full

    def prepare_thread(self) -> None:
        """Call this in the event loop's thread if another has opened the store. See `lsm.Store.prepare_thread`."""
        self._db.store.prepare_thread()

    def sync(self) -> None:
        self._db.sync()

    def try_sync(self, timeout: float) -> bool:
        with self._db.errors():
            return self._db.store.try_sync(timeout)

    def group_commit(self) -> AbstractContextManager[None]:
        return self._db.group_commit()

    def is_blocked(self) -> bool:
        return False

    def close(self) -> None:
        self._history.flush(self._now)
        with contextlib.suppress(RejectedError, StoreUnavailableError):
            self._db.put(self._db.meta, CLOSED, b"")
            if len(self._memory.waiting) > FLUSHED_BACKLOG:
                self._db.flush()
        self._db.store.close()
