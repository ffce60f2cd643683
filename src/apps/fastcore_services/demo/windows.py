"""Tumbling and sliding event-time windows over a stream of events.

Time is divided into panes of `step` seconds. A tumbling window is one pane, and a sliding window is the last `panes`
panes. Each pane holds mergeable sketches (Apache DataSketches), so memory does not grow with the number of events.

This module never reads the clock; callers pass the current time.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from datasketches import frequent_items_error_type, frequent_strings_sketch, hll_union, kll_floats_sketch

# Precision of the HyperLogLog sketch that counts distinct users. Each sketch takes 4 KB and has a standard error of
# 1.6%.
DISTINCT_BITS = 12
KEYS_BITS = 10  # Counts are exact for up to 768 distinct keys per window. Beyond that, rare keys are dropped.
RANKS = 200  # Size parameter k of the KLL quantile sketch. 200 gives a rank error of 1.3%.


class Summary:
    """Approximate statistics for a set of events, each of which has a key, a user and a numeric value."""

    def __init__(self) -> None:
        self.count = 0
        self._keys = frequent_strings_sketch(KEYS_BITS)
        self._users = hll_union(DISTINCT_BITS)
        self._values = kll_floats_sketch(RANKS)

    def add(self, key: str, user: str, value: float) -> None:
        """Record one event."""
        self.count += 1
        self._keys.update(key)
        self._users.update(user)
        self._values.update(value)

    def merge(self, other: Summary) -> None:
        """Add the events of `other` to this summary."""
        self.count += other.count
        self._keys.merge(other._keys)
        self._users.update(other._users.get_result())
        self._values.merge(other._values)

    def top(self, limit: int) -> list[tuple[str, int]]:
        """Return the `limit` most frequent keys with their counts. Ties are ordered by key."""
        items = self._keys.get_frequent_items(frequent_items_error_type.NO_FALSE_NEGATIVES)
        counts = [(key, estimate) for key, estimate, _, _ in items]
        counts.sort()
        counts.sort(key=lambda pair: pair[1], reverse=True)  # The sort is stable, so ties keep their order.
        return counts[:limit]

    def distinct(self) -> int:
        """Return the estimated number of distinct users."""
        return round(float(self._users.get_estimate()))

    def quantiles(self, ranks: list[float]) -> list[float]:
        """Return the estimated event value at each quantile in `ranks` (0 to 1), or an empty list without events."""
        return [] if self._values.is_empty() else [float(value) for value in self._values.get_quantiles(ranks)]


@dataclass(frozen=True, slots=True)
class Window:
    """The event summaries of the tumbling window and the sliding window that both end at Unix time `end`."""

    end: float
    tumbling: Summary
    sliding: Summary


class Windows:
    """Aggregates events into tumbling and sliding time windows.

    Late events are rejected, so a window never changes after it has been emitted.
    """

    def __init__(self, now: float, *, step: float, panes: int, late: float, ahead: float):
        """Create empty windows.

        Args:
            step: The length of a pane, in seconds.
            panes: The number of panes in a sliding window.
            late: Seconds for which a window still accepts events after its end.
            ahead: Seconds by which an event's time may be in the future, to allow for clock skew.
        """
        self._step = step
        self._panes = panes
        self._late = late
        self._ahead = ahead
        self._first = self._first_open_pane(now)  # The index of the oldest pane that still accepts events.
        self._summaries: dict[int, Summary] = {}

    def add(self, at: float, now: float, key: str, user: str, value: float) -> bool:
        """Add an event that happened at Unix time `at`, and return whether it was accepted.

        It is rejected if its time window has already closed, or if `at` is further ahead of `now` than the allowed
        clock skew.
        """
        index = int(at // self._step)
        if index < self._first or at > now + self._ahead:
            return False
        if (pane := self._summaries.get(index)) is None:
            pane = Summary()
            self._summaries[index] = pane
        pane.add(key, user, value)
        return True

    def advance(self, now: float) -> Iterator[Window]:
        """Yield the time windows that have closed since the last call, oldest first.

        After a long pause, windows that closed more than one sliding window's length ago are skipped.
        """
        first_open = self._first_open_pane(now)
        self._first = max(self._first, first_open - self._panes)
        while self._first < first_open:
            self._first += 1
            yield self._window(end=self._first)

    def clear(self) -> None:
        """Discard all events."""
        self._summaries.clear()

    def _first_open_pane(self, now: float) -> int:
        """Return the index of the oldest pane that still accepts events."""
        return int((now - self._late) // self._step)

    def _window(self, end: int) -> Window:
        """Return the windows that end before the pane with the index `end`, and drop the panes that are older."""
        covered = range(end - self._panes, end)
        expired = [index for index in self._summaries if index < covered.start]
        for index in expired:
            del self._summaries[index]
        sliding = Summary()
        for index in covered:
            if index in self._summaries:
                sliding.merge(self._summaries[index])
        last_pane = self._summaries.get(end - 1) or Summary()
        return Window(end * self._step, last_pane, sliding)
