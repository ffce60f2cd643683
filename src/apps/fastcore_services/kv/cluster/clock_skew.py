"""Measures the skew between the nodes' wall clocks.

Each status message carries its sender's time. If that time is 2 s in the receiver's future, the sender's clock is at
least 2 s ahead. The receiver reports this in its own status message, so both nodes know. Network delays and paused
processes only make the measured difference smaller, so they are never mistaken for skew.
"""

from collections.abc import Callable, Mapping
from statistics import median_low

from fastcore_services.kv.cluster.messages import NodeStatus

SKEW_MAX = 0.5
"""Clock skew up to this many seconds is not reported. The hybrid logical clock tolerates the same (fc/kv/hlc.h)."""


class Clocks:
    """Estimates the clock offsets of the nodes from their status messages."""

    def __init__(self, me: int, wall_clock: Callable[[], float]):
        self._me = me
        self.read = wall_clock
        self._ahead: dict[int, float] = {}

    def observe(self, node: int, status: NodeStatus) -> None:
        """Compare the time in a status message that has just arrived with the local clock."""
        self._ahead[node] = max(0.0, status.time - self.read())

    def list_ahead(self, statuses: Mapping[int, NodeStatus]) -> dict[int, float]:
        """Return the nodes in `statuses` whose clocks are ahead of the local one, with the difference in seconds."""
        return {node: self._ahead[node] for node in statuses if self._ahead.get(node)}

    def estimate_offsets(self, statuses: Mapping[int, NodeStatus]) -> dict[int, float]:
        """Return, for each node in `statuses`, the seconds by which its clock is ahead of the median of all clocks."""
        offsets = {node: self._ahead.get(node, 0) - status.ahead.get(self._me, 0) for node, status in statuses.items()}
        median = median_low(offsets.values()) if offsets else 0
        return {node: round(offset - median, 3) for node, offset in offsets.items()}


def describe_offset(seconds: float) -> str:
    """Format a clock offset, such as "2.0 s behind the cluster's median"."""
    return f"{abs(seconds):,.1f} s {'ahead of' if seconds > 0 else 'behind'} the cluster's median"
