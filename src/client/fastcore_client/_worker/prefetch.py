"""Adaptive prefetching: a child fetches just enough extra jobs to amortize the round trip to the broker."""

WINDOW_SECONDS_MIN = 0.01  # Prefetch at least this many seconds' worth of jobs.
WINDOW_SECONDS_MAX = 0.1  # Prefetch at most this many seconds' worth of jobs, however slow the broker is.
ROUND_TRIPS = 4  # Prefetch enough jobs to keep the process busy for this many round trips to the broker.
# A child process prefetches `window_seconds` worth of jobs. Jobs that have not started after this multiple of
# `window_seconds` are returned to the broker.
START_TIMEOUT_WINDOWS = 2
WEIGHT = 1 / 32  # Weight of the newest sample in the moving averages.


class Prefetch:
    def __init__(self, slots: int):
        self._slots = slots
        self._jobs = 0
        self._run_time = 0.0
        self._round_trip = 0.0

    def record_run_time(self, seconds: float) -> None:
        """Add a job's run time to the moving average."""
        self._jobs += 1
        self._run_time += (seconds - self._run_time) * max(WEIGHT, 1 / self._jobs)

    def record_round_trip(self, seconds: float) -> None:
        """Add the latency of a non-blocking broker request to the moving average."""
        weight = WEIGHT if self._round_trip else 1  # The first sample replaces the initial 0.
        self._round_trip += (seconds - self._round_trip) * weight

    @property
    def window_seconds(self) -> float:
        return min(max(WINDOW_SECONDS_MIN, ROUND_TRIPS * self._round_trip), WINDOW_SECONDS_MAX)

    @property
    def start_timeout(self) -> float:
        """Seconds after which prefetched jobs that have not started are returned to the broker."""
        return self.window_seconds * START_TIMEOUT_WINDOWS

    def count(self) -> int:
        """Return how many jobs to fetch in addition to those that can start immediately.

        The extra jobs should keep the process busy for `window_seconds`. Early run time estimates are unreliable, so
        the result is at most twice the number of jobs finished so far.
        """
        jobs_per_window = self._slots * self.window_seconds / max(self._run_time, 1e-6)
        return min(int(jobs_per_window), 2 * self._jobs)
