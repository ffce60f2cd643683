"""Finds the jobs that have run for far longer than their task usually does, without reporting progress."""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from fastcore_services.common.problems.checks import Check
from fastcore_services.common.problems.conditions import Observation
from fastcore_services.common.problems.wording import duration, quote
from fastcore_services.tasks.core.job import RESERVE_RANGE, RESERVE_SECONDS
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.problems.conditions import JOB_STUCK
from fastcore_services.tasks.store.interface import JobStore

SECONDS_MIN = 30
LONGEST_RUN_FACTOR = 3
EXAMINED_MAX = 100
UNDECLARED_TIMEOUTS = (RESERVE_SECONDS, RESERVE_RANGE[1])  # The second is what the jobs of Celery have.


class _Attempt(NamedTuple):
    task: str
    timeout: int


class StuckJob(NamedTuple):
    jid: str
    task: str
    seconds: float
    longest: float | None
    """The run time in seconds of the task's longest success, or None if this broker has seen none."""


class StuckJobFinder:
    """A query for `CachedQuery`, which returns the oldest stuck job of each task."""

    def __init__(self) -> None:
        self._attempts: dict[tuple[str, int], _Attempt] = {}
        """By job ID and start time. A job can be large, so it is loaded only once."""

    def __call__(self, store: JobStore, now: int) -> list[StuckJob]:
        leases = store.long_leases(now - SECONDS_MIN * 1000, EXAMINED_MAX)
        self._attempts = {lease: self._attempts[lease] for lease in leases if lease in self._attempts}
        stuck: dict[str, StuckJob] = {}
        for jid, claimed in leases:
            attempt = self._attempt(store, jid, claimed)
            if attempt is None or attempt.task in stuck:
                continue
            counters = store.counters.tasks.get(attempt.task)
            longest = counters.longest_seconds if counters else None
            threshold = now - int(_allowed_seconds(longest, attempt.timeout) * 1000)
            # The timestamps have a fixed format, so they can be compared as text.
            if claimed <= threshold and (store.track(jid, now).updated_at or "") <= format_time(threshold):
                stuck[attempt.task] = StuckJob(jid, attempt.task, (now - claimed) / 1000, longest)
        return list(stuck.values())

    def _attempt(self, store: JobStore, jid: str, claimed: int) -> _Attempt | None:
        if (jid, claimed) not in self._attempts and (job := store.job(jid)):
            self._attempts[jid, claimed] = _Attempt(job.jobtype, job.reserve)
        return self._attempts.get((jid, claimed))


def _allowed_seconds(longest: float | None, timeout: int) -> float:
    if longest is not None:
        return max(SECONDS_MIN, LONGEST_RUN_FACTOR * longest)
    if timeout in UNDECLARED_TIMEOUTS:
        return SECONDS_MIN
    return max(SECONDS_MIN, timeout / 2)


class StuckJobCheck(Check):
    """Observes the jobs that `find` returns. That is None while the store's state is unknown."""

    def __init__(self, find: Callable[[], list[StuckJob] | None]):
        self._find = find
        self._jobs: list[StuckJob] = []

    def sample(self, now: float) -> None:
        self._jobs = self._find() or []

    def observe(self) -> Iterator[Observation]:
        for jid, task, seconds, longest in self._jobs:
            if longest is None:
                verdict = "may be stuck"
                usual = "no job of this task has succeeded since the broker started"
            else:
                verdict = "seems to be stuck"
                usual = f"the longest success took {duration(max(1, longest))}"
            running = f"it has run for {duration(seconds)}, and {usual}"
            yield JOB_STUCK.observed(f"The job {quote(jid)} of {quote(task)} {verdict}: {running}.", task)
