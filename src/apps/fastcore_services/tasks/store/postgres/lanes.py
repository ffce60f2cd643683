"""A cache of when the next job is due in each lane. A lane holds the jobs of one queue with one priority.

Jobs with a fairness key have separate lanes; see sql/fairness.sql.

The cached time is a lower bound. If it is too early, the only cost is a query that finds no job.
"""

import threading
from collections.abc import Iterable

import msgspec

from fastcore_client._shared.job_options import Limit
from fastcore_services.tasks.store.interface import RejectedError
from fastcore_services.tasks.store.postgres.constants import KEYED
from fastcore_services.tasks.store.postgres.pool import ConnectionPool

LANES_MAX = 65_536
FAIRNESS_INTERVAL = 16
"""One in this many fetched jobs is chosen by age instead of priority, so that low priorities do not starve."""

decode_limit = msgspec.json.Decoder(Limit).decode


class QueueSettings(msgspec.Struct):
    """The result of the SQL function `fastcore.queue_settings`."""

    lane_count: int
    paused: set[str]
    has_purges: bool
    limits: dict[str, str]
    """The JSON of each queue's limit, by queue name."""


_decode_settings = msgspec.json.Decoder(QueueSettings).decode


class Lane:
    """Represents the jobs of one queue that have the same priority, and caches when the next of them is due."""

    __slots__ = ("claimed", "claimed_until", "due", "id", "priority", "queue", "version")

    def __init__(self, id: int, queue: str, priority: int, due: int | None):
        self.id = id
        self.queue = queue
        self.priority = priority
        self.due = due
        """A lower bound on when the next job with this queue and priority is due, or None if there is no such job."""
        self.version = 0
        """Incremented whenever a job is added, to detect that the result of a concurrent database query is stale."""
        self.claimed = 0
        self.claimed_until = 0
        """The number of jobs fetched recently (`claimed`), and the latest due time among them (`claimed_until`).

        Once enough jobs were fetched, index scans are made to start at that time, which skips their dead index entries.
        """

    def expect(self, due: int) -> None:
        """Record that a job with this queue and priority may become ready to run at `due` (Unix milliseconds)."""
        self.version += 1
        self.due = due if self.due is None else min(self.due, due)

    def update_due(self, due: int | None, version: int) -> None:
        """Cache `due`, the time at which the next job is due according to a database query.

        Pass the value that `self.version` had before the query. If it differs now, a job may have been added that the
        query missed, so `due` is ignored.
        """
        if self.version == version:
            self.due = due


class Lanes:
    """This broker's cache of lanes (queue and priority pairs), paused queues and queue limits."""

    def __init__(self, db: ConnectionPool):
        self._db = db
        self._lock = threading.Lock()
        self._create_lock = threading.Lock()
        self.by_id: dict[int, Lane] = {}
        self._by_queue: dict[str, list[Lane]] = {}
        """For each queue name, its lanes by descending priority. A keyed lane comes before its plain lane."""
        self.paused: set[str] = set()
        self.has_purges = False
        self.limits: dict[str, Limit] = {}
        """Queue-level limits, by queue name."""
        self._served: dict[str, int] = {}
        """For each queue, the number of jobs requested since one was last claimed by age. See `fair_share`."""

    def refresh(self) -> None:
        """Reload from the database which queues and job priorities exist, and which queues are paused or limited.

        This picks up the changes that other brokers have made.
        """
        settings = _decode_settings(self._db.run_binary("SELECT fastcore.queue_settings()", ()) or b"")
        if settings.lane_count != len(self.by_id):  # Lanes are never deleted, so the same count means the same lanes.
            for id, queue, priority in self._db.run("SELECT id, queue, priority FROM fastcore.lanes"):
                self._add(Lane(id, queue, priority, due=0))  # The time 0 makes the next fetch query the lane.
        paused = settings.paused
        limits = {name: decode_limit(rule) for name, rule in settings.limits.items()}
        self.has_purges = settings.has_purges
        resumed = self.paused - paused
        with_changed_limit = {name for name, limit in self.limits.items() if limits.get(name) != limit}
        self.paused = paused
        self.limits = limits
        for queue in resumed | with_changed_limit:
            for lane in self.of_queue(queue):
                lane.expect(0)  # Its jobs may be available now, so the next fetch must query it.

    def _add(self, lane: Lane) -> Lane:
        """Cache `lane` (a queue and priority pair) unless its id is already cached, and return the cached instance."""
        with self._lock:
            if lane.id in self.by_id:
                return self.by_id[lane.id]
            self.by_id[lane.id] = lane
            lanes = [*self._by_queue.get(lane.queue, ()), lane]
            # The highest priority comes first, and within a priority the keyed lane comes before the plain one.
            # A lane for jobs with fairness keys has KEYED added to its priority, which the modulo removes.
            self._by_queue[lane.queue] = sorted(lanes, key=lambda lane: (-(lane.priority % KEYED), -lane.priority))
            return lane

    def names(self) -> list[str]:
        return sorted({*self._by_queue, *self.paused, *self.limits})

    def of_queue(self, queue: str) -> list[Lane]:
        return self._by_queue.get(queue, [])

    def lane(self, queue: str, priority: int, beyond_limit: bool = False) -> Lane:
        """Return the `Lane` that holds the jobs with this queue and priority, creating its database row if needed.

        Raises RejectedError if that would exceed LANES_MAX lanes, unless `beyond_limit` is set.
        """
        lane = self._find(queue, priority)
        if lane is None:
            # Search again under the lock, because another caller may have just added this queue and priority.
            with self._create_lock:
                lane = self._find(queue, priority) or self._create(queue, priority, beyond_limit)
        return lane

    def _find(self, queue: str, priority: int) -> Lane | None:
        return next((lane for lane in self._by_queue.get(queue, ()) if lane.priority == priority), None)

    def _create(self, queue: str, priority: int, beyond_limit: bool) -> Lane:
        """Insert a lane, or adopt the one that another broker has inserted, and cache it."""
        if len(self.by_id) >= LANES_MAX and not beyond_limit:
            raise RejectedError(
                "FULL",
                f"the limit of {LANES_MAX} combinations of queue and priority has been reached; use an existing "
                "combination",
            )
        # The update changes nothing, but makes the statement return an existing row. `xmax = 0` marks an inserted one.
        [(id, is_new)] = self._db.run(
            "INSERT INTO fastcore.lanes (queue, priority) VALUES (%s, %s)"
            " ON CONFLICT (queue, priority) DO UPDATE SET priority = excluded.priority RETURNING id, xmax = 0",
            (queue, priority),
        )
        # A new lane is empty, but an existing one may have jobs that are due.
        return self._add(Lane(id, queue, priority, due=None if is_new else 0))

    def poll(self, queues: Iterable[str]) -> None:
        """Query the database for the time at which the next job is due, for each priority of the given queues."""
        versions: dict[int, int] = {}
        for queue in queues:
            versions |= {lane.id: lane.version for lane in self.of_queue(queue)}
        if versions:
            for id, due in self._db.run("SELECT * FROM fastcore.next_due_times(%s)", (list(versions),)):
                self.by_id[id].update_due(due, versions[id])

    # --- job availability ---

    def expect(self, jobs: Iterable[tuple[int, int]]) -> None:
        """Record when newly enqueued jobs become due, so that fetches query their queues from then on.

        `jobs` holds (lane id, due time) pairs, where a lane is one queue and priority. Unknown lanes are skipped,
        because the next `refresh` loads them.
        """
        for id, due in jobs:
            if id in self.by_id:
                self.by_id[id].expect(due)

    def next_due(self, queues: Iterable[str]) -> int | None:
        """Return the earliest time at which a job in `queues` may be due, or None if no job is expected.

        The time is in Unix milliseconds and comes from the cache. Paused queues are ignored.
        """
        times = []
        for queue in queues:
            if queue not in self.paused:
                times += [lane.due for lane in self._by_queue.get(queue, ()) if lane.due is not None]
        return min(times, default=None)

    def ready(self, queue: str, now: int) -> list[Lane]:
        """Return the queue's lanes (one per priority) that may have due jobs, highest priority first."""
        if queue in self.paused:
            return []
        return [lane for lane in self._by_queue.get(queue, ()) if lane.due is not None and lane.due <= now]

    @staticmethod
    def oldest_first(lanes: list[Lane]) -> list[Lane]:
        """Sort `lanes` by the oldest due job of their priority. Return [] if they all have the same priority."""
        oldest: dict[int, int] = {}
        for lane in lanes:
            due = lane.due or 0
            priority = lane.priority % KEYED  # This removes the mark of a lane for jobs with fairness keys.
            oldest[priority] = min(due, oldest.get(priority, due))
        if len(oldest) < 2:
            return []
        return sorted(lanes, key=lambda lane: oldest[lane.priority % KEYED])

    def fair_share(self, queue: str, n: int) -> int:
        """Return how many of the queue's next `n` jobs to claim oldest first, so that low priorities do not starve."""
        served = self._served.get(queue, 0) + n
        self._served[queue] = served % FAIRNESS_INTERVAL
        return served // FAIRNESS_INTERVAL
