"""What a store counts since it was opened, by queue: what has happened to jobs, and how long they waited and ran."""

from collections import Counter

from fastcore.metrics import Histogram, Layout, Metrics

LATELY = 0.05  # the weight of one more job in the mean of late
FROM_1_MS_TO_19_HOURS = Layout(sub=1, min_log2=10, max_log2=36)  # in microseconds, two buckets an octave


QUEUES_MAX = 250
OTHERS = "(others)"


class Labels:
    """`labels(queue)`: under which name its figures are told. The first QUEUES_MAX have their own for as long as the
    broker runs; those that come later are told together, as OTHERS."""

    def __init__(self) -> None:
        self._own: set[str] = set()

    def __call__(self, queue: str) -> str:
        if len(self._own) < QUEUES_MAX:
            self._own.add(queue)
        return queue if queue in self._own else OTHERS


class Histograms(dict[str, Histogram]):
    """By queue, made when first asked for."""

    def __init__(self, metrics: Metrics, labels: Labels, name: str, text: str):
        self._metrics, self._labels, self._name, self._text = metrics, labels, name, text

    def __missing__(self, queue: str) -> Histogram:
        label = self._labels(queue)
        made = self._metrics.histogram(self._name, self._text, layout=FROM_1_MS_TO_19_HOURS, queue=label)
        self[queue] = made
        return made


class Counts:
    def __init__(self) -> None:
        self.pushed: Counter[str] = Counter()
        self.done: Counter[str] = Counter()
        self.failed: Counter[str] = Counter()
        self.lost: Counter[str] = Counter()
        """Leases that ended because their worker was gone."""
        self.service_seconds: dict[str, float] = {}
        self.labels = Labels()
        self.measure_in(Metrics(series_max=64, slots_max=1))

    def measure_in(self, metrics: Metrics) -> None:
        """Where the histograms are from now on."""
        self.waits = Histograms(
            metrics, self.labels, "fastcore_tasks_wait_seconds", "From when a job was due until a worker had it"
        )
        self.runs = Histograms(
            metrics,
            self.labels,
            "fastcore_tasks_service_seconds",
            "From when a worker had a job until it said what became of it",
        )

    def started(self, queue: str, waited: int) -> None:
        """waited: milliseconds. 0.2 us, for it is on the way of every job."""
        self.waits[queue].observe(waited / 1000)

    def served(self, queue: str, took: float) -> None:
        """A job was done or has failed, after so many milliseconds."""
        seconds = took / 1000
        self.runs[queue].observe(seconds)
        before = self.service_seconds.get(queue, seconds)
        self.service_seconds[queue] = before + (seconds - before) * LATELY
