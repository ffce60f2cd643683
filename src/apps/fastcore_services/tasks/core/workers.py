"""Who works: from HELLO to the end of its last connection, or until it has not been heard of for too long."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

QUEUES_MAX = 1000  # that a FETCH may name, and that are remembered of a worker


@dataclass(slots=True, eq=False)
class Worker:
    wid: str
    timeout: int
    """Milliseconds after which it is taken for dead when nothing is heard of it."""
    seen: int
    hello: dict[str, Any] = field(default_factory=dict)
    started: int = 0
    connections: int = 0
    jobs: set[str] = field(default_factory=set)
    """jids of its leases."""
    cancelled: set[str] = field(default_factory=set)
    """Those of them that it is to give up."""
    queues: set[str] = field(default_factory=set)
    """It has fetched from."""
    state: str = ""
    """What it is to do: nothing, quiet, terminate."""
    rss_kb: int = 0
    epoch: int = 0
    """The highest epoch in a HELLO to this broker, or 0. Connections with a lower one get no jobs."""
    recorded: int = 0
    """The last value of `seen` that a shared store has recorded."""

    def fetches_from(self, queues: Iterable[str]) -> None:
        self.queues.update(queues)
        if len(self.queues) > QUEUES_MAX:
            self.queues = set(queues)

    @property
    def dies(self) -> int:
        return self.seen + self.timeout

    @property
    def quiet(self) -> bool:
        return self.state != ""


class Workers:
    def __init__(self) -> None:
        self.by_wid: dict[str, Worker] = {}
        self._soonest: int | None = None

    def hello(self, wid: str, hello: dict[str, Any], timeout: int, now: int) -> Worker:
        """One more connection of it."""
        worker = self.by_wid.get(wid)
        if worker is None:
            worker = self.by_wid[wid] = Worker(wid, timeout, now, started=now)
        worker.timeout, worker.hello, worker.seen = timeout, hello, now
        worker.connections += 1
        self._expect(worker)
        return worker

    def known(self, worker: Worker) -> Worker:
        """The one of this wid: it may have been thought dead, or have said HELLO again since on another connection."""
        found = self.by_wid.get(worker.wid)
        if found is None:
            found = self.by_wid[worker.wid] = worker
            self._expect(worker)
        return found

    def recovered(self, wid: str, timeout: int, now: int) -> Worker:
        """One that held a lease when the broker stopped: it may come back."""
        worker = self.by_wid.setdefault(wid, Worker(wid, timeout, now, started=now))
        self._expect(worker)
        return worker

    def _expect(self, worker: Worker) -> None:
        self._soonest = worker.dies if self._soonest is None else min(self._soonest, worker.dies)

    def next_death(self) -> int | None:
        """Not before then. What is heard of workers only puts it off, so it is reckoned anew by `dead` alone."""
        return self._soonest

    def dead(self, now: int) -> list[Worker]:
        """They are found again until leave of them has been taken, which a full disk may put off."""
        if self._soonest is None or self._soonest > now:
            return []
        found = [worker for worker in self.by_wid.values() if worker.dies <= now]
        self._soonest = min((worker.dies for worker in self.by_wid.values()), default=None)
        return found
