"""`fastcore kv cluster`: several nodes of the key-value store on this machine, to try and to test with."""

import argparse
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from fastcore import logstream
from fastcore_services.cli import supervisor
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.kv.node_directory import PEERS_SECRET, create_cluster, free_ports, preparing, write_secret
from fastcore_services.cli.supervisor import Child
from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.runtime import listeners
from fastcore_services.common.runtime.exits import CONFIG, CommandError
from fastcore_services.common.runtime.helper_process import helper_command
from fastcore_services.kv.config import Kv, checked

CONFIG_FILES = "node-*.yaml"
NODES_MAX = 15
START_SECONDS = 30.0
STOP_SECONDS = 15.0
SMALL = {"request": "4MB", "segment": "16MB"}
"""Each node takes 150 MB of the disk to begin with, and not 430."""
EXAMPLES = """\
  fastcore kv cluster                          three nodes under var/kv-cluster, each with a file of settings
  fastcore kv cluster --nodes 5 --data DIR     more, elsewhere"""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    parser = command(subparsers, "cluster", "Run a cluster of several nodes on this machine.", EXAMPLES)
    parser.add_argument("--nodes", type=int, metavar="N", help="how many, when there are none yet (3)")
    parser.add_argument("--data", metavar="DIR", default="var/kv-cluster", help="their folder (var/kv-cluster)")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    folder = Path(arguments.data)
    if arguments.nodes is not None and not 1 <= arguments.nodes <= NODES_MAX:
        raise CommandError(f"--nodes: 1 to {NODES_MAX}", CONFIG)
    files = write_settings(folder, arguments.nodes or 3)
    if arguments.nodes not in (None, len(files)):
        raise CommandError(f"{folder} has {len(files)} nodes, not {arguments.nodes}", CONFIG)
    try:
        nodes = [settings for file in files if (settings := checked(str(file)).settings)]
    except InvalidSettingsError as error:
        raise CommandError(str(error), CONFIG) from None
    listeners.probe(address for node in nodes for address in node.addresses())
    logstream.install()
    return supervisor.run(
        [
            Child(
                f"node {node.node}",
                helper_command("fastcore_services.cli.main", "kv", "-c", str(file)),
                node.addresses(),
                {logstream.HELPER_VARIABLE: "1"} if node is nodes[0] else {},  # It reports our dropped log lines.
            )
            for node, file in zip(nodes, files, strict=True)
        ],
        started=lambda: print(greeting(nodes, files), flush=True),
        start_seconds=START_SECONDS,
        stop_seconds=STOP_SECONDS,
        replace=True,
    )


def write_settings(folder: Path, count: int) -> list[Path]:
    """Return the config files of the cluster in `folder`. If there is none, bootstrap one with `count` nodes."""
    with preparing(folder, CONFIG_FILES, "node-*"):
        if not any(folder.glob(CONFIG_FILES)):
            create_cluster(_make_settings(folder, count))
        return sorted(folder.glob(CONFIG_FILES))


def _make_settings(folder: Path, count: int) -> dict[Path, dict[str, Any]]:
    secret = write_secret(folder / PEERS_SECRET)
    ports = free_ports("127.0.0.1", 3 * count)
    peers = [f"{i + 1}=127.0.0.1:{ports[3 * i + 2]}" for i in range(count)]
    nodes = {}
    for i in range(count):
        client, control, peer = (f"127.0.0.1:{port}" for port in ports[3 * i : 3 * i + 3])
        nodes[folder / f"node-{i + 1:02}.yaml"] = {
            "node": i + 1,
            "peers": peers,
            "peer_listen": peer,
            "peer_secret_file": str(secret),
            "listen": [client],
            "control": control,
            "data": str((folder / f"node-{i + 1:02}").resolve()),
            "limits": SMALL,
        }
    return nodes


def greeting(nodes: Sequence[Kv], files: Sequence[Path]) -> str:
    """Where what is, and what to type."""
    lines = ["", f"{len(nodes)} nodes are one cluster.", ""]
    for node, file in zip(nodes, files, strict=True):
        scheme = "https" if node.control_tls else "http"
        lines.append(f"  node {node.node}   {node.listen[0]}   web UI {scheme}://{node.control}/   settings {file}")
    port = nodes[0].listen[0].port
    lines += [
        "",
        "Try:",
        f"  redis-cli -c -p {port} set greeting hello",
        f"  fastcore kv status -c {files[0]}",
        "",
        "Ctrl-C stops them all. A node that dies is started again.",
    ]
    return "\n".join(lines)
