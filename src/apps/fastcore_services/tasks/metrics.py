"""The broker's Prometheus metrics."""

from collections import Counter

from fastcore.metrics import Metrics
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.store.interface import STATES, JobStore, QueueStats
from fastcore_services.tasks.summary import Summary

PREFIX = "fastcore_tasks"

COUNTERS = {
    "pushed": "Jobs enqueued",
    "done": "Jobs completed successfully",
    "failed": "Job attempts that failed or whose lease expired",
    "lost": "Leases that ended because the worker disconnected or timed out",
}


def workers_per_queue(workers: list[Worker]) -> Counter[str]:
    """Return the number of workers that actively fetch from each queue."""
    counts: Counter[str] = Counter()
    for worker in workers:
        if not worker.quiet:
            counts.update(worker.queues)
    return counts


class MetricsPublisher:
    """Copies the store's statistics into the metrics registry on each scrape. Deleted queues report 0."""

    def __init__(self, store: JobStore, metrics: Metrics):
        self._store = store
        self._metrics = metrics
        store.counters.use_registry(metrics)
        self._published: Counter[tuple[str, str]] = Counter()
        """The total that was last published for each (counter name, queue label)."""
        self._labels: set[str] = set()
        self._states = {
            state: metrics.gauge(f"{PREFIX}_jobs", "Number of jobs by state", state=state) for state in STATES
        }
        self._workers = metrics.gauge(f"{PREFIX}_workers", "Number of live workers")
        self._store_up = metrics.gauge(f"{PREFIX}_store_up", "1 if the broker can use its database or data directory")

    def publish(self, summary: Summary | None, *, is_store_up: bool) -> None:
        """Update all metrics. During an outage, `summary` is the last known one, or None."""
        self._store_up.set(int(is_store_up))
        if summary is None:
            return
        now = summary.now
        label_of = self._store.counters.labels
        queues_by_label: dict[str, list[QueueStats]] = {label: [] for label in self._labels}
        for queue in summary.queues:
            queues_by_label.setdefault(label_of(queue.name), []).append(queue)
        self._labels |= queues_by_label.keys()
        for name, text in COUNTERS.items():
            self._count(name, text)
        workers_by_label: Counter[str] = Counter()
        for worker in summary.workers:
            if not worker.quiet:
                workers_by_label.update({label_of(queue) for queue in worker.queues})
        for label, stats in queues_by_label.items():
            self._publish(label, stats, workers_by_label[label], now)
        for state, number in summary.counts.items():
            self._states[state].set(number)
        for name, task in self._store.counters.tasks.items():
            if task.last["done"]:
                text = "Unix time at which a job of the task last succeeded"
                self._set("last_success_timestamp_seconds", text, task.last["done"] // 1000, task=name)
        self._workers.set(len(summary.workers))

    def _count(self, name: str, text: str) -> None:
        """Raise the Prometheus counter `name` of each queue label to the store's total. `text` is its help text."""
        counts = dict.fromkeys(self._labels, 0)
        for queue, value in getattr(self._store.counters, name).items():
            label = self._store.counters.labels(queue)
            counts[label] = counts.get(label, 0) + value
        for label, value in counts.items():
            self._metrics.counter(f"{PREFIX}_{name}_jobs", text, queue=label).inc(value - self._published[name, label])
            self._published[name, label] = value

    def _publish(self, label: str, queues: list[QueueStats], workers: int, now: int) -> None:
        """Set the Prometheus gauges whose `queue` label is `label`, from the combined statistics of `queues`.

        Several queues share one label when there are too many queues to give each its own.
        """
        for state in ("ready", "delayed", "held_back", "leased"):
            help_text = "Number of jobs in the queue by state: ready, delayed, held_back (by custom.limit) or leased"
            self._set("queue_jobs", help_text, sum(getattr(queue, state) for queue in queues), queue=label, state=state)
        oldest = min((queue.oldest for queue in queues if queue.oldest is not None), default=now)
        help_text = "Time that the oldest ready job has waited"
        self._set("queue_oldest_seconds", help_text, max(0, now - oldest) // 1000, queue=label)
        self._set("queue_paused", "1 if the queue is paused", sum(queue.paused for queue in queues), queue=label)
        wanted = sum(queue.leased + queue.startable for queue in queues)
        help_text = "Number of running jobs, plus the ready ones that only wait for a worker"
        self._set("wanted_slots", help_text, wanted, queue=label)
        self._set("queue_workers", "Number of workers that fetch from the queue", workers, queue=label)

    def _set(self, name: str, text: str, value: int, **labels: str) -> None:
        self._metrics.gauge(f"{PREFIX}_{name}", text, **labels).set(value)
