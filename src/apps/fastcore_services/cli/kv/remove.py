"""`fastcore kv remove`: others get what a node has, then it is no part of the cluster any more."""

import argparse
import sys
import time

from fastcore_services.cli.commands.common import command
from fastcore_services.cli.kv.control_client import Control, add_node_flags
from fastcore_services.cli.kv.status import find
from fastcore_services.common.runtime.exits import FAILED, OK, CommandError
from fastcore_services.kv.cluster.view import NodeView

LOOK_SECONDS = 0.5
STUCK_SECONDS = 10.0
"""Without any move that is wanted: then there is nobody who could take what it has."""
EXAMPLES = """\
  fastcore kv remove 4                    as `fastcore kv status` numbers them
  fastcore kv remove 10.0.0.4:6380        or by its address
  fastcore kv remove 4 -c kv.yaml         asks the node with these settings

The node serves until others have what it has. One that is gone is taken for lost at once. Ctrl-C leaves it draining;
the same command goes on with it."""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    parser = command(
        subparsers, "remove", "Take a node out of its cluster, with what it has given to others.", EXAMPLES
    )
    parser.add_argument("node", metavar="NODE", help="its number or address")
    add_node_flags(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    control = Control(arguments)
    node = _look(control, arguments.node)
    if node.state in ("up", "silent"):
        control.ask("POST", f"/cluster/nodes/{node.id}/{'drain' if node.state == 'up' else 'fail'}")
    try:
        _wait(control, str(node.id))
    except KeyboardInterrupt:
        print(f"\nnode {node.id} goes on giving away what it has", file=sys.stderr)
        return FAILED
    control.ask("POST", f"/cluster/nodes/{node.id}/remove")
    print(f"Node {node.id} is no part of the cluster any more: stop it, and delete its folder.")
    return OK


def _look(control: Control, name: str) -> NodeView:
    node = find(control.cluster(), name)
    if node is None:
        raise CommandError(f"there is no node {name}: `fastcore kv status` shows them", FAILED)
    return node


def _wait(control: Control, name: str) -> None:
    """Until it has nothing left, with a line for each step."""
    shown, moved = "", time.monotonic()
    while (node := _look(control, name)).copies or node.to_come or node.state not in ("drained", "failed"):
        left = f"{node.copies} groups" + (f" and {node.available:,} available keys" if node.available else "")
        if left != shown:
            shown, moved = left, time.monotonic()
            print(f"node {name}: {left} left", end="\033[K\r" if sys.stderr.isatty() else "\n", file=sys.stderr)
        if not node.to_go and time.monotonic() > moved + STUCK_SECONDS:
            _check_takers(control, node)
        time.sleep(LOOK_SECONDS)


def _check_takers(control: Control, node: NodeView) -> None:
    if node.copies or node.state == "up":
        raise CommandError("no other node can take what it has: add one first, or keep fewer copies", FAILED)
    for other in control.cluster().nodes:
        if other.state in ("silent", "failed"):
            raise CommandError(f"its available keys wait for node {other.id}: start that one, or remove it", FAILED)
