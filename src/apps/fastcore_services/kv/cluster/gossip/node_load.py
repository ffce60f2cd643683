"""Measures this node's CPU load and detects disk stalls, for reporting to other nodes by gossip."""

from typing import NamedTuple

SAMPLE_INTERVAL = 5.0
"""Seconds between load samples. More frequent samples would cause too many gossip updates."""
STALL_COOLDOWN = 15.0
"""Seconds for which a node stays marked as stalled, so that leadership does not flap."""


class ResourceUsage(NamedTuple):
    """Cumulative resource usage since the process started."""

    cpu: float
    """CPU time in seconds."""
    syncs: int
    sync_seconds: float
    bulk: bool = False
    """Whether a very large write was stored recently, which slows even a healthy disk."""


class LoadMonitor:
    """Measures this process's CPU usage and detects stalls.

    The node counts as stalled if its average fsync time exceeds `stall` seconds. Delays of the event loop do not
    count, because a slow command must not move the leadership.
    """

    def __init__(self, now: float, usage: ResourceUsage, stall: float):
        self._stall = stall
        self.load = 0
        """CPU usage as a percentage of one core, rounded to a multiple of ten."""
        self._sampled_at = now
        self._usage = usage
        self._stalled_until = now

    def is_stalled(self, now: float) -> bool:
        """Return whether the disk was found too slow within the last STALL_COOLDOWN seconds."""
        return now < self._stalled_until

    def sample(self, now: float, usage: ResourceUsage) -> None:
        """Compute the CPU usage since the previous sample, and check for slow fsyncs.

        Call this with the process's cumulative `usage` whenever `is_due` returns True.
        """
        before = self._usage
        self._usage = usage
        elapsed = max(now - self._sampled_at, SAMPLE_INTERVAL)
        tenths_of_core = round(10 * (usage.cpu - before.cpu) / elapsed)
        self.load = min(100, 10 * tenths_of_core)
        syncs = usage.syncs - before.syncs
        # Compare the mean fsync time with the limit, unless a very large write has slowed even a healthy disk.
        if syncs and not usage.bulk and (usage.sync_seconds - before.sync_seconds) / syncs > self._stall:
            self._stalled_until = now + STALL_COOLDOWN
        self._sampled_at = now

    def is_due(self, now: float) -> bool:
        """Return whether SAMPLE_INTERVAL seconds have passed since the CPU and disk usage were last sampled."""
        return now >= self._sampled_at + SAMPLE_INTERVAL
