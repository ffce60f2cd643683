"""`fastcore kv init` and `fastcore kv join`: prepare the directory of a new cluster node."""

import argparse
import getpass
import shlex
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from fastcore._internal import directories
from fastcore_client._shared.exits import CONFIG, NO_INPUT, OK, UNAVAILABLE, CommandError
from fastcore_client._shared.units import Address, parse_address
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.directory_owner import become_owner
from fastcore_services.cli.kv.node_directory import (
    CLIENTS_SECRET,
    CONTROL_SECRET,
    PEERS_SECRET,
    USERS_SECRET,
    add_mode_flag,
    choose_mode,
    create_cluster,
    free_ports,
    preparing,
    read_secret,
    write_secret,
    write_settings,
)
from fastcore_services.common.config.references import file_reference
from fastcore_services.kv.cluster import protections
from fastcore_services.kv.cluster.gossip.authentication import Greeting
from fastcore_services.kv.cluster.probe import probe_node
from fastcore_services.kv.config import SECRET_MIN

DEFAULT_DIR = "var/kv-node"
CONFIG_FILE = "kv.yaml"
PORTS = (6380, 6381, 6382)
INIT = f"""\
  fastcore kv init                                  in {DEFAULT_DIR}, for other nodes on this machine
  fastcore kv init --host 10.0.0.1 --dir /srv/kv    reachable from other machines at 10.0.0.1
  fastcore kv init --mode sharded                   for more data than one node can hold

It writes settings and secrets, bootstraps a cluster of one node in the data directory, and prints how to start the
node and how others join it. To start with the keys of a standalone node, use `fastcore kv convert` instead.

Sharded mode needs Redis Cluster clients, and has only database 0 and no ACL SETUSER. Celery and RQ do not work with it.
If in doubt, start replicated: `fastcore kv import --follow` moves to shards later, and pauses writers for seconds."""
JOIN = f"""\
  fastcore kv join 127.0.0.1:6382 --secrets {DEFAULT_DIR} --dir {DEFAULT_DIR}-2      on the same machine
  fastcore kv join 10.0.0.1:6382 --dir /srv/kv                             with the secrets in /srv/kv

Copy *.secret from the directory of a running node first. If {PEERS_SECRET} is missing, you are prompted for it.
The node takes the cluster's mode. Once started, it receives the keys; see `fastcore kv status --watch`."""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `init` and `join` subcommands."""
    parser = command(subparsers, "init", "Prepare the first node of a cluster that others will join.", INIT)
    parser.add_argument("--host", default="127.0.0.1", help="address for other nodes and clients (127.0.0.1)")
    add_mode_flag(parser)
    add_directory_flags(parser)
    parser.set_defaults(run=init)
    parser = command(subparsers, "join", "Prepare a node that will join a running cluster.", JOIN)
    parser.add_argument("address", nargs="+", metavar="ADDRESS", help="peer address of a node in the cluster")
    parser.add_argument("--host", help="address for other nodes and clients (the local address that reaches ADDRESS)")
    parser.add_argument("--secrets", metavar="DIR", help="directory with the cluster's secrets (same as --dir)")
    add_directory_flags(parser)
    parser.set_defaults(run=join)


def add_directory_flags(parser: argparse.ArgumentParser) -> None:
    """Add the --dir and --zone flags of the commands that write a node's config file."""
    parser.add_argument("--dir", metavar="DIR", default=DEFAULT_DIR, help=f"the node's directory ({DEFAULT_DIR})")
    parser.add_argument("--zone", default="", help="failure domain, such as a rack or a data centre")


def init(arguments: argparse.Namespace) -> int:
    """Run `fastcore kv init` and return its exit status."""
    address = Address(arguments.host, 0)
    with _new_directory(arguments.dir) as directory:
        secret = write_secret(directory / PEERS_SECRET)
        file = directory / CONFIG_FILE
        if not address.is_loopback:
            write_secret(directory / CLIENTS_SECRET)
        membership = {"mode": choose_mode(arguments), "node": 1}
        peer, settings = _make_settings(directory, arguments, arguments.host, secret, membership)
        cluster_id = create_cluster({file: settings})
    print(f"Bootstrapped cluster {cluster_id} in {settings['mode']} mode. Start its first node:")
    print(f"  fastcore kv -c {shlex.quote(str(file))}")
    print_join_instructions(directory, peer)
    return OK


def print_join_instructions(directory: Path, peer: Address) -> None:
    """Print how other nodes join the node that listens for them at `peer` and has its secrets in `directory`."""
    quoted = shlex.quote(str(directory))
    print("\nPrepare each additional node:")
    if peer.is_loopback:
        print(f"  fastcore kv join {peer} --secrets {quoted} --dir {quoted}-2")
    else:
        print(f"  scp {quoted}/*.secret MACHINE:DIR/")
        print(f"  fastcore kv join {peer} --dir DIR")


def join(arguments: argparse.Namespace) -> int:
    """Run `fastcore kv join` and return its exit status."""
    try:
        addresses = [parse_address(text) for text in arguments.address]
    except ValueError as error:
        raise CommandError(str(error), CONFIG) from None
    secrets = Path(arguments.secrets or arguments.dir)
    secret = _read_peer_secret(secrets)
    greeting, local_ip = _probe_seeds(addresses, secret)
    host = arguments.host or local_ip
    credentials = _read_credentials(secrets)
    _check_credentials(credentials, secrets, greeting, host)
    with _new_directory(arguments.dir) as directory:
        secret_file = write_secret(directory / PEERS_SECRET, secret)
        for name, contents in credentials.items():
            write_secret(directory / name, contents)
        seeds = {
            "mode": "replicated" if greeting.replicated else "sharded",
            "join": [str(address) for address in addresses],
        }
        _, settings = _make_settings(directory, arguments, host, secret_file, seeds)
        write_settings(directory / CONFIG_FILE, settings)
    print(f"The cluster is reachable; nodes that are up: {greeting.members_up}. Start the new node:")
    print(f"  fastcore kv -c {shlex.quote(str(directory / CONFIG_FILE))}")
    return OK


def _read_credentials(directory: Path) -> dict[str, str]:
    """Return the contents of those files for access control that are in `directory`, by their names."""
    credentials = {}
    for name in (CLIENTS_SECRET, CONTROL_SECRET, USERS_SECRET):
        if (directory / name).is_file():
            credentials[name] = read_secret(directory / name)
    return credentials


def _check_credentials(credentials: dict[str, str], directory: Path, greeting: Greeting, host: str) -> None:
    """Raise CommandError, which says what to copy to `directory`, unless `credentials` suffice for a node at `host`."""
    has_password = CLIENTS_SECRET in credentials
    users = credentials[USERS_SECRET].encode() if USERS_SECRET in credentials else None
    own = protections.list_protections(has_password, users)
    missing = protections.find_missing(own, greeting.protections)
    if missing == protections.PASSWORD:
        problem = f"{directory / CLIENTS_SECRET} is missing: write the `password` of a running node to it"
    elif missing:
        problem = (
            f"a new node needs the cluster's users: copy the `acl_file` of a running node to {directory / USERS_SECRET}"
        )
    elif not own and not Address(host, 0).is_loopback:
        problem = (
            f"{directory / CLIENTS_SECRET} is missing: a node that other machines can reach needs this password file; "
            "copy it from a running node"
        )
    else:
        return
    raise CommandError(problem, NO_INPUT)


@contextmanager
def _new_directory(name: str) -> Iterator[Path]:
    """Create and lock the directory of a new node. Raises CommandError if it already contains a node."""
    directory = Path(name)
    become_owner(directory / "data")
    with preparing(directory, CONFIG_FILE, "data"):
        if (directory / CONFIG_FILE).exists() or directories.identify(directory / "data") is not None:
            raise CommandError(f"{directory} already contains a node; choose another directory with --dir", CONFIG)
        yield directory


def _make_settings(
    directory: Path, arguments: argparse.Namespace, host: str, secret_file: Path, membership: dict[str, Any]
) -> tuple[Address, dict[str, Any]]:
    """Return a new node's peer address and its settings."""
    try:
        client, control, peer = (Address(host, port) for port in free_ports(host, 3, PORTS))
    except OSError:
        raise CommandError(f"--host must be an address of this machine, not {host}", UNAVAILABLE) from None
    if "node" in membership:  # The first node of a new cluster is its own only peer.
        membership |= {"peers": [f"{membership['node']}={peer}"]}
    settings = {
        **membership,
        "peer_listen": str(peer),
        "peer_secret": file_reference(secret_file),
        "listen": [str(client)],
    }
    for setting, name in (("password", CLIENTS_SECRET), ("control_token", CONTROL_SECRET)):
        if (directory / name).exists():
            settings[setting] = file_reference((directory / name).resolve())
    if (directory / USERS_SECRET).exists():
        settings["acl_file"] = str((directory / USERS_SECRET).resolve())
    settings["control"] = f"127.0.0.1:{control.port}"
    settings["data"] = str((directory / "data").resolve())
    if arguments.zone:
        settings["zone"] = arguments.zone
    return peer, settings


def _read_peer_secret(directory: Path) -> str:
    """Return the peer secret from its file in `directory`, or else ask for it on the terminal."""
    file = directory / PEERS_SECRET
    if file.is_file():
        secret = read_secret(file)
    elif sys.stdin.isatty():
        secret = getpass.getpass(f"Peer secret (from {PEERS_SECRET} on a running node): ").strip()
    else:
        raise CommandError(f"{file} is missing: copy it from the directory of a running node", NO_INPUT)
    if len(secret.encode()) < SECRET_MIN:
        raise CommandError(
            f"the peer secret must have at least {SECRET_MIN} bytes; copy a running node's secret to {file}", CONFIG
        )
    return secret


def _probe_seeds(addresses: list[Address], secret: str) -> tuple[Greeting, str]:
    """Contact the existing nodes at `addresses` in turn, until a cluster member responds.

    Return its greeting, and the local IP address from which it was reached.
    """
    errors = []
    for address in addresses:
        try:
            greeting, local_ip = probe_node((address.host, address.port), secret.encode())
        except socket.gaierror as error:
            errors.append(f"{address}: {error.strerror}")
        except OSError:
            errors.append(
                f"{address}: no response; check that this is a node's peer_listen address, that UDP is allowed, "
                "and that the peer secret matches"
            )
        else:
            if greeting and greeting.members_up:
                return greeting, local_ip
            errors.append(f"{address}: that node does not belong to a cluster yet")
    raise CommandError("\n".join(errors), UNAVAILABLE)
