"""Decides whether a node has room for another replica."""

from collections import Counter
from collections.abc import Mapping
from math import inf
from typing import NamedTuple

from fastcore_services.kv.cluster.metadata.state import META, Cluster

MEMORY_FILL_MAX = 0.85
"""The part of a node's memory limit that moves may fill. The rest is left for the clients' writes."""
MEMORY_FILL_STRETCH = 0.10
"""How much further a node may fill if that gives every group all its replicas; see `Ledger.can_complete`."""
CACHE_FILL_MAX = 1.05
"""The part of its memory limit that a node of a cache may fill with the replicas of a failed node. A cache is normally
at its limit, so they would otherwise not even fit on an equal node. The excess is evicted.
"""
MEMORY_FILL_SLACK = 0.05
"""How much further a node may fill before a move to it is abandoned. Without this gap, small changes of size would
start and abandon the same move again and again.
"""
DISK_COPIES = 2.5
"""A replica needs disk space for its snapshot, for the next one, and for the margin below which a node refuses writes
(cext/kv/core/disk_space.c).
"""


class Limits(NamedTuple):
    """The bytes that a node has for its replicas, including those that it stores now."""

    memory: float = inf
    disk: float = inf
    """0 if the disk is full."""


class Space(NamedTuple):
    """The sizes of the groups and the limits of the nodes."""

    sizes: Mapping[int, int]
    """The bytes of memory that one replica takes, by group number. A group that is not listed counts as empty."""
    limits: Mapping[int, Limits]
    """By node ID. A node that is not listed has not reported yet, and gets no further replicas."""
    is_cache: bool = False
    """Whether the nodes evict keys at their memory limits, instead of refusing writes."""

    def assume_room(self, cluster: Cluster) -> Space:
        """Return a copy in which the nodes that have not reported have no limits."""
        return self._replace(limits={node: self.limits.get(node, Limits()) for node in cluster.nodes})

    def is_ample(self) -> bool:
        """Return whether each node has room for a replica of every group."""
        total = sum(self.sizes.values())
        return all(
            total < limits.memory * MEMORY_FILL_MAX and total * DISK_COPIES < limits.disk
            for limits in self.limits.values()
        )


class Ledger:
    """Adds up the bytes of the replicas that each node has or is going to receive.

    A replica that is leaving a node counts until it is gone, so the planned moves fit in whatever order they run.
    """

    def __init__(self, cluster: Cluster, space: Space):
        self._cluster = cluster
        self._space = space
        self._replicas: set[tuple[int, int]] = set()
        self._bytes: Counter[int] = Counter()
        for number, group in cluster.groups.items():
            for node in (*group.members, *group.goal):
                self.reserve(number, node)

    def size_of(self, number: int) -> int:
        return self._space.sizes.get(number, 0)

    def reserve(self, number: int, node: int) -> None:
        """Count a replica of group `number` on `node`, unless it is counted already."""
        if (number, node) not in self._replicas:
            self._replicas.add((number, node))
            self._bytes[node] += self.size_of(number)

    def release(self, number: int, node: int) -> None:
        """Stop counting a replica whose move has not begun."""
        self._replicas.remove((number, node))
        self._bytes[node] -= self.size_of(number)

    def can_balance(self, number: int, node: int) -> bool:
        """Return whether `node` has room for a replica that moves only to even out the load."""
        return self._can_add(number, node, MEMORY_FILL_MAX)

    def can_repair(self, number: int, node: int) -> bool:
        """Return whether `node` has room for a replica that the group lacks."""
        return self._can_add(number, node, min(self._repair_fill(number), 1))

    def can_complete(self, number: int, node: int, added: int) -> bool:
        """Return whether `node` has room for a missing replica, provided that all other missing ones find room too.

        Only full redundancy is worth the room that is otherwise left for the clients' writes.

        Args:
            added: The bytes of the other replicas that the node is to take, and that have not been reserved yet.
        """
        if node not in self._space.limits:
            return False
        return self._fits(number, node, self._completion_fill(number, node), DISK_COPIES, added)

    def fill_of(self, node: int, added: int = 0) -> float:
        """Return the part of its memory limit that the node's replicas take, with `added` more bytes."""
        return (self._bytes[node] + added) / self._space.limits[node].memory

    def can_continue(self, number: int, node: int) -> bool:
        """Return whether a move that has been planned still fits. It may have taken its disk space already."""
        if node not in self._space.limits:
            return True
        if len(self._list_holders(number)) < self._cluster.replicas:
            # The first term shrinks as the replicas leave a failed node, which must not undo what has been planned.
            fill = max(self._completion_fill(number, node) + MEMORY_FILL_SLACK, self._fill_max(number))
        else:
            fill = self._repair_fill(number) + MEMORY_FILL_SLACK
        return self._fits(number, node, fill, disk_copies=1)

    def _can_add(self, number: int, node: int, fill: float) -> bool:
        if node in self._cluster.groups[number].voters:  # It has the data.
            return True
        return node in self._space.limits and self._fits(number, node, fill, DISK_COPIES)

    def _fits(self, number: int, node: int, fill: float, disk_copies: float, added: int = 0) -> bool:
        limits = self._space.limits[node]
        if not limits.disk:
            return False
        if number == META:  # It is tiny, and exempt from the memory limit.
            return True
        total = self._bytes[node] + added
        if (number, node) not in self._replicas:
            total += self.size_of(number)
        return total / limits.memory <= fill and total * disk_copies <= limits.disk

    def _repair_fill(self, number: int) -> float:
        """Return the part of its memory that a node may fill in order to restore a replica of group `number`.

        It may become as full as the emptiest node that has the group. Otherwise, a node of a nearly full cluster, such
        as a cache, could not be replaced by an equal one.
        """
        fills = [self.fill_of(node) for node in self._list_holders(number) if node in self._space.limits]
        return max(MEMORY_FILL_MAX, min(fills, default=0))

    def _completion_fill(self, number: int, node: int) -> float:
        """Return the part of its memory that `node` may fill with a replica of group `number` in `can_complete`."""
        fill_max = self._fill_max(number)
        fill = self._repair_fill(number) + MEMORY_FILL_STRETCH
        # The failed node may have been much fuller than the others, and an equal one must still be able to replace it.
        for failed in self._list_failed_voters(number):
            inherited = self._bytes[failed] / self._space.limits[node].memory
            if inherited <= fill_max:
                fill = max(fill, inherited)
        return min(fill, fill_max)

    def _fill_max(self, number: int) -> float:
        """Return the part of a node's memory limit beyond which no replica of group `number` is ever planned."""
        if self._space.is_cache and self._list_failed_voters(number):
            return CACHE_FILL_MAX
        return 1

    def _list_holders(self, number: int) -> list[int]:
        """Return the voters of a group that are neither draining nor failed."""
        return [node for node in self._cluster.groups[number].voters if self._cluster.nodes[node].usable]

    def _list_failed_voters(self, number: int) -> list[int]:
        return [node for node in self._cluster.groups[number].voters if self._cluster.nodes[node].failed]
