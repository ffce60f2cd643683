"""Concurrency and rate limits that are shared by all brokers.

A job with a limit waits in its queue like any other. When a fetch finds the limit exhausted, the waiting jobs that
share it are set aside ("parked"). They return to their queues as capacity frees up. Fetches therefore do not scan
blocked jobs repeatedly, and jobs without a limit are not slowed down.
"""

from collections.abc import Iterable

import msgspec
from msgspec import Struct

from fastcore_client._shared.job_options import Limit
from fastcore_services.tasks.core import limits
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.limits import Starts, Usage
from fastcore_services.tasks.store.postgres.batching import CallBatcher
from fastcore_services.tasks.store.postgres.lanes import Lanes, decode_limit
from fastcore_services.tasks.store.postgres.pool import ConnectionPool
from fastcore_services.tasks.store.postgres.rows import limit_name

_decode_starts = msgspec.json.Decoder(Starts).decode
# Maximum number of jobs returned to their queues at once when their rate or concurrency limit has capacity again.
UNPARK_MAX = 1000


class LimitState(Struct):
    """The settings and current usage of a rate or concurrency limit, as read from the database.

    The database increments `version` when jobs start under the limit. A commit with an outdated version fails, so two
    brokers cannot use the same free capacity.
    """

    name: str
    limit: Limit
    usage: Usage
    version: int
    since: int | None
    """The lowest fencing token among the running jobs."""
    has_parked: bool
    started: int = 0

    def available(self, now: int) -> int:
        return limits.available(self.limit, self.usage, now)

    def start(self, token: int, now: int) -> None:
        limits.start(self.limit, self.usage, now)
        self.since = token if self.since is None else min(self.since, token)
        self.started += 1

    def next_available_at(self, now: int) -> int | None:
        return now if self.available(now) >= 1 else limits.next_available_at(self.limit, self.usage, now)


class Limits:
    """Loads the usage of rate and concurrency limits, and blocks and unblocks the jobs that are subject to them."""

    def __init__(self, db: ConnectionPool, lanes: Lanes):
        self._db = db
        self._lanes = lanes
        self._reopen = CallBatcher(self._reopen_all)
        self.partial_parks = 0
        """The number of calls of `park` that found too many jobs to set aside at once."""

    def load(self, names: Iterable[str]) -> dict[str, LimitState]:
        """Load the named rate or concurrency limits and their usage from the database. Unknown names are omitted."""
        rows = self._db.run("SELECT * FROM fastcore.limit_usage(%s)", (list(names),))
        return {
            name: LimitState(
                name, decode_limit(rule), Usage(running, _decode_starts(starts)), version, since, has_parked
            )
            for name, rule, starts, version, running, since, has_parked in rows
        }

    def load_for_jobs(self, jobs: Iterable[Job]) -> dict[str, LimitState]:
        """Load the rate and concurrency limits that apply to `jobs` or to their queues, keyed by limit name."""
        job_limits = dict[str, Limit]()
        queue_limit_names = set[str]()
        for job in jobs:
            queue_limit_names.add(f"queue:{job.queue}")
            name = limit_name(job)
            limit = job.options.limit if name else None
            if name and limit:
                job_limits[name] = limit
        limit_states = self.load([*job_limits, *queue_limit_names]) if queue_limit_names else {}
        missing = job_limits.keys() - limit_states.keys()
        if not missing:
            return limit_states
        # Periodic cleanup deletes unused rate and concurrency limits from the `limits` table. Each job carries the
        # definition of its limit, so insert the missing rows again from those definitions.
        for name in missing:
            self._db.run(
                "INSERT INTO fastcore.limits (name, rule) VALUES (%s, %s) ON CONFLICT DO NOTHING",
                (name, msgspec.json.encode(job_limits[name]).decode()),
            )
        return self.load([*job_limits, *queue_limit_names])

    def queue_capacity(self, queue: str, now: int) -> int:
        """Return how many jobs the queue's limit allows to start now.

        If it allows none, the queue is not polled again until the limit may have capacity.
        """
        # Note the versions before the query, so that `update_due` can tell if a job has arrived meanwhile.
        versions = {lane: lane.version for lane in self._lanes.of_queue(queue)}
        limit_state = self.load([f"queue:{queue}"]).get(f"queue:{queue}")
        if limit_state is None:  # The limit has just been removed, so any large number will do.
            return UNPARK_MAX
        available = limit_state.available(now)
        if available < 1:
            available_at = limit_state.next_available_at(now)
            for lane, version in versions.items():
                lane.update_due(available_at, version)
        return available

    def park(self, name: str, now: int) -> None:
        """Set aside the waiting jobs that are blocked by the rate or concurrency limit `name`.

        Fetches then no longer scan these jobs. `reopen` returns them to their queues.
        """
        self.partial_parks += self._db.run("SELECT fastcore.park_jobs(%s, %s)", (name, now))[0][0]

    def reopen(self, names: Iterable[str], now: int) -> list[tuple[int, int]]:
        """Requeue jobs that the named rate or concurrency limits had blocked, as far as capacity now allows.

        Returns (lane id, due time) for each lane (queue and priority) that may have new jobs.
        """
        return self._reopen((frozenset(names), now))

    def _reopen_all(self, requests: list[tuple[frozenset[str], int]]) -> list[list[tuple[int, int]]]:
        """Serve concurrent calls of `reopen` together. Each gets the (lane id, due time) pairs of all of them.

        A queue's limit parks no jobs, so its lanes are only marked as due.
        """
        now = max(at for _, at in requests)
        names: set[str] = set()
        for requested, _ in requests:
            names |= requested
        queues = {name.removeprefix("queue:") for name in names if name.startswith("queue:")}
        lanes = []
        for queue in queues:
            lanes += [(lane.id, now) for lane in self._lanes.of_queue(queue)]
        for limit_state in self.load(name for name in names if name.startswith("key:")).values():
            available_at = limit_state.next_available_at(now) if limit_state.has_parked else None
            # Jobs are waiting for this rate or concurrency limit, which next allows a job to start at `available_at`.
            # Return as many as it will allow to their queues, scheduled for that time.
            if available_at is not None:
                available = min(max(1, limit_state.available(available_at)), UNPARK_MAX)
                rows = self._db.run(
                    "SELECT fastcore.unpark_jobs(%s, %s, %s)", (limit_state.name, available, available_at)
                )
                lanes += [(id, available_at) for (id,) in rows]
        self._lanes.expect(lanes)
        return [lanes] * len(requests)
