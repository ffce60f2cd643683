"""`fastcore kv status`: the nodes of a cluster, and what is on its way."""

import argparse
import sys
import time
from collections.abc import Iterator, Sequence

import msgspec

from fastcore_services.cli.commands.common import command
from fastcore_services.cli.kv.control_client import Control, add_node_flags
from fastcore_services.cli.progress import readable_bytes
from fastcore_services.common.runtime.exits import FAILED, OK
from fastcore_services.kv.cluster.view import ClusterView, GroupView, NodeView
from fastcore_services.kv.control.diagnostics import of_cluster

WATCH_SECONDS = 1.0
LINES_MAX = 10
"""Of groups that move; the others are counted."""
HEALTHY = "healthy"
CLEAR = "\033[H\033[J"
EXAMPLES = """\
  fastcore kv status                     asks the node on this machine
  fastcore kv status -c kv.yaml --watch  the one with these settings, again each second
  fastcore kv status --json | jq '.nodes[] | select(.state != "up")'

leads: groups that the node leads. replicas: groups that it stores. lag: log entries that it has not applied yet.

The exit status is 0 if the cluster is healthy, 1 if it is degraded or unavailable (a node is down, a replica lags, is
missing or has diverged, or a group has no leader), and 69 if the node does not respond. Warnings do not change it."""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    parser = command(subparsers, "status", "Show the nodes of a cluster and whether it is healthy.", EXAMPLES)
    add_node_flags(parser)
    parser.add_argument("--watch", action="store_true", help="again each second, until Ctrl-C")
    parser.add_argument("--json", action="store_true", help="print the whole report as JSON")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    control = Control(arguments)
    while True:
        cluster = control.cluster()
        report = {"health": assess(cluster), **msgspec.structs.asdict(cluster)}
        text = msgspec.json.encode(report).decode() if arguments.json else "\n".join(lines(cluster))
        print(f"{CLEAR if arguments.watch and sys.stdout.isatty() else ''}{text}", flush=True)
        if not arguments.watch:
            return OK if assess(cluster) == HEALTHY else FAILED
        try:
            time.sleep(WATCH_SECONDS)
        except KeyboardInterrupt:
            return OK


def assess(cluster: ClusterView) -> str:
    """Return one word for the state of the cluster."""
    if cluster.trouble or not all(group.leader for group in cluster.groups if group.slots):
        return "unavailable"
    return "degraded" if any(trouble.severe or trouble.degraded for trouble in of_cluster(cluster)) else HEALTHY


def lines(cluster: ClusterView) -> Iterator[str]:
    if cluster.groups:
        groups = [group for group in cluster.groups if group.slots]
        yield f"Cluster {cluster.cluster_id}"
        yield f"{len(cluster.nodes)} nodes, {len(groups)} groups of keys, {cluster.replicas} replicas of each"
        yield ""
        yield from table([HEAD, *(row(node) for node in cluster.nodes)])
        yield ""
    yield from _moving(cluster)
    for trouble in of_cluster(cluster):
        yield trouble.what if trouble.severe or trouble.degraded else f"Warning: {trouble.what}"
        yield f"  {trouble.do}"
    yield "The cluster is unavailable through this node." if cluster.trouble else f"The cluster is {assess(cluster)}."


HEAD = ("node", "for clients", "zone", "state", "leads", "replicas", "keys", "memory", "lag", "load")


def row(node: NodeView) -> tuple[str, ...]:
    state = f"{node.state}, overloaded" if node.stalled else node.state
    return (
        str(node.id),
        node.clients or "-",
        node.zone or "-",
        state,
        str(node.leads),
        f"{node.copies}{f' +{node.to_come}' if node.to_come else ''}{f' -{node.to_go}' if node.to_go else ''}",
        f"{node.keys:,}",
        readable_bytes(node.bytes),
        f"{node.lag:,}",
        f"{node.load} %",
    )


def table(rows: Sequence[Sequence[str]]) -> Iterator[str]:
    """Numbers to the right, texts to the left."""
    widths = [max(len(row[i]) for row in rows) for i in range(len(rows[0]))]
    for cells in rows:
        placed = [
            cell.ljust(width) if i < 4 else cell.rjust(width)
            for i, (cell, width) in enumerate(zip(cells, widths, strict=True))
        ]
        yield "  ".join(placed).rstrip()


def _moving(cluster: ClusterView) -> Iterator[str]:
    moving = [group for group in cluster.groups if set(group.goal) != set(group.voters) or group.learners]
    if not moving:
        return
    yield f"{cluster.moves} replicas are to move:"
    under_way = sorted(moving, key=lambda group: not group.learners)
    for group in under_way[:LINES_MAX]:
        yield f"  group {group.number:<4} {move(group)}"
    if len(moving) > LINES_MAX:
        yield f"  and {len(moving) - LINES_MAX} more"


def move(group: GroupView) -> str:
    come, go = sorted(set(group.goal) - set(group.voters)), sorted(set(group.voters) - set(group.goal))
    to = f"to {_names(come)}" if come else ""
    source = f"from {_names(go)}" if go else ""
    learning = [node for node in group.learners if node in group.goal]
    step = f"{_names(learning)} is getting it" if learning else "waits" if not group.learners else "nearly done"
    return " ".join(part for part in (source, to) if part) + f"  ({step})" if come or go else f"({step})"


def _names(nodes: Sequence[int]) -> str:
    return ", ".join(f"node {node}" for node in nodes)


def find(cluster: ClusterView, name: str) -> NodeView | None:
    """By number, or by an address."""
    return next((node for node in cluster.nodes if name in (str(node.id), node.address, node.clients)), None)
