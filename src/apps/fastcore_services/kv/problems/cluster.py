"""Observes a cluster in the view of one of its nodes. Does no I/O, so `fastcore kv status` uses it too."""

from collections.abc import Collection, Iterator

from fastcore_services.common.problems.conditions import DISK_FULL, Observation
from fastcore_services.kv.cluster import checksums, protections
from fastcore_services.kv.cluster.clock_skew import SKEW_MAX, describe_offset
from fastcore_services.kv.cluster.entry_skipping import EXCLUDED
from fastcore_services.kv.cluster.metadata.state import SLOTS
from fastcore_services.kv.cluster.view import (
    MAKE_ROOM,
    ClusterView,
    GroupView,
    NodeView,
    describe_shortage,
    find_degraded_groups,
)
from fastcore_services.kv.problems import conditions

LISTED_MAX = 5
"""Maximum number of nodes or prefixes that are listed individually."""
FAULT_TOLERANT_NODES = 3


def observe_cluster(cluster: ClusterView) -> Iterator[Observation]:
    """Yield the conditions that hold in a cluster, the most urgent first."""
    if cluster.membership_error:
        summary = f"This node is not a working cluster member: {cluster.membership_error}."
        yield conditions.NOT_IN_CLUSTER.observed(summary, advice=_advise_outsider(cluster))
        # Skip the remaining checks. This node's view of the cluster is stale, so advice based on it could be harmful.
        return
    if not cluster.nodes:
        return
    yield from _check_leaders(cluster)
    yield from _check_checksums(cluster.groups)
    yield from _check_liveness(cluster)
    for first, second in cluster.broken_links[:LISTED_MAX]:
        summary = f"Nodes {first} and {second} cannot reach each other."
        yield conditions.LINK_BROKEN.observed(summary, f"{first} and {second}")
    yield from _check_replicas(cluster)
    yield from _check_room(cluster)
    yield from _check_settings(cluster)
    for foreign in cluster.foreign[:LISTED_MAX]:
        yield conditions.FOREIGN_NODE.observed(
            f"Node {foreign.id} at {foreign.address} was refused: it belongs to another cluster, {foreign.cluster_id}.",
            foreign.address,
        )
    skewed = [node for node in cluster.nodes if abs(node.clock_offset) > SKEW_MAX]
    for node in skewed[:LISTED_MAX]:
        summary = f"Clock skew: the clock of node {node.id} is {describe_offset(node.clock_offset)}."
        yield conditions.CLOCK_SKEW.observed(summary, f"node {node.id}")
    if nodes := [node for node in cluster.nodes if node.stalled]:
        summary = f"{_names(nodes)} {_conjugate('is', nodes)} overloaded and will lead no groups for a while."
        yield conditions.NODE_OVERLOADED.observed(summary)
    yield from _check_capacity(cluster)


def observe_full_nodes(cluster: ClusterView) -> Iterator[Observation]:
    """Yield the nodes whose disk or memory is full. A monitor omits these, because each node reports its own."""
    if cluster.membership_error:
        return
    if nodes := [node for node in cluster.nodes if node.disk_full]:
        yield DISK_FULL.observed(
            f"{_names(nodes)} {_conjugate('has', nodes)} a full disk. Writes need a majority of replicas with space.",
            advice=f"{conditions.DISK_ADVICE} Do not stop another node until then.",
        )
    if nodes := [node for node in cluster.nodes if node.memory_full]:
        yield conditions.MEMORY_FULL.observed(
            f"{_names(nodes)} {_conjugate('has', nodes)} reached the memory limit, at which writes are refused."
        )


def _advise_outsider(cluster: ClusterView) -> str:
    """Return the advice for a node that is not a working member, according to the likely cause."""
    if cluster.membership_error == EXCLUDED:
        return "It then rejoins as a new member and receives the data from the other nodes."
    if cluster.membership_error.startswith(protections.REFUSAL):
        return "Copy `password` and `acl_file` from a member's settings, together with the files that they name."
    is_unlisted = cluster.nodes and all(node.id != cluster.node for node in cluster.nodes)
    if cluster.foreign or is_unlisted:
        return (
            "If the node is still being admitted, start the nodes that are down. If it was removed or has the wrong "
            "data directory, stop it, move the directory away, and start it again to join as a new member."
        )
    return conditions.NOT_IN_CLUSTER.advice


def _check_replicas(cluster: ClusterView) -> Iterator[Observation]:
    """Report the replicas that could not take over from another."""
    if nodes := [node for node in cluster.nodes if node.applying]:
        yield conditions.DEGRADED.observed(
            f"{_names(nodes)} {_conjugate('is', nodes)} still applying the log.",
            "log",
            "This is normal after a restart. Do not stop another node until it has finished.",
        )
    groups = find_degraded_groups(cluster)
    if groups and cluster.replicated:
        yield conditions.DEGRADED.observed("A replica is down, lagging or missing.")
    elif groups:
        yield conditions.DEGRADED.observed(
            f"{len(groups)} of {len(cluster.groups)} groups are degraded: a replica is down, lagging or missing."
        )


def _check_settings(cluster: ClusterView) -> Iterator[Observation]:
    """Report the nodes that have less access control than others, and differences in the `leaderless` setting."""
    required = protections.combine(node.protections for node in cluster.nodes)
    for node in cluster.nodes:
        missing = protections.find_missing(node.protections, required)
        if missing:
            yield conditions.SETTINGS_DIFFER.observed(
                f"Node {node.id} lacks {protections.DESCRIPTIONS[missing]}, so it lets in clients that others refuse.",
                f"node {node.id}",
            )
    for refusal in cluster.refused_prefixes[:LISTED_MAX]:
        yield conditions.SETTINGS_DIFFER.observed(
            f"This node refuses some keys, because {refusal}.",
            "leaderless",
            "Finish the rolling change, or correct this node's setting and restart it.",
        )


def _check_room(cluster: ClusterView) -> Iterator[Observation]:
    """Report the replicas for which no node has room or, if there are none, the nodes whose loss would cause that."""
    if cluster.shortage:
        yield conditions.NO_ROOM.observed(
            f"No node has room for {describe_shortage(cluster, cluster.shortage)}.",
            advice=f"{MAKE_ROOM} The replicas then move by themselves.",
        )
        return
    shortages = {node.id: node.shortage_if_lost for node in cluster.nodes if node.shortage_if_lost}
    if shortages:
        worst = max(shortages, key=lambda node: shortages[node].bytes)
        names = _names([node for node in cluster.nodes if node.id in shortages]).lower()
        yield conditions.NO_ROOM.observed(
            f"If {'any of ' if len(shortages) > 1 else ''}{names} is lost, the cluster stays degraded until it is "
            f"replaced. Without node {worst}, there is no room for "
            f"{describe_shortage(cluster, shortages[worst], without=worst)}.",
            "after a loss",
        )


def _check_capacity(cluster: ClusterView) -> Iterator[Observation]:
    """Report drained nodes, draining that cannot finish, and too few nodes for the replicas."""
    drained = [node for node in cluster.nodes if node.state == "drained"]
    if drained:
        summary = f"{_names(drained)} {_conjugate('has', drained)} been drained."
        yield conditions.DRAIN_UNFINISHED.observed(summary, "drained")
    draining = [node for node in cluster.nodes if node.state == "draining"]
    stuck = [node for node in draining if node.replicas and not node.outgoing_replicas]
    if stuck and not cluster.shortage:  # A shortage is reported by itself.
        if cluster.replicated:
            advice = "Start or remove the failed nodes."
        else:
            advice = "Add a node, or lower the number of replicas."
        summary = f"{_names(stuck)} cannot be drained, because no other node can take the replicas."
        yield conditions.DRAIN_UNFINISHED.observed(summary, "draining", advice)
    if cluster.replicated:
        if cluster.replicas < FAULT_TOLERANT_NODES:
            yield conditions.TOO_FEW_NODES.observed(
                f"With {cluster.replicas} node(s), the loss of any node makes the keys unavailable.",
                advice=f"Add nodes with `fastcore kv join` until there are {FAULT_TOLERANT_NODES}.",
            )
        return
    # A node that is down keeps its replicas until it is marked as failed.
    usable = sum(node.state in ("up", "down") for node in cluster.nodes)
    if usable < cluster.replicas:
        summary = f"There are only {usable} usable node(s) for {cluster.replicas} replicas of each key."
        yield conditions.TOO_FEW_NODES.observed(summary)


def _check_checksums(groups: Collection[GroupView]) -> Iterator[Observation]:
    """Report the groups whose replicas have different checksums."""
    mismatches = [group.mismatch for group in groups if group.mismatch]
    if mismatches:
        diverged: set[int] = set()
        for mismatch in mismatches:
            diverged.update(mismatch.diverged)
        nodes = ", ".join(map(str, sorted(diverged)))
        summary = f"Replicas differ in {len(mismatches)} group(s), first in {mismatches[0].describe()}."
        yield conditions.REPLICAS_DIVERGED.observed(f"{summary} Diverged node(s): {nodes}.", advice=checksums.ADVICE)


def _check_leaders(cluster: ClusterView) -> Iterator[Observation]:
    """Report groups without a leader. If that is only group 0, which holds no keys, the cluster is just degraded."""
    without_leader = [group for group in cluster.groups if not group.leader]
    ranges = [group.slots for group in without_leader if group.slots]
    unavailable_slots = sum(last - first + 1 for first, last in ranges)
    if unavailable_slots:
        if cluster.replicated:
            summary = "There is no leader, so keys can be neither read nor written."
        else:
            percent = max(1, round(100 * unavailable_slots / SLOTS))
            summary = (
                f"{percent} % of the keys can be neither read nor written: {len(without_leader)} groups have no leader."
            )
        if nodes := [node for node in cluster.nodes if node.state in ("down", "failed")]:
            summary += f" {_names(nodes)} {_conjugate('is', nodes)} not running."
        yield conditions.GROUPS_WITHOUT_LEADER.observed(summary)
    elif without_leader:
        yield conditions.DEGRADED.observed(
            "Group 0 has no leader, so no replica can move.", "group 0", "Start the nodes that are down."
        )


def _check_liveness(cluster: ClusterView) -> Iterator[Observation]:
    """Report each node that is down or has been marked as failed.

    A node is a subject of its own, so that the restarts of several nodes in a row do not add up to a problem.
    """
    has_spare_node = sum(node.state == "up" for node in cluster.nodes) >= cluster.replicas
    for node in cluster.nodes:
        if node.state == "down":
            rebuilding = ""
            if has_spare_node and not cluster.replicated:
                rebuilding = "After five minutes its replicas are rebuilt on other nodes, if they have room. "
            yield conditions.NODE_DOWN.observed(
                f"Node {node.id} is down. It is the key-value node at {node.address}.",
                f"node {node.id}",
                f"Start it again; if its disk is lost, with an empty data directory. {rebuilding}If it will not "
                "return, run `fastcore kv remove`.",
            )
        elif node.state == "failed":
            summary = f"Node {node.id} has been marked as failed. It is the key-value node at {node.address}."
            yield conditions.NODE_DOWN.observed(summary, f"node {node.id}", _advise_on_failed(cluster, node))


def _advise_on_failed(cluster: ClusterView, node: NodeView) -> str:
    if cluster.replicated:
        return conditions.NODE_DOWN.advice
    if node.replicas:
        return (
            f"{node.replicas} replicas remain to be rebuilt. If there are fewer other nodes than replicas, add a node."
        )
    return "Its replicas have been rebuilt. Start it again, or run `fastcore kv remove`."


def _names(nodes: Collection[NodeView]) -> str:
    named = [str(node.id) for node in nodes][:LISTED_MAX]
    more = f" and {len(nodes) - LISTED_MAX} more" if len(nodes) > LISTED_MAX else ""
    return f"{'Nodes' if len(nodes) > 1 else 'Node'} {', '.join(named)}{more}"


def _conjugate(verb: str, nodes: Collection[NodeView]) -> str:
    return {"is": "are", "has": "have"}[verb] if len(nodes) > 1 else verb
