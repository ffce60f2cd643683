"""Nodes that have the peer secret but belong to another cluster. They are refused, and tracked only for reporting."""

from collections.abc import Callable

from cachetools import TTLCache
from msgspec import Struct

RETENTION_SECONDS = 15.0
FOREIGN_MAX = 100


class ForeignNode(Struct, frozen=True):
    """A node of another cluster that has contacted this node."""

    id: int
    address: str
    cluster_id: str
    members_up: int
    """The number of live nodes in the other cluster."""


class ForeignNodes:
    """A size-limited set of the nodes of other clusters that have recently contacted this node."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._seen: TTLCache[str, ForeignNode] = TTLCache(FOREIGN_MAX, RETENTION_SECONDS, clock)

    def add(self, node: ForeignNode) -> bool:
        """Record contact with `node`, and return whether it is new."""
        is_new = node.address not in self._seen
        if is_new and len(self._seen) >= FOREIGN_MAX:
            return False
        self._seen[node.address] = node
        return is_new

    def list_recent(self) -> list[ForeignNode]:
        """Return the nodes of other clusters that contacted this node within the last RETENTION_SECONDS."""
        return list(self._seen.values())
