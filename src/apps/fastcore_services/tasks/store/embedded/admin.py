"""Administrative queries and operations of the embedded store."""

from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Any, TypeVar

from fastcore.jobindex import JobIndex
from fastcore_client._shared.job_options import Limit
from fastcore_client._shared.retry_backoff import Random
from fastcore_services.tasks.core.job import Job, check_queue_names
from fastcore_services.tasks.core.lifecycle import Lifecycle, StoredJob
from fastcore_services.tasks.core.limits import Usage
from fastcore_services.tasks.core.workflow_records import WorkflowReader
from fastcore_services.tasks.store.embedded.database import (
    Database,
    QueueSettings,
    decode_tracked,
    encode,
)
from fastcore_services.tasks.store.embedded.queue_index import QUEUES_MAX, SINGLE_QUEUE
from fastcore_services.tasks.store.embedded.state import MemoryState
from fastcore_services.tasks.store.embedded.transaction import Transaction, too_many_queues
from fastcore_services.tasks.store.embedded.workflows import WorkflowRecords
from fastcore_services.tasks.store.interface import (
    Filter,
    Page,
    QueueStats,
    RejectedError,
    State,
    Track,
    count_states,
    too_many_jobs,
)
from fastcore_services.tasks.store.jobs import CHUNK_BYTES, PURGE_CHUNK, JobsMixin, track_stored
from fastcore_services.tasks.store.workflow_changes import WorkflowChanges

SCAN_MAX = 200  # Maximum number of jobs scanned per page. The scan blocks the broker for about 4 ms.

T = TypeVar("T")


class AdminMixin(JobsMixin):
    """Implements the administrative methods of `JobStore` for `EmbeddedStore`."""

    def __init__(self, db: Database, memory: MemoryState, now: int, rng: Random):
        self._db = db
        self._memory = memory
        self._now = now
        self._rng = rng
        self.counters = memory.counters
        self._history = memory.history
        self._purge_cursor: bytes | None = None
        """The key at which the search for purged jobs continues."""

    def _begin(self, now: int) -> Transaction:
        self._now = now
        return Transaction(self._memory, now, self._rng)

    def _change_in_chunks(self, jids: list[str], change: Callable[[Transaction, StoredJob], object], now: int) -> None:
        """Apply `change` to each job that still exists, in as many transactions as their sizes require."""
        pending = deque(jids)
        while pending:
            txn = self._begin(now)
            while pending and not txn.is_large:
                stored = self._memory.load(pending.popleft())
                if stored is not None:
                    change(txn, stored)
            txn.commit()

    # --- statistics ---

    def counts(self, now: int) -> dict[State, int]:
        return count_states(self.queues(now), self._memory.dead)

    def queues(self, now: int) -> list[QueueStats]:
        memory = self._memory
        memory.waiting.wake(now)  # Otherwise, jobs would count as held back until the next fetch.
        leased = Counter(lease.queue for lease in memory.leases.values())
        return [self._queue_stats(name, leased[name], now) for name in sorted({*self._queue_names(), *leased})]

    def _queue_names(self) -> list[str]:
        waiting = self._memory.waiting
        return sorted({*waiting.ready.unkeyed.queues(), *+waiting.held_back, *self._memory.queues})

    def _queue_stats(self, name: str, leased: int, now: int) -> QueueStats:
        memory = self._memory
        counters = self.counters
        stats = memory.waiting.count(name, now)
        settings = memory.queues.get(name, QueueSettings())
        stats.leased = leased
        stats.paused = settings.paused
        stats.limit = settings.limit
        stats.oldest = memory.waiting.ready.next_run_at(name) if stats.ready else None
        stats.pushed = counters.pushed[name]
        stats.done = counters.done[name]
        stats.failed = counters.failed[name]
        stats.service_seconds = counters.service_seconds.get(name, 0.0)
        return stats

    # --- jobs ---

    def _find(self, jid: str) -> StoredJob | None:
        self._discard_purged([jid], self._now)
        return self._memory.load(jid)

    def job(self, jid: str) -> Job | None:
        self._discard_purged([jid], self._now)
        return self._memory.find(jid)

    def jobs(self, state: State, job_filter: Filter, now: int, after: str | None = None, limit: int = 100) -> Page:
        """Return a page of the jobs in `state`. It can be short and still have a cursor, as its scan is bounded."""
        self._memory.waiting.wake(now)  # Jobs that their limit allows by now must be listed as ready.
        found: list[Job] = []
        size = 0
        for scanned, (jid, cursor) in enumerate(self._in_state(state, job_filter, now, after or ""), 1):
            job = self._memory.find(jid)
            if job is not None:
                size += job.size
                if self._has_state(job, state, now) and job_filter.matches(job):
                    found.append(job)
            if len(found) == limit or scanned == SCAN_MAX or size > CHUNK_BYTES:
                return Page(found, cursor)
        return Page(found, None)

    def _has_state(self, job: Job, state: State, now: int) -> bool:
        """Return whether `job` is in `state` at the time `now`."""
        if job.died:
            return state == "dead"
        if job.jid in self._memory.leases:
            return state == "leased"
        if job.run_at > now:
            return state == ("retries" if job.failures else "scheduled")
        waiting = self._memory.waiting
        if job.jid in waiting.throttled:
            return state == "held_back"
        # A bulk action lists jobs as of its start, and must not see those that their limit has admitted since.
        return state == "ready" and waiting.admitted_at.get(job.jid, now) <= now

    def _in_state(self, state: State, job_filter: Filter, now: int, after: str) -> Iterator[tuple[str, str]]:
        """Yield (job id, pagination cursor) for candidate jobs after the cursor `after`.

        Some candidates may not be in `state` or match `job_filter`, so the caller must check each one.
        """
        if state == "dead":
            cursor = bytes.fromhex(after)
            newest = job_filter.newest_first
            start = None
            stop = None
            if cursor and newest:
                stop = cursor
            elif cursor:
                start = cursor + b"\0"  # The first possible key after the cursor.
            for key in self._db.dead.scan(start, stop, reverse=newest, include_value=False):
                yield key[8:].decode(), key.hex()  # The key is the time of death, followed by the job's id.
        elif state == "leased":
            leases = sorted(self._memory.leases.values(), key=lambda lease: lease.token)
            for lease in leases:  # The cursor is the fencing token of the last lease on the previous page.
                if lease.token > int(after or 0):
                    yield lease.jid, str(lease.token)
        elif state == "retries":
            yield from self._scan([(self._memory.waiting.retries, SINGLE_QUEUE)], after)
        else:
            sources = self._sources(state, job_filter.queue)
            if state == "scheduled":
                yield from self._scan(sources, after, not_due=now)
            else:
                yield from self._scan(sources, after, due=now)

    def _sources(self, state: State, queue: str | None) -> list[tuple[JobIndex, str]]:
        """Return the (job index, queue name) pairs that may hold jobs in `state` of `queue`, or of any queue."""
        waiting = self._memory.waiting
        sources = []
        # A scheduled job can be in either index. Only `ready` has ready jobs, and only `throttled` held-back ones.
        if state != "held_back":
            sources += [(index, name) for index, name in waiting.ready.sources() if queue in (None, name)]
        if state != "ready":
            sources += waiting.throttled.sources()
        return sources

    def _scan(self, sources: list[tuple[JobIndex, str]], after: str, **when: int) -> Iterator[tuple[str, str]]:
        """Yield (job id, pagination cursor) for the jobs in each (job index, queue name) pair of `sources`.

        A cursor refers to a queue by its position in `sources`. Jobs can therefore be repeated or skipped if queues are
        added or removed between pages.
        """
        source_text, _, position_hex = after.partition(":")
        position = bytes.fromhex(position_hex) if position_hex else None
        first_source = int(source_text or 0)
        for source_number, (index, queue) in enumerate(sources[first_source:], first_source):
            while True:
                page, position = index.page(queue, position, 1, **when)
                # A position of None means that this source is exhausted, so the cursor points to the next one.
                cursor = f"{source_number + 1}:" if position is None else f"{source_number}:{position.hex()}"
                for entry in page:
                    yield str(entry.id), cursor
                if position is None:
                    break

    def _change_job(self, jid: str, now: int, change: Callable[[Lifecycle[Any], Any], None]) -> bool:
        """Apply `change` to a waiting or dead job, and commit. Return False if the job is unknown or leased."""
        stored = self._find(jid)
        if stored is None or stored.is_leased:
            return False
        txn = self._begin(now)
        change(txn, stored)
        txn.commit()
        return True

    # --- queues ---

    def pause(self, queues: Iterable[str], paused: bool) -> None:
        for queue in self._resolve_queues(queues):
            limit = self._memory.queues.get(queue, QueueSettings()).limit
            self._save_queue(queue, QueueSettings(paused, limit))

    def limit_queue(self, queue: str, limit: Limit | None) -> None:
        check_queue_names([queue])
        self._save_queue(queue, QueueSettings(self._memory.queues.get(queue, QueueSettings()).paused, limit))

    def _save_queue(self, queue: str, settings: QueueSettings) -> None:
        self._db.put(self._db.queues, queue.encode(), encode(settings))
        self._memory.apply_queue_settings(queue, settings)

    def remove_queues(self, queues: Iterable[str], wildcard: bool = True) -> None:
        """Delete queues with their settings and waiting jobs. A long backlog is hidden now and deleted by `tick`."""
        memory = self._memory
        names = set(self._resolve_queues(queues, wildcard))
        # Deleting a job can enqueue a callback in one of the queues, so repeat until they are empty.
        # More than PURGE_CHUNK jobs are left to a purge, which deletes them later.
        while True:
            jids = memory.waiting.job_ids(names, PURGE_CHUNK + 1)
            if not jids or len(jids) > PURGE_CHUNK:
                break
            self._change_in_chunks(jids, Transaction.discard, self._now)
        memory.reserve_tokens(1)
        # If jobs remain, start a purge. A job that is enqueued during a purge stores that purge's number in
        # `spared_by`, and survives it. The number is a fencing token, so it is higher than that of any earlier purge.
        purges = dict.fromkeys(names, memory.next_token()) if jids else {}
        batch = self._db.store.write_batch()
        for name in names:
            batch.delete(name.encode(), keyspace=self._db.queues)
        for name, number in purges.items():
            batch.put(name.encode(), number.to_bytes(8, "big"), keyspace=self._db.purges)
        self._db.write(batch, urgent=True)
        if purges:
            memory.purges = memory.purges | purges
            self._purge_cursor = None  # Restart the scan, because it may have passed jobs of these queues.
        memory.queues = {name: settings for name, settings in memory.queues.items() if name not in names}
        memory.waiting.remove_queues(names, self._now)

    def _discard_purged(self, jids: Iterable[str], now: int) -> None:
        """Discard the purged jobs among `jids` now, which frees their ids and uniqueness keys."""
        if self._memory.purges:
            jobs = filter(None, map(self._memory.find_stub, set(jids)))
            self._change_in_chunks([job.jid for job in jobs if self._memory.is_purged(job)], Transaction.discard, now)

    def _continue_purges(self, now: int) -> None:
        """Discard the purged jobs among the next PURGE_CHUNK stored ones. The purges end when the scan does."""
        purged = []
        last_key = None
        size = 0
        for last_key, record in self._db.jobs.scan(self._purge_cursor, limit=PURGE_CHUNK, fill_cache=False):
            job = self._db.decode_job(last_key, record)
            if self._memory.is_purged(job):
                purged.append(job.jid)
            size += len(record)
            if size > CHUNK_BYTES:
                break
        self._change_in_chunks(purged, Transaction.discard, now)
        self._memory.waiting.ready.unkeyed.purge()
        if last_key is not None:
            self._purge_cursor = last_key + b"\0"  # The first possible key after it.
            return
        # The scan has reached the end, so every purge is complete. Delete their records, even if the disk is full.
        batch = self._db.purges.write_batch()
        batch.delete_range()
        self._db.write(batch, urgent=True)
        self._memory.purges.clear()

    def flush(self) -> None:
        self._db.clear()
        self._memory.clear()

    # --- workflows ---

    def _read_workflows(self, read: Callable[[WorkflowReader], T]) -> T:
        return read(WorkflowRecords(self._memory))

    def _change_workflow(self, id: str, now: int, change: Callable[[WorkflowChanges], T]) -> T:
        txn = self._begin(now)
        result = change(txn.workflows)
        txn.commit()
        return result

    def _check_capacity(self, jobs: Collection[Job], now: int) -> RejectedError | None:
        """Return the error for adding `jobs` if that exceeds the limit on jobs or on queues, or else None."""
        memory = self._memory
        if len(memory.waiting) + len(memory.leases) + len(jobs) > memory.rules.jobs_max:
            return too_many_jobs(memory.rules.jobs_max)
        # `counters.pushed` has one entry per queue, so it also serves as the set of known queues.
        new_queues = {job.queue for job in jobs if job.queue not in self.counters.pushed}
        if new_queues and len(self.counters.pushed) + len(new_queues) > QUEUES_MAX:
            return too_many_queues()
        return None

    # --- job status ---

    def track(self, jid: str, now: int) -> Track:
        """Return the status of an id, which may belong to a job, a step or a workflow."""
        self._now = now
        stored = self._find(jid)
        packed = self._db.tracks.get(jid.encode())
        status = None if packed is None else Track.of_record(jid, decode_tracked(packed))
        if stored is not None:
            reserved_until = self._memory.leases[jid].until if stored.is_leased else 0
            return track_stored(stored, status, reserved_until, now)
        if status is None or not status.is_final:  # A job that is not tracked can leave a progress record behind.
            status = Track(jid, "unknown")
        return self._track_in_workflows(status)

    def track_many(self, jids: Sequence[str], now: int) -> Iterator[Track]:
        return (self.track(jid, now) for jid in jids)

    def _tracked_details(self, jid: str, now: int) -> bytes:
        packed = self._db.tracks.get(jid.encode())
        return b"" if packed is None else decode_tracked(packed).details

    def _is_held_back(self, job: Job, now: int) -> bool:
        return self._has_state(job, "held_back", now)

    def _reached_limits(self, job: Job, now: int) -> Iterator[tuple[str, Limit, Usage, list[str]]]:
        """Yield the name, limit, usage and first few holders of each limit that keeps `job` from starting."""
        waiting = self._memory.waiting
        queue_state = waiting.queue_limits.get(job.queue)
        if queue_state is not None and queue_state.available(now) < 1:
            yield "the queue", queue_state.limit, queue_state.usage, []
        limit = job.limit
        if not limit or not limit.key:
            return
        key_state = waiting.key_limits.get(limit.key)
        if key_state is not None and key_state.available(now) < 1:
            holders = sorted(lease.jid for lease in self._memory.leases.values() if lease.limit == limit.key)
            yield repr(limit.key), key_state.limit, key_state.usage, holders[:3]
