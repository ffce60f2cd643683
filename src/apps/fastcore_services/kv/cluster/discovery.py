"""Gives clients that poll CLUSTER NODES the time to discover a node before it leads.

Most clients connect to whichever node a redirect names. Redisson knows only the nodes that had slots at its last poll,
and a command that is redirected to another one fails unless the next poll comes before its last retry. While a client
polls, the metadata leader therefore announces the transfers to a node that leads no keys, and requests them only
DISCOVERY_SECONDS later. Meanwhile, CLUSTER NODES lists the groups for that node, which redirects to their leaders.

The node's whole share is listed, and not just a few slots, because Redisson switches slots atomically only to a node
that it adds. Between two nodes that it knows, a slot briefly has no owner, and a lock in that slot throws.

A client counts as polling while its connection is open, so a single CLUSTER NODES from a tool delays nothing.
"""

from collections.abc import Mapping, Sequence
from math import inf

from fastcore_services.kv.cluster.host import Host
from fastcore_services.kv.cluster.messages import NodeStatus
from fastcore_services.kv.cluster.metadata.state import META
from fastcore_services.kv.cluster.placement.leadership import LeadershipTransfer
from fastcore_services.kv.cluster.placement.observations import Observations

DISCOVERY_SECONDS = 7.0
"""Redisson polls every 5 seconds. The rest lets the announcement reach all nodes, and the client connect."""


class Discovery:
    """Tracks whether clients poll any node, and which leadership transfers wait for them."""

    def __init__(self, host: Host) -> None:
        self.is_polled = False
        self.unlisted_nodes: set[int] = set()
        """The running nodes that have replicas of keys but lead none, so that a polling client may not know them."""
        self.announced: dict[int, int] = {}
        """On the metadata leader: the next leader by group number. A sent status shares it, so it is never mutated."""
        self._host = host
        self._polled_at = -inf
        self._listed: dict[int, int] = {}
        """The next leaders that were last passed to the server."""
        self._announced_at: dict[int, float] = {}
        """When each of the next leaders in `announced` was first announced."""
        self._planned_at = -inf

    def update(self, statuses: Mapping[int, NodeStatus], now: float) -> None:
        """Take the statuses of the running nodes, including this one, and pass the next leaders to the server."""
        if any(status.is_polled for status in statuses.values()):
            self._polled_at = now
        # A client whose node has stopped connects to another one only for its next poll.
        self.is_polled = now < self._polled_at + DISCOVERY_SECONDS

        self.unlisted_nodes = set()
        next_leaders: dict[int, int] = {}
        for node, status in statuses.items():
            next_leaders |= status.next_leaders
            if status.replicas.keys() - {META} and not status.led_groups.keys() - {META}:
                self.unlisted_nodes.add(node)
        for number in self._listed.keys() | next_leaders.keys():
            self._host.set_next_leader(number, next_leaders.get(number, 0))
        self._listed = next_leaders

    def delay_transfers(
        self, transfers: Sequence[LeadershipTransfer], seen: Observations, now: float
    ) -> list[LeadershipTransfer]:
        """Announce the planned `transfers` that need it, and return those that can be requested now."""
        delayed = [transfer for transfer in transfers if self._needs_announcement(transfer, seen)]
        if delayed:
            self._planned_at = now
            self.announced = {transfer.group: transfer.to for transfer in delayed}
        elif now < self._planned_at + DISCOVERY_SECONDS:
            # The plan lacks a transfer while it is under way, and whenever its target lags for a moment.
            leaders = {number: report.leader for number, report in seen.reports.items()}
            self.announced = {
                number: node
                for number, node in self.announced.items()
                if leaders.get(number) != node and node in seen.live
            }
        else:
            self.announced = {}
        self._announced_at = {node: self._announced_at.get(node, now) for node in self.announced.values()}
        waiting = {transfer for transfer in delayed if now < self._announced_at[transfer.to] + DISCOVERY_SECONDS}
        return [transfer for transfer in transfers if transfer not in waiting]

    def withdraw_announcements(self) -> None:
        """Forget the announced transfers, because this node does not lead the metadata group."""
        self.announced = {}
        self._announced_at = {}

    def _needs_announcement(self, transfer: LeadershipTransfer, seen: Observations) -> bool:
        if not self.is_polled or transfer.group == META:
            return False
        # A leader that stalls or is partly cut off harms all clients, so its replacement does not wait.
        if transfer.leader in seen.unfit or seen.broken_links:
            return False
        return transfer.to in self.unlisted_nodes
