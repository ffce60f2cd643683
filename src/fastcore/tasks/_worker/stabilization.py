"""From the number of workers the broker wants to the number there are."""

from collections import deque

CALM_SECONDS = 10.0


class Size:
    """More at once; fewer when fewer would have been enough for CALM_SECONDS. So it does not swing, and a worker that
    was started has been of some use."""

    def __init__(self, least: int, most: int):
        self.least, self.most = least, most
        self._wanted: deque[tuple[float, int]] = deque()

    def settle(self, now: float, wanted: int) -> int:
        """How many there shall be. now: seconds of any clock."""
        while self._wanted and self._wanted[-1][1] <= wanted:
            self._wanted.pop()
        self._wanted.append((now, wanted))
        while self._wanted[0][0] <= now - CALM_SECONDS:
            self._wanted.popleft()
        return min(max(self._wanted[0][1], self.least), self.most)
