"""Computes the target placement of replicas: on distinct nodes, spread across zones, and balanced by weight.

The algorithm is greedy. It starts from the previous placement, assigns missing replicas by weighted rendezvous hashing
among the nodes with spare capacity, and then evens out the load. Typically, a joining node receives its share while the
other replicas stay in place, a lost node's replicas are spread over the other nodes, and a returning node gets most of
its former replicas back.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from math import ceil
from typing import Any, TypeVar

from msgspec.structs import replace

from fastcore.hashing import Rendezvous
from fastcore_services.kv.cluster.metadata.state import GROUPS_MAX, META, REPLICAS_MAX, SLOTS, Cluster, Group, Node
from fastcore_services.kv.cluster.placement.rebalancing import Assignment, Hop, rebalance

T = TypeVar("T")


def initial_metadata(nodes: Sequence[Node], *, groups: int = 64, replicas: int = 3) -> Cluster:
    """Return the metadata of a new cluster, in which every group starts with all of its voters.

    Nodes in replicated mode form one data group with a replica on each, regardless of `groups` and `replicas`.

    Args:
        groups: The number of data groups; 64 to 256 suits most clusters. Each has its own Raft log and is the unit of
            rebalancing.
        replicas: The replication factor. With fewer nodes, each stores everything until more nodes join.

    Raises:
        ValueError: An argument is out of range, the node IDs are not unique, or the nodes' modes differ.
    """
    replicated = any(node.replicated for node in nodes)
    if replicated:
        groups = 1
        replicas = len(nodes)
    if any(node.replicated != replicated for node in nodes):
        raise ValueError("the setting `mode` must be the same on all nodes")
    if not 1 <= groups < GROUPS_MAX:
        raise ValueError(f"groups must be between 1 and {GROUPS_MAX - 1}, not {groups}")
    if not 1 <= replicas <= REPLICAS_MAX:
        raise ValueError(f"replicas must be between 1 and {REPLICAS_MAX}, not {replicas}")
    if not nodes or len({node.id for node in nodes}) < len(nodes):
        raise ValueError("a cluster must have at least one node and no duplicate node IDs")
    unplaced_groups = {META: Group(voters=(), goal=())}
    for number in range(1, groups + 1):
        first_slot = (number - 1) * SLOTS // groups
        last_slot = number * SLOTS // groups - 1
        unplaced_groups[number] = Group(voters=(), goal=(), slots=(first_slot, last_slot))
    nodes_by_id = {node.id: node for node in nodes}
    cluster = Cluster(epoch=1, replicas=replicas, nodes=nodes_by_id, groups=unplaced_groups, replicated=replicated)
    goals = compute_goals(cluster)
    placed = {
        number: replace(group, voters=goals[number], goal=goals[number]) for number, group in unplaced_groups.items()
    }
    return replace(cluster, groups=placed)


def compute_goals(cluster: Cluster) -> dict[int, tuple[int, ...]]:
    """Return {Raft group number: IDs of the nodes that should store it}.

    Each node gets a share of the replicas according to its weight. A group's replicas are on distinct nodes and are
    spread across zones. If there are too few healthy nodes, a group keeps its failed or draining voters, because they
    may return.

    The algorithm is greedy: it prefers to leave replicas in place, but does not guarantee the fewest moves. Once the
    result is applied, another call returns the same assignment.
    """
    usable = {node.id: node for node in cluster.usable()}
    count = min(cluster.replicas, len(usable))
    limit = zone_limit([node.zone for node in usable.values()], count)
    shares = fair_shares(usable.values(), len(cluster.groups), count, limit)
    ranks = _ranks(usable, cluster.groups)
    zones = {node_id: node.zone for node_id, node in usable.items()}

    # Start from the current goals, and take away the replicas that exceed the count or a zone's limit.
    assignment: Assignment = {}
    load: Counter[int] = Counter()
    for number, group in cluster.groups.items():
        assignment[number] = {node for node in group.goal if node in usable}
        load.update(assignment[number])
    for nodes in assignment.values():
        removed = _trim(nodes, count, limit, zones, lambda node: (load[node] - shares[node], node))
        load.subtract(removed)

    # Give each missing replica to the least loaded node. On a tie, prefer a node that is already a voter.
    for number, nodes in assignment.items():
        voters = cluster.groups[number].voters
        while len(nodes) < count:
            in_zone = Counter(zones[node] for node in nodes)
            free = [node for node in usable if node not in nodes and in_zone[zones[node]] < limit]
            best = min(
                free, key=lambda node: (_excess(load[node] + 1, shares[node]), node not in voters, ranks[number][node])
            )
            nodes.add(best)
            load[best] += 1

    # Finally, even out the load by moving replicas between nodes. No move may exceed the limit of its target's zone.
    def is_allowed(hop: Hop) -> bool:
        number, source, target = hop
        zone = zones[target]
        return zones[source] == zone or sum(zones[node] == zone for node in assignment[number]) < limit

    def rank_of(hop: Hop) -> int:
        number, _, target = hop
        return ranks[number][target]

    rebalance(assignment, shares, is_allowed, rank_of)
    goals = {}
    for number, nodes in assignment.items():
        retained = _retained_voters(cluster, number, nodes)
        goals[number] = tuple(sorted([*nodes, *retained]))
    return goals


def zone_limit(zones: Sequence[str], count: int) -> int:
    """Return how many of a Raft group's `count` replicas may share a zone when they are spread as evenly as possible.

    `zones` lists the zone of each usable node.
    """
    sizes = Counter(zones).values()
    for limit in range(count + 1):
        capacity = sum(min(limit, size) for size in sizes)
        if capacity >= count:
            return limit
    raise AssertionError("`count` must not exceed the number of nodes")


def fair_shares(nodes: Collection[Node], groups: int, count: int, limit: int) -> dict[int, float]:
    """Return the ideal, possibly fractional, number of replicas that each node should store, by node ID.

    The replicas are divided by weight, first among the zones and then among the nodes of each zone.

    Args:
        groups: The number of Raft groups.
        count: The number of replicas of each group.
        limit: The maximum number of one group's replicas in a single zone.
    """
    zones = defaultdict(list)
    for node in nodes:
        zones[node.zone].append(node)
    weights = {zone: sum(node.weight for node in members) for zone, members in zones.items()}
    capacity = {zone: groups * min(limit, len(members)) for zone, members in zones.items()}
    shares = {}
    for zone, share in _divide_by_weight(groups * count, weights, capacity).items():
        members = {node.id: node.weight for node in zones[zone]}
        node_capacity = dict.fromkeys(members, groups)  # A node stores at most one replica of each group.
        shares.update(_divide_by_weight(share, members, node_capacity))
    return shares


def _divide_by_weight(total: float, weights: Mapping[T, float], capacity: Mapping[T, float]) -> dict[T, float]:
    """Divide `total` among the keys of `weights` in proportion to their weights.

    No key gets more than its `capacity`; the excess goes to the others. The capacities must add up to at least `total`.
    """
    capped: dict[T, float] = {}
    while True:
        remaining = total - sum(capped.values())
        total_weight = sum(weights[key] for key in weights if key not in capped)
        shares = {key: remaining * weight / total_weight for key, weight in weights.items() if key not in capped}
        newly_capped = {key: capacity[key] for key, share in shares.items() if share >= capacity[key]}
        if not newly_capped:
            return {**shares, **capped}
        capped |= newly_capped


def _excess(load: int, share: float) -> int:
    """Return by how many replicas a node's count (`load`) exceeds its fair `share`, rounded up, or 0 if it does not."""
    return max(0, ceil(load - share - 1e-6))


def _ranks(nodes: Mapping[int, Node], groups: Iterable[int]) -> dict[int, dict[int, int]]:
    """Return {Raft group: {node ID: rank}} by rendezvous hashing. Rank 0 is the group's most preferred node."""
    order = Rendezvous({str(node_id): node.weight for node_id, node in nodes.items()})
    ranks = {}
    for number in groups:
        preferred = order.lookup_n(str(number), len(nodes))
        ranks[number] = {int(name): rank for rank, name in enumerate(preferred)}
    return ranks


def _trim(nodes: set[int], count: int, limit: int, zones: Mapping[int, str], excess: Callable[[int], Any]) -> set[int]:
    """Shrink a group's `nodes` to at most `count` in total and `limit` per zone, and return the removed nodes.

    The most overloaded nodes, according to the sort key `excess`, are removed first.
    """
    removed: set[int] = set()
    while True:
        in_zone = Counter(zones[node] for node in nodes)
        crowded = [node for node in nodes if in_zone[zones[node]] > limit]
        if not crowded and len(nodes) <= count:
            return removed
        worst = max(crowded or nodes, key=excess)
        nodes.remove(worst)
        removed.add(worst)


def _retained_voters(cluster: Cluster, number: int, nodes: set[int]) -> list[int]:
    """Return the draining or failed voters that Raft group `number` must keep to reach the replication factor.

    `nodes` holds the healthy nodes that are assigned to the group. Draining voters are kept in preference to failed
    ones.
    """
    unusable = [node for node in cluster.groups[number].voters if node not in nodes and not cluster.nodes[node].usable]
    draining_first = sorted(unusable, key=lambda node: (cluster.nodes[node].failed, node))
    return draining_first[: cluster.replicas - len(nodes)]
