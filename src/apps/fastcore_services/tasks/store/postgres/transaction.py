"""Translates job state transitions into a `Change` for the database."""

from collections.abc import Callable, Sequence

import msgspec

from fastcore_services.tasks.core import limits, reports
from fastcore_services.tasks.core.dead_letters import notice_for
from fastcore_services.tasks.core.finished import TRACK_STATES, Ending, Outcome, trimmed
from fastcore_services.tasks.core.job import DEFAULT_PRIORITY, Custom, Failure, Job
from fastcore_services.tasks.core.reports import Failed
from fastcore_services.tasks.core.retry_backoff import Random
from fastcore_services.tasks.core.timestamps import format_time, time_after
from fastcore_services.tasks.core.workers import cancellation_topic
from fastcore_services.tasks.core.workflow_plan import Plan, read_plan
from fastcore_services.tasks.core.workflow_run import StepEvent
from fastcore_services.tasks.store import duplicates
from fastcore_services.tasks.store.history import DetailsBudget
from fastcore_services.tasks.store.interface import RejectedError, StoreRules, Track
from fastcore_services.tasks.store.postgres.changes import Change, End, Move, Push
from fastcore_services.tasks.store.postgres.ids import JobIds
from fastcore_services.tasks.store.postgres.lanes import KEYED, Lanes
from fastcore_services.tasks.store.postgres.limits import LimitState
from fastcore_services.tasks.store.postgres.rows import (
    CANCELLED,
    DEAD,
    LEASED,
    PARKED,
    WAITING,
    JobRow,
    encode_job,
    encode_status,
    limit_name,
    storable,
)

_json = msgspec.json.Encoder().encode


class Transaction:
    """Collects updates to jobs in memory, until `Committer.commit` writes them to the database atomically.

    An instance must not be reused after it has been committed.
    """

    def __init__(
        self, lanes: Lanes, rules: StoreRules, now: int, rng: Random, holder: Callable[[bytes, int], str], ids: JobIds
    ):
        """Start an empty transaction.

        `holder(key, now)` must return the id of the job that holds the uniqueness lock `key`, or "" if it is free.
        """
        self.change = Change()
        self.ended: list[str] = []
        """Ids of the jobs and batches whose waiting clients must be woken after the commit."""
        self.reopened: set[str] = set()
        """Names of the rate and concurrency limits whose blocked jobs may be able to start after the commit."""
        self.awaited: list[tuple[int, int]] = []
        """(lane id, due time) for each enqueued job, used to wake workers. A lane is one queue and priority."""
        self.endings: list[Ending] = []
        """The jobs to add to the job history after the commit."""
        self._details = DetailsBudget()
        self.now = now
        self._lanes, self._rules, self._rng = lanes, rules, rng
        self._holder, self._ids = holder, ids
        self._steps: dict[str, Job] = {}
        self._unique_keys: dict[bytes, str] = {}
        self.step_events: list[StepEvent] = []
        self.scheduled_workflows: list[Plan] = []
        self.committed_workflows: list[Plan] = []
        """The workflows to create for schedules, and for applications that have enqueued them through SQL."""

    def copy(self) -> "Transaction":
        """Return a copy that can be extended without affecting this transaction."""
        clone = Transaction(self._lanes, self._rules, self.now, self._rng, self._holder, self._ids)
        clone.change.add(self.change)
        clone._steps, clone.endings = {**self._steps}, [*self.endings]
        clone.ended, clone.reopened, clone.awaited = [*self.ended], {*self.reopened}, [*self.awaited]
        clone._unique_keys, clone.step_events = {**self._unique_keys}, [*self.step_events]
        clone.scheduled_workflows, clone.committed_workflows = [*self.scheduled_workflows], [*self.committed_workflows]
        return clone

    # --- enqueueing ---

    def admit(self, job: Job, *, follows: bool = False) -> None:
        """Add a new job, to be inserted when the transaction commits.

        Args:
            follows: True if the broker itself enqueues the job, such as a workflow's next step. No client could
                receive an error, so the job is stored as permanently failed instead of raising RejectedError.

        Raises:
            RejectedError: The job would exceed the maximum number of distinct (queue, priority) pairs, or the
                database cannot store its queue name or one of its keys.
        """
        options = job.options if job.linked else None
        try:
            if options is not None or job.fairness_key:
                self._ids.check_keys(job, options)
            lane = self._lanes.lane(job.queue, job.priority + (KEYED if job.fairness_key else 0))
        except RejectedError as full:
            if not follows and not job.died:
                raise
            job.failure, job.died = job.failure or Failure.truncated(self.now, "BadJob", str(full)), self.now
            job.queue, job.priority, job.fairness_key = "default", DEFAULT_PRIORITY, ""
            if options is not None:
                self._ids.remove_unstorable_options(job)
                options = job.options
            lane = self._lanes.lane(job.queue, job.priority, beyond_limit=True)
        push = Push(job.jid, lane.id, job.died or job.run_at, DEAD if job.died else WAITING, encode_job(job))
        self.change.pushes.append(push)
        if job.fairness_key:
            self.change.fairness_keys.append({"jid": job.jid, "key": storable(job.fairness_key)})
        self.awaited.append((lane.id, push.run_at))
        if options is not None:
            if job.died:
                self.ended.append(job.jid)
            else:
                self._link(job, options, push, follows)

    def admit_or_dead_letter(self, job: Job) -> None:
        """Add a new job, to be inserted when the transaction commits.

        If the job would exceed the maximum number of distinct (queue, priority) pairs, it is stored as permanently
        failed instead of raising an error.
        """
        if job.is_workflow:
            self.scheduled_workflows.append(read_plan(job))
            return
        try:
            self.admit(job)
        except RejectedError:
            self.admit(job, follows=True)

    def enqueue_step(self, job: Job) -> None:
        """Enqueue a job that follows other jobs: a workflow's next step, or the callback of a finished batch.

        If an unrelated job has the same id or uniqueness key, the new job is stored as permanently failed.
        """
        existing = self._steps.get(job.jid) or self._ids.holder_of_step(job, self.now)
        if existing is not None:
            if duplicates.is_repeated_step(job, existing):
                return
            duplicates.dead_letter_under_new_id(job, "the id is in use", self.now)
        elif holder := self.unique_holder(job) if job.unique else "":
            reports.dead_letter_not_unique(job, holder, self.now)
        self.admit(job, follows=True)
        self._steps[job.jid] = job
        self.require(job)

    def require(self, job: Job) -> None:
        """Make the commit fail if `job`, which was added with `admit`, cannot be inserted.

        By default, the database skips such a job (for example, one with a duplicate id) and commits the rest.

        If `job` is already marked as permanently failed and belongs to a batch, this also adds it to the batch's
        failures.
        """
        self.change.steps.append(job.jid)
        if job.died:
            options = job.options
            self._join_batch(job, options, follows=True)
            self._count_in_batch(0, options, b"", ended=1)

    def unique_holder(self, job: Job) -> str:
        """Return the id of the job that holds the uniqueness lock that `job` needs, or "" if the lock is free.

        Locks that this uncommitted transaction takes or releases are taken into account.
        """
        if job.unique in self._unique_keys:
            return self._unique_keys[job.unique]
        holder = self._holder(job.unique, self.now)
        return "" if {"key": job.unique, "jid": holder} in self.change.released_keys else holder

    def _join_batch(self, job: Job, options: Custom, follows: bool) -> None:
        if options.bid:
            self.change.members.append({"jid": job.jid, "bid": storable(options.bid), "follows": follows})

    def _link(self, job: Job, options: Custom, push: Push, follows: bool) -> None:
        change = self.change
        if options.uses_receipts:
            change.guards.append({"jid": job.jid, "token": options.enqueue_token, "now": self.now})
        if job.unique:
            until = self.now + (options.unique_for or 0) * 1000
            unique = {"jid": job.jid, "key": job.unique, "now": self.now, "until": until, "follows": follows}
            change.uniques.append(unique)
            self._unique_keys.setdefault(job.unique, job.jid)
        self._join_batch(job, options, follows)
        if options.limit is not None:
            push.limited = limit_name(job)
            change.rules.append({"name": push.limited, "rule": _json(options.limit).decode()})

    # --- state changes ---

    def done(self, row: JobRow, result: bytes, run_ms: float) -> None:
        """Record that a running job has succeeded. `result` is its return value as JSON, or empty if there is none."""
        if row.state == CANCELLED:  # A task that returns after it was cancelled may have skipped part of its work.
            self.released(row, 0)
            return
        ending = self._record_end(row, "success", run_ms)
        if row.job.linked:
            self._unlink(row, ending, result)
        self._end(row)

    def failed(self, row: JobRow, report: Failed) -> None:
        """Record that a running job has failed, and schedule a retry if its retry policy allows one.

        Otherwise, the job is kept as permanently failed or deleted, depending on its options. A cancelled job is always
        deleted.
        """
        job = row.job
        next_state = reports.fail(job, report, self.now, self._rng, self._rules.crashes_max, row.claimed)
        if row.state == CANCELLED:
            self.drop(row, "cancelled")
        elif next_state == "waiting":
            self._release_limits(job)
            self._move(row, WAITING, job.run_at, changed=True)
        elif next_state == "dead":
            self.dead_letter(row)
            if (notice := notice_for(job, row.worker, self.now)) is not None:
                self.admit_or_dead_letter(notice)
        else:
            self.drop(row, "failed")

    def released(self, row: JobRow, seconds: float) -> None:
        """Requeue a leased job after `seconds` without counting a failure, or remove it if it was cancelled."""
        if row.state == CANCELLED:
            self.drop(row, "cancelled", max(0, self.now - row.claimed))
        else:
            self._release_limits(row.job)
            self._move(row, WAITING, time_after(self.now, seconds))

    def dead_letter(self, row: JobRow) -> None:
        """Mark a job as permanently failed ("dead"). It stays stored, so that an operator can inspect or retry it."""
        row.job.died = self.now
        self._release_limits(row.job)
        self._move(row, DEAD, self.now, changed=True)
        if row.job.linked:
            self._release_unique_key_at_end(row.job, row.job.options)
            self._count_in_batch(_batch_position(row), row.job.options, b"", ended=1)
            self.ended.append(row.job.jid)
            if row.job.workflow:
                self.step_events.append(StepEvent(row.job, "failed"))

    def drop(self, row: JobRow, outcome: Outcome, run_ms: float | None = None) -> None:
        """Delete a job that has not succeeded. For `run_ms`, see `Ending`."""
        ending = self._record_end(row, outcome, run_ms)
        if row.job.died:
            self.purge(row)
            return
        if row.job.linked:
            self._unlink(row, ending, b"")
        self._end(row)

    def purge(self, row: JobRow) -> None:
        """Delete a dead job without adding it to the job history."""
        self._end(row)

    def _record_end(self, row: JobRow, outcome: Outcome, run_ms: float | None) -> Ending:
        started, wid = (row.claimed, row.worker) if row.is_leased and outcome != "expired" else (0, "")
        self.endings.append(Ending(trimmed(row.job), outcome, self.now, started, wid, run_ms, row.id))
        return self.endings[-1]

    def requeue(self, row: JobRow) -> None:
        """Make a waiting or permanently failed job ready to run immediately."""
        job = row.job
        if job.died:
            job.died = job.failures = job.crashes = 0
            if job.linked:
                self._count_in_batch(_batch_position(row), job.options, b"", ended=-1)
            if job.workflow:
                self.step_events.append(StepEvent(job, "active"))
        job.run_at = job.enqueued = self.now
        self._move(row, WAITING, self.now, changed=True)

    def _release_limits(self, job: Job) -> None:
        """Record that `job` has stopped running, so that jobs blocked by its limits are rechecked after the commit."""
        if job.queue in self._lanes.limits:
            self.reopened.add(f"queue:{job.queue}")
        if name := limit_name(job):
            self.reopened.add(name)

    def done_unlinked(self, ending: Ending, token: int) -> None:
        """Delete a job that has succeeded, without first reading its row. `token` is its lease's fencing token.

        Use `done` instead if the job needs more work when it ends, such as releasing a uniqueness lock.
        """
        job = ending.job
        if job.queue in self._lanes.limits:
            self.reopened.add(f"queue:{job.queue}")
        self.change.ends.append(End(job.jid, LEASED, token))
        self.endings.append(ending)

    def _end(self, row: JobRow) -> None:
        self._release_limits(row.job)
        self.change.ends.append(End(row.job.jid, row.state, row.token))

    def _move(self, row: JobRow, state: str, run_at: int | None = None, *, changed: bool = False) -> None:
        move = Move(row.job.jid, row.state, row.token, state, run_at)
        if changed:
            move.failed, move.job = row.job.failures > 0, encode_job(row.job)
        self.change.moves.append(move)
        if row.job.fairness_key and state in (WAITING, PARKED):
            self.change.fairness_keys.append({"jid": row.job.jid})
        if state == WAITING:
            self.awaited.append((row.lane, row.run_at if run_at is None else run_at))

    def cancel(self, row: JobRow) -> None:
        """Mark a leased job as cancelled, so that its worker is signalled to stop it."""
        self._move(row, CANCELLED)
        self.ended.append(cancellation_topic(row.worker))

    # --- jobs that were claimed ---

    def start(self, row: JobRow) -> None:
        """Record the start of a job that a worker has claimed and that its rate and concurrency limits allow to run."""
        self._move(row, LEASED)

    def count_start(self, limit_state: LimitState) -> None:
        """Save the usage of a rate or concurrency limit after jobs have started under it.

        The commit fails if another transaction has started jobs under the same limit since `limit_state` was read.
        """
        usage, until = limit_state.usage, limits.window_end(limit_state.limit, limit_state.usage)
        used = {"starts": _json(usage.starts).decode(), "until": until, "since": limit_state.since}
        self.change.starts.append({"name": limit_state.name, "expected": limit_state.version, **used})

    def put_back(self, row: JobRow, state: str) -> None:
        """Give back a claimed job that cannot start because of a rate or concurrency limit.

        `state` is WAITING to return the job to its queue, or PARKED to set it aside until the limit has capacity.
        """
        self._move(row, state)

    # --- workflows ---

    def ids_in_use(self, jobs: Sequence[Job]) -> list[str]:
        self._ids.suspected.difference_update(job.jid for job in jobs)
        return list(self._ids.holders(jobs, self.now))

    def retry_step(self, jid: str, workflow_id: str) -> Job | None:
        row = self._ids.lookup.one(jid)
        if row is None or row.job.workflow != workflow_id or row.state != DEAD:
            return None
        row.job.expires = None
        self.requeue(row)
        return row.job

    def cancel_steps(self, jids: list[str], workflow_id: str) -> None:
        for row in self._ids.lookup(jids).values():
            if row.job.workflow != workflow_id:
                continue
            if row.is_leased:
                self.cancel(row)
            elif row.job.died:
                self.purge(row)
            else:
                self.drop(row, "cancelled")

    # --- unique keys, results and batches ---

    def _unlink(self, row: JobRow, ending: Ending, result: bytes) -> None:
        job, options, state = row.job, row.job.options, TRACK_STATES[ending.outcome]
        self._release_unique_key_at_end(job, options)
        if job.workflow:
            self.step_events.append(StepEvent.of_deleted(ending, result, self._details.for_step(ending)))
        if (receipt := duplicates.make_receipt(options, state == "success", self.now)) is not None:
            self.change.receipts.append({"jid": job.jid, **msgspec.structs.asdict(receipt)})
        self._count_in_batch(_batch_position(row), options, result, ended=1, done=int(state == "success"))
        if seconds := options.track_seconds:
            self.ended.append(job.jid)
            status = Track(job.jid, state, updated_at=format_time(self.now))  # type: ignore[arg-type]
            if state == "success":
                status.percent = 100
                status.result = msgspec.Raw(result) if result else None
            elif job.failure is not None:
                status.failure = job.failure_info()
            until, details = self.now + seconds * 1000, self._details.encode(ending.describe())
            self.change.tracks.append({"jid": job.jid, "until": until, "status": encode_status(status, details)})

    def release_unique_key(self, job: Job) -> None:
        """Release the job's uniqueness lock, so that another job with the same unique key can be enqueued."""
        self.change.released_keys.append({"key": job.unique, "jid": job.jid})

    def _release_unique_key_at_end(self, job: Job, options: Custom) -> None:
        if job.unique and options.unique_until != "end":
            self.release_unique_key(job)

    def _count_in_batch(self, position: int, options: Custom, result: bytes, *, ended: int = 0, done: int = 0) -> None:
        if options.bid:
            bid = storable(options.bid)
            self.change.counts.append({"bid": bid, "ended": ended, "done": done})
            if ended > done:
                self.ended.append(bid)
            # Save the job's result, which is passed to the callback job that runs when the batch completes. `position`
            # is 0 if the job was never stored, in which case there is no result.
            if position:
                self.change.results.append({"bid": bid, "member": position, "result": (result or b"null").decode()})


def _batch_position(row: JobRow) -> int:
    """Return the number that orders this job's result among the results of its batch.

    It is the job's row id, unless the job was moved from an embedded store.
    """
    return row.job.batch_position or row.id
