"""`fastcore kv status`: the nodes of a cluster, and what is on its way."""

import argparse
import sys
import time
from collections.abc import Iterator, Sequence

import msgspec

from fastcore_services.commands.common import command
from fastcore_services.commands.kv_control import Control, add_node_flags
from fastcore_services.exits import FAILED, OK
from fastcore_services.kv.cluster.view import ClusterView, GroupView, NodeView
from fastcore_services.kv.trouble import diverged
from fastcore_services.progress import readable_bytes

WATCH_SECONDS = 1.0
LINES_MAX = 10
"""Of groups that move; the others are counted."""
CLEAR = "\033[H\033[J"
EXAMPLES = """\
  fastcore kv status                     asks the node on this machine
  fastcore kv status -c kv.yaml --watch  the one with these settings, again each second
  fastcore kv status --json | jq '.nodes[] | select(.state != "up")'

leads: groups that the node answers for. copies: groups that it has. lag: writes that it has not got yet.
The exit status is 1 when some keys cannot be read and written now."""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    parser = command(subparsers, "status", "Show the nodes of a cluster, and what moves.", EXAMPLES)
    add_node_flags(parser)
    parser.add_argument("--watch", action="store_true", help="again each second, until Ctrl-C")
    parser.add_argument("--json", action="store_true", help="print the whole report as JSON")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    control = Control(arguments)
    while True:
        cluster = control.cluster()
        text = msgspec.json.encode(cluster).decode() if arguments.json else "\n".join(lines(cluster))
        print(f"{CLEAR if arguments.watch and sys.stdout.isatty() else ''}{text}", flush=True)
        if not arguments.watch:
            return (
                OK
                if all(group.leader and not group.mismatch for group in cluster.groups) and cluster.groups
                else FAILED
            )
        try:
            time.sleep(WATCH_SECONDS)
        except KeyboardInterrupt:
            return OK


def lines(cluster: ClusterView) -> Iterator[str]:
    if not cluster.groups:
        yield cluster.trouble
        return
    groups = [group for group in cluster.groups if group.slots]
    yield f"{len(cluster.nodes)} nodes, {len(groups)} groups of keys, {cluster.replicas} copies of each"
    if cluster.trouble:
        yield f"node {cluster.node}: {cluster.trouble}"
    yield ""
    yield from table([HEAD, *(row(node) for node in cluster.nodes)])
    yield ""
    yield from _unled(cluster)
    for trouble in diverged(cluster.groups):
        yield from (trouble.what, trouble.do)
    yield from _moving(cluster)


HEAD = ("node", "for clients", "zone", "state", "leads", "copies", "keys", "memory", "lag", "load")


def row(node: NodeView) -> tuple[str, ...]:
    state = f"{node.state}, does not keep up" if node.stalled else node.state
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


def _unled(cluster: ClusterView) -> Iterator[str]:
    unled = [group for group in cluster.groups if not group.leader]
    slots = sum(group.slots[1] - group.slots[0] + 1 for group in unled if group.slots)
    if unled:
        yield f"{len(unled)} groups have no leader: most of their nodes cannot be reached."
        yield f"{slots / 163.84:.0f} % of the keys can be neither read nor written."


def _moving(cluster: ClusterView) -> Iterator[str]:
    moving = [group for group in cluster.groups if set(group.goal) != set(group.voters) or group.learners]
    if not moving:
        yield "All copies are where they belong."
        return
    yield f"{cluster.moves} copies are to move:"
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
