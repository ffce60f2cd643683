"""The broker's figures for Prometheus."""

import math
from collections import Counter

from fastcore.metrics import Metrics
from fastcore_services.tasks.autoscaling import Demand
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.store.interface import STATES, JobStore, QueueFigures

PREFIX = "fastcore_tasks"

COUNTERS = {
    "pushed": "Jobs taken from producers",
    "done": "Jobs done",
    "failed": "Failures that workers reported, or whose time was over",
    "lost": "Leases that ended because their worker was gone",
}


def fetching(workers: list[Worker]) -> Counter[str]:
    """By queue, how many workers fetch from it and take jobs."""
    return Counter(queue for worker in workers if not worker.quiet for queue in worker.queues)


class Figures:
    """Counted by the store, and put into the registry when somebody asks. Of a queue that is gone there is 0."""

    def __init__(self, store: JobStore, demand: Demand, metrics: Metrics, wait: float):
        """wait: seconds that jobs may wait."""
        self._store, self._demand, self._metrics, self._wait = store, demand, metrics, wait
        store.figures.measure_in(metrics)
        self._told: Counter[tuple[str, str]] = Counter()
        self._labels: set[str] = set()
        self._states = {
            state: metrics.gauge(f"{PREFIX}_jobs", "Jobs there are, by what they wait for", state=state)
            for state in STATES
        }
        self._workers = metrics.gauge(f"{PREFIX}_workers", "Workers that are known to live")
        self._read_only = metrics.gauge(f"{PREFIX}_store_read_only", "1 when the store failed: nothing can be written")

    def publish(self, now: int, failed: bool) -> None:
        label_of = self._store.figures.labels
        queues: dict[str, list[QueueFigures]] = {label: [] for label in self._labels}
        for queue in self._store.queues(now):
            queues.setdefault(label_of(queue.name), []).append(queue)
        self._labels |= queues.keys()
        for name, text in COUNTERS.items():
            self._count(name, text)
        alive = self._store.list_workers(now)
        workers = Counter(label for worker in alive if not worker.quiet for label in set(map(label_of, worker.queues)))
        for label, its in queues.items():
            self._publish(label, its, workers[label], now)
        for state, number in self._store.counts(now).items():
            self._states[state].set(number)
        self._workers.set(len(alive))
        self._read_only.set(int(failed))

    def _count(self, name: str, text: str) -> None:
        counts = dict.fromkeys(self._labels, 0)
        for queue, value in getattr(self._store.figures, name).items():
            label = self._store.figures.labels(queue)
            counts[label] = counts.get(label, 0) + value
        for label, value in counts.items():
            self._metrics.counter(f"{PREFIX}_{name}_jobs", text, queue=label).inc(value - self._told[name, label])
            self._told[name, label] = value

    def _publish(self, label: str, queues: list[QueueFigures], workers: int, now: int) -> None:
        """Of one queue, or of all that are told together."""
        for state in ("ready", "delayed", "held_back", "leased"):
            text = "Jobs of a queue: due, waiting for their time, held back by a limit of their own, with workers"
            self._set("queue_jobs", text, sum(getattr(queue, state) for queue in queues), queue=label, state=state)
        oldest = min((queue.oldest for queue in queues if queue.oldest is not None), default=now)
        text = "How long the first due job has waited"
        self._set("queue_oldest_seconds", text, max(0, now - oldest) // 1000, queue=label)
        self._set("queue_paused", "1: its jobs wait", sum(queue.paused for queue in queues), queue=label)
        wanted = math.ceil(self._demand.slots(queues, now, self._wait))
        text = "How many of its jobs must run at a time so that none waits too long"
        self._set("wanted_slots", text, wanted, queue=label)
        self._set("queue_workers", "Workers that fetch from it", workers, queue=label)

    def _set(self, name: str, text: str, value: int, **labels: str) -> None:
        self._metrics.gauge(f"{PREFIX}_{name}", text, **labels).set(value)
