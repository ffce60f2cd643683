"""Tracks the latest status message from each node."""

from collections.abc import Mapping

from fastcore_services.kv.cluster.messages import LeaderStatus, NodeStatus
from fastcore_services.kv.cluster.metadata.state import META
from fastcore_services.kv.cluster.placement.planner import Report

STATUS_TTL = 5.0
"""Seconds after which a status message expires."""


class StatusTable:
    """Stores each node's latest status message, and derives the leader of each Raft group from those messages."""

    def __init__(self) -> None:
        self._statuses: dict[int, tuple[NodeStatus, float]] = {}
        self._last_seen: dict[int, float] = {}

    def update(self, node: int, status: NodeStatus, now: float) -> None:
        """Store a status message that arrived at time `now`."""
        self._statuses[node] = status, now
        # Count the sender as a live member only if it has cluster metadata (a nonzero epoch). A node without metadata
        # may have lost its disk.
        if status.epoch:
            self._last_seen[node] = now

    def statuses(self, now: float) -> Mapping[int, NodeStatus]:
        """Return each node's latest status message by node ID, omitting those older than STATUS_TTL seconds."""
        return {node: status for node, (status, at) in self._statuses.items() if now - at < STATUS_TTL}

    def seconds_since_seen(self, node: int, now: float) -> float:
        """Return the seconds since `node` last reported as a cluster member, or infinity if it never has."""
        return now - self._last_seen.get(node, float("-inf"))

    def leaders(self, now: float) -> dict[int, tuple[int, LeaderStatus]]:
        """Return {Raft group: (leader's node ID, its status)}.

        If several nodes claim a group, the highest term wins, because a deposed leader may still be reporting.
        """
        found: dict[int, tuple[int, LeaderStatus]] = {}
        for node, status in self.statuses(now).items():
            for number, leader_status in status.led_groups.items():
                if number not in found or found[number][1].term < leader_status.term:
                    found[number] = node, leader_status
        return found

    def reports(self, now: float) -> dict[int, Report]:
        """Return the latest report from each Raft group's leader, by group number, for planning replica placement."""
        return {
            number: Report(node, leader_status.term, leader_status.version, leader_status.up, leader_status.ready)
            for number, (node, leader_status) in self.leaders(now).items()
        }

    def metadata_leader(self, now: float) -> int:
        """Return the ID of the node that leads the metadata Raft group (group 0), or 0 if the leader is unknown."""
        return self.leaders(now).get(META, (0,))[0]
