"""What every store of jobs does: the broker behind the wire, the control plane and the SDK.

A store holds jobs and carries out what happens to them; what that makes of a job is decided in `core`, alike for all.
There are two: `embedded` (one process, a directory) and `postgres` (many brokers, a database). One set of tests runs
over both: tests/support/contracts/tasks_store.py.

`now` is milliseconds since 1970, and comes from the caller. What a method did is durable after the next `sync`; whoever
answers somebody syncs first. Every method may be called from any greenlet. All raise StoreFailed when the store is out
of order.
"""

import fnmatch
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import AbstractContextManager
from typing import Any, Literal, Protocol

from msgspec import Struct

from fastcore.tasks.masking import mask_secrets
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.job import BadJob, Job
from fastcore_services.tasks.core.limits import Limit
from fastcore_services.tasks.core.reports import Report
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.store.counters import Counts

State = Literal["ready", "scheduled", "retries", "leased", "dead"]
STATES: tuple[State, ...] = ("ready", "scheduled", "retries", "leased", "dead")
"""`ready`: due; `scheduled`: waits for its time; `retries`: waits after a failure."""


class StoreFailed(Exception):
    """Nothing can be written any more; the text says why, and is for operators."""


DATABASE_UNAVAILABLE = "the broker cannot use its database; see the broker's log"
"""What clients get instead of a database's own message, which names hosts and roles."""


class Refused(Exception):
    """`code` is the word the answer begins with: NOTUNIQUE, DUPLICATE, IDINUSE, FULL, STALE, ERR."""

    def __init__(self, code: str, text: str):
        super().__init__(text)
        self.code = code


class Rules(Struct, frozen=True, kw_only=True):
    """What the settings say."""

    jobs_max: int = 10_000_000
    """Waiting or leased; beyond, a push is refused as FULL."""
    receipts_max: int = 10_000_000
    """Receipts and idempotency records. At the limit, requests that would add one are refused as FULL."""
    crashes_max: int = 5
    dead_days: float = 180.0
    worker_timeout: int = 60_000
    """Milliseconds."""


class QueueFigures(Struct, kw_only=True):
    name: str
    ready: int = 0
    delayed: int = 0
    held_back: int = 0
    """Waiting for room in a limit of their own."""
    leased: int = 0
    paused: bool = False
    oldest: int | None = None
    """Since when the job that is due for longest has been so."""
    limit: Limit | None = None
    pushed: int = 0
    done: int = 0
    failed: int = 0
    lost: int = 0
    """Since this broker started; lost: leases whose worker was gone."""
    service_seconds: float = 0.0
    """From claim to report, the mean of late."""


class Filter(Struct, kw_only=True, frozen=True):
    """Which jobs; what is None matters not."""

    jids: frozenset[str] | None = None
    jobtype: str | None = None
    queue: str | None = None
    text: str | None = None
    """A glob over the job's JSON, as Redis' SCAN MATCH: Faktory calls it regexp."""
    newest_first: bool = False
    """Of dead ones: who died last comes first."""

    def matches(self, job: Job) -> bool:
        """Return whether the filter selects `job`. Secrets are masked first, or a search could reveal them."""
        return (
            (self.jids is None or job.jid in self.jids)
            and (self.jobtype is None or job.jobtype == self.jobtype)
            and (self.queue is None or job.queue == self.queue)
            and (not self.text or fnmatch.fnmatchcase(mask_secrets(job.handed_out(0).decode()), self.text))
        )


class Page(Struct):
    jobs: list[Job]
    after: str | None
    """Where the next page starts; None: there is none."""


class Track(Struct, omit_defaults=True):
    """What is known of a job, also after its end when it is tracked (`custom.track`)."""

    jid: str
    state: Literal["unknown", "pending", "enqueued", "scheduled", "working", "success", "failed", "dead", "cancelled"]
    percent: int | None = None
    desc: str | None = None
    updated_at: str | None = None
    result: Any = None
    """JSON (`msgspec.Raw`) when it is done."""
    failure: dict[str, Any] | None = None
    wid: str | None = None
    started_at: str | None = None
    reserve_until: str | None = None
    """Of one that runs: who has it, since when, and until when at the latest."""
    waits_for: str | None = None
    """For a workflow step that is not enqueued yet: the id of the job or batch that it waits for."""

    @classmethod
    def of_step(cls, jid: str, parent: Job | Group | None) -> "Track | None":
        """Return the state of a step that waits for `parent`, or None if it does not.

        It is dead while its parent has failed, so that nobody waits for it forever. Retrying the parent revives it.
        """
        if isinstance(parent, Job) and jid in parent.options.later_steps:
            failure = parent.told_failure() if parent.died and parent.failure else None
            return cls(jid, "dead" if parent.died else "pending", failure=failure, waits_for=parent.jid)
        if not isinstance(parent, Group) or (needs_success := parent.pending_steps().get(jid)) is None:
            return None
        if needs_success and parent.ended > parent.done:
            failure = {"errtype": "BatchFailed", "message": f"a job of batch {parent.bid} is dead or was cancelled"}
            return cls(jid, "dead", failure=failure, waits_for=parent.bid)
        return cls(jid, "pending", waits_for=parent.bid)

    @property
    def is_deferred(self) -> bool:
        """Whether the job exists but is not enqueued yet: a later workflow step, or a job that was just committed."""
        return self.state == "pending" or self.waits_for is not None

    @property
    def is_final(self) -> bool:
        return self.state in ("success", "dead", "cancelled", "unknown")


class JobStore(Protocol):
    figures: Counts
    schema: str | None
    """The PostgreSQL schema; None for other stores."""
    waits: bool
    """Its methods may wait for others, as for a database: then each caller has a greenlet of its own."""
    woken: Callable[[], None]
    """Set by who serves those that wait: called when by another's doing a job may be due sooner, or has ended."""
    ended: set[str]
    """Ids of tracked jobs that have ended, and of batches with a failed member. The server removes them."""

    # --- producers ---

    def push(self, jobs: Sequence[Job], now: int) -> list[Refused | None]:
        """Return, for each job, None if it was created or else why not. `duplicates.py` handles ids in use."""

    def push_text(self, text: bytes, now: int) -> None:
        """A job's JSON, in UTF-8. Raises BadJob, Refused. `tasks/store/push.py` has this and the next one."""

    def push_array(self, text: bytes, now: int) -> dict[str, str]:
        """An array of them: what was not taken, by jid or place, and why. Raises BadJob: it is no array."""

    def cancel(self, jids: Iterable[str], now: int) -> dict[str, str]:
        """What was done with each: "cancelled" (it waited, and is gone), "told" (its worker hears of it with its next
        BEAT; when that fails or is lost the job does not run again), or "unknown"."""

    def swap_idempotency_record(
        self, key: str, expected: bytes | None, record: bytes | None, until: int, now: int
    ) -> bytes | None:
        """Atomically replace the record of an Idempotency-Key if it equals `expected`, and return the current one.

        None stands for no record. The new record expires at `until`.
        """

    # --- workers ---

    def hello(self, wid: str, hello: dict[str, Any], now: int, timeout: int | None = None) -> Worker: ...

    def release_unheld(self, worker: Worker, holds: Collection[str], epoch: int, now: int) -> bool:
        """Requeue the worker's jobs that are not in `holds`, because their fetch replies were lost.

        Return False, and do nothing, if the worker has already sent a higher `epoch`. An epoch of 0 means none.
        """

    def claim(self, worker: Worker, queues: Sequence[str], n: int, now: int) -> list[bytes]:
        """Up to n jobs for it, as JSON with the number of the lease (`custom.fencing_token`). The first queue that has
        one due comes first; in a queue priority, then age. Within all limits. Expired ones are dropped."""

    def report(self, worker: Worker | None, report: Report, now: int) -> dict[str, Refused]:
        """By jid, what was refused: its lease is over (STALE). One that is not known was done before: no error."""

    def left(self, worker: Worker, now: int, gave_notice: bool = False) -> None:
        """Count a closed connection of the worker.

        If the worker gave notice, its jobs are requeued at once. Otherwise it is lost with its last connection, and
        each of its jobs is requeued with a crash counted. A shared store first allows time to reconnect to any broker.
        """

    def beat(self, worker: Worker, now: int, rss_kb: int = 0) -> list[str]:
        """It lives. Answers which of its jobs are cancelled."""

    def find_worker(self, wid: str, now: int) -> Worker | None:
        """Return the worker to pass to `beat`, or None if it is unknown."""

    def list_workers(self, now: int, with_jobs: bool = False) -> list[Worker]:
        """Return the living workers of all brokers. Their `jobs` may be empty unless `with_jobs` is true."""

    def signal_worker(self, wid: str, state: str) -> None:
        """Set a worker's state to "quiet" or "terminate". The latter is final. Unknown workers are ignored."""

    # --- time ---

    def next_at(self) -> int | None:
        """When `tick` has something to do; None: not before something else happens."""

    def tick(self, now: int) -> None:
        """What is due by the clock: leases that are over, workers not heard of, schedules, the dead to be forgotten."""

    def next_due(self, queues: Iterable[str], now: int) -> int | None:
        """When there may be a job to claim from one of them; at most `now`: there may be one now."""

    # --- progress, results, groups, schedules ---

    def progress(
        self, jid: str, percent: int | None, desc: str | None, now: int, reserve_until: int | None = None
    ) -> None:
        """Of a job that is leased, as far as anything is said of it; reserve_until: its lease lasts until then."""

    def track(self, jid: str, now: int) -> Track: ...

    def open_group(self, group: Group, now: int) -> None:
        """Makes it, or opens it for more members. Raises Refused: its callbacks have been pushed."""

    def commit_group(self, bid: str, now: int) -> None:
        """Raises Refused: there is none."""

    def group(self, bid: str) -> Group | None: ...

    def set_schedule(self, schedule: Schedule, now: int) -> None:
        """Makes it or changes it; ticks are counted from now on when its times change, or it was paused."""

    def remove_schedule(self, name: str) -> bool: ...

    def schedules(self) -> list[Schedule]: ...

    # --- operators ---

    def queues(self, now: int) -> list[QueueFigures]: ...

    def counts(self, now: int) -> dict[State, int]: ...

    def pause(self, queues: Iterable[str], paused: bool) -> None:
        """ "*": all there are."""

    def limit_queue(self, queue: str, limit: Limit | None) -> None: ...

    def remove_queues(self, queues: Iterable[str]) -> None:
        """And the jobs that wait in them."""

    def jobs(self, state: State, chosen: Filter, now: int, after: str | None = None, limit: int = 100) -> Page:
        """In the order in which they run or, of dead ones, died. It looks at a bounded number of jobs: a page may have
        fewer than there are, and `after` all the same."""

    def job(self, jid: str) -> Job | None: ...

    def requeue(self, jid: str, now: int) -> bool:
        """A waiting or dead one waits no longer than for its turn; of a dead one crashes and failures are forgotten."""

    def kill(self, jid: str, now: int) -> bool:
        """A waiting one is dead."""

    def discard(self, jid: str, now: int) -> bool:
        """A waiting or dead one is gone."""

    def why(self, jid: str, now: int) -> dict[str, Any] | None:
        """Why it does not run: `state`, and `reasons`, the first of which is enough. None: there is no such job."""

    def flush(self) -> None:
        """Every job is gone."""

    # --- life ---

    def sync(self) -> None:
        """Until everything done so far is durable. Others may go on meanwhile."""

    def close(self) -> None: ...


class LocalStore(JobStore, Protocol):
    """One in this process, which does much at a time for little more than it does one thing."""

    def together(self) -> AbstractContextManager[None]:
        """What is done inside takes one sync together, unless somebody waits for it before."""

    def doubt(self, worker: Worker, jid: str, now: int) -> None:
        """Note that the connection broke right after this job was sent, so the worker may not have received it.

        Unless the worker mentions the job within the worker timeout, it is requeued without counting a failure.
        """

    def push_texts(self, texts: list[bytes], now: int) -> list[BadJob | Refused | None]:
        """Each for a producer of its own: what it hears, None for yes."""

    def claim_each(self, asked: Sequence[tuple[Worker, tuple[str, ...]]], now: int) -> list[bytes | None]:
        """A job for each worker from its queues, as `claim`."""

    def report_each(self, told: Sequence[tuple[Worker | None, Report]], now: int) -> list[dict[str, Refused]]:
        """Of many workers, as `report`."""
