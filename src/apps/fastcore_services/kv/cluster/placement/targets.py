"""Computes the target placement of replicas: on distinct nodes with room, across zones, and balanced by weight.

The algorithm is greedy. It starts from the previous placement, assigns missing replicas by weighted rendezvous hashing
among the nodes with spare capacity, and then evens out the load. Typically, a joining node receives its share while the
other replicas stay in place, a lost node's replicas are spread over the other nodes, and a returning node gets most of
its former replicas back.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from functools import partial
from math import ceil

from msgspec.structs import replace

from fastcore.hashing import Rendezvous
from fastcore_services.kv.cluster.metadata.state import GROUPS_MAX, META, REPLICAS_MAX, SLOTS, Cluster, Group, Node
from fastcore_services.kv.cluster.placement.rebalancing import Assignment, Hop, rebalance
from fastcore_services.kv.cluster.placement.room import Ledger, Space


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
    goals = compute_goals(cluster, Space({}, {}).assume_room(cluster))
    placed = {
        number: replace(group, voters=goals[number], goal=goals[number]) for number, group in unplaced_groups.items()
    }
    return replace(cluster, groups=placed)


def compute_goals(cluster: Cluster, space: Space, down: Set[int] = frozenset()) -> dict[int, tuple[int, ...]]:
    """Return {Raft group number: IDs of the nodes that should store it}.

    Each node gets a share of the replicas according to its weight, as far as it has room. A group's replicas are on
    distinct nodes and are spread across zones. If too few healthy nodes have room, a group keeps its failed or draining
    voters, because they may return.

    The algorithm is greedy: it prefers to leave replicas in place, but does not guarantee the fewest moves. Sizes only
    ever forbid a move and never cause one, so the goals of a balanced cluster do not change with them.

    Args:
        down: The nodes that are not running. While one of them has a replica, only missing replicas are placed.
            Balancing would use up the room that rebuilding its replicas needs, above all that of its replacement.
    """
    may_balance = all(down.isdisjoint(group.voters) for group in cluster.groups.values())
    if not may_balance:
        cluster = _cancel_balancing(cluster)
    placement = _Placement(cluster, space, may_balance)
    placement.fill()
    if may_balance:
        placement.even_out()
    goals = {}
    for number, nodes in placement.assignment.items():
        retained = _retained_voters(cluster, number, nodes)
        goals[number] = tuple(sorted([*nodes, *retained]))
    return goals


def _cancel_balancing(cluster: Cluster) -> Cluster:
    """Return the metadata with goals that keep every usable voter, and only the moves that add a missing replica."""
    groups = dict(cluster.groups)
    for number, group in cluster.groups.items():
        staying = [node for node in group.voters if cluster.nodes[node].usable]
        missing = cluster.replicas - len(staying)
        if missing < 0:  # The number of replicas has been lowered, which only frees room.
            continue
        incoming = [node for node in group.goal if node not in group.voters and cluster.nodes[node].usable]
        incoming.sort(key=group.learners.__contains__, reverse=True)
        groups[number] = replace(group, goal=(*staying, *incoming[:missing]))
    return replace(cluster, groups=groups)


def find_unplaced(cluster: Cluster, space: Space, without: int = 0, is_down: bool = False) -> list[int]:
    """Return the group number of each replica for which no node will have room once the planned moves are done.

    Args:
        without: The ID of a node whose replicas must go elsewhere too. Only its groups are then listed.
        is_down: Whether that node would be marked as failed, instead of being drained.
    """
    if space.is_ample():  # Each node's monitor asks every few seconds, and a placement takes milliseconds.
        return []
    groups = {number: replace(group, voters=group.goal, learners=()) for number, group in cluster.groups.items()}
    nodes = dict(cluster.nodes)
    if without in nodes:
        nodes[without] = replace(nodes[without], draining=True, failed=is_down or nodes[without].failed)
    may_balance = not any(nodes[node].failed for group in groups.values() for node in group.voters)
    placement = _Placement(replace(cluster, groups=groups, nodes=nodes), space.assume_room(cluster), may_balance)
    placement.fill()
    unplaced = []
    for number, assigned in placement.assignment.items():
        if not without or without in groups[number].goal:
            unplaced += [number] * (placement.count - len(assigned))
    return unplaced


class _Placement:
    """An assignment of replicas to the usable nodes. It starts as those of the current goals that may stay.

    Args:
        may_balance: Whether a voter may be moved out of a crowded zone.
    """

    def __init__(self, cluster: Cluster, space: Space, may_balance: bool):
        usable = cluster.usable()
        self.count = min(cluster.replicas, len(usable))
        """The number of replicas that each group should have."""
        self._groups = cluster.groups
        self._zones = {node.id: node.zone for node in usable}
        self._zone_limit = zone_limit(list(self._zones.values()), self.count)
        self._shares = fair_shares(usable, len(cluster.groups), self.count, self._zone_limit)
        self._order = Rendezvous({str(node.id): node.weight for node in usable})
        self._ranks: dict[int, dict[int, int]] = {}
        self._ledger = Ledger(cluster, space)
        self.assignment: Assignment = {
            number: self._zones.keys() & group.goal for number, group in cluster.groups.items()
        }
        self._abandon_oversized_moves()
        self._planned = {number: set(nodes) for number, nodes in self.assignment.items()}
        """The current goals for which there is room."""
        self._load = Counter(node for nodes in self.assignment.values() for node in nodes)
        for number, nodes in self.assignment.items():
            self._trim(nodes, pinned=() if may_balance else cluster.groups[number].voters)

    def _abandon_oversized_moves(self) -> None:
        """Give up the moves whose targets have run out of room, first those that have not begun."""
        for number, group in self._groups.items():
            for node in self.assignment[number] - set(group.members):
                if not self._ledger.can_continue(number, node):
                    self.assignment[number].remove(node)
                    self._ledger.release(number, node)
        for number, group in self._groups.items():
            for node in self.assignment[number] & set(group.learners):
                if not self._ledger.can_continue(number, node):
                    self.assignment[number].remove(node)

    def _trim(self, nodes: set[int], pinned: Collection[int]) -> None:
        """Take away the replicas that exceed the count or a zone's limit, from the most overloaded nodes first.

        The `pinned` nodes may stay in a crowded zone.
        """
        while True:
            movable = nodes.difference(pinned)
            crowded = [node for node in movable if self._count_in_zone(nodes, node) > self._zone_limit]
            if not crowded and len(nodes) <= self.count:
                return
            worst = max(crowded or nodes, key=lambda node: (self._load[node] - self._shares[node], node))
            nodes.remove(worst)
            self._load[worst] -= 1

    def fill(self) -> None:
        """Give each missing replica to the best node that has room for it, if there is one."""
        # If room is scarce, it goes to the groups with the fewest replicas. Large ones are the hardest to fit.
        order = sorted(self._groups, key=lambda number: (len(self.assignment[number]), -self._ledger.size_of(number)))
        for number in order:
            nodes = self.assignment[number]
            while len(nodes) < self.count:
                candidates = [
                    node
                    for node in self._zones.keys() - nodes
                    if node in self._planned[number] or self._ledger.can_repair(number, node)
                ]
                if not candidates:
                    break
                self._add(number, min(candidates, key=partial(self._rate, number)))
        for number, node in self._plan_completion(order):
            self._add(number, node)

    def _plan_completion(self, order: Iterable[int]) -> list[tuple[int, int]]:
        """Return the group and a node for every replica that is still missing, or [] unless all of them fit."""
        additions = []
        added_bytes: Counter[int] = Counter()
        for number in order:
            nodes = set(self.assignment[number])
            size = self._ledger.size_of(number)
            while len(nodes) < self.count:
                candidates = [
                    (self._ledger.fill_of(node, added_bytes[node] + size), node)
                    for node in self._zones.keys() - nodes
                    if self._ledger.can_complete(number, node, added_bytes[node])
                ]
                if not candidates:
                    return []
                _, emptiest = min(candidates)
                nodes.add(emptiest)
                added_bytes[emptiest] += size
                additions.append((number, emptiest))
        return additions

    def _add(self, number: int, node: int) -> None:
        self.assignment[number].add(node)
        self._load[node] += 1
        self._ledger.reserve(number, node)

    def _rate(self, number: int, node: int) -> tuple[bool, bool, int, bool, int]:
        """Return a sort key for `node` as the place of a missing replica. Lower is better.

        A replica in a crowded zone is better than none, but does not move on to another crowded zone.
        """
        is_crowded = self._count_in_zone(self.assignment[number], node) >= self._zone_limit
        return (
            is_crowded,
            is_crowded and node not in self._planned[number],
            _excess(self._load[node] + 1, self._shares[node]),
            node not in self._groups[number].voters,
            self._rank(number, node),
        )

    def even_out(self) -> None:
        """Even out the load by moving replicas between nodes. No move may exceed its target's room or zone limit."""

        def is_allowed(hop: Hop) -> bool:
            number, source, target = hop
            stays_in_zone = self._zones[source] == self._zones[target]
            if not stays_in_zone and self._count_in_zone(self.assignment[number], target) >= self._zone_limit:
                return False
            return self._ledger.can_balance(number, target)

        def rank_of(hop: Hop) -> int:
            number, _, target = hop
            return self._rank(number, target)

        rebalance(self.assignment, self._shares, is_allowed, rank_of, self._ledger.reserve)

    def _count_in_zone(self, nodes: Iterable[int], node: int) -> int:
        """Return how many of `nodes` are in the zone of `node`."""
        return sum(self._zones[other] == self._zones[node] for other in nodes)

    def _rank(self, number: int, node: int) -> int:
        """Return the node's rank for a group by rendezvous hashing. Rank 0 is the group's most preferred node."""
        if number not in self._ranks:
            preferred = self._order.lookup_n(str(number), len(self._zones))
            self._ranks[number] = {int(name): rank for rank, name in enumerate(preferred)}
        return self._ranks[number][node]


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


def _divide_by_weight[T](total: float, weights: Mapping[T, float], capacity: Mapping[T, float]) -> dict[T, float]:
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


def _retained_voters(cluster: Cluster, number: int, nodes: set[int]) -> list[int]:
    """Return the draining or failed voters that Raft group `number` must keep to reach the replication factor.

    `nodes` holds the healthy nodes that are assigned to the group. Draining voters are kept in preference to failed
    ones.
    """
    unusable = [node for node in cluster.groups[number].voters if node not in nodes and not cluster.nodes[node].usable]
    draining_first = sorted(unusable, key=lambda node: (cluster.nodes[node].failed, node))
    return draining_first[: cluster.replicas - len(nodes)]
