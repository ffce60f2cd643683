"""Decides whether a node has room for another replica."""

from collections import Counter
from collections.abc import Mapping
from math import inf
from typing import NamedTuple

from fastcore_services.kv.cluster.metadata.state import META, Cluster

MEMORY_FILL_MAX = 0.85
"""The part of a node's memory limit that moves may fill. The rest is left for the clients' writes."""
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

    def assume_room(self, cluster: Cluster) -> "Space":
        """Return a copy in which the nodes that have not reported have no limits."""
        return Space(self.sizes, {node: self.limits.get(node, Limits()) for node in cluster.nodes})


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

    def can_continue(self, number: int, node: int) -> bool:
        """Return whether a move that has been planned still fits. It may have taken its disk space already."""
        if node not in self._space.limits:
            return True
        return self._fits(number, node, self._repair_fill(number) + MEMORY_FILL_SLACK, disk_copies=1)

    def _can_add(self, number: int, node: int, fill: float) -> bool:
        if node in self._cluster.groups[number].voters:  # It has the data.
            return True
        return node in self._space.limits and self._fits(number, node, fill, DISK_COPIES)

    def _fits(self, number: int, node: int, fill: float, disk_copies: float) -> bool:
        limits = self._space.limits[node]
        if not limits.disk:
            return False
        if number == META:  # It is tiny, and exempt from the memory limit.
            return True
        total = self._bytes[node]
        if (number, node) not in self._replicas:
            total += self.size_of(number)
        return total / limits.memory <= fill and total * disk_copies <= limits.disk

    def _repair_fill(self, number: int) -> float:
        """Return the part of its memory that a node may fill in order to restore a replica of group `number`.

        It may become as full as the emptiest node that has the group. Otherwise, a node of a nearly full cluster, such
        as a cache, could not be replaced by an equal one.
        """
        limits = self._space.limits
        holders = [node for node in self._cluster.groups[number].voters if self._cluster.nodes[node].usable]
        fills = [self._bytes[node] / limits[node].memory for node in holders if node in limits]
        return max(MEMORY_FILL_MAX, min(fills, default=0))
