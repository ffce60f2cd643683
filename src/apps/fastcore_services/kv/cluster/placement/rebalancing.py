"""Items lie with nodes; each node should have its share, with as few of them moved as can be."""

from collections import defaultdict
from collections.abc import Callable, Mapping
from math import ceil, floor

Holders = dict[int, set[int]]
"""The nodes that have each item."""
Hop = tuple[int, int, int]
"""An item, from whom, to whom."""


def level(
    holders: Holders, shares: Mapping[int, float], may: Callable[[Hop], bool], rank: Callable[[Hop], int]
) -> None:
    """Moves items until each node has its share, rounded up or down.

    shares: of all nodes; they add up to the number of items held. may: is the item allowed there, the rest staying as
    it is? rank: which item of several goes, the lowest first.

    This is a flow in a graph whose edges are allowed moves, made by augmenting along shortest paths (Edmonds and Karp
    1972): a node that has too much gives to one that has too little, if need be by way of others. Whenever some
    placement keeps all shares, one is found. Hops of a shortest path do not get in each other's way, even those of the
    same item: where they would, there is a shorter one.
    """
    low = {node: floor(share + 1e-6) for node, share in shares.items()}
    high = {node: ceil(share - 1e-6) for node, share in shares.items()}
    # first who has too much to who has too little, as that mends both
    for most, least in ((high, low), (high, high), (low, low)):
        while path := _path(holders, most, least, may, rank):
            for item, source, target in path:
                holders[item].remove(source)
                holders[item].add(target)


def _path(
    holders: Holders,
    most: Mapping[int, int],
    least: Mapping[int, int],
    may: Callable[[Hop], bool],
    rank: Callable[[Hop], int],
) -> list[Hop]:
    """The shortest from a node with more than `most` to one with less than `least`. Empty: there is none."""
    held = defaultdict(list)
    for item, nodes in holders.items():
        for node in nodes:
            held[node].append(item)
    wanting = [node for node in least if len(held[node]) < least[node]]
    frontier = [node for node in most if len(held[node]) > most[node]]
    if not wanting:
        return []
    came: dict[int, Hop | None] = dict.fromkeys(frontier)
    while frontier:
        following = []
        for targets in (wanting, most):
            for target in targets:
                if target in came:
                    continue
                hops = [(item, source, target) for source in frontier for item in held[source]]
                hops = [hop for hop in hops if target not in holders[hop[0]] and may(hop)]
                if hops:
                    came[target] = min(hops, key=lambda hop: (rank(hop), hop))
                    following.append(target)
                    if targets is wanting:
                        return _walked(came, target)
        frontier = following
    return []


def _walked(came: Mapping[int, Hop | None], target: int) -> list[Hop]:
    path = []
    while hop := came[target]:
        path.append(hop)
        target = hop[1]
    return path
