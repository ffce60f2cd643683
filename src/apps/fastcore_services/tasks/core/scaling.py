"""Computes the concurrency needed to meet a target queue wait time.

Little's law gives the baseline: arrival rate times service time. At that capacity, waits grow without bound, because
arrivals are random. The model therefore adds capacity to drain the backlog within the target, and headroom if the
target is shorter than the service time.

Times are Unix milliseconds and durations are seconds.
"""

import math
from collections.abc import Iterable

FAST_MS = 10_000
SLOW_MS = 60_000
"""Time constants, in milliseconds, of a fast and a slow moving average of the job arrival rate.

The lower average is used, so that a short burst of jobs is not mistaken for sustained load.
"""
SERVICE_WINDOW_JOBS = 50  # Approximate number of recent jobs in the moving average of job run time.
# If no job finishes for this long, the estimate of job run time also includes the jobs that are still running.
STALL_MS = 1_000
# Plan to start all queued jobs within this fraction of the target wait time. The rest allows new workers to boot.
DEADLINE_FRACTION = 0.7
# The autoscaler keeps a small backlog, so that a worker that finishes a job finds another one. It aims for jobs to wait
# this fraction of the target wait time.
STANDING_BACKLOG_FRACTION = 0.2
# Plan at least this many seconds to clear a backlog. Scaling faster than workers can start would make the number of
# workers oscillate.
DRAIN_SECONDS = 5.0
# Sets how many idle job slots to keep for random bursts of jobs: this factor * job run time / target wait time. The
# chance that a job then waits longer than the target is about exp(-factor), so 3 gives 5%.
HEADROOM_LATE = 3.0
# Caps the idle job slots kept for bursts at this factor * sqrt(mean number of running jobs). With 1.75, only 5% of jobs
# have to wait at all (Halfin and Whitt's square-root staffing rule).
HEADROOM_QUEUED = 1.75
# Tolerance for rounding up the number of workers: a demand for 2.05 workers gives 2, but 2.2 gives 3.
WORKER_TOLERANCE = 0.1


class DecayingRate:
    """An exponentially weighted rate in events per second, with a time constant in milliseconds."""

    def __init__(self, time_constant: int):
        self._time_constant = time_constant
        self._sum = 0.0
        self._at = 0

    def add(self, now: int, n: int) -> None:
        """Record `n` events at the time `now`."""
        self._sum = self._sum * self._decay(now) + n
        self._at = max(now, self._at)

    def at(self, now: int) -> float:
        """Return the rate at the time `now`, in events per second."""
        return self._sum * self._decay(now) * 1000 / self._time_constant

    def _decay(self, now: int) -> float:
        return math.exp(min(0, self._at - now) / self._time_constant)


class Load:
    """Estimates one queue's arrival rate and service time."""

    def __init__(self) -> None:
        self._fast = DecayingRate(FAST_MS)
        self._slow = DecayingRate(SLOW_MS)
        self._running = 0
        self._ended = 0.0
        self._seconds = 0.0
        self._changed = 0

    def arrived(self, now: int, n: int = 1) -> None:
        """Record that `n` jobs became ready."""
        self._fast.add(now, n)
        self._slow.add(now, n)

    def started(self, now: int, n: int = 1) -> None:
        """Record that `n` jobs started running."""
        if not self._running:
            self._changed = now
        self._running += n

    def finished(self, now: int, seconds: float, n: int = 1) -> None:
        """Record that `n` jobs finished, each after running for `seconds`, which excludes the time in the queue."""
        # `_ended` counts recent jobs and `_seconds` sums their run times. Both decay per finished job, not with time,
        # so their ratio is the mean of about the last SERVICE_WINDOW_JOBS jobs.
        decay = math.exp(-n / SERVICE_WINDOW_JOBS)
        self._ended = self._ended * decay + SERVICE_WINDOW_JOBS * (1 - decay)
        self._seconds = self._seconds * decay + SERVICE_WINDOW_JOBS * (1 - decay) * seconds
        self._running = max(0, self._running - n)
        self._changed = now

    def arrivals(self, now: int) -> float:
        """Return the arrival rate in jobs per second."""
        return min(self._fast.at(now), self._slow.at(now))

    def service(self, now: int) -> float:
        """Return the mean run time of a job in seconds, or 0 if it is unknown.

        If no job has finished recently, the estimate includes the elapsed time of the jobs that are still running.
        """
        seconds = self._seconds
        jobs = self._ended
        stalled_ms = now - self._changed
        if self._running and (stalled_ms > STALL_MS or not jobs):
            seconds += self._running * stalled_ms / 1000
            jobs = max(jobs, self._running)
        return seconds / jobs if jobs else 0.0


def wanted(loads: Iterable[tuple[Load, int]], now: int, oldest_wait: float, target: float) -> float:
    """Return how many jobs must run concurrently to meet the `target` wait time on queues that share workers.

    Args:
        loads: A (load estimate, number of ready jobs) pair for each queue.
        oldest_wait: Seconds that the oldest ready job has waited.
        target: Target for the 95th percentile of wait time, in seconds.
    """
    arrivals = 0.0
    busy_slots = 0.0
    ready_jobs = 0.0
    backlog_seconds = 0.0
    for load, ready in loads:
        service = load.service(now)
        arrivals += load.arrivals(now)
        busy_slots += load.arrivals(now) * service
        ready_jobs += ready
        backlog_seconds += ready * service
    drain_seconds = max(target, DRAIN_SECONDS)
    # Keep up with the arrivals, and drain the part of the backlog that exceeds the standing one.
    standing_seconds = busy_slots * STANDING_BACKLOG_FRACTION * target
    steady = busy_slots + (backlog_seconds - standing_seconds) / drain_seconds
    # Keep idle slots for random bursts.
    headroom = 0.0
    if arrivals:
        headroom = min(HEADROOM_LATE * busy_slots / arrivals / target, HEADROOM_QUEUED * math.sqrt(busy_slots))
    if headroom >= 1:
        steady = max(steady, busy_slots + headroom)
    # Start the whole backlog before its oldest job is late. The floor bounds the demand once that job is overdue.
    deadline = DEADLINE_FRACTION * target
    seconds_left = max(deadline - oldest_wait, deadline / 2)
    in_time = backlog_seconds / seconds_left
    minimum = 1.0 if ready_jobs > 0 else 0.0
    return max(steady, in_time, minimum)


def workers(wanted: float, slots: int) -> int:
    """Return the number of workers that provides the `wanted` concurrency if each runs `slots` jobs."""
    return max(0, math.ceil(wanted / slots - WORKER_TOLERANCE))
