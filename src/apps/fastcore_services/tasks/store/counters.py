"""Job counters and latency histograms by queue and by task, accumulated since the store was opened."""

from collections import Counter
from collections.abc import Iterable

from fastcore.metrics import Histogram, Layout, Metrics
from fastcore_services.tasks.core.lifecycle import Attempt

EWMA_WEIGHT = 0.05  # Weight of each new job in the moving average of run time.
# Histogram buckets from 2**10 to 2**36 microseconds, with two buckets per power of two.
FROM_1_MS_TO_19_HOURS = Layout(sub=1, min_log2=10, max_log2=36)


QUEUES_MAX = 250
TASKS_MAX = 500
OTHERS = "(others)"
ENDS = ("done", "failed", "lost")


class Labels:
    """Maps queue names to metric labels. To bound cardinality, all queues beyond QUEUES_MAX share one label."""

    def __init__(self) -> None:
        self._own: set[str] = set()

    def __call__(self, queue: str) -> str:
        if len(self._own) < QUEUES_MAX:
            self._own.add(queue)
        return queue if queue in self._own else OTHERS


class Histograms(dict[str, Histogram]):
    """Histograms by queue name, created on first use."""

    def __init__(self, metrics: Metrics, labels: Labels, name: str, text: str):
        self._metrics = metrics
        self._labels = labels
        self._name = name
        self._text = text

    def __missing__(self, queue: str) -> Histogram:
        label = self._labels(queue)
        histogram = self._metrics.histogram(self._name, self._text, layout=FROM_1_MS_TO_19_HOURS, queue=label)
        self[queue] = histogram
        return histogram


class TaskCounters:
    """The attempts of one task's jobs. Times are Unix milliseconds, or 0 if there has been no such attempt."""

    def __init__(self, metrics: Metrics, name: str):
        self.attempts = dict.fromkeys(ENDS, 0)
        self.last = dict.fromkeys(ENDS, 0)
        self.seconds = 0.0
        """The total run time of the attempts that were reported, and `timed` is their number."""
        self.timed = 0
        self.longest_seconds: float | None = None
        """The run time of the longest attempt that has succeeded."""
        self.last_error_type = ""
        text = "Attempts that have ended, by task and outcome: done, failed or lost"
        self._counters = {end: metrics.counter("fastcore_tasks_attempts", text, task=name, outcome=end) for end in ENDS}
        self._runs = metrics.histogram(
            "fastcore_tasks_run_seconds", "Job run time by task", layout=FROM_1_MS_TO_19_HOURS, task=name
        )

    def record(self, end: str, run_ms: float | None, now: int) -> None:
        """Count an attempt whose `end` is one of ENDS. `run_ms` is None if its run time is unknown."""
        self.attempts[end] += 1
        self.last[end] = now
        self._counters[end].inc()
        if run_ms is not None:
            self.seconds += run_ms / 1000
            self.timed += 1
            self._runs.observe(run_ms / 1000)
            if end == "done":
                self.longest_seconds = max(self.longest_seconds or 0, run_ms / 1000)


class QueueCounters:
    """Job counts and latencies by queue name, and the counters of each task."""

    def __init__(self) -> None:
        self.pushed: Counter[str] = Counter()
        self.done: Counter[str] = Counter()
        self.failed: Counter[str] = Counter()
        self.lost: Counter[str] = Counter()
        """Number of jobs, by queue, whose worker disconnected or timed out while running them."""
        self.service_seconds: dict[str, float] = {}
        self.labels = Labels()
        # This small private registry serves until the service passes its own to `use_registry`.
        self.use_registry(Metrics(series_max=64, slots_max=1))

    def use_registry(self, metrics: Metrics) -> None:
        """Record future histogram observations in the registry `metrics`."""
        self._metrics = metrics
        self.tasks: dict[str, TaskCounters] = {}
        """By task name. To bound cardinality, all tasks beyond TASKS_MAX share one entry."""
        self.waits = Histograms(
            metrics,
            self.labels,
            "fastcore_tasks_wait_seconds",
            "Time from when a job was due until a worker fetched it",
        )
        self.runs = Histograms(
            metrics,
            self.labels,
            "fastcore_tasks_service_seconds",
            "Job run time, until the worker reported the outcome",
        )

    def started(self, queue: str, waited: int) -> None:
        """Record that a job started after waiting in its queue for `waited` milliseconds."""
        self.waits[queue].observe(waited / 1000)

    def record(self, attempts: Iterable[Attempt], now: int) -> None:
        """Count the attempts that a committed transaction has ended."""
        for job, end, run_ms in attempts:
            queue = job.queue
            task = self.tasks.get(job.jobtype) or self._add_task(job.jobtype)
            task.record(end, run_ms, now)
            if end == "done":
                self.done[queue] += 1
            elif end == "failed":
                self.failed[queue] += 1
                task.last_error_type = job.failure.errtype if job.failure else ""
            else:
                self.lost[queue] += 1
            if run_ms is not None:
                seconds = run_ms / 1000
                self.runs[queue].observe(seconds)
                average = self.service_seconds.get(queue, seconds)
                self.service_seconds[queue] = average + (seconds - average) * EWMA_WEIGHT

    def _add_task(self, name: str) -> TaskCounters:
        name = name if len(self.tasks) < TASKS_MAX else OTHERS
        return self.tasks.get(name) or self.tasks.setdefault(name, TaskCounters(self._metrics, name))
