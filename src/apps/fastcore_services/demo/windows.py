"""Windows over a stream of events, by the time at which things happened (event time), not that at which they were told.

Time is cut into panes of `step` seconds. A tumbling window is one pane; a sliding one is the last `panes` of them, so
it moves on by a pane. What is kept of a pane are sketches (Apache DataSketches), whose size does not grow with the
number of events, and which merge: a sliding window of an hour costs no more than its panes.

Pure: time comes in as an argument.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from datasketches import frequent_items_error_type, frequent_strings_sketch, hll_union, kll_floats_sketch

DISTINCT_BITS = 12  # 4 KB a pane, and a standard error of 1.6 %
KEYS_BITS = 10  # keys are counted exactly up to 768 different ones in a window; beyond, rare ones are given up
RANKS = 200  # quantiles are off by 1.3 % of the ranks


class Summary:
    """What is remembered of many events: each has a key (what), a user (who) and a value (how much)."""

    def __init__(self) -> None:
        self.count = 0
        self._keys = frequent_strings_sketch(KEYS_BITS)
        self._users = hll_union(DISTINCT_BITS)
        self._values = kll_floats_sketch(RANKS)

    def add(self, key: str, user: str, value: float) -> None:
        self.count += 1
        self._keys.update(key)
        self._users.update(user)
        self._values.update(value)

    def merge(self, other: "Summary") -> None:
        self.count += other.count
        self._keys.merge(other._keys)
        self._users.update(other._users.get_result())
        self._values.merge(other._values)

    def top(self, most: int) -> list[tuple[str, int]]:
        """The most frequent keys, each with its number; those of the same number by name."""
        found = self._keys.get_frequent_items(frequent_items_error_type.NO_FALSE_NEGATIVES)
        return sorted(((key, estimate) for key, estimate, _, _ in found), key=lambda one: (-one[1], one[0]))[:most]

    def distinct(self) -> int:
        """How many different users."""
        return round(float(self._users.get_estimate()))

    def quantiles(self, ranks: list[float]) -> list[float]:
        """Values below which lie these shares of all, from 0 to 1; nothing when there are none."""
        return [] if self._values.is_empty() else [float(value) for value in self._values.get_quantiles(ranks)]


@dataclass(frozen=True, slots=True)
class Window:
    """Both that end at `end`, in seconds since 1970."""

    end: float
    tumbling: Summary
    sliding: Summary


class Windows:
    """An event counts in every window that covers its time, or is refused: none changes once it was given."""

    def __init__(self, now: float, *, step: float, panes: int, late: float, ahead: float):
        """late: how long a window waits, after its end, for events that are told late. ahead: how far the clocks of
        those who tell may be before ours. All in seconds."""
        self._step, self._panes, self._late, self._ahead = step, panes, late, ahead
        self._first = self._due(now)
        self._kept: dict[int, Summary] = {}

    def add(self, at: float, now: float, key: str, user: str, value: float) -> bool:
        """False: the event is told too late, or its time is yet to come."""
        place = int(at // self._step)
        if place < self._first or at > now + self._ahead:
            return False
        if (pane := self._kept.get(place)) is None:
            pane = self._kept[place] = Summary()
        pane.add(key, user, value)
        return True

    def turn(self, now: float) -> Iterator[Window]:
        """Those that are complete by now, the oldest first. After a pause (the machine slept) as many as a sliding
        window has panes; older ones are left out."""
        due = self._due(now)
        self._first = max(self._first, due - self._panes)
        while self._first < due:
            self._first += 1
            yield self._window(self._first)

    def clear(self) -> None:
        """Forgets all events."""
        self._kept.clear()

    def _due(self, now: float) -> int:
        """The first pane that still waits for events."""
        return int((now - self._late) // self._step)

    def _window(self, end: int) -> Window:
        covered = range(end - self._panes, end)
        for place in [place for place in self._kept if place < covered.start]:
            del self._kept[place]
        sliding = Summary()
        for place in covered:
            if place in self._kept:
                sliding.merge(self._kept[place])
        return Window(end * self._step, self._kept.get(end - 1) or Summary(), sliding)
