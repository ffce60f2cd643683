"""Administrative queries and operations of the PostgreSQL store."""

import contextlib
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Any, TypeVar

import msgspec

from fastcore_client._shared.job_options import Limit
from fastcore_client._shared.retry_backoff import Random
from fastcore_services.tasks.core.job import Job, check_queue_names
from fastcore_services.tasks.core.lifecycle import DEAD, LEASED, PARKED, WAITING, Lifecycle
from fastcore_services.tasks.core.limits import Usage
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.core.workflow_records import WorkflowReader
from fastcore_services.tasks.store.interface import (
    Filter,
    Page,
    QueueStats,
    RejectedError,
    State,
    StoreRules,
    Track,
    count_states,
    too_many_jobs,
)
from fastcore_services.tasks.store.jobs import JobsMixin, track_stored
from fastcore_services.tasks.store.postgres.committer import Committer
from fastcore_services.tasks.store.postgres.constants import RETRYING, UNPARKED_EARLY
from fastcore_services.tasks.store.postgres.job_counts import JobCounts, LaneCount
from fastcore_services.tasks.store.postgres.lanes import Lanes
from fastcore_services.tasks.store.postgres.limits import Limits
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pagination import IS_PARKED, IS_UNPARKED_EARLY, page
from fastcore_services.tasks.store.postgres.pool import ConflictError, ConnectionPool
from fastcore_services.tasks.store.postgres.purges import Purges
from fastcore_services.tasks.store.postgres.rows import (
    COLUMNS,
    JobLookup,
    JobRow,
    decode_details,
    decode_row,
    limit_name,
)
from fastcore_services.tasks.store.postgres.sessions import Sessions
from fastcore_services.tasks.store.postgres.workflows import WorkflowRecords
from fastcore_services.tasks.store.workflow_changes import WorkflowChanges

EMPTY_COUNT = LaneCount(0, 0, None)

T = TypeVar("T")

_decode_track = msgspec.json.Decoder(Track).decode

TRACK_BYTES = 1 << 20  # A query for several statuses ends with the one that makes its result larger than this.
_TRACK_SELECT = (
    "SELECT (track_row).status, (track_row).ended, lease_until, in_inbox OR step_in_inbox, in_workflow, j.* FROM "
)
_TRACK_JOINS = (
    " wanted, fastcore.job_status(wanted.jid, %s), fastcore.locate_in_workflows(wanted.jid),"  # noqa: S608
    " LATERAL (SELECT " + COLUMNS + " FROM (SELECT (job_row).*) r) j"
)
TRACK_ONE = _TRACK_SELECT + "(SELECT %s::text AS jid)" + _TRACK_JOINS
TRACK_MANY = (
    _TRACK_SELECT + "(SELECT * FROM (SELECT jid, position, sum("  # noqa: S608
    "coalesce((SELECT octet_length(status) FROM fastcore.tracks WHERE jid = ids.jid), 0)"
    " + coalesce((SELECT octet_length(job) FROM fastcore.jobs WHERE jid = ids.jid), 0)"
    ") OVER (ORDER BY position ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS earlier_bytes"
    " FROM unnest(%s::text[]) WITH ORDINALITY AS ids (jid, position)) sized"
    " WHERE coalesce(earlier_bytes, 0) <= %s)" + _TRACK_JOINS + " ORDER BY wanted.position"
)


class AdminMixin(JobsMixin):
    """Implements the administrative methods of `JobStore` for `PostgresStore`."""

    def __init__(
        self,
        db: ConnectionPool,
        membership: Membership,
        rules: StoreRules,
        rng: Random,
        clock: Callable[[], int],
        timer: Callable[[], float],
        notify: Callable[[list[tuple[int, int]], list[str]], None],
    ):
        self._db = db
        self._membership = membership
        self._rules = rules
        self._clock = clock
        self._lanes = Lanes(db)
        self._limits = Limits(db, self._lanes)
        self._job_counts = JobCounts(db, timer)
        self._committer = Committer(db, self._lanes, self._limits, self._job_counts, rules, rng, notify)
        self._lookup = JobLookup(db)
        self._history = self._committer.history
        self._sessions = Sessions(db, membership)
        self._purges = Purges(db, self._committer)
        self.counters = self._committer.counters
        self._removed: set[str] = set()
        """Names of deleted queues, which are hidden from listings until they are used again.

        The database keeps the rows that define a deleted queue, because other brokers have cached their ids.
        """

    # --- statistics ---

    def counts(self, now: int) -> dict[State, int]:
        counts = self._job_counts.get(now)
        return count_states(self._all_stats(counts), counts.get((DEAD, 0), EMPTY_COUNT).due)

    def _all_stats(self, counts: dict[tuple[str, int], LaneCount]) -> list[QueueStats]:
        return [self._queue_stats(name, counts) for name in self._queue_names()]

    def _queue_names(self) -> list[str]:
        self._lanes.refresh()
        return self._lanes.names()

    def queues(self, now: int) -> list[QueueStats]:
        found = self._all_stats(self._job_counts.get(now))
        self._removed -= {queue.name for queue in found if _is_used(queue)}
        return [queue for queue in found if queue.name not in self._removed]

    def _queue_stats(self, name: str, counts: dict[tuple[str, int], LaneCount]) -> QueueStats:
        """Sum the job counts of a queue's lanes. `counts` is keyed by a state and a lane id."""
        counters = self.counters
        stats = QueueStats(
            name=name,
            paused=name in self._lanes.paused,
            limit=self._lanes.limits.get(name),
            pushed=counters.pushed[name],
            done=counters.done[name],
            failed=counters.failed[name],
            service_seconds=counters.service_seconds.get(name, 0.0),
        )
        for lane in self._lanes.of_queue(name):
            waiting = counts.get((WAITING, lane.id), EMPTY_COUNT)
            parked = counts.get((PARKED, lane.id), EMPTY_COUNT)
            stats.ready += waiting.due
            unparked = counts.get((UNPARKED_EARLY, lane.id), EMPTY_COUNT).delayed
            # The unparked jobs are included in `waiting.delayed`, so move them from there to `held_back`.
            stats.delayed += waiting.delayed - unparked + parked.delayed
            stats.retries += counts.get((RETRYING, lane.id), EMPTY_COUNT).delayed
            stats.held_back += parked.due + unparked
            stats.leased += counts.get((LEASED, lane.id), EMPTY_COUNT).due
            if waiting.due and waiting.oldest is not None:
                stats.oldest = waiting.oldest if stats.oldest is None else min(stats.oldest, waiting.oldest)
        return stats

    # --- workers ---

    def list_workers(self, now: int, with_jobs: bool = False) -> list[Worker]:
        workers = {worker.wid: worker for worker in self._sessions.alive(now)}
        if with_jobs:
            for jid, wid in self._db.run("SELECT jid, worker FROM fastcore.leases()"):
                if wid in workers:
                    workers[wid].jobs.add(jid)
        return list(workers.values())

    def long_leases(self, claimed_before: int, limit: int) -> list[tuple[str, int]]:
        rows = self._db.run(
            "SELECT jid, claimed FROM fastcore.leases() WHERE claimed < %s"
            " AND broker NOT IN (SELECT id FROM fastcore.brokers WHERE id <> %s AND until > %s)"
            " ORDER BY claimed LIMIT %s",
            (claimed_before, self._membership.id, self._membership.at(self._clock()), limit),
        )
        return [(jid, claimed) for jid, claimed in rows]

    def find_worker(self, wid: str, now: int) -> Worker | None:
        return self._sessions.find(wid, now)

    def signal_worker(self, wid: str, state: str) -> None:
        self._sessions.signal(wid, state)

    # --- jobs ---

    def _find(self, jid: str) -> JobRow | None:
        self._purges.finish([jid], [], self._clock())
        return self._lookup.one(jid)

    def jobs(self, state: State, job_filter: Filter, now: int, after: str | None = None, limit: int = 100) -> Page:
        self._lanes.refresh()
        return page(self._db, self._lanes, state, job_filter, now, after, limit)

    def _change_job(self, jid: str, now: int, change: Callable[[Lifecycle[Any], Any], None]) -> bool:
        """Apply `change` to a waiting or dead job, again after a conflict. Return False if it is missing or leased."""
        lost_results = self._db.lost_results
        while True:
            row = self._find(jid)
            if row is None or row.is_leased:
                break
            txn = self._committer.begin(now)
            change(txn, row)
            if self._committer.try_commit(txn):
                return True
        # The job may be gone only because an attempt whose result was lost has changed it.
        self._db.check_not_resent(lost_results)
        return False

    # --- queues ---

    def pause(self, queues: Iterable[str], paused: bool) -> None:
        self._db.run(
            "INSERT INTO fastcore.queues (name, paused) SELECT DISTINCT unnest(%s::text[]), %s::boolean"
            " ON CONFLICT (name) DO UPDATE SET paused = excluded.paused",
            (self._resolve_queues(queues), paused),
        )
        self._lanes.refresh()

    def limit_queue(self, queue: str, limit: Limit | None) -> None:
        """Set a queue's concurrency and rate limit for all brokers, or remove it if `limit` is None."""
        check_queue_names([queue])
        name = f"queue:{queue}"
        if limit is None:
            self._db.run("DELETE FROM fastcore.limits WHERE name = %s", (name,))
        else:
            self._db.run(
                "INSERT INTO fastcore.limits (name, rule) VALUES (%s, %s)"
                " ON CONFLICT (name) DO UPDATE SET rule = excluded.rule",
                (name, msgspec.json.encode(limit).decode()),
            )
        self._lanes.refresh()

    def remove_queues(self, queues: Iterable[str], wildcard: bool = True) -> None:
        names = self._resolve_queues(queues, wildcard)
        self._purges.start(names, self._clock())
        self._delete_queue_settings(names)

    def _delete_queue_settings(self, names: list[str]) -> None:
        self._db.run("DELETE FROM fastcore.queues WHERE name = ANY(%s)", (names,))
        self._db.run("DELETE FROM fastcore.limits WHERE name = ANY(%s)", ([f"queue:{name}" for name in names],))
        self._removed.update(names)
        self._lanes.refresh()

    def flush(self) -> None:
        """Delete all jobs, workflows, history, deduplication records and queue settings."""
        self._db.run(
            # Recording the next row id keeps brokers from writing buffered history of the jobs that were flushed.
            "WITH flushed AS (SELECT fastcore.flush(), fastcore.flush_workflows())"
            " UPDATE fastcore.last_flush SET job_id = nextval('fastcore.arrivals') FROM flushed"
        )
        self._db.run("DELETE FROM fastcore.history")
        self._db.run("WITH cleared AS (DELETE FROM fastcore.receipts) DELETE FROM fastcore.idempotency_keys")
        self._delete_queue_settings(self._resolve_queues(["*"]))

    # --- workflows ---

    def _read_workflows(self, read: Callable[[WorkflowReader], T]) -> T:
        while True:
            with contextlib.suppress(ConflictError):
                return read(WorkflowRecords(self._db))

    def _change_workflow(self, id: str, now: int, change: Callable[[WorkflowChanges], T]) -> T:
        return self._committer.change_workflow(id, now, change)

    def _check_capacity(self, jobs: Collection[Job], now: int) -> RejectedError | None:
        if not self._job_counts.has_capacity(len(jobs), self._rules.jobs_max, now):
            return too_many_jobs(self._rules.jobs_max)
        try:
            # Create the jobs' lanes now, which raises if there would be too many queues.
            for queue, priority in {(job.queue, job.priority) for job in jobs}:
                self._lanes.lane(queue, priority)
        except RejectedError as error:
            return error
        return None

    # --- job status ---

    def track(self, jid: str, now: int) -> Track:
        return next(self.track_many([jid], now))

    def track_many(self, jids: Sequence[str], now: int) -> Iterator[Track]:
        """Yield the status of each job, in order. A query returns about TRACK_BYTES, and the next continues there."""
        if self._lanes.has_purges:  # Delete those that were purged, so that they are not reported as waiting.
            self._purges.finish(jids, keys=[], now=now)
        while jids:
            # PostgreSQL rejects NUL. The empty id matches no job, and keeps the rows aligned with `jids`.
            storable_jids = ["" if "\0" in jid else jid for jid in jids]
            if len(storable_jids) == 1:
                rows = self._db.run(TRACK_ONE, (storable_jids[0], now))
            else:
                rows = self._db.run(TRACK_MANY, (storable_jids, TRACK_BYTES, now))
            for jid, row in zip(jids, rows, strict=False):
                yield self._track_from_row(jid, row, now)
            jids = jids[len(rows) :]

    def _tracked_details(self, jid: str, now: int) -> bytes:
        rows = self._db.run("SELECT status FROM fastcore.tracks WHERE jid = %s AND until > %s", (jid, now))
        return decode_details(rows[0][0]) if rows else b""

    def _track_from_row(self, jid: str, found: tuple[Any, ...], now: int) -> Track:
        """Build the status of `jid` from a row of TRACK_ONE or TRACK_MANY.

        The id is that of a stored job, of one that waits for its import, or of an ended job, in that order of
        precedence. It may also belong to a workflow.
        """
        status_json, has_ended, lease_until, in_inbox, in_workflow, *job_columns = found
        if job_columns[0] is not None:  # The first column is null if no job has this id.
            row = decode_row(tuple(job_columns))
            stored_status = None if status_json is None else _decode_track(status_json)
            return track_stored(row, stored_status, lease_until or row.reserved_until, now)
        if in_inbox:
            return Track(jid, "pending")
        status = _decode_track(status_json) if has_ended else Track(jid, "unknown")
        return self._track_in_workflows(status) if in_workflow else status

    def _is_held_back(self, job: Job, now: int) -> bool:
        condition = IS_PARKED + " OR " + IS_UNPARKED_EARLY
        query = "SELECT 1 FROM fastcore.jobs WHERE jid = %(jid)s AND (" + condition + ")"  # noqa: S608
        return job.linked and bool(self._db.run(query, {"jid": job.jid, "now": now}))

    def _reached_limits(self, job: Job, now: int) -> Iterator[tuple[str, Limit, Usage, list[str]]]:
        """Yield the name, limit, usage and first few holders of each limit that keeps `job` from starting."""
        names = [f"queue:{job.queue}"]
        if name := limit_name(job):
            names.append(name)
        for limit_state in self._limits.load(names).values():
            if limit_state.available(now) < 1:
                subject = "the queue" if limit_state.name.startswith("queue:") else repr(limit_state.limit.key)
                rows = self._db.run(
                    "SELECT jid FROM fastcore.jobs WHERE limited = %s AND state IN :RUNNING ORDER BY token LIMIT 3",
                    (limit_state.name,),
                )
                yield subject, limit_state.limit, limit_state.usage, [jid for (jid,) in rows]


def _is_used(queue: QueueStats) -> bool:
    return bool(queue.ready or queue.delayed or queue.held_back or queue.leased or queue.paused or queue.limit)
