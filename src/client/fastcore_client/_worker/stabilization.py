"""Smoothing of autoscaling recommendations."""

from collections import deque

SCALE_DOWN_SECONDS = 10.0


class Stabilizer:
    """Scales up immediately, but down only after demand has stayed low for SCALE_DOWN_SECONDS, to avoid flapping."""

    def __init__(self, min_children: int, max_children: int):
        self.min_children = min_children
        self.max_children = max_children
        self._window: deque[tuple[float, int]] = deque()

    def update(self, now: float, recommended: int) -> int:
        """Record a recommended process count at time `now`, in seconds, and return the count to use."""
        # The window holds (time, count) in decreasing order of count, so its first entry is the recent maximum.
        # An older count that is not higher than the new one can never be the maximum again.
        while self._window and self._window[-1][1] <= recommended:
            self._window.pop()
        self._window.append((now, recommended))
        while self._window[0][0] <= now - SCALE_DOWN_SECONDS:
            self._window.popleft()
        _, highest = self._window[0]
        return min(max(highest, self.min_children), self.max_children)
