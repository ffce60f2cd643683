"""How many jobs a child takes at a time: so many that asking for them costs little, and no more."""

AHEAD_SECONDS = 0.01  # of work, at least
AHEAD_MOST = 0.1  # where the broker is far away
WAYS = 4  # to the broker and back, that the work lasts
PATIENCE = 2  # times that: then jobs that were not begun go back. A job may take longer than others did
WEIGHT = 1 / 32  # of the newest time


class Pace:
    def __init__(self, slots: int):
        self._slots = slots
        self._jobs = 0
        self._seconds = 0.0
        self._way = 0.0

    def took(self, seconds: float) -> None:
        """A job."""
        self._jobs += 1
        self._seconds += (seconds - self._seconds) * max(WEIGHT, 1 / self._jobs)

    def answered(self, seconds: float) -> None:
        """The broker, to something for which it does not wait."""
        self._way += (seconds - self._way) * (WEIGHT if self._way else 1)

    @property
    def ahead_seconds(self) -> float:
        return min(max(AHEAD_SECONDS, WAYS * self._way), AHEAD_MOST)

    @property
    def patience(self) -> float:
        """Seconds after which jobs that were not begun are given back."""
        return self.ahead_seconds * PATIENCE

    def ahead(self) -> int:
        """Jobs to take beside those that can begin: `ahead_seconds` of work, but none before one has ended, and never
        more than twice as many as have."""
        return min(int(self._slots * self.ahead_seconds / max(self._seconds, 1e-6)), 2 * self._jobs)
