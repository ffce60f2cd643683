"""Observes the queues: those without a worker, backlogs, and the limit on jobs."""

from collections import deque
from collections.abc import Callable, Iterator

from fastcore_services.common.problems.checks import NEARLY_FULL, Check
from fastcore_services.common.problems.conditions import Observation
from fastcore_services.common.problems.outcomes import Growth
from fastcore_services.common.problems.wording import count, duration, quote
from fastcore_services.tasks.metrics import workers_per_queue
from fastcore_services.tasks.problems import conditions
from fastcore_services.tasks.store.interface import QueueStats
from fastcore_services.tasks.summary import Summary

OLD_SECONDS = 300
SAMPLES = 7  # These span 30 seconds.
GROWING_WAIT_SECONDS = 10  # A backlog is harmless while its oldest job has waited less than this.


class QueueCheck(Check):
    """Observes the queues in the result of `summary`, which is None while the store's state is unknown.

    Args:
        jobs_max: Returns the value of `limits.jobs`.
    """

    def __init__(self, summary: Callable[[], Summary | None], jobs_max: Callable[[], int]):
        self._summary = summary
        self._jobs_max = jobs_max
        self._latest: Summary | None = None
        self._depths: deque[tuple[float, dict[str, int]]] = deque(maxlen=SAMPLES)
        """The time of each recent sample, and the number of ready jobs by queue."""
        self._dead = Growth()

    def sample(self, now: float) -> None:
        summary = self._summary()
        self._latest = summary
        if summary is None:
            self._depths.clear()
            return
        self._depths.append((now, {queue.name: queue.ready for queue in summary.queues if queue.ready}))
        self._dead.record(now, summary.counts["dead"])

    def observe(self) -> Iterator[Observation]:
        summary = self._latest
        if summary is None:
            return
        yield from self._observe_limit(summary)
        workers = workers_per_queue(summary.workers)
        for queue in summary.queues:
            if queue.ready and queue.paused:
                sentence = f"The queue {quote(queue.name)} is paused, with {count(queue.ready, 'job')} waiting."
                yield conditions.PAUSED_TOO_LONG.observed(sentence, queue.name)
            elif queue.ready and queue.oldest is not None:
                yield from self._observe_queue(queue, workers[queue.name], (summary.now - queue.oldest) / 1000)
        if dead := self._dead.recent:
            total = summary.counts["dead"]
            sentence = f"{count(dead, 'job')} failed for good in the last {duration(Growth.SECONDS)}"
            yield conditions.DEAD_JOBS_INCREASING.observed(f"{sentence}; the dead set has {total:,}.")

    def _observe_limit(self, summary: Summary) -> Iterator[Observation]:
        jobs = sum(summary.counts.values()) - summary.counts["dead"]
        jobs_max = self._jobs_max()
        held = f"it holds {count(jobs, 'job')}, and limits.jobs is {jobs_max:,}"
        # Workers keep making room for single jobs, so a store that rejects most of them is rarely exactly full.
        if jobs >= 0.99 * jobs_max:
            yield conditions.STORE_FULL.observed(f"The job store is full, so it rejects new jobs: {held}.")
        elif jobs > NEARLY_FULL * jobs_max:
            yield conditions.STORE_NEARLY_FULL.observed(f"The job store is nearly full: {held}.")

    def _observe_queue(self, queue: QueueStats, workers: int, waited: float) -> Iterator[Observation]:
        name = quote(queue.name)
        waiting = f"{count(queue.ready, 'job')} {'has' if queue.ready == 1 else 'have'} waited up to {duration(waited)}"
        if not workers and not queue.leased:
            # A worker that sends no ID is not registered, so its running jobs are the only sign of it.
            yield conditions.NO_WORKERS.observed(f"No worker fetches from {name}; {waiting}.", queue.name)
        elif waited > OLD_SECONDS:
            summary = f"The queue {name} has a backlog: {waiting}, with {count(workers, 'worker')}."
            yield conditions.BACKLOG_OLD.observed(summary, queue.name)
        elif waited >= GROWING_WAIT_SECONDS and (growth := self._growth(queue.name)):
            summary = f"The backlog of {name} has grown by {growth}: {waiting}, with {count(workers, 'worker')}."
            yield conditions.BACKLOG_GROWING.observed(summary, queue.name)

    def _growth(self, queue: str) -> str:
        """Describe the growth of a queue in the recent samples, or return "" unless it has grown in both halves.

        A burst grows only once, and then shrinks.
        """
        if len(self._depths) < SAMPLES:
            return ""
        samples = self._depths[0], self._depths[SAMPLES // 2], self._depths[-1]
        first, middle, last = (depths.get(queue, 0) for _, depths in samples)
        if not first < middle < last:
            return ""
        seconds = self._depths[-1][0] - self._depths[0][0]
        return f"{count(last - first, 'job')} in {duration(seconds)}"
