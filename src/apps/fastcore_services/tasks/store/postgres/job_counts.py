"""Counts jobs on demand, and caches the result when counting is slow.

Maintaining counters in the database would add a contended write to every job.
"""

from collections.abc import Callable

from msgspec import Struct

from fastcore_services.tasks.core.lifecycle import LEASED, PARKED, WAITING
from fastcore_services.tasks.store.postgres.pool import ConnectionPool

FAST_COUNT_SECONDS = 0.2  # If the query that counts jobs takes at most this long, its result is not cached.
# Maximum fraction of wall-clock time spent on slow row-counting queries. At 0.02, a 1 s query runs every 50 s.
TIME_FRACTION_MAX = 0.02
ROW_SECONDS_MAX = 2e-6  # A count that takes longer per row is assumed to have waited, as it does during an outage.


def count_interval(seconds: float, rows: int) -> float:
    """Return the seconds from the start of a count, which took `seconds` and found `rows`, until the next one."""
    return seconds + min(seconds, FAST_COUNT_SECONDS + rows * ROW_SECONDS_MAX) / TIME_FRACTION_MAX


class LaneCount(Struct):
    """The numbers of due and not yet due jobs for one combination of job state, queue and priority."""

    due: int
    delayed: int
    oldest: int | None


class JobCounts:
    """Cached job counts by state and lane (a queue and priority)."""

    def __init__(self, db: ConnectionPool, clock: Callable[[], float]):
        self._db = db
        self._clock = clock
        self._counts: dict[tuple[str, int], LaneCount] = {}
        self._previous_duration = 0.0
        self._duration = 0.0
        """The seconds that the last count took. `_previous_duration` is that of the one before."""
        self._next = 0.0
        """The earliest time of the next count, if counting is slow."""
        self.total = 0
        """Estimated number of waiting and leased jobs: the last count plus this broker's changes since then."""

    def get(self, now: int) -> dict[tuple[str, int], LaneCount]:
        """Return the job counts by (state, lane id), where a lane is a queue and priority. They may be cached."""
        # One slow query, such as the first on a new connection, must not make the counts stale for many seconds.
        if min(self._previous_duration, self._duration) <= FAST_COUNT_SECONDS or self._clock() >= self._next:
            self._recount(now)
        return self._counts

    def refresh(self, now: int) -> None:
        """Recount the jobs in the database, to include other brokers' changes.

        Does nothing if the last count was too recent; see `count_interval`.
        """
        if self._clock() >= self._next:
            self._recount(now)

    def _recount(self, now: int) -> None:
        """Count the jobs in the database, and set the earliest time of the next slow count from this one's cost."""
        started = self._clock()
        rows = self._db.run("SELECT * FROM fastcore.count_jobs(%s)", (now,))
        self._counts = {(state, lane): LaneCount(due, delayed, oldest) for state, lane, due, delayed, oldest in rows}
        self.total = sum(due + delayed for state, _, due, delayed, _ in rows if state in (WAITING, PARKED, LEASED))
        self._previous_duration = self._duration
        self._duration = self._clock() - started
        counted_jobs = sum(due + delayed for _, _, due, delayed, _ in rows)
        self._next = started + count_interval(self._duration, counted_jobs)

    def has_capacity(self, jobs: int, maximum: int, now: int) -> bool:
        """Return whether adding `jobs` new jobs keeps the number of waiting and leased jobs within `maximum`."""
        if self.total + jobs > maximum:
            self.get(now)
        return self.total + jobs <= maximum
