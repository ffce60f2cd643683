"""Tells a broken link from a node that is down, and finds a way around it.

Each status message lists the sender's connections. A node that cannot reach another one sends its messages through a
third that can. Every node therefore keeps hearing from both ends of a broken link, and knows that they are alive.
"""

from collections.abc import Mapping
from math import inf

from fastcore_services.kv.cluster.host import Host
from fastcore_services.kv.cluster.messages import NodeStatus

QUIET_SECONDS = 2.0
"""Seconds without a status message on a connection until it is in doubt. It takes longer to time out."""
BROKEN_SECONDS = 3.0
"""Seconds for which two live nodes must lack a connection until their link counts as broken. A restarted node connects
sooner.
"""


class Links:
    """Tracks how this node hears from each other node, and which links in the cluster are broken."""

    def __init__(self, host: Host, me: int):
        self._host = host
        self._me = me
        self._heard_at: dict[int, float] = {}
        """When each node's latest status message arrived on its current connection."""
        self._relayed: set[int] = set()
        """The nodes whose latest status message came through another node."""
        self._missing_since: dict[frozenset[int], float] = {}
        self.broken: set[frozenset[int]] = set()
        """The pairs of live nodes that cannot reach each other. A connection needs both directions."""

    def note_status(self, sender: int, is_relayed: bool, now: float) -> None:
        """Record that a status message from `sender` has arrived."""
        if not is_relayed:
            self._heard_at[sender] = now
            self._relayed.discard(sender)
        elif self.is_in_doubt(sender, now):
            self._relayed.add(sender)

    def is_current(self, node: int) -> bool:
        """Return whether the node's latest status can be trusted, because no connection has closed since it came."""
        if node == self._me or node in self._relayed:
            return True
        return node in self._heard_at and self._host.is_connected(node)

    def is_in_doubt(self, node: int, now: float) -> bool:
        """Return whether a message that is sent directly to `node` may not arrive."""
        return not self._host.is_connected(node) or now >= self._heard_at.get(node, -inf) + QUIET_SECONDS

    def find_relay(self, to: int, statuses: Mapping[int, NodeStatus], now: float) -> int:
        """Return a node that is connected to this one and to node `to`, or 0 if there is none."""
        for node, status in statuses.items():
            if node != self._me and to in (status.connected or ()) and not self.is_in_doubt(node, now):
                return node
        return 0

    def update(self, statuses: Mapping[int, NodeStatus], now: float) -> None:
        """Find the broken links, given the recent status messages of the members. Call this periodically."""
        self._heard_at = {node: at for node, at in self._heard_at.items() if self._host.is_connected(node)}
        live = {node for node in statuses if self.is_current(node)}
        missing = set()
        for node in live:
            connected = statuses[node].connected
            if connected is not None:
                missing |= {frozenset((node, other)) for other in live - {node, *connected}}
        self._missing_since = {link: self._missing_since.get(link, now) for link in missing}
        self.broken = {link for link, since in self._missing_since.items() if now >= since + BROKEN_SECONDS}
