"""Where each waiting job is, and which may start next.

`ready` has the jobs that may start when their time has come. A job with a limit of its own (`custom.limit`) is held
back in `behind`, in a line of its key, and gets into `ready` when there is room for it: so a claim never looks at jobs
it may not take, however many a busy key has, and jobs without limits pay nothing for those that have one.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence

from msgspec import Struct

from fastcore.jobindex import Job as Place
from fastcore.jobindex import JobIndex
from fastcore_services.tasks.core import limits
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.limits import Limit, Starts, Usage

KEYS_MAX = 10_000_000
QUEUES_MAX = 65_536
"""Producers can push to this many different queues while the broker runs."""
INDEX_QUEUES_MAX = (1 << 24) - 1
"""Much higher, because jobs are stored before they are indexed, and workflow steps cannot be refused."""
ONE = "all"  # the one queue of an index that needs no others


class Line(Struct):
    """Of one key: its limit, what it has used, and how many of its jobs are in `ready`."""

    limit: Limit
    usage: Usage
    admitted: int = 0

    def room(self, now: int) -> int:
        return limits.room(self.limit, self.usage, now)


class Waiting:
    def __init__(self, load: Callable[[str], Job]):
        """load: a job that waits, by its jid."""
        self._load = load
        self.ready = JobIndex(max_queues=INDEX_QUEUES_MAX)
        self.behind = JobIndex(max_queues=KEYS_MAX)
        self.held_back: Counter[str] = Counter()
        """How many are in `behind`, by their queues."""
        self.retries = JobIndex()
        """Those that wait after a failure, once more by their time."""
        self.lines: dict[str, Line] = {}
        self._wakes = JobIndex()
        """Keys, by when one of their jobs may be let in."""
        self.queue_limits: dict[str, Line] = {}

    def __len__(self) -> int:
        return len(self.ready) + len(self.behind)

    def __contains__(self, jid: str) -> bool:
        return jid in self.ready or jid in self.behind

    def add(self, job: Job, now: int) -> None:
        limit = job.options.limit if job.linked else None
        if limit is None:
            self.ready.add(job.jid, job.queue, job.priority, job.run_at)
        else:
            line = self.lines.get(limit.key)
            if line is None:
                line = self.lines[limit.key] = Line(limit, Usage())
            line.limit = limit
            self.behind.add(job.jid, limit.key, job.priority, job.run_at)
            self.held_back[job.queue] += 1
            self._let_in(limit.key, now)
        if job.failures and job.run_at > now:
            self.retries.add(job.jid, ONE, 0, job.run_at)

    def discard(self, job: Job, now: int) -> bool:
        """False: it does not wait."""
        self.retries.discard(job.jid)
        if not self.ready.discard(job.jid):
            was_behind = self.behind.discard(job.jid)
            self.held_back[job.queue] -= was_behind
            return was_behind
        if job.linked and (limit := job.options.limit) is not None:
            self.lines[limit.key].admitted -= 1
            self._let_in(limit.key, now)
        return True

    def clear(self) -> None:
        for index in (self.ready, self.behind, self.retries, self._wakes):
            index.clear()
        self.held_back.clear()
        self.lines.clear()
        for line in self.queue_limits.values():
            line.usage.running = 0

    # --- taking ---

    def take(self, queues: Sequence[str], n: int, now: int) -> list[Place]:
        """Up to n jobs that are due; each goes on with `start`, `put_back` or nothing, when it is gone."""
        if self._wakes:
            self.wake(now)
        if not self.queue_limits:
            return self.ready.claim(queues, now, n, "strict")
        taken: list[Place] = []
        for queue in queues:
            line = self.queue_limits.get(queue)
            most = n - len(taken) if line is None else min(n - len(taken), line.room(now))
            if most > 0:
                taken += self.ready.claim(queue, now, most)
        return taken

    def start(self, job: Job, now: int) -> str | None:
        """One that was taken starts: the key it counts for, or "". None: it has to wait, for its limit was lowered."""
        if self.retries:
            self.retries.discard(job.jid)
        key = ""
        if job.linked and (limit := job.options.limit) is not None:
            key, line = limit.key, self.lines[limit.key]
            line.admitted -= 1
            if line.room(now) < 1:
                self.behind.add(job.jid, key, job.priority, job.run_at)
                self.held_back[job.queue] += 1
                self._let_in(key, now)
                return None
            limits.start(line.limit, line.usage, now)
            self._let_in(key, now)
        if (whole := self.queue_limits.get(job.queue)) is not None:
            limits.start(whole.limit, whole.usage, now)
        return key

    def put_back(self, place: Place) -> None:
        """One that was taken has not started."""
        self.ready.add(place.id, place.queue, place.priority, place.run_at)

    def ended(self, queue: str, key: str, now: int) -> None:
        """One that had started runs no more."""
        if key and (line := self.lines.get(key)) is not None:
            line.usage.running -= 1
            self._let_in(key, now)
        if (whole := self.queue_limits.get(queue)) is not None:
            whole.usage.running -= 1

    def limit_queue(self, queue: str, limit: Limit | None, usage: Usage) -> None:
        """usage: of its jobs, when it had no limit before."""
        if limit is None:
            self.queue_limits.pop(queue, None)
        else:
            old = self.queue_limits.get(queue)
            self.queue_limits[queue] = Line(limit, usage if old is None else old.usage)

    def remember(self, limit: Limit, starts: Starts, now: int) -> None:
        """Jobs of this key started before this broker did."""
        self.lines[limit.key] = Line(limit, Usage(0, starts))
        self._let_in(limit.key, now)

    def recovered(self, limit: Limit) -> None:
        """One that runs since before the start."""
        line = self.lines.get(limit.key)
        if line is None:
            line = self.lines[limit.key] = Line(limit, Usage())
        line.usage.running += 1

    # --- time ---

    def next_due(self, queues: Iterable[str], now: int) -> int | None:
        """When there may be one to take from these queues."""
        times = [self._wakes.next_run_at(ONE), *(self._next_of(queue, now) for queue in queues)]
        return min((time for time in times if time is not None), default=None)

    def _next_of(self, queue: str, now: int) -> int | None:
        due = self.ready.next_run_at(queue)
        line = self.queue_limits.get(queue)
        if due is None or line is None or line.room(now) > 0:
            return due
        opens = limits.opens_at(line.limit, line.usage, now)
        return None if opens is None else max(due, opens)

    def wake(self, now: int) -> None:
        """Lets in whose time has come."""
        for place in self._wakes.claim(ONE, now, 1000):
            self._let_in(str(place.id), now)

    def _let_in(self, key: str, now: int) -> None:
        """As many of a key's jobs as may start now."""
        line = self.lines[key]
        free = line.room(now) - line.admitted
        if free > 0:
            for place in self.behind.claim(key, now, free):
                queue = self._load(str(place.id)).queue
                self.ready.add(place.id, queue, place.priority, place.run_at)
                self.held_back[queue] -= 1
                line.admitted += 1
                free -= 1
        self._wakes.discard(key)
        due = self.behind.next_run_at(key)
        if due is None:
            if not line.admitted and not line.usage.running:
                self._forget(key, line, now)
        elif free > 0:
            self._wakes.add(key, ONE, 0, due)
        elif not line.admitted and (opens := limits.opens_at(line.limit, line.usage, now)) is not None:
            self._wakes.add(key, ONE, 0, max(due, opens))

    def _forget(self, key: str, line: Line, now: int) -> None:
        """When its rate does not remember anything either."""
        until = limits.remembered_until(line.limit, line.usage)
        if until > now:
            self._wakes.add(key, ONE, 0, until)
        else:
            del self.lines[key]
            self.behind.drop(key)
