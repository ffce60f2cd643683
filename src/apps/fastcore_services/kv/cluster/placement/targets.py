"""Where copies belong: on different nodes, in different zones, each node with its share.

Who has a copy keeps it, as long as these rules allow; only what must move does. Who gets one is decided by weighted
rendezvous hashing among those that have room. So a node that joins gets its share and nothing else moves, what a lost
node had is spread over all others, and a node that comes back gets mostly what it had.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from math import ceil
from typing import Any, TypeVar

from msgspec.structs import replace

from fastcore.hashing import Rendezvous
from fastcore_services.kv.cluster.metadata.state import GROUPS_MAX, META, REPLICAS_MAX, SLOTS, Cluster, Group, Node
from fastcore_services.kv.cluster.placement.rebalancing import Holders, Hop, level

T = TypeVar("T")


def found(nodes: Sequence[Node], *, groups: int = 64, replicas: int = 3) -> Cluster:
    """A new cluster. Each node that is named in a group begins with all of its voters, as in fc_raft_state.members.

    groups: 64 to 256 suit most; each is a log of its own, and the least that can move. With fewer nodes than `replicas`
    each holds everything, and later ones get copies when they join. ValueError: what cannot be.
    """
    if not 1 <= groups < GROUPS_MAX:
        raise ValueError(f"1 to {GROUPS_MAX - 1} groups")
    if not 1 <= replicas <= REPLICAS_MAX:
        raise ValueError(f"1 to {REPLICAS_MAX} replicas")
    if not nodes or len({node.id for node in nodes}) < len(nodes):
        raise ValueError("at least one node, and none twice")
    ranges = [(i * SLOTS // groups, (i + 1) * SLOTS // groups - 1) for i in range(groups)]
    empty = {META: Group((), ()), **{i: Group((), (), slots) for i, slots in enumerate(ranges, 1)}}
    cluster = Cluster(1, replicas, {node.id: node for node in nodes}, empty)
    holders = goals(cluster)
    return replace(cluster, groups={i: replace(g, voters=holders[i], goal=holders[i]) for i, g in empty.items()})


def goals(cluster: Cluster) -> dict[int, tuple[int, ...]]:
    """Who is to hold each group, given who was to hold it until now. Asked again with its own answer it gives the same.

    Each node gets its share rounded up or down: by weight, except that no node can have more than one copy of a group,
    and no zone more than `zone_limit`. With fewer usable nodes than replicas, others stay named beside them: a group of
    three that has lost one is better off than a group of two.
    """
    usable = {node.id: node for node in cluster.usable()}
    count = min(cluster.replicas, len(usable))
    limit = zone_limit([node.zone for node in usable.values()], count)
    shares = fair_shares(usable.values(), len(cluster.groups), count, limit)
    ranks = _ranks(usable, cluster.groups)
    zones = {i: node.zone for i, node in usable.items()}

    holders: Holders = {number: {i for i in group.goal if i in usable} for number, group in cluster.groups.items()}
    load = Counter(i for nodes in holders.values() for i in nodes)
    for nodes in holders.values():
        load.subtract(_trim(nodes, count, limit, zones, lambda i: (load[i] - shares[i], i)))
    for number, nodes in holders.items():
        voters = cluster.groups[number].voters
        while len(nodes) < count:
            in_zone = Counter(zones[i] for i in nodes)
            free = [i for i in usable if i not in nodes and in_zone[zones[i]] < limit]
            best = min(free, key=lambda i: (_beyond(load[i] + 1, shares[i]), i not in voters, ranks[number][i]))
            nodes.add(best)
            load[best] += 1

    def may(hop: Hop) -> bool:
        number, source, target = hop
        zone = zones[target]
        return zones[source] == zone or sum(zones[i] == zone for i in holders[number]) < limit

    level(holders, shares, may, lambda hop: ranks[hop[0]][hop[2]])
    return {number: tuple(sorted([*nodes, *_spare(cluster, number, nodes)])) for number, nodes in holders.items()}


def zone_limit(zones: Sequence[str], count: int) -> int:
    """How many copies of a group may lie in one zone, given the zone of each node: 1 when there are as many zones as
    copies, else the least that leaves room for all."""
    sizes = Counter(zones).values()
    return next(limit for limit in range(count + 1) if sum(min(limit, size) for size in sizes) >= count)


def fair_shares(nodes: Collection[Node], groups: int, count: int, limit: int) -> dict[int, float]:
    """How many copies each node should have, first among zones, then among the nodes of each."""
    zones = defaultdict(list)
    for node in nodes:
        zones[node.zone].append(node)
    weights = {zone: sum(node.weight for node in members) for zone, members in zones.items()}
    room = {zone: groups * min(limit, len(members)) for zone, members in zones.items()}
    shares = {}
    for zone, share in _divided(groups * count, weights, room).items():
        members = {node.id: node.weight for node in zones[zone]}
        shares.update(_divided(share, members, dict.fromkeys(members, groups)))
    return shares


def _divided(total: float, weights: Mapping[T, float], room: Mapping[T, float]) -> dict[T, float]:
    """By weight; what somebody has no room for is divided among the others. REQUIRES: there is room for all."""
    full: dict[T, float] = {}
    while True:
        left, heavy = total - sum(full.values()), sum(weights[key] for key in weights if key not in full)
        shares = {key: left * weight / heavy for key, weight in weights.items() if key not in full}
        over = {key: room[key] for key, share in shares.items() if share >= room[key]}
        if not over:
            return {**shares, **full}
        full |= over


def _beyond(load: int, share: float) -> int:
    """0: within the share; 1: within the share rounded up."""
    return max(0, ceil(load - share - 1e-6))


def _ranks(nodes: Mapping[int, Node], groups: Iterable[int]) -> dict[int, dict[int, int]]:
    """For each group the place of each node in its own order of them."""
    order = Rendezvous({str(i): node.weight for i, node in nodes.items()})
    return {
        number: {int(name): place for place, name in enumerate(order.lookup_n(str(number), len(nodes)))}
        for number in groups
    }


def _trim(nodes: set[int], count: int, limit: int, zones: Mapping[int, str], excess: Callable[[int], Any]) -> set[int]:
    """Takes away copies that are too many, in one zone or altogether: first from whom it relieves most."""
    gone: set[int] = set()
    while True:
        in_zone = Counter(zones[i] for i in nodes)
        crowded = [i for i in nodes if in_zone[zones[i]] > limit]
        if not crowded and len(nodes) <= count:
            return gone
        worst = max(crowded or nodes, key=excess)
        nodes.remove(worst)
        gone.add(worst)


def _spare(cluster: Cluster, number: int, nodes: set[int]) -> list[int]:
    """Of those that vote now and should not, the ones that stay for want of better: rather one that is up."""
    others = [i for i in cluster.groups[number].voters if i not in nodes and not cluster.nodes[i].usable]
    return sorted(others, key=lambda i: (cluster.nodes[i].failed, i))[: cluster.replicas - len(nodes)]
