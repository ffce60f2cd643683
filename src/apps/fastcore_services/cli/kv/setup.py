"""`fastcore kv init` and `fastcore kv join`: the folder of a node, ready to be started."""

import argparse
import getpass
import shlex
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from fastcore import directories
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.kv.node_directory import (
    CLIENTS_SECRET,
    PEERS_SECRET,
    create_cluster,
    free_ports,
    preparing,
    read_secret,
    write_secret,
    write_settings,
)
from fastcore_services.common.config.units import Address, parse_address
from fastcore_services.common.runtime.exits import CONFIG, NO_INPUT, OK, UNAVAILABLE, CommandError
from fastcore_services.kv.cluster.probe import call
from fastcore_services.kv.config import SECRET_MIN

FOLDER = "var/kv-node"
CONFIG_FILE = "kv.yaml"
PORTS = (6380, 6381, 6382)
INIT = f"""\
  fastcore kv init                                  in {FOLDER}, for other nodes on this machine
  fastcore kv init --host 10.0.0.1 --dir /srv/kv    for other machines, which find it there

It writes settings and secrets, bootstraps a cluster of one node in the data directory, and prints how to start the
node and how others join it."""
JOIN = f"""\
  fastcore kv join 127.0.0.1:6382 --secrets {FOLDER} --dir {FOLDER}-2      on the same machine
  fastcore kv join 10.0.0.1:6382 --dir /srv/kv                             with the secrets in /srv/kv

Copy *.secret from the folder of a running node first; who has no {PEERS_SECRET} is asked for it. Once the node runs it
gets its share of the keys by itself: `fastcore kv status --watch` shows that."""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    parser = command(subparsers, "init", "Prepare the first node of a cluster that others will join.", INIT)
    parser.add_argument("--host", default="127.0.0.1", help="where other nodes and clients find it (127.0.0.1)")
    _add_common(parser)
    parser.set_defaults(run=init)
    parser = command(subparsers, "join", "Prepare one more node for a cluster that runs.", JOIN)
    parser.add_argument("address", nargs="+", metavar="ADDRESS", help="of one or more of its nodes, for other nodes")
    parser.add_argument("--host", help="where they and clients find this one (this machine's address on the way there)")
    parser.add_argument("--secrets", metavar="DIR", help="folder with the cluster's secrets (that of --dir)")
    _add_common(parser)
    parser.set_defaults(run=join)


def _add_common(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--dir", metavar="DIR", default=FOLDER, help=f"the node's folder ({FOLDER})")
    parser.add_argument("--zone", default="", help="what may fail as a whole: a rack, a data centre")


def init(arguments: argparse.Namespace) -> int:
    at = Address(arguments.host, 0)
    with _new_folder(arguments.dir) as folder:
        secret, file = write_secret(folder / PEERS_SECRET), folder / CONFIG_FILE
        if not at.is_loopback:
            write_secret(folder / CLIENTS_SECRET)
        peer, settings = _make_settings(folder, arguments, arguments.host, secret, {"node": 1})
        cluster_id = create_cluster({file: settings})
    copied = [] if at.is_loopback else [f"  scp {shlex.quote(str(folder))}/*.secret MACHINE:DIR/"]
    elsewhere = (
        f"--secrets {shlex.quote(str(folder))} --dir {shlex.quote(str(folder))}-2" if at.is_loopback else "--dir DIR"
    )
    print(
        "\n".join(
            [
                f"Bootstrapped cluster {cluster_id}. Start its first node:",
                f"  fastcore kv -c {shlex.quote(str(file))}",
                "",
                "Prepare each further one:",
                *copied,
                f"  fastcore kv join {peer} {elsewhere}",
            ]
        )
    )
    return OK


def join(arguments: argparse.Namespace) -> int:
    try:
        places = [parse_address(text) for text in arguments.address]
    except ValueError as error:
        raise CommandError(str(error), CONFIG) from None
    secrets = Path(arguments.secrets or arguments.dir)
    secret = _secret(secrets)
    known, own = _call(places, secret)
    if not Address(arguments.host or own, 0).is_loopback and not (secrets / CLIENTS_SECRET).is_file():
        raise CommandError(
            f"{secrets / CLIENTS_SECRET} is missing: other machines need a password, the same on all nodes", NO_INPUT
        )
    password = read_secret(secrets / CLIENTS_SECRET) if (secrets / CLIENTS_SECRET).is_file() else None
    with _new_folder(arguments.dir) as folder:
        secret_file = write_secret(folder / PEERS_SECRET, secret)
        if password is not None:
            write_secret(folder / CLIENTS_SECRET, password)
        seeds = {"join": [str(place) for place in places]}
        _, settings = _make_settings(folder, arguments, arguments.host or own, secret_file, seeds)
        write_settings(folder / CONFIG_FILE, settings)
    print(f"The cluster answers; nodes that are up: {known}. Start this one:")
    print(f"  fastcore kv -c {shlex.quote(str(folder / CONFIG_FILE))}")
    return OK


@contextmanager
def _new_folder(name: str) -> Iterator[Path]:
    folder = Path(name)
    with preparing(folder, CONFIG_FILE, "data"):
        if (folder / CONFIG_FILE).exists() or directories.identify(folder / "data") is not None:
            raise CommandError(f"{folder} has a node already: name another folder by --dir", CONFIG)
        yield folder


def _make_settings(
    folder: Path, arguments: argparse.Namespace, host: str, secret: Path, part: dict[str, Any]
) -> tuple[Address, dict[str, Any]]:
    """Return a new node's peer address and its settings."""
    try:
        client, control, peer = (Address(host, port) for port in free_ports(host, 3, PORTS))
    except OSError:
        raise CommandError(f"--host: {host} is no address of this machine", UNAVAILABLE) from None
    if "node" in part:
        part |= {"peers": [f"{part['node']}={peer}"]}
    password = folder / CLIENTS_SECRET
    settings = {
        **part,
        "peer_listen": str(peer),
        "peer_secret_file": str(secret),
        "listen": [str(client)],
        **({"password_file": str(password.resolve())} if password.exists() else {}),
        "control": f"127.0.0.1:{control.port}",
        "data": str((folder / "data").resolve()),
        **({"zone": arguments.zone} if arguments.zone else {}),
    }
    return peer, settings


def _secret(folder: Path) -> str:
    file = folder / PEERS_SECRET
    if file.is_file():
        secret = read_secret(file)
    elif sys.stdin.isatty():
        secret = getpass.getpass(f"what {PEERS_SECRET} of a running node has: ").strip()
    else:
        raise CommandError(f"{file} is missing: copy it from the folder of a running node", NO_INPUT)
    if len(secret.encode()) < SECRET_MIN:
        raise CommandError(f"{file}: the secret must have at least {SECRET_MIN} bytes; copy it again", CONFIG)
    return secret


def _call(places: list[Address], secret: str) -> tuple[int, str]:
    """How many nodes there are, and how this machine is seen from there."""
    troubles = []
    for place in places:
        try:
            members_up, own = call((place.host, place.port), secret.encode())
        except socket.gaierror as error:
            troubles.append(f"{place}: {error.strerror}")
        except OSError:
            troubles.append(f"{place}: no node with this secret answers there (its peer_listen; it needs UDP as well)")
        else:
            if members_up:
                return members_up, own
            troubles.append(f"{place}: that node does not belong to a cluster yet")
    raise CommandError("\n".join(troubles), UNAVAILABLE)
