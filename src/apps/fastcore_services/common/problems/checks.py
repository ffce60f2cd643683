"""The checks that all services share, and generic ones that a service declares on its metrics."""

import os
import socket
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from fastcore.metrics import HistogramValue, Metrics, Sample
from fastcore_services.common.problems import wording
from fastcore_services.common.problems.conditions import (
    DISK_FULL,
    DISK_NEARLY_FULL,
    POSTGRES_UNAVAILABLE,
    Condition,
    Observation,
)
from fastcore_services.common.problems.outcomes import Growth, Outcomes, Totals
from fastcore_services.common.runtime.progress import readable_bytes
from fastcore_services.common.runtime.time_slice import checkpoint

FULL_BELOW_BYTES = 1 << 20
AMPLE_BYTES = 10 << 30  # A large disk with this much free space is not nearly full, whatever its share.
NEARLY_FULL = 0.9
"""The share of a disk or a limit above which its use is reported."""


class Check:
    """Observes some conditions. It reads only memory, so that it answers at once whatever a dependency does."""

    def sample(self, now: float) -> None:
        """Record counters whose rates matter. This is called once per interval, with the monotonic time."""

    def observe(self) -> Iterable[Observation]:
        """Yield the conditions that hold. This may be called at any time."""
        raise NotImplementedError


@dataclass
class Current(Check):
    """A check without a memory, which consists of the function `observations`."""

    observations: Callable[[], Iterable[Observation]]

    def observe(self) -> Iterable[Observation]:
        return self.observations()


@dataclass
class Series:
    """Selects the series of the metric `name` whose labels have one of the values in `where`.

    They are added up for each value of the label `by`, which becomes the subject.
    """

    metrics: Metrics
    name: str
    by: str = ""
    where: Mapping[str, Container[str]] = field(default_factory=dict)

    def totals(self, slower_than: float = 0) -> dict[str, Totals]:
        """Return by subject the sum of all series, and that of the selected ones.

        For a histogram, the second is the number of observations that exceed `slower_than` seconds.
        """
        events = Counter[str]()
        selected = Counter[str]()
        for sample in self.metrics.samples(self.name):
            subject = sample.labels.get(self.by, "")
            total, part = self._measure(sample, slower_than)
            events[subject] += total
            selected[subject] += part
            checkpoint()
        return {subject: Totals(total, selected[subject]) for subject, total in events.items()}

    def total(self) -> int:
        """Return the sum of the selected series."""
        return sum(selected for _, selected in self.totals().values())

    def _measure(self, sample: Sample, slower_than: float) -> Totals:
        labels, value = sample
        if isinstance(value, HistogramValue):
            return Totals(value.count, count_slower(value.buckets(), slower_than))
        is_selected = all(labels.get(label, "") in values for label, values in self.where.items())
        return Totals(value, value if is_selected else 0)


def count_slower(buckets: Iterable[tuple[float, int]], seconds: float) -> int:
    """Return the observations in those buckets of a histogram whose upper bound exceeds `seconds`."""
    return sum(number for bound, number in buckets if bound > seconds)


@dataclass
class Level(Check):
    """Observes `condition` while a gauge exceeds `above`. `sentence` may contain {value} and {subject}."""

    condition: Condition
    series: Series
    sentence: str
    above: int = 0

    def observe(self) -> Iterator[Observation]:
        for subject, (_, value) in self.series.totals().items():
            if value > self.above:
                yield self.condition.observed(
                    self.sentence.format(value=value, subject=wording.quote(subject)), subject
                )


@dataclass
class Failures(Check):
    """Observes `condition` while the selected part of a counter or histogram keeps growing.

    `sentence` may contain {failures}, {events}, {time} and {subject}.

    Attributes:
        share: The part of all events that the failures must exceed.
        per_second: The rate that they must exceed.
        slower_than: For a histogram, the seconds above which an observation counts as a failure.
    """

    condition: Condition
    series: Series
    sentence: str
    share: float = 0
    per_second: float = 0
    slower_than: float = 0
    _outcomes: Outcomes = field(default_factory=Outcomes)

    def sample(self, now: float) -> None:
        self._outcomes.record(now, self.series.totals(self.slower_than))

    def observe(self) -> Iterator[Observation]:
        for subject, events, failures, seconds in self._outcomes.failing(self.share):
            if failures > self.per_second * seconds:
                summary = self.sentence.format(
                    failures=f"{failures:,}",
                    events=f"{events:,}",
                    time=wording.duration(seconds),
                    subject=wording.quote(subject),
                )
                yield self.condition.observed(summary, subject)


@dataclass
class Occurrences(Check):
    """Observes `condition` for a short while after a counter has grown at all. `sentence` may contain {number}."""

    condition: Condition
    series: Series
    sentence: str
    _growth: Growth = field(default_factory=Growth)

    def sample(self, now: float) -> None:
        self._growth.record(now, self.series.total())

    def observe(self) -> Iterator[Observation]:
        if number := self._growth.recent:
            yield self.condition.observed(self.sentence.format(number=f"{number:,}"))


def postgres_outage(error: str) -> Observation:
    """Return the observation that PostgreSQL cannot be used, without the preamble and the hint in libpq's `error`."""
    reason = error.removeprefix("the database cannot be used: ").removeprefix("connection failed: ")
    reason, _, _ = reason.partition(" Is the server running")
    return POSTGRES_UNAVAILABLE.observed(f"PostgreSQL is unavailable: {reason.rstrip('.')}.")


def observe_disk(directory: str | Path, *, is_store_full: bool = False) -> Iterator[Observation]:
    """Observe whether the disk of `directory` is full, or nearly so.

    Args:
        is_store_full: Whether a store in it is out of space. That can happen while some is still free, because a
            write-ahead log allocates a whole segment at once.
    """
    try:
        usage = os.statvfs(directory)
    except OSError:
        return
    free = usage.f_bavail * usage.f_frsize
    used = (usage.f_blocks - usage.f_bfree) * usage.f_frsize
    if not used + free:  # Some virtual file systems report no size.
        return
    is_full = is_store_full or free < FULL_BELOW_BYTES
    share = used / (used + free)  # As in `df`, the blocks that are reserved for root do not count.
    if not is_full and (share < NEARLY_FULL or free >= AMPLE_BYTES):
        return
    disk = disk_name(directory)
    if is_full:
        summary = f"The disk {wording.quote(disk)} is full, so new data is rejected; {readable_bytes(free)} are free."
        yield DISK_FULL.observed(summary, disk)
    else:
        summary = f"The disk {wording.quote(disk)} is {share:.0%} full; {readable_bytes(free)} are free."
        yield DISK_NEARLY_FULL.observed(summary, disk)


def disk_name(directory: str | Path) -> str:
    """Return the host and the mount point of `directory`, so that services that share a disk report one problem."""
    path = Path(directory).resolve()
    mount_point = next(each for each in (path, *path.parents) if each.is_mount())
    return f"{socket.gethostname()}:{mount_point}"
