"""`fastcore kv cluster`: run a local cluster for development and testing."""

import argparse
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from fastcore._internal import logstream
from fastcore_client._shared.exits import CONFIG, OK, CommandError
from fastcore_services.cli.child_process import Child
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.directory_owner import become_owner
from fastcore_services.cli.kv.node_directory import (
    PEERS_SECRET,
    add_mode_flag,
    choose_mode,
    create_cluster,
    free_ports,
    preparing,
    write_secret,
)
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.cli.supervisor import Supervisor
from fastcore_services.common.config.references import file_reference
from fastcore_services.common.process import listeners
from fastcore_services.common.process.helper_process import helper_command
from fastcore_services.kv.cluster.metadata.state import REPLICAS_MAX
from fastcore_services.kv.config import Kv, checked

CONFIG_FILES = "node-*.yaml"
NODES_MAX = 15
START_SECONDS = 30.0
STOP_SECONDS = 15.0
SMALL_LIMITS = {"request": "4MB"}
"""These limits reduce each node's initial disk usage from 430 MB to 150 MB."""
EXAMPLES = """\
  fastcore kv cluster                          three nodes under var/kv-cluster, each with a config file
  fastcore kv cluster --nodes 5 --data DIR     five nodes under DIR
  fastcore kv cluster --mode sharded           for Redis Cluster clients"""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `cluster` subcommand."""
    parser = command(subparsers, "cluster", "Run a cluster of several nodes on this machine.", EXAMPLES)
    parser.add_argument("--nodes", type=int, metavar="N", help="number of nodes in a new cluster (3)")
    parser.add_argument(
        "--data", metavar="DIR", default="var/kv-cluster", help="directory for all nodes (var/kv-cluster)"
    )
    add_mode_flag(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Run `fastcore kv cluster` and return its exit status."""
    directory = Path(arguments.data)
    if arguments.nodes is not None and not 1 <= arguments.nodes <= NODES_MAX:
        raise CommandError(f"--nodes must be between 1 and {NODES_MAX}, not {arguments.nodes}", CONFIG)
    become_owner(directory)
    files = write_settings(directory, arguments.nodes or 3, choose_mode(arguments))
    if arguments.nodes not in (None, len(files)):
        raise CommandError(
            f"the existing cluster in {directory} has {len(files)} nodes, not {arguments.nodes}; omit --nodes, "
            "or choose another directory with --data",
            CONFIG,
        )
    with translate_settings_errors():
        results = [checked(str(file)) for file in files]
    nodes = [result.settings for result in results if result.settings]
    if arguments.mode not in (None, nodes[0].mode):
        raise CommandError(
            f"the existing cluster in {directory} is {nodes[0].mode}, not {arguments.mode}; omit --mode, or choose "
            "another directory with --data",
            CONFIG,
        )
    listeners.probe(address for node in nodes for address in node.addresses())
    logstream.install()
    with Supervisor(start_seconds=START_SECONDS, stop_seconds=STOP_SECONDS) as supervisor:
        for node, file in zip(nodes, files, strict=True):
            command_line = helper_command("fastcore_services.cli.main", "kv", "-c", str(file))
            # This supervisor process has no metrics endpoint. Setting HELPER_VARIABLE makes the first node's metrics
            # include the number of log lines that the supervisor has dropped.
            environment = {logstream.HELPER_VARIABLE: "1"} if node is nodes[0] else {}
            supervisor.start(Child(f"node {node.node}", command_line, node.addresses(), environment))
        print(format_banner(nodes, files), flush=True)
        supervisor.serve()
    return OK


def write_settings(directory: Path, count: int, mode: str = "replicated") -> list[Path]:
    """Return the paths of the node config files in `directory`.

    If the directory has no node config files yet, first create a new cluster of `count` nodes there.
    """
    with preparing(directory, CONFIG_FILES, "node-*"):
        if not any(directory.glob(CONFIG_FILES)):
            create_cluster(_make_settings(directory, count, mode))
        return sorted(directory.glob(CONFIG_FILES))


def _make_settings(directory: Path, count: int, mode: str) -> dict[Path, dict[str, Any]]:
    """Return the settings of each node of a new local cluster, by the path of its config file."""
    if mode == "replicated" and count > REPLICAS_MAX:
        raise CommandError(f"--nodes must be at most {REPLICAS_MAX}, not {count}, unless --mode is sharded", CONFIG)
    secret = write_secret(directory / PEERS_SECRET)
    ports = free_ports("127.0.0.1", 3 * count)
    addresses = [f"127.0.0.1:{port}" for port in ports]
    # Each node takes three consecutive addresses: for its clients, its control plane and its peers.
    node_addresses = list(zip(addresses[0::3], addresses[1::3], addresses[2::3], strict=True))
    peers = [f"{node}={peer}" for node, (_, _, peer) in enumerate(node_addresses, 1)]
    nodes = {}
    for node, (client, control, peer) in enumerate(node_addresses, 1):
        name = f"node-{node:02}"
        nodes[directory / f"{name}.yaml"] = {
            "mode": mode,
            "node": node,
            "peers": peers,
            "peer_listen": peer,
            "peer_secret": file_reference(secret),
            "listen": [client],
            "control": control,
            "data": str((directory / name).resolve()),
            "limits": SMALL_LIMITS,
        }
    return nodes


def format_banner(nodes: Sequence[Kv], files: Sequence[Path]) -> str:
    """Return the startup banner, with the nodes' addresses and example commands."""
    lines = ["", f"A cluster of {len(nodes)} nodes is running in {nodes[0].mode} mode.", ""]
    for node, file in zip(nodes, files, strict=True):
        scheme = "https" if node.control_tls else "http"
        lines.append(f"  node {node.node}   {node.listen[0]}   console {scheme}://{node.control}/   settings {file}")
    port = nodes[0].listen[0].port
    cluster_flag = "" if nodes[0].is_replicated else "-c "
    lines += [
        "",
        "Try:",
        f"  redis-cli {cluster_flag}-p {port} set greeting hello",
        f"  fastcore kv status -c {files[0]}",
        "",
        "Press Ctrl-C to stop all nodes. A node that exits is restarted.",
    ]
    return "\n".join(lines)
