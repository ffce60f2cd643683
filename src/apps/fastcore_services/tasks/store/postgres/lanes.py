"""What a broker knows of queues without asking: which lanes there are (a queue and a priority each), and when the first
job of each may be due. It may be wrong in one way only: there may be nothing where it expects something.
"""

import threading
from collections.abc import Iterable

import msgspec

from fastcore_services.tasks.core.limits import Limit
from fastcore_services.tasks.store.interface import Refused
from fastcore_services.tasks.store.postgres.pool import Connections

LANES_MAX = 65_536
FAIR_EVERY = 16
"""Of so many jobs of a queue one is the oldest, whatever its priority, so that no priority starves (as
fastcore.jobindex does)."""

limit_of = msgspec.json.Decoder(Limit).decode


class Lane:
    __slots__ = ("due", "id", "news", "priority", "queue", "taken", "taken_to")

    def __init__(self, id: int, queue: str, priority: int, due: int | None):
        self.id, self.queue, self.priority = id, queue, priority
        self.due = due
        """No job of it is due earlier; None: there is none."""
        self.news = 0
        """Counts what made `due` earlier: who read the table before that must not make it later."""
        self.taken = self.taken_to = 0
        """Jobs claimed since its floor was raised, and when the last of them was due."""

    def expect(self, due: int) -> None:
        """A job may have come."""
        self.news += 1
        self.due = due if self.due is None else min(self.due, due)

    def learn(self, due: int | None, news: int) -> None:
        """What the table said. news: as it was before that was asked."""
        if self.news == news:
            self.due = due


class Lanes:
    def __init__(self, db: Connections):
        self._db = db
        self._lock, self._making = threading.Lock(), threading.Lock()
        self.by_id: dict[int, Lane] = {}
        self._by_queue: dict[str, list[Lane]] = {}
        """The highest priority first."""
        self.paused: set[str] = set()
        self.limits: dict[str, Limit] = {}
        """Of whole queues."""
        self._served: dict[str, int] = {}

    def refresh(self) -> None:
        """What other brokers have made and set."""
        if self._db.run("SELECT count(*) FROM fastcore.lanes")[0][0] != len(self.by_id):
            for id, queue, priority in self._db.run("SELECT id, queue, priority FROM fastcore.lanes"):
                self._add(Lane(id, queue, priority, due=0))
        paused = {name for (name,) in self._db.run("SELECT name FROM fastcore.queues WHERE paused")}
        rules = self._db.run("SELECT substr(name, 7), rule FROM fastcore.limits WHERE name LIKE 'queue:%%'")
        limits = {name: limit_of(rule) for name, rule in rules}
        opened = (self.paused - paused) | {name for name, limit in self.limits.items() if limits.get(name) != limit}
        self.paused, self.limits = paused, limits
        for queue in opened:
            for lane in self.of_queue(queue):
                lane.expect(0)

    def _add(self, lane: Lane) -> Lane:
        """It, or the one that is there already."""
        with self._lock:
            if lane.id in self.by_id:
                return self.by_id[lane.id]
            self.by_id[lane.id] = lane
            lanes = [*self._by_queue.get(lane.queue, ()), lane]
            self._by_queue[lane.queue] = sorted(lanes, key=lambda lane: -lane.priority)
            return lane

    def names(self) -> list[str]:
        return sorted({*self._by_queue, *self.paused, *self.limits})

    def of_queue(self, queue: str) -> list[Lane]:
        return self._by_queue.get(queue, [])

    def lane(self, queue: str, priority: int, beyond_limit: bool = False) -> Lane:
        """Made when it is new. Raises Refused: there are too many."""
        lane = self._find(queue, priority)
        if lane is None:
            with self._making:  # by one of those who want it
                lane = self._find(queue, priority) or self._make(queue, priority, beyond_limit)
        return lane

    def _find(self, queue: str, priority: int) -> Lane | None:
        return next((lane for lane in self._by_queue.get(queue, ()) if lane.priority == priority), None)

    def _make(self, queue: str, priority: int, beyond_limit: bool) -> Lane:
        if len(self.by_id) >= LANES_MAX and not beyond_limit:
            raise Refused("FULL", f"there are {LANES_MAX} queues and priorities in use, as many as may be")
        [(id, is_new)] = self._db.run(
            "INSERT INTO fastcore.lanes (queue, priority) VALUES (%s, %s)"
            " ON CONFLICT (queue, priority) DO UPDATE SET priority = excluded.priority RETURNING id, xmax = 0",
            (queue, priority),
        )
        return self._add(Lane(id, queue, priority, due=None if is_new else 0))

    def look(self, queues: Iterable[str]) -> None:
        """When they have something, as the database says."""
        news = {lane.id: lane.news for queue in queues for lane in self.of_queue(queue)}
        if news:
            for id, due in self._db.run("SELECT * FROM fastcore.heads(%s)", (list(news),)):
                self.by_id[id].learn(due, news[id])

    # --- who may get something ---

    def expect(self, jobs: Iterable[tuple[int, int]]) -> None:
        """Lanes that have a job, each from a time on. One that is not known here is found by `refresh`."""
        for id, due in jobs:
            if id in self.by_id:
                self.by_id[id].expect(due)

    def next_due(self, queues: Iterable[str]) -> int | None:
        times = [lane.due for queue in queues if queue not in self.paused for lane in self._by_queue.get(queue, ())]
        return min((due for due in times if due is not None), default=None)

    def ready(self, queue: str, now: int) -> list[Lane]:
        """In which there may be jobs to be had, in the order in which they are asked."""
        if queue in self.paused:
            return []
        return [lane for lane in self._by_queue.get(queue, ()) if lane.due is not None and lane.due <= now]

    def fair_share(self, queue: str, n: int) -> int:
        """Of the next n jobs of it so many should be the oldest."""
        served = self._served.get(queue, 0) + n
        self._served[queue] = served % FAIR_EVERY
        return served // FAIR_EVERY
