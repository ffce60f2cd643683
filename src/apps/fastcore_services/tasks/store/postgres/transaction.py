"""Translates job state transitions into a `Change` for the database."""

from collections.abc import Sequence

import msgspec

from fastcore_client._shared.job_options import DEFAULT_PRIORITY, Custom
from fastcore_client._shared.retry_backoff import Random
from fastcore_services.tasks.core import duplicates, limits
from fastcore_services.tasks.core.finished import Tracked
from fastcore_services.tasks.core.job import Failure, Job
from fastcore_services.tasks.core.lifecycle import CANCELLED, DEAD, PARKED, WAITING, Lifecycle
from fastcore_services.tasks.core.workflow_plan import Plan, read_plan
from fastcore_services.tasks.store.interface import RejectedError, StoreRules, Track
from fastcore_services.tasks.store.postgres.changes import Change, End, Move, Push
from fastcore_services.tasks.store.postgres.constants import KEYED
from fastcore_services.tasks.store.postgres.ids import JobIds
from fastcore_services.tasks.store.postgres.lanes import Lanes
from fastcore_services.tasks.store.postgres.limits import LimitState
from fastcore_services.tasks.store.postgres.rows import JobRow, encode_job, encode_status, limit_name, storable

_json = msgspec.json.Encoder().encode


class Transaction(Lifecycle[JobRow]):
    """Collects updates to jobs in memory, until `Committer.commit` writes them to the database atomically.

    An instance must not be reused after it has been committed.
    """

    def __init__(self, lanes: Lanes, rules: StoreRules, now: int, rng: Random, ids: JobIds):
        super().__init__(now, rng, rules.crashes_max)
        self.change = Change()
        self.reopened: set[str] = set()
        """Names of the rate and concurrency limits whose blocked jobs may be able to start after the commit."""
        self.awaited: list[tuple[int, int]] = []
        """(lane id, due time) for each enqueued job, used to wake workers. A lane is one queue and priority."""
        self._lanes = lanes
        self._rules = rules
        self._ids = ids
        self._steps: dict[str, Job] = {}
        self._unique_keys: dict[bytes, str] = {}
        self.scheduled_workflows: list[Plan] = []
        self.committed_workflows: list[Plan] = []
        """The workflows to create for schedules, and for applications that have enqueued them through SQL."""

    def copy(self) -> Transaction:
        """Return a copy that can be extended without affecting this transaction."""
        clone = Transaction(self._lanes, self._rules, self.now, self._rng, self._ids)
        clone.change.add(self.change)
        # Copy every collection of pending effects, including those that the base class defines.
        for name, attribute in vars(self).items():
            if type(attribute) in (list, set, dict):
                setattr(clone, name, attribute.copy())
        return clone

    def load(self, jids: list[str]) -> dict[str, JobRow]:
        return self._ids.lookup(jids)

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
                self._ids.check_keys(job)
            # Jobs with a fairness key have lanes of their own, which are marked by adding KEYED to the priority.
            priority = job.priority + KEYED if job.fairness_key else job.priority
            lane = self._lanes.lane(job.queue, priority)
        except RejectedError as rejection:
            if not follows and not job.died:
                raise
            # Store the job as dead, without the queue, priority and keys, any of which may have been the cause.
            job.failure = job.failure or Failure.truncated(self.now, "BadJob", str(rejection))
            job.died = self.now
            job.queue = "default"
            job.priority = DEFAULT_PRIORITY
            job.fairness_key = ""
            if options is not None:
                self._ids.remove_unstorable_limit(job)
                options = job.options
            lane = self._lanes.lane(job.queue, job.priority, beyond_limit=True)
        state = DEAD if job.died else WAITING
        run_at = job.died or job.run_at  # The row of a dead job holds its time of death in this column.
        push = Push(job.jid, lane.id, run_at, state, encode_job(job))
        self.change.pushes.append(push)
        if job.fairness_key:
            self.change.fairness_keys.append({"jid": job.jid, "key": storable(job.fairness_key)})
        self.awaited.append((lane.id, push.run_at))
        if options is not None:
            if job.died:  # Wake the clients that wait for the job.
                self.ended.append(job.jid)
            else:
                self._link(job, options, push, follows)

    def enqueue_own(self, job: Job) -> None:
        """Enqueue a job or workflow that the broker has created. A job that is rejected is stored as dead."""
        if job.is_workflow:
            self.scheduled_workflows.append(read_plan(job))
            return
        try:
            self.admit(job)
        except RejectedError:
            self.admit(job, follows=True)  # With `follows`, a rejected job is stored as dead.

    def _holder_of_id(self, job: Job) -> duplicates.IdHolder | None:
        return self._steps.get(job.jid) or self._ids.holder_of_step(job, self.now)

    def _add_step(self, job: Job) -> None:
        self.admit(job, follows=True)
        self._steps[job.jid] = job
        self.require(job)

    def require(self, job: Job) -> None:
        """Make the commit fail if `job`, which was added with `admit`, cannot be inserted.

        By default, the database skips such a job (for example, one with a duplicate id) and commits the rest.
        """
        self.change.required.append(job.jid)

    def unique_holder(self, job: Job) -> str:
        if job.unique in self._unique_keys:
            return self._unique_keys[job.unique]
        holder = self._ids.unique_holder(job.unique, self.now)
        return "" if {"key": job.unique, "jid": holder} in self.change.released_keys else holder

    def _link(self, job: Job, options: Custom, push: Push, follows: bool) -> None:
        """Add what a new job's options need to the change: deduplication, its uniqueness lock and its limit."""
        change = self.change
        # A guard makes the database check the job's id against the deduplication records.
        if options.uses_receipts:
            change.guards.append({"jid": job.jid, "token": options.enqueue_token, "now": self.now})
        if job.unique:
            until = self.now + (options.unique_for or 0) * 1000
            unique = {"jid": job.jid, "key": job.unique, "now": self.now, "until": until, "follows": follows}
            change.uniques.append(unique)
            self._unique_keys.setdefault(job.unique, job.jid)
        if options.limit is not None:
            push.limited = limit_name(job)
            change.rules.append({"name": push.limited, "rule": _json(options.limit).decode()})

    # --- state changes ---

    def _save(self, stored: JobRow, state: str, run_at: int) -> None:
        self._release_limits(stored.job)
        self.move(stored, state, run_at)

    def delete(self, stored: JobRow) -> None:
        self._release_limits(stored.job)
        row_id = None if stored.token else stored.id  # A fencing token already identifies the row.
        self.change.ends.append(End(stored.job.jid, stored.state, stored.token, row_id))

    def _mark_cancelled(self, stored: JobRow) -> None:
        self.move(stored, CANCELLED)

    def _release_limits(self, job: Job) -> None:
        """Record that `job` has stopped running, so that jobs blocked by its limits are rechecked after the commit."""
        if job.queue in self._lanes.limits:
            self.reopened.add(f"queue:{job.queue}")
        if name := limit_name(job):
            self.reopened.add(name)

    def move(self, row: JobRow, state: str, run_at: int | None = None) -> None:
        """Change the state of a job's row. With `run_at`, the job itself is stored again too."""
        move = Move(row.job.jid, row.state, row.token, state, run_at)
        if run_at is not None:
            move.failed = row.job.failures > 0
            move.job = encode_job(row.job)
            move.size = row.size  # The move requires the old size, which a concurrent checkpoint would change.
        self.change.moves.append(move)
        if row.job.fairness_key and state in (WAITING, PARKED):
            self.change.fairness_keys.append({"jid": row.job.jid})
        if state == WAITING:
            self.awaited.append((row.lane, row.run_at if run_at is None else run_at))

    def count_start(self, limit_state: LimitState) -> None:
        """Save the usage of a rate or concurrency limit after jobs have started under it.

        The commit fails if another transaction has started jobs under the same limit since `limit_state` was read.
        """
        usage = limit_state.usage
        until = limits.window_end(limit_state.limit, limit_state.usage)
        used = {"starts": _json(usage.starts).decode(), "until": until, "since": limit_state.since}
        self.change.starts.append({"name": limit_state.name, "expected": limit_state.version, **used})

    # --- workflows ---

    def ids_in_use(self, jobs: Sequence[Job]) -> list[str]:
        self._ids.suspected.difference_update(job.jid for job in jobs)
        return list(self._ids.holders(jobs, self.now))

    # --- unique keys and results ---

    def _save_receipt(self, jid: str, receipt: duplicates.Receipt) -> None:
        self.change.receipts.append({"jid": jid, **msgspec.structs.asdict(receipt)})

    def _save_status(self, jid: str, status: Tracked, seconds: int) -> None:
        text = encode_status(Track.of_record(jid, status), status.details)
        self.change.tracks.append({"jid": jid, "until": self.now + seconds * 1000, "status": text})

    def _release_unique_key(self, job: Job) -> None:
        self.change.released_keys.append({"key": job.unique, "jid": job.jid})
