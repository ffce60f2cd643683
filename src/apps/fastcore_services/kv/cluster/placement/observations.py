"""What the planner knows about a running cluster, besides its metadata."""

from collections.abc import Iterable, Mapping, Set
from typing import NamedTuple

from msgspec import Struct

from fastcore_services.kv.cluster.placement.room import Space


class Report(Struct, frozen=True):
    """The state of a Raft group as reported by its leader.

    The planner does not check whether a report is stale, so give it only recent reports from the group's highest term.
    """

    leader: int
    term: int
    version: int
    """The version number of the latest membership change that the Raft group has committed."""
    up: tuple[int, ...]
    """The leader and the members that have responded to it recently."""
    ready: tuple[int, ...] = ()
    """The members that have caught up with the leader's log, and have applied it."""


class Observations(NamedTuple):
    """The current state of the groups, the nodes and the links between them."""

    reports: Mapping[int, Report]
    """The latest report from each group's leader, by group number."""
    space: Space
    live: Set[int]
    """The nodes that have reported recently, if only through another node."""
    silent: Mapping[int, float]
    """The seconds for which each node has been unresponsive, by node ID. Nodes that are up need not be listed. Time
    before this node became the metadata leader must not be counted.
    """
    applying: Set[int] = frozenset()
    """The nodes that are behind with applying the log of some group."""
    unfit: Set[int] = frozenset()
    """The nodes that should not lead groups, for example because they are overloaded."""
    broken_links: Set[frozenset[int]] = frozenset()
    """The pairs of live nodes that cannot reach each other."""
    full_disks: Set[int] = frozenset()
    """The nodes whose disks are full, or have been recently."""
    in_grace_period: Set[int] = frozenset()
    """The nodes that have restarted so recently that clients may not have reconnected."""

    def cut_off_from(self, node: int, others: Iterable[int]) -> set[int]:
        """Return those of the `others` to which `node` has a broken link."""
        return {other for other in others if frozenset((node, other)) in self.broken_links}
