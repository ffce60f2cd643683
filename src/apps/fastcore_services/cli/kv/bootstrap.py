"""`fastcore kv bootstrap`: create a cluster from running nodes that have empty data directories."""

import argparse
import time

from fastcore_client._shared.exits import OK, UNAVAILABLE, CommandError
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.kv.control_client import ControlClient, add_node_flags

RETRY_SECONDS = 0.25
EXAMPLES = """\
  fastcore kv bootstrap -c kv.yaml                  through the node with these settings
  fastcore kv bootstrap --control 10.0.0.1:6381     through any node in `peers`

Start all nodes in `peers`, then run this once. It fails if one of them already belongs to a cluster. Never run it from
a startup script: after all disks are lost, it would silently create an empty cluster. Clusters from `fastcore kv init`
and `fastcore kv cluster` are already bootstrapped, and a standalone node needs no bootstrap."""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `bootstrap` subcommand."""
    parser = command(subparsers, "bootstrap", "Create a new cluster from the nodes in `peers`.", EXAMPLES)
    add_node_flags(parser)
    parser.add_argument("--wait", type=int, default=30, metavar="SECONDS", help="how long to wait for the nodes (30)")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Run `fastcore kv bootstrap` and return its exit status."""
    control = ControlClient(arguments)
    deadline = time.monotonic() + arguments.wait
    while True:
        try:
            cluster_id = control.request("POST", "/cluster/bootstrap")["cluster_id"]
        except CommandError as error:
            # UNAVAILABLE may mean that the nodes are still starting, so it is retried until the deadline.
            if error.status != UNAVAILABLE or time.monotonic() >= deadline:
                raise
            time.sleep(RETRY_SECONDS)
        else:
            print(f"Bootstrapped cluster {cluster_id}.")
            return OK
