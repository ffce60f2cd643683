"""How many workers queues need, from what is seen of them once a second: the answer to SCALE, and a figure."""

from collections.abc import Collection, Iterable
from typing import Any

from msgspec import Struct

from fastcore_services.tasks.core import scaling
from fastcore_services.tasks.core.scaling import Load
from fastcore_services.tasks.store.interface import QueueFigures


class Seen(Struct):
    here: int
    """Jobs that could run or do."""
    leased: int
    ended: int


class Demand:
    def __init__(self) -> None:
        self._loads: dict[str, Load] = {}
        self._seen: dict[str, Seen] = {}

    def look(self, now: int, queues: Iterable[QueueFigures]) -> None:
        """What came and went since the last look."""
        found = {}
        for queue in queues:
            seen = found[queue.name] = Seen(queue.ready + queue.leased, queue.leased, queue.done + queue.failed)
            before = self._seen.get(queue.name, seen)
            load = self._loads.setdefault(queue.name, Load())
            ended = seen.ended - before.ended
            if (came := seen.here - before.here + ended) > 0:
                load.arrived(now, came)
            if (started := seen.leased - before.leased + ended) > 0:
                load.started(now, started)
            if ended > 0:
                load.finished(now, queue.service_seconds, ended)
        self._seen = found
        for name in self._loads.keys() - found.keys():
            del self._loads[name]

    def slots(self, queues: Collection[QueueFigures], now: int, wait: float) -> float:
        """How many of their jobs must run at a time, so that 19 of 20 wait no longer than `wait` seconds."""
        known = [queue for queue in queues if queue.name in self._loads]
        oldest = min((queue.oldest for queue in known if queue.oldest is not None), default=now)
        loads = [(self._loads[queue.name], queue.ready) for queue in known]
        return scaling.wanted(loads, now, max(0, now - oldest) / 1000, wait)

    def answer(self, queues: Collection[QueueFigures], now: int, wait: float, slots: int) -> dict[str, Any]:
        """To SCALE."""
        loads = [self._loads[queue.name] for queue in queues if queue.name in self._loads]
        arrivals = sum(load.arrivals(now) for load in loads)
        work = sum(load.arrivals(now) * load.service(now) for load in loads)
        backlog = sum(
            queue.ready * self._loads[queue.name].service(now) for queue in queues if queue.name in self._loads
        )
        return {
            "workers": scaling.workers(self.slots(queues, now, wait), slots),
            "arrivals": round(arrivals, 3),
            "service_seconds": round(work / arrivals, 6) if arrivals else 0.0,
            "backlog_seconds": round(backlog, 3),
        }
