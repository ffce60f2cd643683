"""What is wrong with a node or its cluster, and what to do about it: for operators."""

from collections.abc import Collection, Iterator, Mapping

from msgspec import Struct

from fastcore_services.kv.cluster import checksums
from fastcore_services.kv.cluster.state import SLOTS
from fastcore_services.kv.cluster.view import ClusterView, GroupView, NodeView

NAMED_MAX = 5
"""Of many nodes; the others are counted."""


class Trouble(Struct, frozen=True):
    what: str
    do: str
    severe: bool = False
    """Something cannot be read or written."""


def has_failed(figures: Mapping[str, int]) -> bool:
    """One of its two logs takes nothing any more: that of the groups, or that of available keys."""
    return bool(figures["error"] or figures["available_error"])


def of_node(figures: Mapping[str, int], memory_max: int) -> Iterator[Trouble]:
    """figures: `Node.stats()`. memory_max: limits.memory."""
    if has_failed(figures):
        yield Trouble(
            "The disk failed, so this node takes no writes.",
            "The log says what it answered. When the disk is well, restart the node: all that was answered is there.",
            True,
        )
    elif figures["full"]:
        yield Trouble(
            "The disk is full: soon this node takes only commands that make room.",
            "Free some of it, or delete keys. It goes on by itself.",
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
    """What matters most comes first."""
    if cluster.trouble:
        yield Trouble(
            f"This node has no part in the cluster: {cluster.trouble}.",
            "If that lasts, see whether others reach its address, and whether all have the same peer_secret.",
            True,
        )
    if not cluster.nodes:
        return
    yield from _unled(cluster.groups)
    yield from diverged(cluster.groups)
    yield from _away(cluster)
    if nodes := [node for node in cluster.nodes if node.stalled]:
        yield Trouble(
            f"{_names(nodes)} {_do('does', nodes)} not keep up, and {_do('leads', nodes)} nothing for a while.",
            "Its disk or its processor is too slow, or shared with others: see log_sync_seconds and the load.",
        )
    if nodes := [node for node in cluster.nodes if node.state == "drained"]:
        yield Trouble(
            f"{_names(nodes)} {_do('has', nodes)} nothing left.", "Remove it, then stop it; or let it resume."
        )
    if nodes := [node for node in cluster.nodes if node.state == "draining" and node.copies and not node.to_go]:
        yield Trouble(f"Nobody can take what {_names(nodes)} {_do('has', nodes)}.", "Add a node, or keep fewer copies.")
    if (usable := sum(node.state in ("up", "silent") for node in cluster.nodes)) < cluster.replicas:
        yield Trouble(
            f"Each key is kept {usable} times, not {cluster.replicas}: there are no more nodes.",
            "Add nodes (`fastcore kv join`).",
        )


def diverged(groups: Collection[GroupView]) -> Iterator[Trouble]:
    """Report the groups whose replicas have different checksums."""
    if mismatches := [group.mismatch for group in groups if group.mismatch]:
        nodes = ", ".join(map(str, sorted({node for mismatch in mismatches for node in mismatch.diverged})))
        what = f"Replicas differ in {len(mismatches)} group(s), first in {mismatches[0].describe()}."
        yield Trouble(f"{what} Diverged node(s): {nodes}.", checksums.ADVICE, True)


def _unled(groups: Collection[GroupView]) -> Iterator[Trouble]:
    unled = [group for group in groups if not group.leader]
    slots = sum(group.slots[1] - group.slots[0] + 1 for group in unled if group.slots)
    if slots:
        yield Trouble(
            f"{max(1, round(100 * slots / SLOTS))} % of the keys can be neither read nor written: nobody leads "
            f"{len(unled)} groups.",
            "Most nodes that keep them are away: start them again. If that lasts for seconds only, it was an election.",
            True,
        )
    elif unled:
        yield Trouble("Nobody leads group 0, so nothing can move.", "Start the nodes again that are away.")


def _away(cluster: ClusterView) -> Iterator[Trouble]:
    if nodes := [node for node in cluster.nodes if node.state == "silent"]:
        yield Trouble(
            f"{_names(nodes)} {_do('does', nodes)} not answer.",
            "Start it again. After five minutes others get what it has; if it will not return, give it up now.",
        )
    if nodes := [node for node in cluster.nodes if node.state == "failed"]:
        left = sum(node.copies for node in nodes)
        yield Trouble(
            f"{_names(nodes)} {_do('has', nodes)} been given up.",
            f"{left} copies are still to be replaced: this takes as many other nodes as there are to be copies."
            if left
            else "Others have what it had. Start it again, or remove it.",
        )


def _names(nodes: Collection[NodeView]) -> str:
    named = [str(node.id) for node in nodes][:NAMED_MAX]
    more = f" and {len(nodes) - NAMED_MAX} more" if len(nodes) > NAMED_MAX else ""
    return f"{'Nodes' if len(nodes) > 1 else 'Node'} {', '.join(named)}{more}"


def _do(verb: str, nodes: Collection[NodeView]) -> str:
    return {"does": "do", "leads": "lead", "has": "have"}[verb] if len(nodes) > 1 else verb
