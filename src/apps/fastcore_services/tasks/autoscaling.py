"""Estimates how many workers each queue needs, for the SCALE command and the `wanted_slots` metric."""

from collections.abc import Collection, Iterable
from typing import Any

from msgspec import Struct

from fastcore_services.tasks.core import scaling
from fastcore_services.tasks.core.scaling import Load
from fastcore_services.tasks.store.interface import QueueStats


class QueueSample(Struct):
    """A queue's job counts at the time of one sample."""

    active: int
    """Number of ready or leased jobs."""
    leased: int
    ended: int


class DemandEstimator:
    """Tracks the load of every queue from periodic samples of its statistics."""

    def __init__(self) -> None:
        self._loads: dict[str, Load] = {}
        self._samples: dict[str, QueueSample] = {}

    def sample(self, now: int, queues: Iterable[QueueStats]) -> None:
        """Update each queue's load with the arrivals, starts and completions since the previous sample."""
        samples = {}
        for queue in queues:
            sample = QueueSample(queue.ready + queue.leased, queue.leased, queue.done + queue.failed)
            samples[queue.name] = sample
            previous = self._samples.get(queue.name, sample)
            load = self._loads.setdefault(queue.name, Load())
            ended = sample.ended - previous.ended
            # The active and leased counts are gauges, so the jobs that have left them must be added back.
            arrived = sample.active - previous.active + ended
            if arrived > 0:
                load.arrived(now, arrived)
            started = sample.leased - previous.leased + ended
            if started > 0:
                load.started(now, started)
            if ended > 0:
                load.finished(now, queue.service_seconds, ended)
        self._samples = samples
        for name in self._loads.keys() - samples.keys():
            del self._loads[name]

    def slots(self, queues: Collection[QueueStats], now: int, wait: float) -> float:
        """Return how many jobs must run at once so that 95% of the jobs in `queues` start within `wait` seconds."""
        known = [queue for queue in queues if queue.name in self._loads]
        oldest = min((queue.oldest for queue in known if queue.oldest is not None), default=now)
        loads = [(self._loads[queue.name], queue.ready) for queue in known]
        return scaling.wanted(loads, now, max(0, now - oldest) / 1000, wait)

    def scale_reply(self, queues: Collection[QueueStats], now: int, wait: float, slots: int) -> dict[str, Any]:
        """Return the reply to the SCALE command: the load on `queues` and the recommended number of workers.

        Args:
            wait: The target for a job's time in the queue, in seconds.
            slots: The number of jobs that one worker runs concurrently.
        """
        loads = [self._loads[queue.name] for queue in queues if queue.name in self._loads]
        arrivals = sum(load.arrivals(now) for load in loads)
        work = sum(load.arrivals(now) * load.service(now) for load in loads)
        backlog: float = 0
        for queue in queues:
            if queue.name in self._loads:
                backlog += queue.ready * self._loads[queue.name].service(now)
        return {
            "workers": scaling.workers(self.slots(queues, now, wait), slots),
            "arrivals": round(arrivals, 3),
            "service_seconds": round(work / arrivals, 6) if arrivals else 0.0,
            "backlog_seconds": round(backlog, 3),
        }
