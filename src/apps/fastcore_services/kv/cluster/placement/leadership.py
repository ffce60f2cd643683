"""Plans leadership transfers: away from nodes that are poor leaders, and then towards an even spread."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from fastcore_services.kv.cluster.metadata.state import META, Cluster
from fastcore_services.kv.cluster.placement.observations import Observations
from fastcore_services.kv.cluster.placement.rebalancing import Hop, rebalance


class LeadershipTransfer(NamedTuple):
    """A planned transfer of a group's leadership from node `leader` to node `to`."""

    group: int
    leader: int
    to: int


class _Handicap(NamedTuple):
    """What speaks against a node as the leader of a group, the gravest first. Lower is better."""

    is_unfit: bool
    has_full_disk: bool
    """A leader with a full disk refuses writes that the other voters could commit."""
    unreachable_voters: int
    unreachable_others: int
    """The nodes that are to receive a replica or, for the metadata group, all nodes."""
    is_draining: bool


def plan_transfers(cluster: Cluster, seen: Observations, is_moving: bool) -> list[LeadershipTransfer]:
    """Return all leadership transfers that can start now. None goes to a node that is catching up in any group.

    Args:
        is_moving: Whether replicas are moving. That changes each node's share of the leaders, so balancing waits.
    """
    handicaps = {number: _rate_voters(cluster, seen, number) for number in seen.reports}
    busy = _find_busy_nodes(seen, cluster)
    transfers = _replace_poor_leaders(cluster, seen, handicaps, busy)
    if transfers or is_moving or _is_electing(cluster, seen):
        return transfers
    # A busy node counts towards the shares, and only the transfers to it wait. Otherwise, the others would first divide
    # its share among themselves.
    transfers = [transfer for transfer in _balance(seen, handicaps) if transfer.to not in busy]
    # The metadata group goes last, because its next leader would not know which transfers are under way.
    return [transfer for transfer in transfers if transfer.group != META] or transfers


def _rate_voters(cluster: Cluster, seen: Observations, number: int) -> dict[int, _Handicap]:
    """Return the handicap of the group's leader, and of each voter to which it could hand over."""
    group = cluster.groups[number]
    leader = seen.reports[number].leader
    others = cluster.nodes if number == META else group.goal
    live_voters = seen.live & set(group.voters)
    handicaps = {}
    for node in live_voters - seen.cut_off_from(leader, live_voters):
        unreachable = seen.cut_off_from(node, live_voters)
        has_quorum = 2 * len(live_voters - unreachable) > len(group.voters)
        if has_quorum or node == leader:
            handicaps[node] = _Handicap(
                is_unfit=node in seen.unfit,
                has_full_disk=node in seen.full_disks,
                unreachable_voters=len(unreachable),
                unreachable_others=len(seen.cut_off_from(node, others)),
                is_draining=cluster.nodes[node].draining,
            )
    return handicaps


def _find_busy_nodes(seen: Observations, cluster: Cluster) -> set[int]:
    """Return the nodes that are receiving, loading or applying the data of some group, or waiting for clients."""
    busy = {*seen.applying, *seen.in_grace_period}
    for number, report in seen.reports.items():
        behind = set(cluster.groups[number].members) - set(report.ready)
        busy |= behind - seen.cut_off_from(report.leader, behind)
    return busy


def _is_electing(cluster: Cluster, seen: Observations) -> bool:
    """Return whether some group is about to get a leader. Balancing without it would have to be undone."""
    return any(
        number not in seen.reports and 2 * len(seen.live & set(group.voters)) > len(group.voters)
        for number, group in cluster.groups.items()
    )


def _replace_poor_leaders(
    cluster: Cluster, seen: Observations, handicaps: Mapping[int, Mapping[int, _Handicap]], busy: set[int]
) -> list[LeadershipTransfer]:
    """Return a transfer for each group in which a voter that is not busy has a lower handicap than the leader."""
    led = Counter(report.leader for report in seen.reports.values())
    transfers = []
    for number, report in sorted(seen.reports.items()):
        group = cluster.groups[number]
        own = handicaps[number].get(report.leader)
        if own is None or report.version != group.version:
            continue
        # A new leader would send a learner its snapshot all over again, which only failing requests are worth.
        if group.learners and not (own.unreachable_voters or own.has_full_disk):
            continue
        better = [
            (handicap, led[node], node)
            for node, handicap in handicaps[number].items()
            if handicap < own and node not in busy
        ]
        if better:
            _, _, target = min(better)
            led[target] += 1
            transfers.append(LeadershipTransfer(number, report.leader, target))
    return transfers


def _balance(seen: Observations, handicaps: Mapping[int, Mapping[int, _Handicap]]) -> list[LeadershipTransfer]:
    """Return the transfers that give each node its share of the groups for which it has the lowest handicap."""
    eligible = {}
    for number, rated in handicaps.items():
        best = min(rated.values(), default=None)
        nodes = {node for node, handicap in rated.items() if handicap == best}
        if seen.reports[number].leader in nodes:  # Otherwise, the group is waiting for a better leader.
            eligible[number] = nodes
    # Each group's one leadership is divided equally among the nodes that could lead it.
    shares: dict[int, float] = defaultdict(float)
    for nodes in eligible.values():
        for node in nodes:
            shares[node] += 1 / len(nodes)

    def is_allowed(hop: Hop) -> bool:
        number, _, target = hop
        return target in eligible[number]

    def rank_of(hop: Hop) -> int:
        number, _, _ = hop
        return number

    leaders = {number: {seen.reports[number].leader} for number in eligible}
    rebalance(leaders, shares, is_allowed, rank_of)
    transfers = []
    for number, nodes in sorted(leaders.items()):
        current = seen.reports[number].leader
        target = nodes.pop()
        if target != current:
            transfers.append(LeadershipTransfer(number, current, target))
    return transfers
