"""`fastcore kv remove`: move a node's data to other nodes, then remove it from the cluster."""

import argparse
import sys
import time

from fastcore_client._shared.exits import FAILED, OK, CommandError
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.kv.control_client import ControlClient, add_node_flags
from fastcore_services.cli.kv.status import find_node
from fastcore_services.kv.cluster.view import ClusterView, NodeView, explain_lack_of_room

POLL_SECONDS = 0.5
STUCK_SECONDS = 10.0
"""If no replica moves off the node for this many seconds, check whether any other node can take over its data."""
EXAMPLES = """\
  fastcore kv remove 4                    by the ID that `fastcore kv status` shows
  fastcore kv remove 10.0.0.4:6380        by address
  fastcore kv remove 4 -c kv.yaml         through the node with these settings

Nothing changes unless the other nodes have room for the data. The node keeps serving until its data has moved. A node
that is down is marked as failed immediately. After Ctrl-C the node continues draining; run the command again to finish
the removal. In replicated mode, removing a node lowers the number of replicas."""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `remove` subcommand."""
    parser = command(
        subparsers, "remove", "Move a node's data to other nodes and remove it from the cluster.", EXAMPLES
    )
    parser.add_argument("node", metavar="NODE", help="node ID or address")
    add_node_flags(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Run `fastcore kv remove` and return its exit status."""
    control = ControlClient(arguments)
    node = _fetch_node(control, arguments.node)
    cluster = control.cluster()
    _check_room(cluster, node)
    if cluster.replicated:
        _check_majority_remains(cluster, node)
        # Only draining lowers the number of replicas. A node that has merely failed keeps its replica.
        control.request("POST", f"/cluster/nodes/{node.id}/drain")
    if node.state in ("up", "down"):  # A node that is down cannot hand over its data, so it is declared failed.
        action = "drain" if node.state == "up" else "fail"
        control.request("POST", f"/cluster/nodes/{node.id}/{action}")
    try:
        _wait_until_empty(control, str(node.id))
    except KeyboardInterrupt:
        print(f"\ninterrupted; node {node.id} continues draining", file=sys.stderr)
        return FAILED
    control.request("POST", f"/cluster/nodes/{node.id}/remove")
    print(f"Node {node.id} has been removed from the cluster. Stop it and delete its directory.")
    return OK


def _fetch_node(control: ControlClient, name: str) -> NodeView:
    node = find_node(control.cluster(), name)
    if node is None:
        raise CommandError(f"there is no node {name}; `fastcore kv status` lists the nodes", FAILED)
    return node


def _check_room(cluster: ClusterView, node: NodeView) -> None:
    """Raise CommandError unless the other nodes have room for the replicas of `node`."""
    reason = explain_lack_of_room(cluster, node.id)
    if reason:
        raise CommandError(f"cannot remove node {node.id}: {reason}", FAILED)


def _check_majority_remains(cluster: ClusterView, node: NodeView) -> None:
    """Raise CommandError if half or more of the replicas that would remain without `node` are down."""
    others = [other for other in cluster.nodes if other.id != node.id and other.replicas]
    down = [str(other.id) for other in others if other.state in ("down", "failed")]
    if down and node.replicas and 2 * len(down) >= len(others):
        raise CommandError(
            f"cannot remove node {node.id}: the remaining nodes would have no majority; first start or remove node "
            f"{', '.join(down)}",
            FAILED,
        )


def _wait_until_empty(control: ControlClient, name: str) -> None:
    """Wait until the node has no data left, and print the progress."""
    shown_remainder = ""
    progressed_at = time.monotonic()
    while True:
        node = _fetch_node(control, name)
        has_replicas = node.replicas or node.incoming_replicas
        if not has_replicas and node.state in ("drained", "failed"):
            return
        remainder = f"{node.replicas} groups"
        if node.leaderless_keys:
            remainder += f" and {node.leaderless_keys:,} leaderless keys"
        if remainder != shown_remainder:
            shown_remainder = remainder
            progressed_at = time.monotonic()
            end = "\033[K\r" if sys.stderr.isatty() else "\n"  # On a terminal, the next line overwrites this one.
            print(f"node {name}: {remainder} left", end=end, file=sys.stderr)
        # If nothing is being moved and nothing has changed for a while, look for the reason.
        if not node.outgoing_replicas and time.monotonic() > progressed_at + STUCK_SECONDS:
            _check_can_drain(control, node)
        time.sleep(POLL_SECONDS)


def _check_can_drain(control: ControlClient, node: NodeView) -> None:
    """Raise CommandError with the reason, if one is known, why the data of `node` has stopped moving."""
    cluster = control.cluster()
    _check_room(cluster, node)
    if node.replicas and cluster.pending_moves:  # Other moves are making room.
        return
    if node.replicas or node.state == "up":
        advice = "remove the failed nodes first" if cluster.replicated else "add a node or lower the replica count"
        raise CommandError(f"no other node can take over the replicas of node {node.id}: {advice}", FAILED)
    for other in cluster.nodes:
        if other.state in ("down", "failed"):
            raise CommandError(
                f"cannot move the leaderless keys off node {node.id} while node {other.id} is down; "
                f"start or remove node {other.id} first",
                FAILED,
            )
