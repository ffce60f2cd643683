"""How busy this node is, and whether it keeps up: what gossip tells of it."""

from typing import NamedTuple

SPAN = 5.0
"""Seconds that a look is about. More often there would be too much to tell."""
REST = 15.0
"""A node that did not keep up leads nothing for so long: else leaders would go to and fro."""


class Figures(NamedTuple):
    """Counted since the start."""

    cpu: float
    """Seconds."""
    syncs: int
    sync_seconds: float


class Strain:
    def __init__(self, now: float, figures: Figures, stall: float):
        """stall: seconds that it may wait for its disk or its processor."""
        self._stall = stall
        self.load = 0
        """In per cent of a processor, in steps of ten."""
        self._at, self._figures = now, figures
        self._late = 0.0
        self._well_at = now

    def is_stalled(self, now: float) -> bool:
        return now < self._well_at

    def woke(self, late: float) -> None:
        """A greenlet that wanted to sleep ran so many seconds later than it should."""
        self._late = max(self._late, late)

    def look(self, now: float, figures: Figures) -> None:
        """When nobody has looked for SPAN."""
        before, self._figures = self._figures, figures
        self.load = min(100, 10 * round(10 * (figures.cpu - before.cpu) / max(now - self._at, SPAN)))
        syncs = figures.syncs - before.syncs
        if self._late > self._stall or (syncs and (figures.sync_seconds - before.sync_seconds) / syncs > self._stall):
            self._well_at = now + REST
        self._at, self._late = now, 0.0

    def is_due(self, now: float) -> bool:
        return now >= self._at + SPAN
