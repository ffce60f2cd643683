"""What is wrong with a node or its cluster, and what to do about it: for operators."""

from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct

from fastcore_services.kv.cluster import checksums
from fastcore_services.kv.cluster.clock_skew import SKEW_MAX, describe_offset
from fastcore_services.kv.cluster.entry_skipping import EXCLUDED
from fastcore_services.kv.cluster.metadata.state import SLOTS
from fastcore_services.kv.cluster.view import ClusterView, GroupView, NodeView, find_degraded_groups

NAMED_MAX = 5
"""Of many nodes; the others are counted."""


class Trouble(Struct, frozen=True):
    what: str
    do: str
    severe: bool = False
    """Something cannot be read or written."""
    degraded: bool = False
    """The cluster tolerates fewer failures than it should, so no other node should be stopped."""


def has_failed(figures: Mapping[str, int]) -> bool:
    """One of its two logs takes nothing any more: that of the groups, or that of available keys."""
    return bool(figures["error"] or figures["available_error"])


def of_node(figures: Mapping[str, int], memory_max: int) -> Iterator[Trouble]:
    """figures: `Node.stats()`. memory_max: limits.memory."""
    if has_failed(figures):
        yield Trouble(
            "The disk failed, so this node takes no writes.",
            "The server log has the error. Fix the disk and restart the node; acknowledged writes are intact.",
            True,
        )
    elif figures["full"]:
        yield Trouble(
            "The disk is full: soon this node takes only commands that make room.",
            "Free disk space; writes then resume without a restart. Deleting keys does not free a full disk.",
            True,
        )
    if figures["copy_error"]:
        yield Trouble(
            "The last copy of all keys failed, so the log grows.",
            "The log says why. Most often there is no room for a second copy beside the first.",
        )
    if memory_max and figures["bytes"] > 0.9 * memory_max:
        yield Trouble(
            f"Keys take {figures['bytes'] / memory_max:.0%} of limits.memory. At 100 % writes are refused.",
            "Raise it, delete keys, or give them an end (EXPIRE). In a cluster, add a node.",
        )
    if error := figures["clock_error_ms"]:
        yield Trouble(
            f"This node's system clock is {abs(error) / 1000:.0f} s {'behind' if error < 0 else 'ahead of'} the "
            "cluster's time, so the node uses the cluster's time.",
            "Correct the system clock, for example with NTP. No restart is needed.",
        )
    if jump := figures["clock_jump_ms"]:
        yield Trouble(
            f"The clock jumped {'back' if jump < 0 else 'forward'} by {abs(jump) / 1000:.0f} s within the last hour, "
            f"so keys from before the jump may expire {'late' if jump < 0 else 'early'}.",
            "Check the system clock. Keys written since the jump expire on time; reset other TTLs with EXPIRE.",
        )


def of_cluster(cluster: ClusterView) -> Iterator[Trouble]:
    """Yield the problems of a cluster, the most urgent first."""
    if cluster.trouble:
        yield Trouble(f"This node is not a working cluster member: {cluster.trouble}.", _advise_outsider(cluster), True)
        return  # Its view is stale, so advice based on it could harm the working nodes.
    if not cluster.nodes:
        return
    yield from _leaderless(cluster.groups)
    yield from _diverged(cluster.groups)
    yield from _down(cluster)
    if groups := find_degraded_groups(cluster):
        yield Trouble(
            f"{len(groups)} of {len(cluster.groups)} groups are degraded: a replica is down, lagging or missing.",
            "Do not stop another node. Replicas catch up by themselves once their nodes are up.",
            degraded=True,
        )
    for refusal in cluster.refused_prefixes[:NAMED_MAX]:
        yield Trouble(  # The cluster does not count as degraded, so that a rolling change can proceed.
            f"This node refuses some keys, because {refusal}.",
            "Finish the rolling change, or correct this node's setting and restart it.",
        )
    for foreign in cluster.foreign[:NAMED_MAX]:
        yield Trouble(
            f"Node {foreign.id} at {foreign.address} was refused: it belongs to another cluster, {foreign.cluster_id}.",
            "Stop the node that has the wrong data directory, move that directory away, and start the node again.",
        )
    for node in [node for node in cluster.nodes if abs(node.clock_offset) > SKEW_MAX][:NAMED_MAX]:
        yield Trouble(
            f"Clock skew: the clock of node {node.id} is {describe_offset(node.clock_offset)}.",
            "Correct its clock, for example with NTP; no restart is needed. Expiry and leaderless keys depend on it.",
        )
    if nodes := [node for node in cluster.nodes if node.stalled]:
        yield Trouble(
            f"{_names(nodes)} {_agree('is', nodes)} overloaded and will lead no groups for a while.",
            "Its disk or CPU is too slow, or shared with other processes: see log_sync_seconds and the load.",
        )
    yield from _capacity(cluster)


def _advise_outsider(cluster: ClusterView) -> str:
    if cluster.trouble == EXCLUDED:
        return "It then rejoins as a new member and receives the data from the other nodes."
    if cluster.foreign or (cluster.nodes and all(node.id != cluster.node for node in cluster.nodes)):
        return (
            "If the node is still being admitted, start the nodes that are down. If it was removed or has the wrong "
            "data directory, stop it, move the directory away, and start it again to join as a new member."
        )
    return "If this persists, check that the nodes reach each other by TCP and UDP and have the same peer_secret."


def _capacity(cluster: ClusterView) -> Iterator[Trouble]:
    if nodes := [node for node in cluster.nodes if node.state == "drained"]:
        yield Trouble(
            f"{_names(nodes)} {_agree('has', nodes)} been drained.",
            "Remove it with `fastcore kv remove` and stop it, or resume it.",
        )
    if nodes := [node for node in cluster.nodes if node.state == "draining" and node.copies and not node.to_go]:
        yield Trouble(
            f"{_names(nodes)} cannot be drained, because no other node can take the replicas.",
            "Add a node, or lower the number of replicas.",
        )
    if (usable := sum(node.state in ("up", "silent") for node in cluster.nodes)) < cluster.replicas:
        yield Trouble(
            f"There are only {usable} usable node(s) for {cluster.replicas} replicas of each key.",
            "Add nodes with `fastcore kv join`.",
        )


def _diverged(groups: Collection[GroupView]) -> Iterator[Trouble]:
    """Report the groups whose replicas have different checksums."""
    if mismatches := [group.mismatch for group in groups if group.mismatch]:
        nodes = ", ".join(map(str, sorted({node for mismatch in mismatches for node in mismatch.diverged})))
        what = f"Replicas differ in {len(mismatches)} group(s), first in {mismatches[0].describe()}."
        yield Trouble(f"{what} Diverged node(s): {nodes}.", checksums.ADVICE, True)


def _leaderless(groups: Collection[GroupView]) -> Iterator[Trouble]:
    leaderless = [group for group in groups if not group.leader]
    slots = sum(group.slots[1] - group.slots[0] + 1 for group in leaderless if group.slots)
    if slots:
        yield Trouble(
            f"{max(1, round(100 * slots / SLOTS))} % of the keys can be neither read nor written: "
            f"{len(leaderless)} groups have no leader.",
            "Unless this is an election, which takes seconds, a majority of their nodes is down: start them again. "
            "If they are lost for good, stop all survivors and run `fastcore kv repair --force-new-cluster` on one.",
            True,
        )
    elif leaderless:
        yield Trouble("Group 0 has no leader, so no replica can move.", "Start the nodes that are down.", degraded=True)


def _down(cluster: ClusterView) -> Iterator[Trouble]:
    if nodes := [node for node in cluster.nodes if node.state == "silent"]:
        yield Trouble(
            f"{_names(nodes)} {_agree('is', nodes)} down.",
            "Start it again; if its disk is lost, with an empty data directory. After five minutes its replicas are "
            "rebuilt on other nodes. If it will not return, run `fastcore kv remove`.",
            degraded=True,
        )
    if nodes := [node for node in cluster.nodes if node.state == "failed"]:
        left = sum(node.copies for node in nodes)
        yield Trouble(
            f"{_names(nodes)} {_agree('has', nodes)} been marked as failed.",
            f"{left} replicas remain to be rebuilt. If there are fewer other nodes than replicas, add a node."
            if left
            else "Its replicas have been rebuilt. Start it again, or run `fastcore kv remove`.",
            degraded=True,
        )


def _names(nodes: Collection[NodeView]) -> str:
    named = [str(node.id) for node in nodes][:NAMED_MAX]
    more = f" and {len(nodes) - NAMED_MAX} more" if len(nodes) > NAMED_MAX else ""
    return f"{'Nodes' if len(nodes) > 1 else 'Node'} {', '.join(named)}{more}"


def _agree(verb: str, nodes: Collection[NodeView]) -> str:
    return {"is": "are", "has": "have"}[verb] if len(nodes) > 1 else verb
