"""The job store interface, used by the protocol server and the control plane.

There are two implementations: `embedded` (one process, one directory) and `postgres` (many brokers, one database). Both
use the logic in `core`, and both run the contract tests in tests/support/contracts/task_store/contract.py.

The caller supplies `now` in Unix milliseconds. Changes are durable after the next `sync`, which callers must invoke
before replying to a client. Every method may be called from any greenlet, and may raise StoreUnavailableError.
"""

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, Literal, Protocol

import msgspec
from msgspec import Struct

from fastcore._internal import redis_glob
from fastcore_client._shared.job_options import Limit
from fastcore_client._shared.masking import mask_secrets
from fastcore_services.common.runtime.store_errors import StoreUnavailableError as StoreUnavailableError
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.declarations import Manifest
from fastcore_services.tasks.core.errors import RejectedError as RejectedError
from fastcore_services.tasks.core.finished import FinishedJob, Outcome, Tracked
from fastcore_services.tasks.core.job import Checkpoint, InvalidJobError, Job
from fastcore_services.tasks.core.reports import Report
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.core.workflow_records import WorkflowState
from fastcore_services.tasks.store.counters import QueueCounters

State = Literal["ready", "held_back", "scheduled", "retries", "leased", "dead"]
STATES: tuple[State, ...] = ("ready", "held_back", "scheduled", "retries", "leased", "dead")
"""Each job is in exactly one state. A due job is `held_back` if its `custom.limit` blocks it, and otherwise `ready`. A
`scheduled` job has a future start time, and a job in `retries` is backing off.
"""

CLAIM_BYTES_MAX = 1 << 20
"""Approximate maximum total size, in bytes, of the jobs returned by one fetch."""


DATABASE_UNAVAILABLE = "the broker cannot use its database; see the broker's log"
"""The message sent to clients instead of the database's own error, which names hosts and roles."""
DATABASE_BLOCKED = "a database statement has been blocked for about 10 seconds or longer"


def too_many_jobs(maximum: int) -> RejectedError:
    return RejectedError("FULL", f"the limit of {maximum} jobs has been reached (limits.jobs)")


class StoreRules(Struct, frozen=True, kw_only=True):
    """The configurable limits and timeouts of a store."""

    jobs_max: int = 10_000_000
    """Maximum number of waiting and leased jobs. Further pushes are rejected with FULL."""
    receipts_max: int = 10_000_000
    """Maximum number of stored deduplication records, for ended jobs and for HTTP Idempotency-Key headers.

    At the limit, requests that would add a record are rejected with the error code FULL.
    """
    job_bytes_max: int | None = None
    """Maximum size of a job that is enqueued through SQL. None keeps the limit that the database has."""
    crashes_max: int = 5
    dead_days: float = 180.0
    history_max: int = 1000
    """Number of finished jobs in the job history."""
    worker_timeout: int = 60_000
    """Default heartbeat timeout of workers, in milliseconds."""


class QueueStats(Struct, kw_only=True):
    """A queue's settings, job counts and cumulative counters."""

    name: str
    ready: int = 0
    delayed: int = 0
    """Number of jobs that are not due yet."""
    retries: int = 0
    """Number of delayed jobs that wait for a retry. The others are scheduled."""
    held_back: int = 0
    """Number of due jobs that cannot start because their own rate or concurrency limit is exhausted."""
    leased: int = 0
    paused: bool = False
    oldest: int | None = None
    """When the oldest ready job became due."""
    limit: Limit | None = None
    pushed: int = 0
    done: int = 0
    failed: int = 0
    service_seconds: float = 0.0
    """Moving average of job run time."""

    @property
    def startable(self) -> int:
        """The number of ready jobs that could start within a second if there were enough workers."""
        if self.paused:
            return 0
        count = self.ready
        limit = self.limit
        if limit is not None and limit.concurrency is not None:
            count = min(count, max(0, limit.concurrency - self.leased))
        if limit is not None and limit.rate is not None:
            # Rounding up makes autoscalers keep a worker, which takes the next job as soon as the limit allows it.
            count = min(count, math.ceil(limit.rate / limit.per))
        return count


def count_states(queues: Collection[QueueStats], dead: int) -> dict[State, int]:
    """Return the number of jobs in each state, as the sums over `queues`."""
    return {
        "ready": sum(queue.ready for queue in queues),
        "held_back": sum(queue.held_back for queue in queues),
        "scheduled": sum(queue.delayed - queue.retries for queue in queues),  # `delayed` includes the retries.
        "retries": sum(queue.retries for queue in queues),
        "leased": sum(queue.leased for queue in queues),
        "dead": dead,
    }


class Filter(Struct, kw_only=True, frozen=True):
    """Criteria for selecting jobs. A field that is None matches every job."""

    jids: frozenset[str] | None = None
    jobtype: str | None = None
    queue: str | None = None
    text: str | None = None
    """A Redis glob pattern matched against the job's JSON. Faktory calls it `regexp`."""
    newest_first: bool = False
    """Whether to list dead jobs in reverse chronological order."""

    def matches(self, job: Job) -> bool:
        """Return whether the filter selects `job`. Secrets in the job are masked first, so searches cannot reveal
        them.
        """
        return self._matches(job, lambda: job.to_wire(0).decode())

    def matches_finished(self, job: FinishedJob) -> bool:
        error = "" if job.failure is None else f"{job.failure.errtype} {job.failure.message}"
        return self._matches(job, lambda: f"{job.members},{job.custom},{error}")

    def _matches(self, job: Job | FinishedJob, text: Callable[[], str]) -> bool:
        """Return whether `job` meets all criteria. `text` builds the text to search, which is costly, on demand."""
        if self.jids is not None and job.jid not in self.jids:
            return False
        if self.jobtype is not None and job.jobtype != self.jobtype:
            return False
        if self.queue is not None and job.queue != self.queue:
            return False
        if not self.text:
            return True
        return redis_glob.matches(self.text.encode(), mask_secrets(text()).encode())


class Page(Struct):
    """One page of a job listing."""

    jobs: list[Job]
    after: str | None
    """Cursor of the next page, or None after the last page."""


class HistoryPage(Struct):
    """One page of the job history."""

    jobs: list[FinishedJob]
    after: str | None
    """Cursor of the next page, or None after the last page."""


class Track(Struct, omit_defaults=True):
    """A job's status. It remains available after the job ends if the job was enqueued with the `track` option."""

    jid: str
    state: Literal["unknown", "pending", "enqueued", "scheduled", "working", "success", "failed", "dead", "cancelled"]
    percent: int | None = None
    desc: str | None = None
    updated_at: str | None = None
    result: Any = None
    """The result of a successful job, as JSON (`msgspec.Raw`)."""
    failure: dict[str, Any] | None = None
    wid: str | None = None
    started_at: str | None = None
    reserve_until: str | None = None
    """When the lease expires. Like `wid` and `started_at`, it is set only for running jobs."""
    waits_for: str | None = None
    """For a workflow step that is not enqueued yet: the id of the job or workflow that it waits for."""
    workflow: str | None = None
    """For a workflow or one of its steps: the workflow's id."""

    @classmethod
    def of_record(cls, jid: str, record: Tracked) -> Track:
        """Return the status that is stored for job `jid`: its progress, or its outcome."""
        status = cls(jid, record.state or "working", record.percent, record.desc)  # type: ignore[arg-type]
        status.updated_at = format_time(record.updated)
        status.result = msgspec.Raw(record.result) if record.result else None
        status.failure = msgspec.json.decode(record.failure) if record.failure else None
        return status

    @property
    def is_deferred(self) -> bool:
        """Whether the job has been accepted but is not in a queue yet.

        That applies to a workflow step that waits for an earlier one, and to a job enqueued through SQL that the broker
        has yet to import.
        """
        return self.state == "pending" or self.waits_for is not None

    @property
    def is_final(self) -> bool:
        """Whether the job has ended or is unknown, so that there is nothing to wait for."""
        return self.state in ("success", "dead", "cancelled", "unknown")


class StepInfo(Struct, omit_defaults=True):
    """A step of a workflow. Other steps are identified by their numbers."""

    number: int
    state: str
    """A state of `Track`, "blocked" if an earlier step has failed, or "skipped" for an unneeded failure callback."""
    after: list[int]
    """The steps that must succeed first."""
    updated_at: str
    jid: str = ""
    jobtype: str = ""
    """Empty, like `jid`, for a join: the step that collects the results of a group."""
    on_end: int | None = None
    on_failure: int | None = None
    """For a callback, the step whose end or failure starts it."""
    errtype: str | None = None
    message: str | None = None


class WorkflowInfo(Struct, kw_only=True):
    """A workflow's progress."""

    id: str
    name: str
    state: WorkflowState
    created_at: str
    finished_at: str | None
    """None while any step is queued or running, which is possible in every state."""
    size: int
    """The number of steps, including joins."""
    jobs: int
    succeeded: int
    active: int
    """The number of steps that are jobs, and how many of them have succeeded, and are queued or running."""
    resumable: bool
    """Whether a step that the result depends on has failed or was cancelled, and the workflow can still succeed."""
    steps: list[StepInfo] = []


class WorkflowPage(Struct):
    """One page of a workflow listing. The workflows have no `steps`."""

    workflows: list[WorkflowInfo]
    after: str | None
    """Cursor of the next page, or None after the last page."""


class BlockedFetch(Struct):
    """A worker's blocked request for jobs, which the server has reserved for the store until it calls `finish`."""

    worker: Worker
    queues: tuple[str, ...]
    finish: Callable[[bytes | None], None]
    """Takes the JSON of a job that was leased to `worker`, or None to let the request go on waiting."""


class JobStore(Protocol):
    """Durable storage for jobs, leases, workflows and schedules."""

    counters: QueueCounters
    schema: str | None
    """The PostgreSQL schema; None for other stores."""
    is_remote: bool
    """Whether methods block on a remote database. If so, each caller needs its own greenlet."""
    on_change: Callable[[], None]
    """A callback that the store calls to wake waiting clients when a job may have become available or has ended."""
    reserve_fetch: Callable[[str], BlockedFetch | None]
    """A callback with which a remote store takes a fetch that is blocked on a queue, to hand it a new job directly."""
    ended: set[str]
    """Ids of jobs and workflows that have just ended.

    The server wakes the clients that wait for these ids, and then removes the ids from the set.
    """

    def is_blocked(self) -> bool:
        """Return whether a database statement has been running for so long that clients time out."""

    # --- producers ---

    def push(self, jobs: Sequence[Job], now: int) -> list[RejectedError | None]:
        """Enqueue jobs. Return, for each job, None if it was created or else the rejection."""

    def push_text(self, text: bytes, now: int) -> None:
        """Parse and enqueue one job from UTF-8 JSON. Raises InvalidJobError or RejectedError on failure."""

    def push_texts(self, texts: list[bytes], now: int) -> list[InvalidJobError | RejectedError | None]:
        """Enqueue one job per JSON text. Return, for each, None on success or else the error."""

    def push_array(self, text: bytes, now: int) -> dict[str, str]:
        """Enqueue a JSON array of jobs, and return an error message for each job that was rejected.

        The result is keyed by job id, or by array index for a job that has no readable id.

        Raises:
            InvalidJobError: `text` is not a JSON array.
        """

    def cancel(self, jids: Iterable[str], now: int) -> dict[str, str]:
        """Cancel jobs, and return a dict that maps each job id to one of these outcomes.

        - "cancelled": The job was waiting and has been removed.
        - "told": The job is running. Its worker is told to stop it at the next heartbeat, and it is not retried.
        - "unknown": The job does not exist or has permanently failed.

        An id may also be that of a workflow, or of a step that is not enqueued yet.
        """

    def revoke(self, jids: list[str], seconds: int, now: int) -> dict[str, str]:
        """Keep jobs from starting, also if they have yet to be enqueued. Return one of these outcomes for each id.

        - "cancelled": The job was waiting and has been removed.
        - "running": The job is leased, and is not affected.
        - "unknown": The job is dead, and is not affected.
        - "blocked": No job has the id. For `seconds`, it has the state "cancelled", and a deduplication record.
        """

    def swap_idempotency_record(
        self, key: str, expected: bytes | None, record: bytes | None, until: int, now: int
    ) -> bytes | None:
        """Compare and swap the record stored for an HTTP Idempotency-Key: if it equals `expected`, store `record`.

        Returns the record that is stored afterwards. None stands for no record. `until` is the new record's expiry
        time, in Unix milliseconds.
        """

    # --- workers ---

    def hello(self, wid: str, hello: dict[str, Any], now: int, timeout: int | None = None) -> Worker:
        """Register a new connection of the worker with id `wid`, and return the worker.

        Args:
            hello: The fields of the worker's HELLO command, such as its hostname and pid.
            timeout: Overrides the default heartbeat timeout, in milliseconds.
        """

    def release_unheld(self, worker: Worker, holds: Collection[str], epoch: int, now: int) -> bool:
        """Requeue the jobs that are leased to a reconnecting worker but never reached it.

        Args:
            holds: Ids of the jobs that the worker has received.
            epoch: The sequence number of the worker's connection, or 0 if it sends none.

        Returns:
            False, without changing anything, if the worker has already connected with a higher `epoch`.
        """

    def claim(self, worker: Worker, queues: Sequence[str], n: int, now: int) -> list[bytes]:
        """Lease up to `n` due jobs to the worker and return their JSON, including `custom.fencing_token`.

        Queues are tried in order, and each is ordered by priority and then age. Limits are enforced, and expired jobs
        are dropped.
        """

    def claim_shares(
        self, worker: Worker, queues: Sequence[str], shares: Mapping[str, int], now: int
    ) -> dict[str, list[bytes]]:
        """Lease up to `shares[queue]` jobs from each queue in `shares`, and return their JSON by queue.

        `queues` lists all queues that the worker serves. If CLAIM_BYTES_MAX is reached, the last shares get no jobs.
        """

    def report(self, worker: Worker | None, report: Report, now: int) -> dict[str, RejectedError]:
        """Record the job outcomes that a worker reported. Outcomes of unknown jobs are ignored.

        Returns an error, keyed by job id, for each job whose lease the worker no longer holds.
        """

    def disconnect(self, worker: Worker, now: int, graceful: bool = False) -> None:
        """Record that one of the worker's connections has closed.

        If `graceful` is true, the worker's jobs are requeued at once. Otherwise they are requeued when its last
        connection closes, and each job's crash count increases. The PostgreSQL store first gives the worker time to
        reconnect to any broker.
        """

    def beat(self, worker: Worker, now: int, rss_kb: int = 0) -> list[str]:
        """Record a heartbeat and return the ids of the worker's cancelled jobs."""

    def find_worker(self, wid: str, now: int) -> Worker | None:
        """Return the live worker with the id `wid`, or None if it is unknown."""

    def list_workers(self, now: int, with_jobs: bool = False) -> list[Worker]:
        """Return the living workers of all brokers. Their `jobs` may be empty unless `with_jobs` is true."""

    def long_leases(self, claimed_before: int, limit: int) -> list[tuple[str, int]]:
        """Return the id and start time of up to `limit` jobs that have run since before `claimed_before`, oldest first.

        Jobs that another live broker has handed out are left to that broker.
        """

    def signal_worker(self, wid: str, state: str) -> None:
        """Tell worker `wid` to stop fetching jobs (`state` is "quiet") or to exit ("terminate").

        Does nothing if the worker is unknown or has already been told to exit.
        """

    # --- timers and periodic maintenance ---

    def next_at(self) -> int | None:
        """Return when store maintenance (`tick`) is next due, in Unix milliseconds, or None if none is scheduled."""

    def tick(self, now: int) -> None:
        """Run due maintenance: expire leases and workers, enqueue periodic jobs, and purge old dead jobs."""

    def next_due(self, queues: Iterable[str], now: int) -> int | None:
        """Return the earliest time at which one of the queues may have a job to claim, or None."""

    # --- progress, results, schedules ---

    def progress(
        self, jid: str, percent: int | None, desc: str | None, now: int, reserve_until: int | None = None
    ) -> None:
        """Record a running job's progress as a percentage and a description.

        If `reserve_until` (Unix milliseconds) is given, it becomes the expiry time of the job's lease.
        """

    def checkpoint(self, jid: str, token: int, checkpoint: Checkpoint) -> bool:
        """Store the result of a step, and return whether its attempt still has the lease. See `add_checkpoint`."""

    def track(self, jid: str, now: int) -> Track:
        """Return a job's status. The state is "unknown" if the store has no record of it."""

    def track_many(self, jids: Sequence[str], now: int) -> Iterator[Track]:
        """Yield the status of each job, in order. A caller that stops early saves the lookup of large statuses."""

    def set_schedule(self, schedule: Schedule, now: int, keep_pause: bool = False) -> None:
        """Create or replace a periodic job's schedule. With `keep_pause`, an existing one stays paused or active.

        If this resumes a paused schedule or changes when the job runs, runs missed before `now` are skipped. Raises
        RejectedError if the schedule is declared in code.
        """

    def pause_schedule(self, name: str, paused: bool, now: int) -> bool:
        """Pause or resume a schedule, and return whether it exists."""

    def remove_schedule(self, name: str, now: int) -> bool:
        """Delete a schedule and return whether it existed.

        Raises RejectedError if it is declared in code and not paused, because a worker would start it again.
        """

    def declare_schedules(self, manifest: Manifest, now: int) -> None:
        """Reconcile the schedules with a worker's manifest. Raises InvalidJobError if a schedule is invalid."""

    def schedules(self) -> list[Schedule]:
        """Return all schedules, sorted by name."""

    # --- workflows, which `push`, `track` and `cancel` handle too ---

    def workflow(self, id: str, now: int, start: int = 0, limit: int = 1000) -> WorkflowInfo | None:
        """Describe a workflow with at most `limit` steps from the number `start` on. Return None if it is unknown."""

    def workflows(self, state: WorkflowState | None = None, after: str | None = None, limit: int = 100) -> WorkflowPage:
        """Return a page of workflows, newest first. As with `jobs`, a short page need not be the last.

        Raises ValueError if `after` is malformed.
        """

    def cancel_workflow(self, id: str, now: int) -> str:
        """Cancel a workflow, but not a job that has the same id, and return the outcome as `cancel` does."""

    def resume_workflow(self, id: str, now: int) -> int:
        """Run a workflow's failed and cancelled steps again, and return their number.

        Raises RejectedError if the workflow does not exist or was cancelled as a whole.
        """

    # --- administration ---

    def queues(self, now: int) -> list[QueueStats]:
        """Return the statistics of all queues, sorted by name."""

    def counts(self, now: int) -> dict[State, int]:
        """Return the number of jobs in each state."""

    def pause(self, queues: Iterable[str], paused: bool) -> None:
        """Pause or resume queues. The name "*" selects all existing queues."""

    def limit_queue(self, queue: str, limit: Limit | None) -> None:
        """Set a queue's concurrency and rate limit. None removes the limit."""

    def remove_queues(self, queues: Iterable[str], wildcard: bool = True) -> None:
        """Delete queues and their waiting jobs. With `wildcard`, the name "*" selects all existing queues.

        This takes effect at once, however many jobs there are. If there are many, `tick` discards them later, and only
        then do their workflows continue.
        """

    def jobs(self, state: State, job_filter: Filter, now: int, after: str | None = None, limit: int = 100) -> Page:
        """Return a page of matching jobs in the order in which they will run. Dead jobs are ordered by failure time.

        Each call examines a limited number of jobs, so a short or empty page need not be the last. Pass `Page.after` as
        `after` until it is None. For the state "ready", `now` may be in the past, which omits the jobs that have
        become ready since then. For "held_back", it omits those that have been retried since then.
        """

    def job(self, jid: str) -> Job | None:
        """Return the waiting, leased or dead job with this id, or None."""

    def history(
        self, job_filter: Filter, outcome: Outcome | None, now: int, after: str | None = None, limit: int = 100
    ) -> HistoryPage:
        """Return a page of recently finished jobs, newest first. As with `jobs`, a short page need not be the last.

        Raises ValueError if `after` is malformed.
        """

    def finished(self, track: Track, now: int, in_history: bool = True) -> FinishedJob | None:
        """Describe a job that is no longer stored, given its current status. Return None if nothing is known.

        Without `in_history`, only tracked jobs and workflow steps are found.
        """

    def requeue(self, jid: str, now: int) -> bool:
        """Make a waiting or dead job due now, resetting a dead job's failure counts. Return whether it was found."""

    def kill(self, jid: str, now: int) -> bool:
        """Mark a waiting job as permanently failed ("dead"). Return False if the job is missing or running."""

    def discard(self, jid: str, now: int) -> bool:
        """Delete a waiting or dead job. Return False if the job is missing or leased."""

    def explain(self, jid: str, now: int) -> dict[str, Any] | None:
        """Return the job's `state` and the `reasons` why it is not running, or None if it does not exist."""

    def flush(self) -> None:
        """Delete all jobs and queue settings, as Faktory's FLUSH does."""

    # --- lifecycle ---

    def sync(self) -> None:
        """Block the calling greenlet until all earlier changes are durable."""

    def close(self) -> None:
        """Release the store's files or database connections."""


class LocalStore(JobStore, Protocol):
    """A job store that runs inside the broker process and can combine many requests into one disk write."""

    def group_commit(self) -> AbstractContextManager[None]:
        """Return a context manager that defers fsync until it exits, so that the writes inside it share one.

        Calling `sync` inside the block still flushes them immediately.
        """

    def try_sync(self, timeout: float) -> bool:
        """Block the thread for up to `timeout` seconds, and return whether all changes are durable. See `sync`."""

    def excuse_workers(self, now: int) -> None:
        """Let every worker keep its jobs for a full heartbeat timeout from `now`, even if its connections close.

        Call this after a stall of the broker, in which heartbeats were not read and workers gave up on connections.
        """

    def mark_unconfirmed(self, worker: Worker, jid: str, now: int) -> None:
        """Record that the worker may not have received job `jid`, because its connection broke just after the send.

        Unless the worker reports progress or an outcome for the job within the heartbeat timeout, the job is requeued
        without counting a failure.
        """

    def claim_each(self, requests: Sequence[tuple[Worker, tuple[str, ...]]], now: int) -> list[bytes | None]:
        """Lease one job for each (worker, queues) pair. Return each job's JSON, or None where no job is available."""

    def report_each(self, reports: Sequence[tuple[Worker | None, Report]], now: int) -> list[dict[str, RejectedError]]:
        """Record the job outcomes that several workers have reported, in one transaction.

        Returns one dict per report, which maps the id of each job whose outcome was rejected to the error.
        """


def all_jobs(store: JobStore, state: State, job_filter: Filter, now: int) -> Iterator[Job]:
    """Yield every job in `state` that matches `job_filter`, reading one page at a time."""
    after = None
    while True:
        page = store.jobs(state, job_filter, now, after, limit=1000)
        yield from page.jobs
        after = page.after
        if after is None:
            return
