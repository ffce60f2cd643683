"""Detects problems of a node or its cluster, and gives operators advice on each."""

from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct

from fastcore_services.common.runtime.progress import readable_bytes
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
from fastcore_services.kv.limits import describe_limits
from fastcore_services.kv.storage_errors import has_failed

LISTED_MAX = 5
"""Maximum number of nodes or prefixes that are listed individually."""
FAULT_TOLERANT_NODES = 3
DISK_ADVICE = "Delete keys, free other disk space or enlarge the volume. No restart is needed."
MEMORY_ADVICE = (
    "Raise the limit, delete keys, set TTLs, or choose an eviction policy. In a sharded cluster, add a node."
)
NEARLY_FULL = 0.9
"""The share of a limit above which its use is reported."""


class Diagnostic(Struct, frozen=True):
    """A problem and the recommended action."""

    problem: str
    advice: str
    severe: bool = False
    """Whether some data cannot be read or written."""
    degraded: bool = False
    """The cluster tolerates fewer failures than it should, so no other node should be stopped."""


def diagnose_node(stats: Mapping[str, int], origins: Mapping[str, str]) -> Iterator[Diagnostic]:
    """Yield the problems of a node, given `Node.stats()` and `Node.limit_origins()`."""
    if has_failed(stats):
        yield Diagnostic(
            "The disk failed, so this node rejects writes.",
            "The server log has the error. Fix the disk and restart the node; acknowledged writes are intact.",
            severe=True,
        )
    elif stats["full"]:
        yield Diagnostic(
            f"The disk is full, so this node rejects writes that add data: {_describe_disk(stats)}.",
            DISK_ADVICE,
            severe=True,
        )
    elif _is_disk_nearly_full(stats):
        yield Diagnostic(f"The disk is nearly full: {_describe_disk(stats)}.", DISK_ADVICE)
    if stats["snapshot_error"]:
        yield Diagnostic(
            "The last snapshot failed, so the write-ahead log cannot be truncated.",
            "See the server log. Usually the disk has no space for a second snapshot, or memory is short.",
        )
    limits = describe_limits(stats, origins)
    memory_used = stats["bytes"] / stats["memory_max"]
    if memory_used > NEARLY_FULL and not stats["evicts"]:
        yield Diagnostic(
            f"Keys take {memory_used:.0%} of their limit of {limits['memory_max']}. At 100 % writes are refused.",
            MEMORY_ADVICE,
        )
    if stats["clients"] > NEARLY_FULL * stats["clients_max"]:
        yield Diagnostic(
            f"{stats['clients']} connections are open, with a limit of {limits['clients_max']}.",
            "Raise the limit, or look for an application that leaks connections. Further ones are refused.",
        )
    if pause_ms := stats["expiry_pause_ms"]:
        yield Diagnostic(
            f"No key expires for the next {pause_ms / 1000:.0f} s, because an import or PAUSEEXPIRY has paused expiry.",
            "Finish `fastcore kv import --follow` before applications use the store. If the importer has exited, run "
            "it again, or keep the keys as they are with `fastcore kv import --accept`, which resumes expiry.",
        )
    if error_ms := stats["clock_error_ms"]:
        relation = "behind" if error_ms < 0 else "ahead of"
        yield Diagnostic(
            f"This node's system clock is {abs(error_ms) / 1000:.0f} s {relation} the "
            "cluster's time, so the node uses the cluster's time.",
            "Correct the system clock, for example with NTP. No restart is needed.",
        )
    if jump_ms := stats["clock_jump_ms"]:
        direction = "back" if jump_ms < 0 else "forward"
        effect = "late" if jump_ms < 0 else "early"
        yield Diagnostic(
            f"The clock jumped {direction} by {abs(jump_ms) / 1000:.0f} s within the last hour, "
            f"so keys from before the jump may expire {effect}.",
            "Check the system clock. Keys written since the jump expire on time; reset other TTLs with EXPIRE.",
        )


def _describe_disk(stats: Mapping[str, int]) -> str:
    free = readable_bytes(stats["disk_free"])
    return f"{free} are free, and the next snapshot needs up to {readable_bytes(stats['disk_reserved'])}"


def _is_disk_nearly_full(stats: Mapping[str, int]) -> bool:
    """Return whether the disk is nearly full even without the log, which the next snapshot frees."""
    reserved = stats["disk_reserved"] - stats["log_bytes"]
    return reserved > NEARLY_FULL * (stats["disk_free"] + stats["log_bytes"])


def diagnose_cluster(cluster: ClusterView) -> Iterator[Diagnostic]:
    """Yield the problems of a cluster, the most urgent first."""
    if cluster.membership_error:
        yield Diagnostic(
            f"This node is not a working cluster member: {cluster.membership_error}.",
            _advise_outsider(cluster),
            severe=True,
        )
        # Skip the remaining checks. This node's view of the cluster is stale, so advice based on it could be harmful.
        return
    if not cluster.nodes:
        return
    yield from _check_leaders(cluster)
    yield from _check_checksums(cluster.groups)
    yield from _check_liveness(cluster)
    for first, second in cluster.broken_links[:LISTED_MAX]:
        yield Diagnostic(
            f"Nodes {first} and {second} cannot reach each other.",
            "Both are running. Check the network and the firewalls between their peer ports, in both directions. "
            "Leadership moves to nodes that reach both, so do not stop another node.",
            degraded=True,
        )
    nodes = [node for node in cluster.nodes if node.applying]
    if nodes:
        yield Diagnostic(
            f"{_names(nodes)} {_conjugate('is', nodes)} still applying the log.",
            "This is normal after a restart. Do not stop another node until it has finished.",
            degraded=True,
        )
    nodes = [node for node in cluster.nodes if node.disk_full]
    if nodes:
        yield Diagnostic(
            f"{_names(nodes)} {_conjugate('has', nodes)} a full disk. Writes need a majority of replicas with space.",
            f"{DISK_ADVICE} Do not stop another node until then.",
            degraded=True,
        )
    nodes = [node for node in cluster.nodes if node.memory_full]
    if nodes:
        yield Diagnostic(
            f"{_names(nodes)} {_conjugate('has', nodes)} reached the memory limit, at which writes are refused.",
            MEMORY_ADVICE,
            degraded=True,
        )
    if groups := find_degraded_groups(cluster):
        if cluster.replicated:
            problem = "A replica is down, lagging or missing."
        else:
            problem = (
                f"{len(groups)} of {len(cluster.groups)} groups are degraded: a replica is down, lagging or missing."
            )
        yield Diagnostic(
            problem,
            "Do not stop another node. Replicas catch up automatically once their nodes are up.",
            degraded=True,
        )
    yield from _check_room(cluster)
    yield from _check_protections(cluster)
    for refusal in cluster.refused_prefixes[:LISTED_MAX]:
        # Report differing `leaderless` settings only as a warning. They are normal during a rolling restart, and
        # marking the cluster as degraded would tell operators to halt that restart.
        yield Diagnostic(
            f"This node refuses some keys, because {refusal}.",
            "Finish the rolling change, or correct this node's setting and restart it.",
        )
    for foreign in cluster.foreign[:LISTED_MAX]:
        yield Diagnostic(
            f"Node {foreign.id} at {foreign.address} was refused: it belongs to another cluster, {foreign.cluster_id}.",
            "Stop the node that has the wrong data directory, move that directory away, and start the node again.",
        )
    skewed = [node for node in cluster.nodes if abs(node.clock_offset) > SKEW_MAX]
    for node in skewed[:LISTED_MAX]:
        yield Diagnostic(
            f"Clock skew: the clock of node {node.id} is {describe_offset(node.clock_offset)}.",
            "Correct its clock, for example with NTP; no restart is needed. Expiry and leaderless keys depend on it.",
        )
    nodes = [node for node in cluster.nodes if node.stalled]
    if nodes:
        yield Diagnostic(
            f"{_names(nodes)} {_conjugate('is', nodes)} overloaded and will lead no groups for a while.",
            "Its disk is too slow, or shared with other processes: see log_sync_seconds.",
        )
    yield from _check_capacity(cluster)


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
    return "If this persists, check that the nodes reach each other by TCP and UDP and have the same peer_secret."


def _check_protections(cluster: ClusterView) -> Iterator[Diagnostic]:
    """Report the nodes that have less access control than others, as a warning, so that a rolling restart continues."""
    required = protections.combine(node.protections for node in cluster.nodes)
    for node in cluster.nodes:
        missing = protections.find_missing(node.protections, required)
        if missing:
            yield Diagnostic(
                f"Node {node.id} lacks {protections.DESCRIPTIONS[missing]}, so it lets in clients that others refuse.",
                "Finish the rolling change, or correct that node's settings and restart it.",
            )


def _check_room(cluster: ClusterView) -> Iterator[Diagnostic]:
    """Report the replicas for which no node has room or, if there are none, the nodes whose loss would cause that."""
    if cluster.shortage:
        yield Diagnostic(
            f"No node has room for {describe_shortage(cluster, cluster.shortage)}.",
            f"{MAKE_ROOM} The replicas then move by themselves.",
            degraded=bool(find_degraded_groups(cluster)),
        )
        return
    shortages = {node.id: node.shortage_if_lost for node in cluster.nodes if node.shortage_if_lost}
    if shortages:
        worst = max(shortages, key=lambda node: shortages[node].bytes)
        names = _names([node for node in cluster.nodes if node.id in shortages]).lower()
        yield Diagnostic(
            f"If {'any of ' if len(shortages) > 1 else ''}{names} is lost, the cluster stays degraded until it is "
            f"replaced. Without node {worst}, there is no room for "
            f"{describe_shortage(cluster, shortages[worst], without=worst)}.",
            "For the cluster to recover by itself, it needs more free memory or disk space: add a node, raise the "
            "limits or delete keys. Otherwise, as in a cache that is always full, replace a lost node with an equal "
            "one (`fastcore kv join`, then `fastcore kv remove`).",
        )


def _check_capacity(cluster: ClusterView) -> Iterator[Diagnostic]:
    """Report drained nodes, draining that cannot finish, and too few nodes for the replicas."""
    drained = [node for node in cluster.nodes if node.state == "drained"]
    if drained:
        yield Diagnostic(
            f"{_names(drained)} {_conjugate('has', drained)} been drained.",
            "Remove it with `fastcore kv remove` and stop it, or resume it.",
        )
    draining = [node for node in cluster.nodes if node.state == "draining"]
    stuck = [node for node in draining if node.replicas and not node.outgoing_replicas]
    if stuck and not cluster.shortage:  # A shortage is reported by itself.
        if cluster.replicated:
            advice = "Start or remove the failed nodes."
        else:
            advice = "Add a node, or lower the number of replicas."
        yield Diagnostic(f"{_names(stuck)} cannot be drained, because no other node can take the replicas.", advice)
    if cluster.replicated:
        if cluster.replicas < FAULT_TOLERANT_NODES:
            yield Diagnostic(
                f"With {cluster.replicas} node(s), the loss of any node makes the keys unavailable.",
                f"Add nodes with `fastcore kv join` until there are {FAULT_TOLERANT_NODES}.",
            )
        return
    # A node that is down keeps its replicas until it is marked as failed.
    usable = sum(node.state in ("up", "down") for node in cluster.nodes)
    if usable < cluster.replicas:
        yield Diagnostic(
            f"There are only {usable} usable node(s) for {cluster.replicas} replicas of each key.",
            "Add nodes with `fastcore kv join`.",
        )


def _check_checksums(groups: Collection[GroupView]) -> Iterator[Diagnostic]:
    """Report the groups whose replicas have different checksums."""
    mismatches = [group.mismatch for group in groups if group.mismatch]
    if mismatches:
        diverged: set[int] = set()
        for mismatch in mismatches:
            diverged.update(mismatch.diverged)
        nodes = ", ".join(map(str, sorted(diverged)))
        problem = f"Replicas differ in {len(mismatches)} group(s), first in {mismatches[0].describe()}."
        yield Diagnostic(f"{problem} Diverged node(s): {nodes}.", checksums.ADVICE, severe=True)


def _check_leaders(cluster: ClusterView) -> Iterator[Diagnostic]:
    """Report groups without a leader: as severe if they hold keys, and as degraded if it is only group 0."""
    without_leader = [group for group in cluster.groups if not group.leader]
    ranges = [group.slots for group in without_leader if group.slots]
    unavailable_slots = sum(last - first + 1 for first, last in ranges)
    if unavailable_slots:
        if cluster.replicated:
            problem = "There is no leader, so keys can be neither read nor written."
        else:
            percent = max(1, round(100 * unavailable_slots / SLOTS))
            problem = (
                f"{percent} % of the keys can be neither read nor written: {len(without_leader)} groups have no leader."
            )
        yield Diagnostic(
            problem,
            "Unless this is an election, which takes seconds, a majority of the replicas is down: start them again. "
            "If they are lost for good, stop all survivors and run `fastcore kv repair --force-new-cluster` on one.",
            severe=True,
        )
    elif without_leader:
        yield Diagnostic(
            "Group 0 has no leader, so no replica can move.", "Start the nodes that are down.", degraded=True
        )


def _check_liveness(cluster: ClusterView) -> Iterator[Diagnostic]:
    """Report the nodes that are down, and those that have been marked as failed."""
    nodes = [node for node in cluster.nodes if node.state == "down"]
    if nodes:
        has_spare_node = sum(node.state == "up" for node in cluster.nodes) >= cluster.replicas
        rebuilding = ""
        if has_spare_node and not cluster.replicated:
            rebuilding = "After five minutes its replicas are rebuilt on other nodes, if they have room. "
        yield Diagnostic(
            f"{_names(nodes)} {_conjugate('is', nodes)} down.",
            f"Start it again; if its disk is lost, with an empty data directory. {rebuilding}If it will not return, "
            "run `fastcore kv remove`.",
            degraded=True,
        )
    nodes = [node for node in cluster.nodes if node.state == "failed"]
    if nodes:
        if cluster.replicated:
            advice = "Start it again. If it will not return, run `fastcore kv remove` and add another node."
        elif replicas_left := sum(node.replicas for node in nodes):
            advice = (
                f"{replicas_left} replicas remain to be rebuilt. If there are fewer other nodes than replicas, add a "
                "node."
            )
        else:
            advice = "Its replicas have been rebuilt. Start it again, or run `fastcore kv remove`."
        yield Diagnostic(f"{_names(nodes)} {_conjugate('has', nodes)} been marked as failed.", advice, degraded=True)


def _names(nodes: Collection[NodeView]) -> str:
    named = [str(node.id) for node in nodes][:LISTED_MAX]
    more = f" and {len(nodes) - LISTED_MAX} more" if len(nodes) > LISTED_MAX else ""
    return f"{'Nodes' if len(nodes) > 1 else 'Node'} {', '.join(named)}{more}"


def _conjugate(verb: str, nodes: Collection[NodeView]) -> str:
    return {"is": "are", "has": "have"}[verb] if len(nodes) > 1 else verb
