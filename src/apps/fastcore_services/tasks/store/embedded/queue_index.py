"""The in-memory index of waiting jobs, which enforces limits and selects the next job to run.

`ready` holds the jobs that can start once they are due. A job with a `custom.limit` waits in `throttled`, under its
limit key and queue, and moves to `ready` when the limit has capacity. A claim therefore never scans blocked jobs, and
limits cost nothing for jobs that have none.

Every queue that shares a limit is offered its whole capacity, because some of them may be paused or have no worker.
`start` enforces the limit, and sends the surplus jobs back.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import chain, islice

from msgspec import Struct

from fastcore.jobindex import RUN_AT_MAX, JobIndex
from fastcore.jobindex import Job as IndexEntry
from fastcore_client._shared.job_options import Limit
from fastcore_services.tasks.core import limits
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.limits import Starts, Usage
from fastcore_services.tasks.store.embedded.fair_index import QUEUES_MAX as INDEX_QUEUES_MAX
from fastcore_services.tasks.store.embedded.fair_index import FairIndex, short_name
from fastcore_services.tasks.store.interface import QueueStats

QUEUES_MAX = 65_536
"""Maximum number of distinct queues that producers can push to between two restarts of the broker."""
FAIR_ADMITTED_MAX = 8
"""Maximum number of waiting jobs that reserve capacity under a limit whose jobs have fairness keys.

Otherwise, the first key's backlog would reserve the whole rate before any other key has a job.
"""
SINGLE_QUEUE = "all"  # A placeholder queue name for a `JobIndex` that is used only to order entries by time.


class LimitedQueue(Struct):
    """The waiting jobs of one queue that have the limit `key`. `name` identifies them in a `JobIndex`."""

    name: str
    key: str
    queue: str
    admitted: int = 0
    """The number of these jobs that are in `ready`."""
    has_fairness_keys: bool = False


class LimitState(Struct):
    """A rate or concurrency limit, its usage, and the queues in which jobs wait for it."""

    limit: Limit
    usage: Usage
    queues: dict[str, LimitedQueue] = {}
    is_saved: bool = False
    """Whether `limit` is saved on disk, because some jobs may carry other values."""

    def available(self, now: int) -> int:
        return limits.available(self.limit, self.usage, now)


class QueueIndex:
    """An in-memory index that selects each queue's next job by priority and due time.

    It holds back jobs that would exceed a rate or concurrency limit.
    """

    def __init__(self, load: Callable[[str], Job], save_limit: Callable[[str, Limit | None], None]):
        """Create an empty index.

        Args:
            load: Reads a waiting job by its jid.
            save_limit: Stores the changed values of the limit with a key, or deletes them if it is given None.
        """
        self._load = load
        self._save_limit = save_limit
        self.ready = FairIndex()
        self.throttled = FairIndex()
        self.held_back: Counter[str] = Counter()
        """Number of throttled jobs by queue, including those that are not due."""
        self.admitted_at: dict[str, int] = {}
        """When each job in `ready` that has a limit was moved there."""
        self.retries = JobIndex()
        """A secondary index of the jobs that await a retry, ordered by time."""
        self._retries_by_queue = JobIndex(max_queues=INDEX_QUEUES_MAX)
        self._delayed_throttled = JobIndex(max_queues=INDEX_QUEUES_MAX)
        """The throttled jobs that were not due when they were added. Like `_retries_by_queue`, it serves counting."""
        self.key_limits: dict[str, LimitState] = {}
        self._wakes = JobIndex()
        """The names of the `LimitedQueue`s, ordered by when each must be rechecked for jobs to unblock."""
        self._limited_queues: dict[str, LimitedQueue] = {}
        self.queue_limits: dict[str, LimitState] = {}

    def __len__(self) -> int:
        return len(self.ready) + len(self.throttled)

    def __contains__(self, jid: str) -> bool:
        return jid in self.ready or jid in self.throttled

    def add(self, job: Job, now: int) -> None:
        """Add a waiting job to the index. It cannot be claimed while its rate or concurrency limit is exhausted."""
        limit = job.limit
        if limit is None:
            self.ready.add(job.jid, job.queue, job.priority, job.run_at, job.fairness_key, now)
        else:
            # A job with a limit starts as throttled. `_admit` moves it to `ready` if the limit allows.
            self._limit_state(limit)  # This creates the limit's state if it is new.
            limited = self._limited_queue(limit.key, job.queue)
            limited.has_fairness_keys |= bool(job.fairness_key)
            self.throttled.add(job.jid, limited.name, job.priority, job.run_at, job.fairness_key, now)
            self.held_back[job.queue] += 1
            if job.run_at > now:
                self._delayed_throttled.add(job.jid, job.queue, priority=0, run_at=job.run_at)
            self._admit(limited, now)
        if job.failures and job.run_at > now:
            self.retries.add(job.jid, SINGLE_QUEUE, priority=0, run_at=job.run_at)
            self._retries_by_queue.add(job.jid, job.queue, priority=0, run_at=job.run_at)

    def count(self, queue: str, now: int) -> QueueStats:
        """Return statistics in which only the numbers of waiting jobs are set."""
        depth = self.ready.depth(queue, now)
        # A throttled job that is not due yet is reported as delayed, not as held back.
        delayed_throttled = self._delayed_throttled.depth(queue, now).delayed
        return QueueStats(
            name=queue,
            ready=depth.ready,
            delayed=depth.delayed + delayed_throttled,
            retries=self._retries_by_queue.depth(queue, now).delayed,
            held_back=self.held_back[queue] - delayed_throttled,
        )

    def _limit_state(self, limit: Limit) -> LimitState:
        if limit.key not in self.key_limits:
            self.key_limits[limit.key] = LimitState(limit, Usage())
        return self.key_limits[limit.key]

    def reconcile(self, limit: Limit, is_new: bool, now: int) -> None:
        """Handle a just added job whose `limit` may have other values than the current ones.

        A new job changes the limit. A requeued job carries old values, so the current ones stay.
        """
        limit_state = self.key_limits[limit.key]
        if limit == limit_state.limit:
            return
        if is_new:
            self.redefine(limit, now)
        elif not limit_state.is_saved:
            self.redefine(limit_state.limit, now)  # Save the current values, so that a restart does not take the job's.

    def redefine(self, limit: Limit, now: int) -> None:
        """Change the values of a limit, and save them until no job uses it."""
        limit_state = self.key_limits.get(limit.key)
        if limit_state is None:  # No job uses the limit, so delete its stored values.
            self._save_limit(limit.key, None)
            return
        limit_state.limit = limit
        limit_state.is_saved = True
        self._save_limit(limit.key, limit)
        self.recheck(limit.key, now)

    def discard(self, job: Job, now: int) -> None:
        """Remove a job from the index, if it is there."""
        for index in (self.retries, self._retries_by_queue, self._delayed_throttled):
            index.discard(job.jid)
        if not self.ready.discard(job.jid):
            was_throttled = self.throttled.discard(job.jid)
            if was_throttled:
                self.held_back[job.queue] -= 1
            return
        # A ready job with a limit has reserved some of its capacity, which another job can now have.
        limit = job.limit
        if limit is not None:
            limited = self.key_limits[limit.key].queues[job.queue]
            limited.admitted -= 1
            self.admitted_at.pop(job.jid, None)
            self._admit(limited, now)

    def job_ids(self, queues: Collection[str], n: int) -> list[str]:
        """Return the ids of up to `n` waiting jobs of `queues`."""
        throttled_names = [limited.name for limited in self._limited_queues.values() if limited.queue in queues]

        def entries() -> Iterator[IndexEntry]:
            for fair_index, index_queues in ((self.ready, queues), (self.throttled, throttled_names)):
                for name in index_queues:
                    for index in (fair_index.unkeyed, fair_index.keyed):
                        page, _ = index.page(name, None, n)
                        yield from page

        return [str(entry.id) for entry in islice(entries(), n)]

    def remove_queues(self, queues: Collection[str], now: int) -> None:
        """Remove queues with their limits and jobs. Only the jobs that await a retry are visited one by one."""
        for queue in queues:
            # Claiming at the latest possible time removes all of the queue's entries, due or not, in chunks.
            while entries := self._retries_by_queue.claim(queue, RUN_AT_MAX, 1000):
                for entry in entries:
                    self.retries.discard(entry.id)
            self.ready.drop(queue)
            self._delayed_throttled.drop(queue)
            self.held_back.pop(queue, None)
            self.queue_limits.pop(queue, None)
        self.admitted_at = {jid: at for jid, at in self.admitted_at.items() if jid in self.ready}
        for limited in [limited for limited in self._limited_queues.values() if limited.queue in queues]:
            self.throttled.drop(limited.name)
            limited.admitted = 0
            self._admit(limited, now)  # With no jobs left, this forgets the queue, and its limit if that is unused.

    def clear(self) -> None:
        for index in (
            self.ready,
            self.throttled,
            self.retries,
            self._retries_by_queue,
            self._delayed_throttled,
            self._wakes,
        ):
            index.clear()
        self.held_back.clear()
        self.admitted_at.clear()
        self.key_limits.clear()
        self._limited_queues.clear()
        self.queue_limits.clear()

    # --- claiming ---

    def take(self, queues: Sequence[str], n: int, now: int) -> Iterator[list[IndexEntry]]:
        """Remove up to `n` due jobs from `queues`, and yield them in batches. The caller may stop after any batch.

        For each job, the caller must then call either `start` to run it, or `put_back` to return it to the index.
        """
        if self._wakes:
            self.wake(now)
        # Without queue limits and fairness keys, one call to the index serves all queues.
        if not self.queue_limits and not self.ready.keyed:
            entries = self.ready.unkeyed.claim(queues, now, n, "strict")
            if entries:
                yield entries
            return
        for queue in queues:
            limit_state = self.queue_limits.get(queue)
            maximum = n if limit_state is None else min(n, limit_state.available(now))
            for entries in self.ready.claim(queue, now, maximum):
                n -= len(entries)
                yield entries

    def start(self, job: Job, now: int) -> str | None:
        """Count a job that is about to run against the rate and concurrency limits that apply to it.

        Both the queue and the job's options can set a limit. If the limit in the options is exhausted, the job goes
        back to waiting and None is returned. Otherwise the result is that limit's key, or "" if the options set no
        limit.
        """
        if self.retries:
            self.retries.discard(job.jid)
            self._retries_by_queue.discard(job.jid)
        key = ""
        limit = job.limit if job.linked else None
        if limit is not None:
            key = limit.key
            limit_state = self.key_limits[limit.key]
            limited = limit_state.queues[job.queue]
            limited.admitted -= 1  # The job gives up the capacity that it reserved when it became ready.
            self.admitted_at.pop(job.jid, None)
            # Every queue that shares the limit was offered its whole capacity, so another may have used it up.
            if limit_state.available(now) < 1:
                self.throttled.add_first(job.jid, limited.name, job.priority, job.run_at, job.fairness_key)
                self.held_back[job.queue] += 1
                self._admit(limited, now)
                return None
            limits.start(limit_state.limit, limit_state.usage, now)
            self._admit(limited, now)
        queue_limit = self.queue_limits.get(job.queue)
        if queue_limit is not None:
            limits.start(queue_limit.limit, queue_limit.usage, now)
        return key

    def put_back(self, entry: IndexEntry) -> None:
        """Put a job that `take` removed back into the index, because the job was not started.

        It loses its fairness key. `take` yields jobs with a key singly, so only those that have expired are put back.
        """
        self.ready.unkeyed.add(entry.id, entry.queue, entry.priority, entry.run_at)

    def ended(self, queue: str, key: str, now: int) -> None:
        """Stop counting a job against its concurrency limits, because it is no longer running.

        Two limits can apply: that of its `queue`, and the one named `key` in the job's options (empty if there is
        none).
        """
        limit_state = self.key_limits.get(key) if key else None
        if limit_state is not None:
            limit_state.usage.running -= 1
            limited = self._limited_queue(key, queue)
            was_exhausted = limit_state.usage.running + 1 == limit_state.limit.concurrency
            if was_exhausted:  # Other queues may be waiting for this.
                self.recheck(key, now)
            else:
                self._admit(limited, now)
        queue_limit = self.queue_limits.get(queue)
        if queue_limit is not None:
            queue_limit.usage.running -= 1

    def limit_queue(self, queue: str, limit: Limit | None, usage: Usage) -> None:
        """Set the queue's rate and concurrency limit, or remove it if `limit` is None.

        `usage` counts the queue's running and recently started jobs. It is ignored if the queue already has a limit,
        whose counts are kept.
        """
        if limit is None:
            self.queue_limits.pop(queue, None)
        else:
            old = self.queue_limits.get(queue)
            self.queue_limits[queue] = LimitState(limit, usage if old is None else old.usage)

    def restore_starts(self, limit: Limit, starts: Starts, now: int) -> None:
        """Restore a rate limit's record of recent job start times after the broker restarts."""
        self.key_limits[limit.key] = LimitState(limit, Usage(0, starts))
        self._admit(self._limited_queue(limit.key, ""), now)  # Sets the timer that forgets the limit.

    def recovered(self, limit: Limit) -> None:
        """Count a job that was already running before the broker restarted against its concurrency limit."""
        self._limit_state(limit).usage.running += 1

    # --- timers ---

    def next_due(self, queues: Iterable[str], now: int) -> int | None:
        """Return the earliest time at which one of the queues may have a job to claim, or None."""
        times = [self._wakes.next_run_at(SINGLE_QUEUE), *(self._next_of(queue, now) for queue in queues)]
        return min((time for time in times if time is not None), default=None)

    def _next_of(self, queue: str, now: int) -> int | None:
        due = self.ready.next_run_at(queue)
        limit_state = self.queue_limits.get(queue)
        if due is None or limit_state is None or limit_state.available(now) > 0:
            return due
        available_at = limits.next_available_at(limit_state.limit, limit_state.usage, now)
        return None if available_at is None else max(due, available_at)

    def wake(self, now: int) -> None:
        """Recheck the rate and concurrency limits whose timers have expired, and unblock the jobs that they now
        allow.
        """
        for entry in self._wakes.claim(SINGLE_QUEUE, now, 1000):
            self._admit(self._limited_queues[str(entry.id)], now)

    def recheck(self, key: str, now: int) -> None:
        """Unblock the jobs that the limit `key` now allows, in all queues."""
        for limited in list(self.key_limits[key].queues.values()):
            self._admit(limited, now)

    def _limited_queue(self, key: str, queue: str) -> LimitedQueue:
        queues = self.key_limits[key].queues
        if queue not in queues:
            name = short_name(queue, key)
            queues[queue] = LimitedQueue(name, key, queue)
            self._limited_queues[name] = queues[queue]
        return queues[queue]

    def _admit(self, limited: LimitedQueue, now: int) -> None:
        """Unblock as many of a queue's jobs as their rate or concurrency limit allows, and schedule the next check."""
        limit_state = self.key_limits[limited.key]
        name = limited.name
        capacity = limit_state.available(now)
        if limited.has_fairness_keys:  # Admit only a few, so that one key's backlog cannot reserve the whole rate.
            capacity = min(capacity, FAIR_ADMITTED_MAX)
        free = capacity - limited.admitted  # The admitted jobs are in `ready`, and have reserved their share.
        if free > 0:
            for entry in chain.from_iterable(self.throttled.claim(name, now, free)):
                job = self._load(str(entry.id))
                self.ready.add(job.jid, job.queue, job.priority, job.run_at, job.fairness_key, now)
                if limited.has_fairness_keys and not job.fairness_key:
                    self.ready.add_unkeyed_turn(job.queue, job.priority, now)
                self.held_back[job.queue] -= 1
                self._delayed_throttled.discard(job.jid)
                self.admitted_at[job.jid] = now
                limited.admitted += 1
                free -= 1
        self._wakes.discard(name)
        due = self.throttled.next_run_at(name)
        if due is None:
            if not limited.admitted:
                self._drop(limited, now)
        elif free > 0:  # There is capacity, but the next job is not due yet.
            self._wakes.add(name, SINGLE_QUEUE, priority=0, run_at=due)
        elif not limited.admitted:  # Otherwise, the start of an admitted job causes the next check.
            available_at = limits.next_available_at(limit_state.limit, limit_state.usage, now)
            if available_at is not None:
                self._wakes.add(name, SINGLE_QUEUE, priority=0, run_at=max(due, available_at))

    def _drop(self, limited: LimitedQueue, now: int) -> None:
        """Forget a queue in which no job waits for a limit, and the limit too if no job uses it.

        If recent job starts still count against the rate of an unused limit, recheck it later.
        """
        limit_state = self.key_limits[limited.key]
        is_limit_unused = len(limit_state.queues) == 1 and not limit_state.usage.running
        if is_limit_unused:
            until = limits.window_end(limit_state.limit, limit_state.usage)
            if until > now:
                self._wakes.add(limited.name, SINGLE_QUEUE, priority=0, run_at=until)
                return
            del self.key_limits[limited.key]
            if limit_state.is_saved:
                self._save_limit(limited.key, None)  # None deletes the stored values.
        del limit_state.queues[limited.queue], self._limited_queues[limited.name]
        self.throttled.drop(limited.name)
