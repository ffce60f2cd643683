"""Decides from counters whether something keeps failing, at any rate of events. Does no I/O.

A fixed window would be either too short for a route with one request a minute, or too long to notice the repair of a
busy one. So a subject's window consists of the sampling intervals in which it had any events, and reaches back over
its last few failures. It ends when the subject has succeeded, or has been silent, for unusually long.
"""

import itertools
import math
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from fastcore_services.common.runtime.time_slice import checkpoint

FAILED_INTERVALS_MAX = 6
PERSISTENT_INTERVALS = 3
"""In how many intervals of the window failures must occur. A single burst, as in a restart, is not persistent."""
# A subject has recovered after a number of good intervals that depends on how many usually lie between its failures.
GOOD_INTERVALS_MIN = 2
GOOD_INTERVALS_MAX = 24
GOOD_INTERVALS_FACTOR = 4
GOOD_SECONDS_MIN = 22.0
SILENCE_SECONDS_MIN = 30.0
SILENCE_FACTOR = 10
"""A subject is forgotten after this many of its usual pauses. Random arrivals leave such a gap once in 250 times."""
SHORT_MEMORY_SECONDS = 120.0
LONG_MEMORY_SECONDS = 2 * 86_400.0


class Totals(NamedTuple):
    """A number of events, and how many of them have failed."""

    events: int
    failures: int


class Interval(NamedTuple):
    start: float
    end: float
    events: int
    failures: int


class Window(NamedTuple):
    """The recent events of one subject."""

    subject: str
    events: int
    failures: int
    seconds: float


class Outcomes:
    """The recent events and failures of each subject, such as a route or a task.

    Args:
        memory_seconds: The longest silence after which a subject's failures still count. It can be long only if
            successes are counted too, because nothing else would end them.
    """

    def __init__(self, memory_seconds: float = SHORT_MEMORY_SECONDS) -> None:
        self._memory_seconds = memory_seconds
        self._totals: dict[str, Totals] = {}
        self._sampled_at: float | None = None
        self._intervals: dict[str, deque[Interval]] = {}

    def record(self, now: float, totals: Mapping[str, Totals]) -> None:
        """Record the counters of all subjects. The first call only sets the baseline, and new subjects start at 0."""
        self.record_each(now, totals.items())

    def record_each(self, now: float, totals: Iterable[tuple[str, Totals]]) -> None:
        """Record like `record`, but free each subject's previous totals as the new ones arrive.

        With thousands of subjects, holding both would cause a garbage collection in every interval.
        """
        previous = self._totals
        self._totals = {}
        for subject, current in totals:
            before = previous.pop(subject, Totals(0, 0))
            self._totals[subject] = current
            if self._sampled_at is not None and current.events > before.events:
                failures = max(0, current.failures - before.failures)
                self._add(subject, Interval(self._sampled_at, now, current.events - before.events, failures))
            checkpoint()
        self._sampled_at = now
        self._forget(now)

    def failing(self, share: float = 0) -> Iterator[Window]:
        """Yield the subjects whose failures are persistent, and more than `share` of their events."""
        for subject, recent in list(self._intervals.items()):
            if _count_failed(recent) >= PERSISTENT_INTERVALS:
                window = _sum(subject, list(recent))
                if window.failures > share * window.events:
                    yield window
            checkpoint()

    def without_success(self) -> Iterator[Window]:
        """Yield the subjects whose events have all failed, in each of their last PERSISTENT_INTERVALS intervals."""
        for subject, recent in list(self._intervals.items()):
            failed: list[Interval] = []
            for interval in reversed(recent):
                if interval.failures < interval.events:
                    break
                failed.insert(0, interval)
            if len(failed) >= PERSISTENT_INTERVALS:
                yield _sum(subject, failed)
            checkpoint()

    def _add(self, subject: str, interval: Interval) -> None:
        # A subject without recent failures needs no entry, so a healthy system keeps and examines nothing.
        if interval.failures:
            self._intervals.setdefault(subject, deque())
        recent = self._intervals.get(subject)
        if recent is None:
            return
        recent.append(interval)
        if _count_failed(recent) > FAILED_INTERVALS_MAX:
            recent.popleft()
        while not recent[0].failures:  # A window always begins with a failure.
            recent.popleft()

    def _forget(self, now: float) -> None:
        for subject, recent in list(self._intervals.items()):
            silence = now - recent[-1].end
            if _has_recovered(recent) or silence > min(_unusual_silence(recent), self._memory_seconds):
                del self._intervals[subject]
            checkpoint()


def _count_failed(recent: deque[Interval]) -> int:
    return sum(each.failures > 0 for each in recent)


def _has_recovered(recent: deque[Interval]) -> bool:
    """Return whether the subject has succeeded for far longer than it used to between its failures."""
    good = next(number for number, each in enumerate(reversed(recent)) if each.failures)
    last_failure = recent[-good - 1]
    if recent[-1].end - last_failure.end < GOOD_SECONDS_MIN:
        return False
    failed = _count_failed(recent)
    if failed == 1:
        return good >= GOOD_INTERVALS_MAX
    usually_good = (len(recent) - good - failed) / (failed - 1)
    return good >= min(GOOD_INTERVALS_MIN + GOOD_INTERVALS_FACTOR * usually_good, GOOD_INTERVALS_MAX)


def _unusual_silence(recent: deque[Interval]) -> float:
    """Return the seconds without an event after which a subject seems to be out of use."""
    pauses = [later.start - earlier.end for earlier, later in itertools.pairwise(recent)]
    if not pauses:
        return math.inf
    return SILENCE_SECONDS_MIN + SILENCE_FACTOR * sum(pauses) / len(pauses)


def _sum(subject: str, intervals: list[Interval]) -> Window:
    events = sum(each.events for each in intervals)
    failures = sum(each.failures for each in intervals)
    return Window(subject, events, failures, intervals[-1].end - intervals[0].start)


class Growth:
    """How much a counter has grown recently. It suits events of which a single one deserves a report."""

    SECONDS = 30.0

    def __init__(self) -> None:
        self._samples: deque[tuple[float, int]] = deque()

    def record(self, now: float, total: int) -> None:
        self._samples.append((now, total))
        while now - self._samples[0][0] > self.SECONDS:
            self._samples.popleft()

    @property
    def recent(self) -> int:
        """The growth within the last SECONDS, counted from the lowest value in that time."""
        totals = [total for _, total in self._samples]
        return totals[-1] - min(totals) if totals else 0
