"""`fastcore kv status`: show a cluster's nodes, replica moves and problems."""

import argparse
import sys
import time
from collections.abc import Iterator, Sequence

import msgspec

from fastcore_client._shared.exits import FAILED, OK
from fastcore_services.cli.commands.common import command, format_table
from fastcore_services.cli.kv.control_client import ControlClient, add_node_flags
from fastcore_services.common.problems.conditions import CRITICAL, Observation
from fastcore_services.common.runtime.progress import readable_bytes
from fastcore_services.kv.cluster.view import ClusterView, GroupView, NodeView
from fastcore_services.kv.problems.cluster import observe_cluster, observe_full_nodes
from fastcore_services.kv.problems.conditions import DEGRADED, LINK_BROKEN, NODE_DOWN

WATCH_SECONDS = 1.0
LINES_MAX = 10
"""Maximum number of Raft groups whose pending replica moves are listed individually."""
HEALTHY = "healthy"
CLEAR = "\033[H\033[J"
EXAMPLES = """\
  fastcore kv status                     query the node on this machine
  fastcore kv status -c kv.yaml --watch  query the node with these settings every second
  fastcore kv status --json | jq '.nodes[] | select(.state != "up")'

lag: log entries that the node has not applied yet. A learner is receiving the data and does not vote yet. In sharded
mode, leads: groups that the node leads. replicas: groups that it stores.

The exit status is 0 if the cluster is healthy, 1 if it is degraded or unavailable (a node is down or still applies
its log, a link is broken, a disk or a node's memory is full, a replica lags, is missing or has diverged, or a group has
no leader), and 69 if the node does not respond. Warnings, such as that the loss of a node could not be absorbed, do not
change it."""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `status` subcommand."""
    parser = command(subparsers, "status", "Show the nodes of a cluster and whether it is healthy.", EXAMPLES)
    add_node_flags(parser)
    parser.add_argument("--watch", action="store_true", help="refresh every second until Ctrl-C")
    parser.add_argument("--json", action="store_true", help="print the whole report as JSON")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Run `fastcore kv status` and return its exit status."""
    control = ControlClient(arguments)
    while True:
        cluster = control.cluster()
        report = {"health": assess_health(cluster), **msgspec.structs.asdict(cluster)}
        text = msgspec.json.encode(report).decode() if arguments.json else "\n".join(format_status(cluster))
        if arguments.watch and sys.stdout.isatty():
            text = CLEAR + text
        print(text, flush=True)
        if not arguments.watch:
            return OK if assess_health(cluster) == HEALTHY else FAILED
        try:
            time.sleep(WATCH_SECONDS)
        except KeyboardInterrupt:
            return OK


def assess_health(cluster: ClusterView) -> str:
    """Return the cluster's overall health: "healthy", "degraded" or "unavailable".

    It is unavailable if the queried node is not a working member of the cluster, or if some hash slots have no leader.
    It is degraded if, for example, a node is down or a replica is lagging, missing or diverged.
    """
    if cluster.membership_error or not all(group.leader for group in cluster.data_groups):
        return "unavailable"
    if any(map(_is_degrading, _observe(cluster))):
        return "degraded"
    return HEALTHY


def format_status(cluster: ClusterView) -> Iterator[str]:
    """Yield the lines of the text report."""
    if cluster.groups:
        yield f"Cluster {cluster.cluster_id}"
        yield from _describe_replicated(cluster) if cluster.replicated else _describe_sharded(cluster)
    for observation in _observe(cluster):
        prefix = "" if _is_degrading(observation) else "Warning: "
        yield prefix + observation.summary
        yield f"  {observation.advice}"
    if cluster.membership_error:
        yield "The cluster is unavailable through this node."
    else:
        yield f"The cluster is {assess_health(cluster)}."


def _observe(cluster: ClusterView) -> list[Observation]:
    return [*observe_cluster(cluster), *observe_full_nodes(cluster)]


def _is_degrading(observation: Observation) -> bool:
    """Return whether the cluster tolerates fewer failures than it should, so that no other node may be stopped.

    Differing settings are not a reason, because they are normal during the rolling restart that they would halt.
    """
    condition = observation.condition
    return condition.severity == CRITICAL or condition in (NODE_DOWN, LINK_BROKEN, DEGRADED)


def _describe_replicated(cluster: ClusterView) -> Iterator[str]:
    [group] = cluster.data_groups
    yield f"Replicated mode, {len(cluster.nodes)} node(s), each with all keys"
    yield ""
    rows = [_format_row(node, _role(group, node.id)) for node in cluster.nodes]
    yield from format_table([_format_header("role"), *rows], text_columns=5)
    yield ""


def _role(group: GroupView, node: int) -> str:
    if node in group.voters:
        return "leader" if node == group.leader else "follower"
    return "learner" if node in group.goal else "-"


def _describe_sharded(cluster: ClusterView) -> Iterator[str]:
    yield f"{len(cluster.nodes)} nodes, {len(cluster.data_groups)} groups of keys, {cluster.replicas} replicas of each"
    yield ""
    rows = [_format_row(node, str(node.led_groups), _format_replicas(node)) for node in cluster.nodes]
    yield from format_table([_format_header("leads", "replicas"), *rows], text_columns=4)
    yield ""
    yield from _describe_moves(cluster)


def _format_replicas(node: NodeView) -> str:
    incoming = f" +{node.incoming_replicas}" if node.incoming_replicas else ""
    outgoing = f" -{node.outgoing_replicas}" if node.outgoing_replicas else ""
    return f"{node.replicas}{incoming}{outgoing}"


def _format_header(*replication: str) -> tuple[str, ...]:
    return "node", "address", "zone", "state", *replication, "keys", "memory", "limit", "lag", "load"


def _format_row(node: NodeView, *replication: str) -> tuple[str, ...]:
    """Return a node's cells for the table of `_format_header`. `replication` has those that depend on the mode."""
    state = f"{node.state}, overloaded" if node.stalled else node.state
    return (
        str(node.id),
        node.clients or "-",
        node.zone or "-",
        state,
        *replication,
        f"{node.keys:,}",
        readable_bytes(node.bytes),
        readable_bytes(node.memory_max) if node.memory_max else "-",
        f"{node.lag:,}",
        f"{node.load} %",
    )


def _describe_moves(cluster: ClusterView) -> Iterator[str]:
    """Yield the lines about the groups whose replicas are moving, with the moves in progress first."""
    moving = [group for group in cluster.groups if set(group.goal) != set(group.voters) or group.learners]
    if not moving:
        return
    yield f"{cluster.pending_moves} replica moves are pending:"
    ordered = sorted(moving, key=lambda group: not group.learners)  # A move in progress has a learner.
    for group in ordered[:LINES_MAX]:
        yield f"  group {group.number:<4} {describe_move(group)}"
    if len(moving) > LINES_MAX:
        yield f"  and {len(moving) - LINES_MAX} more"


def describe_move(group: GroupView) -> str:
    """Return a status line for a Raft group whose replicas are moving to other nodes.

    It has the form "from <old nodes> to <new nodes> (<stage>)", where the stage is, for example, "queued".
    """
    added = sorted(set(group.goal) - set(group.voters))
    removed = sorted(set(group.voters) - set(group.goal))
    learning = [node for node in group.learners if node in group.goal]
    if learning:
        stage = f"{_names(learning)} is catching up"
    elif group.learners:
        stage = "finishing"
    else:
        stage = "queued"
    parts = []
    if removed:
        parts.append(f"from {_names(removed)}")
    if added:
        parts.append(f"to {_names(added)}")
    if not parts:
        return f"({stage})"
    return f"{' '.join(parts)}  ({stage})"


def _names(nodes: Sequence[int]) -> str:
    return ", ".join(f"node {node}" for node in nodes)


def find_node(cluster: ClusterView, name: str) -> NodeView | None:
    """Return the node whose ID, peer address or client address is `name`, or None."""
    for node in cluster.nodes:
        if name in (str(node.id), node.address, node.clients):
            return node
    return None
