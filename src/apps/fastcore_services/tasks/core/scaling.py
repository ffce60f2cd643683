"""How many jobs must run at the same time so that hardly one waits longer than it may.

Little's law says how many run when none waits: arrivals a second times the seconds a job takes. That alone lets waits
grow without end, because arrivals are random and change. So those that wait are worked off in the time they may wait,
and where that is less than a job takes, something is kept to spare.

Time comes in as an argument: milliseconds since 1970, as everywhere in the broker. Durations are seconds.
"""

import math
from collections.abc import Iterable

QUICK_MS, SLOW_MS = 10_000, 60_000
"""Over which arrivals are averaged. The smaller of both holds: many that come at once are a backlog, not a rate."""
JOBS = 50  # over which the time they take is averaged
STALL_MS = 1_000  # without an end: what runs now may take longer than what ended
IN_TIME = 0.7  # part of the time they may wait, within which those that wait are started: workers need time to come
KEPT = 0.2  # part of it that jobs may wait although workers come for free: it keeps all of them busy
DRAIN_SECONDS = 5.0  # at least, in which a backlog is worked off: quicker than workers come, both would swing
SPARE_LATE = 3.0  # ln 20: one job in 20 is late with so many times (what it takes / what it may wait) to spare,
SPARE_QUEUED = 1.75  # and one in 20 waits at all with so many times the root of the load (Halfin and Whitt)
FRACTION = 0.1  # of a worker, for which none is started: the others make up for it


class Average:
    """Events a second; what is `memory` ms old counts 1/e."""

    def __init__(self, memory: int):
        self._memory = memory
        self._sum = 0.0
        self._at = 0

    def add(self, now: int, n: int) -> None:
        self._sum = self._sum * self._fading(now) + n
        self._at = max(now, self._at)

    def at(self, now: int) -> float:
        return self._sum * self._fading(now) * 1000 / self._memory

    def _fading(self, now: int) -> float:
        return math.exp(min(0, self._at - now) / self._memory)


class Load:
    """What comes into a queue, and how long it takes."""

    def __init__(self) -> None:
        self._quick, self._slow = Average(QUICK_MS), Average(SLOW_MS)
        self._running = 0
        self._ended = self._seconds = 0.0
        self._changed = 0

    def arrived(self, now: int, n: int = 1) -> None:
        """They could be started from now on."""
        self._quick.add(now, n)
        self._slow.add(now, n)

    def started(self, now: int, n: int = 1) -> None:
        if not self._running:
            self._changed = now
        self._running += n

    def finished(self, now: int, seconds: float, n: int = 1) -> None:
        """Done, failed or lost: they ran for so many seconds each. That is less than their leases lasted where a worker
        has some in hand that it has not begun."""
        fading = math.exp(-n / JOBS)
        self._ended = self._ended * fading + JOBS * (1 - fading)
        self._seconds = self._seconds * fading + JOBS * (1 - fading) * seconds
        self._running = max(0, self._running - n)
        self._changed = now

    def arrivals(self, now: int) -> float:
        """A second."""
        return min(self._quick.at(now), self._slow.at(now))

    def service(self, now: int) -> float:
        """Seconds a job takes; 0: nothing is known. Of those that run it is known that they have not ended."""
        seconds, jobs, still = self._seconds, self._ended, now - self._changed
        if self._running and (still > STALL_MS or not jobs):
            seconds += self._running * still / 1000
            jobs = max(jobs, self._running)
        return seconds / jobs if jobs else 0.0

    def wanted(self, now: int, backlog: int, oldest_wait: float, target: float) -> float:
        """How many must run at a time. backlog: jobs that could be started now, the first of them for `oldest_wait`
        seconds; target: what 19 of 20 jobs may wait."""
        return wanted([(self, backlog)], now, oldest_wait, target)


def wanted(loads: Iterable[tuple[Load, int]], now: int, oldest_wait: float, target: float) -> float:
    """As `Load.wanted`, of queues that have the same workers: each with its backlog."""
    arrivals = busy = backlog = work = 0.0
    for load, waiting in loads:
        service = load.service(now)
        arrivals += load.arrivals(now)
        busy += load.arrivals(now) * service
        backlog += waiting
        work += waiting * service
    drain = max(target, DRAIN_SECONDS)
    steady = busy + (work - busy * KEPT * target) / drain
    spare = min(SPARE_LATE * busy / arrivals / target, SPARE_QUEUED * math.sqrt(busy)) if arrivals else 0.0
    if spare >= 1:
        steady = max(steady, busy + spare)
    in_time = work / max(IN_TIME * target - oldest_wait, IN_TIME * target / 2)
    return max(steady, in_time, float(backlog > 0))


def workers(wanted: float, slots: int) -> int:
    """Of `slots` jobs at a time each."""
    return max(0, math.ceil(wanted / slots - FRACTION))
