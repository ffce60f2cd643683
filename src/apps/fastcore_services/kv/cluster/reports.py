"""Tracks the latest status message from each node."""

from collections.abc import Collection, Mapping
from math import inf

from fastcore_services.kv.cluster.messages import LeaderStatus, NodeStatus
from fastcore_services.kv.cluster.metadata.state import META
from fastcore_services.kv.cluster.placement.observations import Report
from fastcore_services.kv.cluster.placement.room import Limits, Space

STATUS_TTL = 5.0
"""Seconds after which a status message expires."""
FULL_DISK_COOLDOWN = 15.0
"""Seconds for which a disk still counts as full. Each snapshot may free it for a moment, and leadership must not
flap.
"""


class StatusTable:
    """Stores each node's latest status message, and derives the leader of each Raft group from those messages."""

    def __init__(self) -> None:
        self._statuses: dict[int, tuple[NodeStatus, float]] = {}
        self._last_seen: dict[int, float] = {}
        self._disk_full_at: dict[int, float] = {}

    def update(self, node: int, status: NodeStatus, now: float) -> None:
        """Store a status message that arrived at time `now`."""
        self._statuses[node] = status, now
        # Count the sender as a live member only if it has cluster metadata (a nonzero epoch). A node without metadata
        # may have lost its disk.
        if status.epoch:
            self._last_seen[node] = now
        if status.disk_full:
            self._disk_full_at[node] = now

    def statuses(self, now: float) -> Mapping[int, NodeStatus]:
        """Return each node's latest status message by node ID, omitting those older than STATUS_TTL seconds."""
        return {node: status for node, (status, at) in self._statuses.items() if now - at < STATUS_TTL}

    def seconds_since_seen(self, node: int, now: float) -> float:
        """Return the seconds since `node` last reported as a cluster member, or infinity if it never has."""
        return now - self._last_seen.get(node, float("-inf"))

    def find_full_disks(self, now: float) -> set[int]:
        """Return the nodes that have reported a full disk within the last FULL_DISK_COOLDOWN seconds."""
        return {node for node, at in self._disk_full_at.items() if now - at < FULL_DISK_COOLDOWN}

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

    def reports(self, now: float, live: Collection[int]) -> dict[int, Report]:
        """Return the latest report of each Raft group whose leader is among the `live` nodes, by group number."""
        return {
            number: Report(node, leader_status.term, leader_status.version, leader_status.up, leader_status.ready)
            for number, (node, leader_status) in self.leaders(now).items()
            if node in live
        }

    def measure_space(self, now: float) -> Space:
        """Return the groups' sizes and the nodes' limits. A node that is silent keeps the limits that it reported last.

        A group's size is that of its leader's replica, because others may lag. Without a leader that has applied its
        log, it is that of the largest replica.
        """
        statuses = self.statuses(now)
        sizes: dict[int, int] = {}
        for status in statuses.values():
            for number, replica in status.replicas.items():
                sizes[number] = max(sizes.get(number, 0), replica.bytes)
        for number, (leader, _) in self.leaders(now).items():
            if not statuses[leader].applying:
                sizes[number] = statuses[leader].replicas[number].bytes
        sizes.pop(META, None)  # The metadata is exempt from the memory limit.
        limits = {node: _limits_of(status) for node, (status, _) in self._statuses.items() if status.epoch}
        # A node without keys, such as a new one, has nothing to evict whatever its policy.
        evicts = [status.evicts for status in statuses.values() if _has_keys(status)]
        return Space(sizes, limits, is_cache=bool(evicts) and all(evicts))

    def metadata_leader(self, now: float) -> int:
        """Return the ID of the node that leads the metadata Raft group (group 0), or 0 if the leader is unknown."""
        return self.leaders(now).get(META, (0,))[0]


def _has_keys(status: NodeStatus) -> bool:
    return any(replica.keys for number, replica in status.replicas.items() if number != META)


def _limits_of(status: NodeStatus) -> Limits:
    memory = status.memory_max or inf
    if status.disk_full:
        return Limits(memory, disk=0)
    if status.disk_free is None:
        return Limits(memory)
    # The node's replicas are taken to fill as much of the disk as of the memory.
    stored = sum(replica.bytes for replica in status.replicas.values())
    return Limits(memory, disk=status.disk_free + stored)
