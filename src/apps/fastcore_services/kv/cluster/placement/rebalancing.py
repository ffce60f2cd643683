"""Balances items, such as replicas or leaderships, by moving them from overloaded nodes to underloaded ones."""

from collections import defaultdict
from collections.abc import Callable, Mapping
from math import ceil, floor

Assignment = dict[int, set[int]]
"""Maps each item (a Raft group number) to the IDs of the nodes to which it is assigned."""
Hop = tuple[int, int, int]
"""One move: the item, the source node and the target node."""


def rebalance(
    assignment: Assignment,
    shares: Mapping[int, float],
    is_allowed: Callable[[Hop], bool],
    rank: Callable[[Hop], int],
    on_arrival: Callable[[int, int], None] = lambda item, node: None,
) -> None:
    """Move items (Raft replicas or leaderships) between nodes until each node has its share, rounded up or down.

    An overloaded node passes an item to an underloaded one. If no direct move is allowed, the shortest chain of moves
    through other nodes is used, as in the maximum flow algorithm of Edmonds and Karp (1972). The moves in a shortest
    chain never conflict, even for the same item, because a conflict would imply a shorter chain. Balancing stops when
    no such chain is left.

    Args:
        assignment: The IDs of the nodes that hold each item. It is modified in place.
        shares: The number of items that each node should hold. The sum must equal the total that the nodes hold now.
        is_allowed: Returns whether a move is allowed, assuming that nothing else changes.
        rank: Scores a move. Among the possible moves to a node, the one with the lowest score is chosen.
        on_arrival: Called with the item and the target node of each move that is made.
    """
    # The tolerance keeps a whole share from being rounded the wrong way by a floating-point error.
    low = {node: floor(share + 1e-6) for node, share in shares.items()}
    high = {node: ceil(share - 1e-6) for node, share in shares.items()}
    # Balance in three passes, where `low` and `high` are each node's share rounded down and up. First move items from
    # nodes above `high` to nodes below `low`. Then unload any node still above `high`, and finally fill any still below
    # `low`.
    for upper, lower in ((high, low), (high, high), (low, low)):
        while path := _find_path(assignment, upper, lower, is_allowed, rank):
            for item, source, target in path:
                assignment[item].remove(source)
                assignment[item].add(target)
                on_arrival(item, target)


def _find_path(
    assignment: Assignment,
    upper: Mapping[int, int],
    lower: Mapping[int, int],
    is_allowed: Callable[[Hop], bool],
    rank: Callable[[Hop], int],
) -> list[Hop]:
    """Return the shortest chain of moves from an overloaded node to an underloaded one, or [] if there is none.

    A node is overloaded with more than `upper[node]` items, and underloaded with fewer than `lower[node]`.
    """
    held = defaultdict(list)
    for item, nodes in assignment.items():
        for node in nodes:
            held[node].append(item)
    underloaded = [node for node in lower if len(held[node]) < lower[node]]
    frontier = [node for node in upper if len(held[node]) > upper[node]]
    if not underloaded:
        return []
    # Search breadth first from all overloaded nodes. `reached_by` has the move that leads to each visited node.
    reached_by: dict[int, Hop | None] = dict.fromkeys(frontier)
    while frontier:
        next_frontier = []
        # Try to end the chain at an underloaded node first, and only then to extend it to any other node.
        for targets in (underloaded, upper):
            for target in targets:
                if target in reached_by:
                    continue
                hops = []
                for source in frontier:
                    for item in held[source]:
                        hop = (item, source, target)
                        if target not in assignment[item] and is_allowed(hop):
                            hops.append(hop)
                if hops:
                    reached_by[target] = min(hops, key=lambda hop: (rank(hop), hop))
                    next_frontier.append(target)
                    if targets is underloaded:
                        return _trace_path(reached_by, target)
        frontier = next_frontier
    return []


def _trace_path(reached_by: Mapping[int, Hop | None], target: int) -> list[Hop]:
    path = []
    while hop := reached_by[target]:
        path.append(hop)
        target = hop[1]
    return path
