"""Nodes that have the peer secret but belong to another cluster. They are refused, and tracked only for reporting."""

from msgspec import Struct

RETENTION_SECONDS = 15.0
FOREIGN_MAX = 100


class ForeignNode(Struct, frozen=True):
    """A node of another cluster that has contacted this node."""

    id: int
    address: str
    cluster_id: str
    members_up: int
    """The number of nodes that are up in its cluster."""


class ForeignNodes:
    """A bounded set of the foreign nodes that were seen recently."""

    def __init__(self) -> None:
        self._seen: dict[str, tuple[ForeignNode, float]] = {}

    def add(self, node: ForeignNode, now: float) -> bool:
        """Record contact with `node`, and return whether it is new."""
        self._seen = {address: seen for address, seen in self._seen.items() if now - seen[1] < RETENTION_SECONDS}
        is_new = node.address not in self._seen
        if is_new and len(self._seen) >= FOREIGN_MAX:
            return False
        self._seen[node.address] = node, now
        return is_new

    def list_recent(self, now: float) -> list[ForeignNode]:
        """Return the nodes with recent contact."""
        return [node for node, at in self._seen.values() if now - at < RETENTION_SECONDS]
