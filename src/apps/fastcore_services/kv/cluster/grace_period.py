"""Gives clients the time to reconnect to a restarted node before it leads again.

A client that still lists a stopped node retries with exponential backoff. If valkey-glide is redirected to the node
between two attempts, it does not try sooner, and the command times out.
"""

from math import inf

RECONNECT_SECONDS = 4.0
"""valkey-glide waits at most 3.2 seconds and a fifth of that between two attempts, and ioredis and node-redis less."""


class GracePeriod:
    """The time from a node's restart until RECONNECT_SECONDS after it has applied its log."""

    def __init__(self, has_restarted: bool) -> None:
        self._ends_at = inf if has_restarted else -inf

    def update(self, is_applying: bool, now: float) -> bool:
        """Return whether the period lasts. Call this regularly once the node's groups are open."""
        if not is_applying:
            self._ends_at = min(self._ends_at, now + RECONNECT_SECONDS)
        return now < self._ends_at
