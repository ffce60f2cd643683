"""The PostgreSQL implementation of `JobStore`. The package's docstring states its invariants."""

import contextlib
import logging
import random
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Any

import msgspec

from fastcore_client._shared.retry_backoff import Random
from fastcore_services.tasks.core.checkpoints import add_checkpoint
from fastcore_services.tasks.core.cron import ScheduleTable
from fastcore_services.tasks.core.duplicates import resolve_id_conflict, too_many_receipts
from fastcore_services.tasks.core.job import Checkpoint, InvalidJobError, Job, read_job
from fastcore_services.tasks.core.lifecycle import TAKEN
from fastcore_services.tasks.core.reports import Done, JobReport, Report
from fastcore_services.tasks.core.timestamps import format_time, now_ms
from fastcore_services.tasks.core.workers import ANONYMOUS, Worker
from fastcore_services.tasks.store.interface import (
    BlockedFetch,
    RejectedError,
    StoreRules,
    StoreUnavailableError,
    Track,
    WorkflowInfo,
    too_many_jobs,
)
from fastcore_services.tasks.store.postgres.admin import AdminMixin
from fastcore_services.tasks.store.postgres.admission import needs_change_to_start
from fastcore_services.tasks.store.postgres.cancellations import Cancellations
from fastcore_services.tasks.store.postgres.changes import ID_TAKEN, Push
from fastcore_services.tasks.store.postgres.claims import ClaimRequest, Claims
from fastcore_services.tasks.store.postgres.inbox import Inbox
from fastcore_services.tasks.store.postgres.leases import Leases
from fastcore_services.tasks.store.postgres.maintenance import Maintenance
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.migrations import migrate
from fastcore_services.tasks.store.postgres.option_rules import store_option_rules
from fastcore_services.tasks.store.postgres.pool import ConflictError, ConnectionPool
from fastcore_services.tasks.store.postgres.retired_batches import retire_batches
from fastcore_services.tasks.store.postgres.rows import JobRow, decode_job, encode_job
from fastcore_services.tasks.store.postgres.schedules import Schedules
from fastcore_services.tasks.store.postgres.sessions import check_accepted
from fastcore_services.tasks.store.postgres.wakeups import Notification, Wakeups
from fastcore_services.tasks.store.push import PushMixin
from fastcore_services.tasks.store.schedules import SchedulesMixin
from fastcore_services.tasks.store.trace_log import log_pushed

log = logging.getLogger("fastcore.tasks")

LEASE_MS = 6000
"""Milliseconds without a heartbeat after which a broker is considered dead and can be replaced as the leader."""
POLL_MS = 1000
FAST_POLL_MS = 100
"""Milliseconds between database polls for new jobs. FAST_POLL_MS applies when LISTEN/NOTIFY is unavailable."""
WATCHED_MS = 10_000  # Without LISTEN/NOTIFY, how long a job is polled after its status was requested.
AWAITED_MS = 10_000
RETRY_MS = 250
"""Milliseconds before periodic maintenance (`tick`) is retried after a failure."""
PROGRESS_MS = 86_400_000

Replies = dict[str, RejectedError | None]


class PostgresStore(AdminMixin, PushMixin, SchedulesMixin):
    """A `JobStore` in a PostgreSQL database. Opening it applies pending migrations.

    Args:
        clock: Returns Unix milliseconds, for operations that take no `now`.
        timer: A monotonic clock in seconds, for measuring durations.
        lease: Milliseconds without a heartbeat after which the other brokers consider this one dead.

    Raises:
        StoreUnavailableError: The database cannot be used.
        ValueError: `schema` is not a valid identifier.
    """

    is_remote = True

    def __init__(
        self,
        dsn: str,
        rules: StoreRules | None = None,
        *,
        schema: str = "fastcore",
        clock: Callable[[], int] = now_ms,
        timer: Callable[[], float] = time.monotonic,
        rng: Random = random.random,
        lease: int = LEASE_MS,
    ):
        self._rules = rules or StoreRules()
        db = ConnectionPool(dsn, schema)
        self.schema: str | None = schema
        self.schema_version = migrate(db)
        if db.run("SELECT current_setting('synchronous_commit')") == [("off",)]:
            log.warning("synchronous_commit is off: acknowledged jobs can be lost if the database server crashes")
        store_option_rules(db)
        if self._rules.job_bytes_max is not None:
            db.run(
                "INSERT INTO fastcore.job_limits (line_bytes) VALUES (%s)"
                " ON CONFLICT (only_row) DO UPDATE SET line_bytes = excluded.line_bytes",
                (self._rules.job_bytes_max,),
            )
        membership = Membership(db, lease, timer)
        super().__init__(db, membership, self._rules, rng, clock, timer, self._notify)
        self.ended = self._committer.ended
        self._leases = Leases(db, self._committer, self._lookup, membership)
        self._claims = Claims(db, self._lanes, self._limits, self._committer, self._leases, self._membership)
        self._cancellations = Cancellations(db)
        self._schedules = Schedules(db, self._committer, self._membership)
        self._inbox = Inbox(db, self._committer, self._purges, membership)
        parts = self._leases, self._inbox, self._schedules, self._purges
        self._maintenance = Maintenance(db, self._committer, *parts, membership, self._rules, clock)
        self.on_change: Callable[[], None] = lambda: None
        self.reserve_fetch: Callable[[str], BlockedFetch | None] = lambda queue: None
        self._committer.changes.hand_over = self._hand_over
        self._awaited: dict[str, int] = {}
        """When a worker last waited on each queue."""
        self._poll_at = clock()
        self._not_before = 0
        """After a failed tick, the time before which the next one must not run."""
        self._watched: dict[str, int] = {}
        """When a client last requested the status of each unfinished job, while LISTEN/NOTIFY is unavailable."""
        self._membership.join(clock())
        self._lanes.refresh()
        self._wakeups = Wakeups(db, self._membership, self._on_notification)
        retire_batches(db, self._committer, clock())
        self._wakeups.start()

    # --- producers ---

    def push(self, jobs: Sequence[Job], now: int) -> list[RejectedError | None]:
        """Enqueue jobs, and return None or the error for each.

        Of several jobs with one id, only the first is sent. The others share its error, or are duplicates of it.
        """
        if any(job.is_workflow for job in jobs):
            return self._push_with_workflows(jobs, now)
        if len(jobs) == 1:
            return self._push_distinct(jobs, now)
        first_by_jid: dict[str, Job] = {}
        for job in jobs:
            first_by_jid.setdefault(job.jid, job)
        replies = self._push_distinct(list(first_by_jid.values()), now)
        if len(first_by_jid) == len(jobs):
            return replies
        error_by_jid = dict(zip(first_by_jid, replies, strict=True))
        errors = []
        for job in jobs:
            error = error_by_jid[job.jid]
            if not error and job is not first_by_jid[job.jid]:
                error = resolve_id_conflict(job, first_by_jid[job.jid])
            errors.append(error)
        return errors

    def push_texts(self, texts: list[bytes], now: int) -> list[InvalidJobError | RejectedError | None]:
        """Enqueue one job per JSON text. Return, for each, None on success or else the error."""
        parsed: list[Job | InvalidJobError] = []
        for text in texts:
            try:
                parsed.append(read_job(text, now))
            except InvalidJobError as error:
                parsed.append(error)
        jobs = [job for job in parsed if isinstance(job, Job)]
        # The runs are pushed lazily, so a request without a valid job does not reach the database.
        replies = chain.from_iterable(self._push_or_reject(run, now) for run in self._independent_runs(jobs))
        return [next(replies) if isinstance(job, Job) else job for job in parsed]

    def _independent_runs(self, jobs: list[Job]) -> Iterator[list[Job]]:
        """Split `jobs` into consecutive lists that can each share a transaction without changing any job's reply."""
        # A full store rejects a transaction as a whole, and a workflow always has a transaction of its own.
        if self._job_counts.total + len(jobs) > self._rules.jobs_max or any(job.is_workflow for job in jobs):
            yield from ([job] for job in jobs)
            return
        run: dict[str, Job] = {}
        for job in jobs:
            if job.jid in run:  # The first job with this id may be rejected, in which case this one is new.
                yield list(run.values())
                run = {}
            run[job.jid] = job
        yield list(run.values())

    def _push_or_reject(self, jobs: list[Job], now: int) -> Sequence[RejectedError | None]:
        """Enqueue `jobs` together or, if the database rejects that, one by one. Return None or the error for each."""
        try:
            return self.push(jobs, now)
        except RejectedError as error:
            if len(jobs) == 1:
                return [error]
        # The database cannot store one of the jobs, which must not affect the others.
        replies: list[RejectedError | None] = []
        for job in jobs:
            replies += self._push_or_reject([job], now)
        return replies

    def _push_distinct(self, jobs: Sequence[Job], now: int, is_repeated: bool = False) -> list[RejectedError | None]:
        """Enqueue jobs with distinct ids in one transaction, and return the error, or None, for each.

        `is_repeated` is set for the second attempt at jobs whose first conflict may have been with a job that is gone.
        """
        ids = self._committer.ids
        if not self._job_counts.has_capacity(len(jobs), self._rules.jobs_max, now):
            return list(ids.reject_new(jobs, too_many_jobs(self._rules.jobs_max), now).values())
        txn = self._committer.begin(now)
        lost_results = self._db.lost_results
        refused: Replies = {}
        admitted = jobs
        if ids.receipts >= self._rules.receipts_max:  # Only the jobs that need no deduplication record fit.
            admitted = [job for job in jobs if not job.options.uses_receipts]
            receipt_users = [job for job in jobs if job.options.uses_receipts]
            refused = ids.reject_new(receipt_users, too_many_receipts(self._rules.receipts_max), now)
        for job in admitted:
            try:
                txn.admit(job)
            except RejectedError as error:
                refused[job.jid] = error
        while True:
            try:
                refused |= self._committer.commit(txn).refused
                break
            except ConflictError:  # A job with the same unique key ended concurrently.
                continue
        for job in admitted:
            if refused.get(job.jid) is None:
                self.counters.pushed[job.queue] += 1
        if refused:
            was_resent = self._db.lost_results != lost_results
            refused |= self._explain_refusals(admitted, refused, was_resent, is_repeated, now)
        replies = [refused.get(job.jid) for job in jobs]
        if not is_repeated:  # The call for the first attempt logs the final replies.
            log_pushed(jobs, replies)
        return replies

    def _explain_refusals(
        self, jobs: Sequence[Job], refused: Replies, was_resent: bool, is_repeated: bool, now: int
    ) -> Replies:
        """Return the final replies for the jobs that were refused because another job holds their id or unique key.

        If that holder has since been purged or has ended, the job is pushed once more, unless `is_repeated` is set.
        """
        ids = self._committer.ids
        codes = {jid: error.code for jid, error in refused.items() if error}
        blocked = [job for job in jobs if codes.get(job.jid) in (ID_TAKEN, "NOTUNIQUE")]
        if not blocked:
            return {}
        taken = [job for job in blocked if codes[job.jid] == ID_TAKEN]
        was_purged = self._purges.finish((job.jid for job in blocked), (job.unique for job in blocked), now)
        holders = ids.holders(taken, now) if taken else {}
        replies = {job.jid: ids.resolve_conflict(job, holders.get(job.jid), was_resent) for job in taken}
        # Choose the jobs that get a second attempt if no job holds their id any more.
        if was_purged:  # A job that was purged before this request must not make a new job count as its duplicate.
            candidates = blocked
        elif was_resent:  # The lost attempt may have inserted the job, which has ended since. It must not run twice.
            candidates = []
        else:
            candidates = taken
        to_push_again = [job for job in candidates if job.jid not in holders]
        if to_push_again and not is_repeated:
            second_replies = self._push_distinct(to_push_again, now, is_repeated=True)
            for job, reply in zip(to_push_again, second_replies, strict=True):
                replies[job.jid] = reply
        return replies

    def swap_idempotency_record(
        self, key: str, expected: bytes | None, record: bytes | None, until: int, now: int
    ) -> bytes | None:
        """Replace the key's record if it is `expected`, and return the record that the key has afterwards.

        At the limit of deduplication records, an existing key can still be read, but a new one is rejected.
        """
        ids = self._committer.ids
        if expected is None and ids.receipts >= self._rules.receipts_max:
            current = ids.idempotency_record(key, now)
            if current is None:
                raise too_many_receipts(self._rules.receipts_max)
            return current
        return ids.swap_idempotency_record(key, expected, record, until, now)

    def cancel(self, jids: Iterable[str], now: int) -> dict[str, str]:
        """Cancel jobs, and return "cancelled", "told" or "unknown" for each id. See `JobStore.cancel`."""
        wanted = list(jids)
        self._inbox.import_jobs(wanted, now)
        lost_results = self._db.lost_results
        found: dict[str, str] = {}
        for rows in self._lookup.in_groups(wanted):
            found |= self._cancel_rows(rows, now)
        outcomes = dict.fromkeys(wanted, "unknown") | found
        # A job may be missing because an earlier attempt, whose result was lost, has already cancelled it.
        missing = [jid for jid in wanted if jid not in found]
        outcomes |= dict.fromkeys(self._cancellations.committed(missing, now), "cancelled")
        outcomes = self._cancel_in_workflows(outcomes, now)
        if self._db.lost_results != lost_results:  # A pending workflow step has no receipt, but it keeps its state.
            for jid in missing:
                if outcomes[jid] == "unknown" and self.track(jid, now).state == "cancelled":
                    outcomes[jid] = "cancelled"
        self._cancellations.forget(wanted)
        return outcomes

    def _cancel_rows(self, rows: dict[str, JobRow], now: int) -> dict[str, str]:
        """Cancel jobs in one transaction, retrying after a conflict. Return the outcome of each that still exists."""
        while True:
            txn = self._committer.begin(now)
            outcomes = {jid: txn.cancel(row) for jid, row in rows.items()}
            self._cancellations.record(txn)
            if self._committer.try_commit(txn):
                return outcomes
            rows = self._lookup(list(rows))

    def revoke(self, jids: list[str], seconds: int, now: int) -> dict[str, str]:
        self._inbox.import_jobs(jids, now)
        outcomes = dict.fromkeys(jids, "blocked")
        for rows in self._lookup.in_groups(list(outcomes)):
            outcomes |= self._revoke_rows(rows, now)
        txn = self._committer.begin(now)
        for jid, outcome in outcomes.items():
            if outcome == "blocked":
                txn.block(jid, seconds)
        self._committer.commit(txn)
        return outcomes

    def _revoke_rows(self, rows: dict[str, JobRow], now: int) -> dict[str, str]:
        """Revoke jobs in one transaction, retrying after a conflict. Return the outcome of each that still exists."""
        while True:
            txn = self._committer.begin(now)
            outcomes = {jid: txn.revoke(row) for jid, row in rows.items()}
            if self._committer.try_commit(txn):
                return outcomes
            rows = self._lookup(list(rows))

    def workflow(self, id: str, now: int, start: int = 0, limit: int = 1000) -> WorkflowInfo | None:
        self._inbox.import_jobs([id], now)
        return super().workflow(id, now, start, limit)

    def cancel_workflow(self, id: str, now: int) -> str:
        self._inbox.import_jobs([id], now)
        lost_results = self._db.lost_results
        outcome = super().cancel_workflow(id, now)
        if outcome == "unknown":
            self._db.check_not_resent(lost_results)
        return outcome

    def resume_workflow(self, id: str, now: int) -> int:
        self._inbox.import_jobs([id], now)
        lost_results = self._db.lost_results
        resumed = super().resume_workflow(id, now)
        if not resumed:
            self._db.check_not_resent(lost_results)
        return resumed

    def track_many(self, jids: Sequence[str], now: int) -> Iterator[Track]:
        """Yield the status of each job. Without notifications, unfinished jobs are also polled until they end."""
        for jid, track in zip(jids, super().track_many(jids, now), strict=True):
            if not track.is_final and not self._wakeups.listens:
                if not self._watched:  # This is the first watched job, so no poll may be scheduled yet.
                    self._poll_at = min(self._poll_at, now + FAST_POLL_MS)
                self._watched[jid] = now
            yield track

    # --- workers ---

    def hello(self, wid: str, hello: dict[str, Any], now: int, timeout: int | None = None) -> Worker:
        """Register a worker's new connection. Raise RejectedError if the database cannot store its session."""
        worker = self._sessions.connect(wid, hello, timeout or self._rules.worker_timeout, now)
        # If the database is down, the worker's registration stays buffered, and a later flush writes it.
        with contextlib.suppress(StoreUnavailableError):
            self._sessions.flush()
        if worker.rejection:  # Undo the registration, because `check_accepted` is about to raise.
            self._sessions.disconnect(worker, now)
        check_accepted(worker)
        return worker

    def release_unheld(self, worker: Worker, holds: Collection[str], epoch: int, now: int) -> bool:
        return self._leases.release_unheld(worker.wid, holds, now, epoch)

    def claim(self, worker: Worker, queues: Sequence[str], n: int, now: int) -> list[bytes]:
        [found] = self._claim(worker, queues, [(tuple(queues), n)], now)
        return found

    def claim_shares(
        self, worker: Worker, queues: Sequence[str], shares: Mapping[str, int], now: int
    ) -> dict[str, list[bytes]]:
        found = self._claim(worker, queues, [((queue,), n) for queue, n in shares.items()], now)
        return dict(zip(shares, found, strict=True))

    def _claim(
        self, worker: Worker, queues: Sequence[str], wanted: list[tuple[tuple[str, ...], int]], now: int
    ) -> list[list[bytes]]:
        """Lease jobs for each (queues, number of jobs) pair in `wanted`. The worker serves all of `queues`."""
        epoch = worker.epoch
        # Without notifications, only polling finds the jobs that other brokers enqueue. `next_due` registers the queues
        # for polling. A worker that is kept busy by a backlog never waits, so it would not get there otherwise.
        if not self._wakeups.listens:
            self.next_due(queues, now)
        if worker is not ANONYMOUS:
            self._touch_worker(worker, queues, now)
        if worker.quiet:
            return [[] for _ in wanted]
        found = self._claims.claim([ClaimRequest(worker.wid, epoch, names, n, now) for names, n in wanted])
        for row in chain.from_iterable(found):
            self.counters.started(row.job.queue, max(0, now - row.run_at))
        return [[_to_wire(row) for row in rows] for rows in found]

    def _touch_worker(self, worker: Worker, queues: Sequence[str], now: int) -> None:
        """Count a fetch as a heartbeat, and record the worker's queues. Raise RejectedError if it cannot be stored."""
        has_new_queues = not worker.queues.issuperset(queues)
        if has_new_queues:
            worker.add_queues(queues)
        self._sessions.touch(worker, now, force=has_new_queues)
        # Write the worker's heartbeat first. Otherwise the leader broker could consider it dead and requeue the new
        # jobs.
        if _needs_heartbeat(worker, now):
            self._sessions.flush()
        # Stop a worker whose id the database cannot store. It would fail the query that serves other workers too.
        check_accepted(worker)

    def _hand_over(self, push: Push) -> bool:
        """Insert a new job with a lease for a blocked fetch, and return whether that was done.

        This saves the claim and its commit. It is done only if the fetch would have claimed this job next anyway.
        """
        queue = self._lanes.by_id[push.lane].queue
        now = self._clock()
        if push.run_at > now or queue in self._lanes.paused or queue in self._lanes.limits:
            return False
        fetch = self.reserve_fetch(queue)
        if fetch is None:
            return False
        job_json = None
        try:
            job_json = self._insert_for(fetch, push, now)
        finally:
            fetch.finish(job_json)
        return job_json is not None

    def _insert_for(self, fetch: BlockedFetch, push: Push, now: int) -> bytes | None:
        """Insert a job with a lease for `fetch`, and return its JSON. Return None if it must go through its queue."""
        worker = fetch.worker
        if worker.quiet or not worker.wid.isascii():  # Other text depends on the connection's encoding.
            return None
        if worker is not ANONYMOUS and (worker.rejection or _needs_heartbeat(worker, now)):
            return None
        # The database checks only the job's own lane. As for a claim, the cache says which others may come first.
        due = self._lanes.next_due(fetch.queues)
        if due is not None and due <= now:
            return None
        job = decode_job(push.jid, push.job, push.state, push.run_at)
        if needs_change_to_start(job, now):
            return None
        row = self._claims.insert_leased(push, job, worker, now)
        if row is None:
            return None
        self.counters.started(job.queue, now - row.run_at)
        return _to_wire(row)

    def report(self, worker: Worker | None, report: Report, now: int) -> dict[str, RejectedError]:
        """Record job outcomes. Return the error for each job whose lease has been lost."""
        if worker is not None:
            self._sessions.touch(worker, now)
        outcome_by_jid: dict[str, JobReport] = {}
        for outcome in report.outcomes():
            other = outcome_by_jid.setdefault(outcome.jid, outcome)
            if (outcome.token or 0) > (other.token or 0):  # Only the later lease of a job can still be held.
                outcome_by_jid[outcome.jid] = outcome
        # A job that has succeeded needs no lookup if this broker still has the row from its claim.
        cached: dict[str, JobRow] = {}
        for jid, outcome in outcome_by_jid.items():
            row = self._claims.recent.pop(jid, None)
            if not row or not worker or row.worker != worker.wid:
                continue
            if type(outcome) is Done and outcome.token in (None, row.token):
                cached[jid] = row
        refused: dict[str, RejectedError] = {}
        for rows in self._lookup.in_groups([jid for jid in outcome_by_jid if jid not in cached]):
            refused |= self._report_rows(worker, outcome_by_jid, cached, rows, now)
            cached = {}  # The first group has included these jobs.
        return refused

    def _report_rows(
        self,
        worker: Worker | None,
        outcome_by_jid: dict[str, JobReport],
        cached: dict[str, JobRow],
        loaded: dict[str, JobRow],
        now: int,
    ) -> dict[str, RejectedError]:
        """Record the outcomes of the `cached` and the `loaded` jobs in one transaction, retrying after a conflict."""
        rows = cached | loaded
        while True:
            txn = self._committer.begin(now)
            refused = {}
            for jid, outcome in outcome_by_jid.items():
                if jid not in rows:  # The job is in another group, or has ended. A repeated outcome is not an error.
                    continue
                if error := txn.report(rows[jid], worker, outcome):
                    refused[jid] = error
            lost_results = self._db.lost_results
            try:
                self._committer.commit(txn)
            except ConflictError as conflict:
                # A statement that is sent again after its result was lost conflicts with its own first attempt.
                was_resent = self._db.lost_results != lost_results
                has_committed = was_resent and self._leases.were_ended_by(txn)
                if not has_committed:  # Try again, and read the conflicting rows instead of using the cached ones.
                    cached = {jid: row for jid, row in cached.items() if jid not in conflict.names}
                    rows = cached | self._lookup([jid for jid in rows if jid not in cached])
                    continue
                self.counters.record(txn.attempts, txn.now)  # The commit has raised before it could count them.
            return refused

    def disconnect(self, worker: Worker, now: int, graceful: bool = False) -> None:
        if graceful:
            # Flush the worker's buffered heartbeats before recording its exit. A later flush would mark it as alive.
            self._sessions.flush()
            self._leases.release_unheld(worker.wid, (), now, departs=True)
        self._sessions.disconnect(worker, now)

    def beat(self, worker: Worker, now: int, rss_kb: int = 0) -> list[str]:
        worker.rss_kb = rss_kb
        self._sessions.beat(worker, now)
        return sorted(worker.cancelled)

    # --- timers and periodic maintenance ---

    def next_at(self) -> int | None:
        """Return the earliest time at which `tick` has work to do, but not before the pause after a failed tick."""
        times = (
            self._sessions.flush_at,
            self._membership.next_beat,
            self._poll_at if self._awaited or self._watched else None,
            self._maintenance.next_at(),
            self._history.flush_at,
        )
        return max(self._not_before, min(time for time in times if time is not None))

    def tick(self, now: int) -> None:
        """Run the work that is due: heartbeats, polling, the leader's maintenance and the job history."""
        self._not_before = now + RETRY_MS  # This pause remains only if one of the steps raises.
        flush_at = self._sessions.flush_at
        if flush_at is not None and flush_at <= now:
            self._sessions.flush()
        if (self._awaited or self._watched) and self._poll_at <= now:
            self._poll(now)
        if self._membership.next_beat <= now:
            self._membership.beat(now)
            self._claims.clean_up(now)
            self._committer.ids.count_receipts(now)
            if self._membership.brokers > 1:  # The estimate does not include the changes of other brokers.
                self._job_counts.refresh(now)
        self._maintenance.run(now)
        self._history.flush_if_due(now)
        self._not_before = 0

    def next_due(self, queues: Iterable[str], now: int) -> int | None:
        names = list(queues)
        if not self._awaited:
            self._poll_at = now
        self._awaited.update(dict.fromkeys(names, now))
        return self._lanes.next_due(names)

    def _poll(self, now: int) -> None:
        """Poll the database for other brokers' changes.

        Notifications alone are not enough: they can be lost, and LISTEN does not work through a connection pooler.
        """
        self._poll_at = now + (POLL_MS if self._wakeups.listens else FAST_POLL_MS)
        # Poll only the queues for which a fetch has waited recently.
        self._awaited = {queue: at for queue, at in self._awaited.items() if at > now - AWAITED_MS}
        self._lanes.refresh()
        self._lanes.poll(self._awaited)
        if self._watched:
            self._poll_watched(now)
        self.on_change()

    def _poll_watched(self, now: int) -> None:
        """Report the watched jobs that may have ended, with one query for all of them.

        Jobs that were last requested WATCHED_MS ago are reported too. If a client still waits, it requests them again.
        """
        watched = dict(self._watched)
        # A job has ended if its row is gone or it is dead.
        rows = self._db.run("SELECT jid FROM fastcore.jobs WHERE jid = ANY (%s) AND state <> :DEAD", (list(watched),))
        still_watched = {jid for (jid,) in rows if watched[jid] > now - WATCHED_MS}
        for jid in watched.keys() - still_watched:
            self._watched.pop(jid, None)
            self.ended.add(jid)

    def _notify(self, lanes: list[tuple[int, int]], ended: list[str]) -> None:
        """Wake the waiters on this and other brokers after jobs were added or have ended."""
        self._wakeups.notify(lanes, ended)
        self.on_change()

    def _on_notification(self, notification: Notification) -> None:
        """Handle a notification from another broker."""
        # A notification from another broker proves that at least two are running, even if the cached count is stale.
        if notification.broker:  # The id is 0 in the notification that this broker's own listener makes up.
            self._membership.brokers = max(2, self._membership.brokers)
        # The notification is incomplete, or names a lane that this broker does not know, so ask the database.
        if not notification.is_all or any(id not in self._lanes.by_id for id in notification.lanes):
            with contextlib.suppress(StoreUnavailableError):
                self._poll(self._clock())
        self._lanes.expect(notification.lanes.items())
        self.ended.update(notification.ended)
        self.on_change()

    # --- schedules, progress ---

    def _edit_schedules(self, edit: Callable[[ScheduleTable], None], names: Collection[str] | None) -> ScheduleTable:
        return self._schedules.edit(edit, names)

    def progress(
        self, jid: str, percent: int | None, desc: str | None, now: int, reserve_until: int | None = None
    ) -> None:
        """Store a running job's progress, and extend its lease to `reserve_until`. Any other job is ignored."""
        if percent is not None or desc is not None:
            # Write the status only while the job runs, and never over a final one.
            status = Track(jid, "working", percent, desc, format_time(now))
            self._db.run(
                "INSERT INTO fastcore.tracks AS t (jid, until, ended, status)"
                " SELECT jid, %s, false, %s FROM fastcore.jobs WHERE jid = %s AND state IN :RUNNING"
                " ON CONFLICT (jid) DO UPDATE SET until = excluded.until, status = excluded.status WHERE NOT t.ended",
                (now + PROGRESS_MS, self._db.storable_json(msgspec.json.encode(status).decode()), jid),
            )
        if reserve_until is None:
            return
        row = self._lookup.one(jid)
        if row is not None and row.is_leased:
            self._leases.set_timers([(row, max(now, reserve_until))], replace=True)

    def checkpoint(self, jid: str, token: int, checkpoint: Checkpoint) -> bool:
        """Store the result of a step, and return whether its attempt still has the lease."""
        self._claims.recent.pop(jid, None)  # The cached copy of the job lacks the new checkpoint.
        while True:
            row = self._lookup.one(jid)
            job = add_checkpoint(row, token, checkpoint)
            assert row is not None  # `add_checkpoint` has raised otherwise.
            # The condition on the size keeps concurrent steps of one job from overwriting each other.
            updated = self._db.run(
                "UPDATE fastcore.jobs SET job = %s"
                " WHERE jid = %s AND token = %s AND state::text = %s AND octet_length(job) = %s RETURNING jid",
                (encode_job(job), jid, row.token, row.state, row.size),
            )
            if updated:
                return row.is_leased

    # --- lifecycle ---

    def sync(self) -> None:
        """Do nothing, because every change is durable once it is committed."""

    def is_blocked(self) -> bool:
        return self._db.is_blocked

    def health(self) -> dict[str, Any]:
        """Return the state of the database connection, the number of brokers, and whether this one is the leader.

        The "failure" entry holds the last database error, or "" if a statement has succeeded since.
        """
        membership = self._membership
        return {
            "failure": self._db.failure,
            "schema_version": self.schema_version,
            "brokers": membership.brokers,
            "leads": membership.term is not None,
            "is_notified": self._wakeups.listens,
        }

    def close(self) -> None:
        self._wakeups.close()
        # If deregistering fails, this broker's registration still expires once its heartbeats stop.
        with contextlib.suppress(StoreUnavailableError):
            self._sessions.flush()
            self._history.flush(self._clock())
            self._membership.leave()
        self._db.close()


def _needs_heartbeat(worker: Worker, now: int) -> bool:
    """Return whether the worker's stored heartbeat is too old for it to be given jobs."""
    return not worker.recorded or now - worker.recorded > worker.timeout // 2


def _to_wire(row: JobRow) -> bytes:
    """Return the JSON of a job for the worker, from the row that its claim has returned."""
    job = row.job
    # The claim has left the job TAKEN if it or its queue has a limit, whose next job would wait for the report.
    is_awaited = job.linked or bool(job.workflow) or row.state == TAKEN
    return job.to_wire(row.token, report_later=not is_awaited)
