"""`fastcore kv convert`: make a stopped standalone node the first node of a cluster in replicated mode."""

import argparse
import functools
import json
import os
import shlex
from pathlib import Path
from typing import Any

from fastcore._internal import durable
from fastcore_client._shared.exits import CONFIG, FAILED, NO_INPUT, OK, UNAVAILABLE, USAGE, CommandError
from fastcore_client._shared.units import Address
from fastcore_services.cli.commands.common import command, flags
from fastcore_services.cli.directory_owner import become_owner, find_other_owner
from fastcore_services.cli.kv import setup
from fastcore_services.cli.kv.node_directory import (
    CLIENTS_SECRET,
    CONTROL_SECRET,
    PEERS_SECRET,
    USERS_SECRET,
    free_ports,
    preparing,
    read_settings,
    write_secret,
    write_settings,
)
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.common.config.references import file_reference
from fastcore_services.common.runtime.gitignore import ignore_file
from fastcore_services.kv.cluster.startup import describe_node, peer_address
from fastcore_services.kv.config import CONFIG_VARIABLE, Kv, checked, load_settings

HISTORY_FILE = "configured"
"""This file exists once a command has changed a user or a setting (cext/kv/admin/config/effective.h)."""
EXAMPLES = f"""\
  fastcore kv convert -c kv.yaml --host 10.0.0.1 --dir /srv/kv    for nodes on other machines
  fastcore kv convert --data var/kv                               for other nodes on this machine

Stop the node first. Its data directory is converted in place. Its settings, with those of a cluster added, are written
to {setup.CONFIG_FILE} in --dir. If they already have `peers`, with only this node in it, only the data is
converted. If the command is interrupted, run it again. See docs/kv/replicated.md."""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `convert` subcommand."""
    parser = command(subparsers, "convert", "Make a standalone node the first node of a replicated cluster.", EXAMPLES)
    # SUPPRESS keeps the values of the same flags before the subcommand, as in `fastcore kv --data DIR convert`.
    parser.add_argument("-c", "--config", metavar="FILE", default=argparse.SUPPRESS, help="the node's settings")
    parser.add_argument("--data", metavar="DIR", default=argparse.SUPPRESS, help="its data directory (var/kv)")
    parser.add_argument("--host", help="address for other nodes and clients (127.0.0.1)")
    setup.add_directory_flags(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Run `fastcore kv convert` and return its exit status."""
    from fastcore_services.kv.repair.conversion import BACKUP, convert
    from fastcore_services.kv.repair.directory import RepairError

    with translate_settings_errors():
        given = arguments.config or os.environ.get(CONFIG_VARIABLE)
        loaded = checked(given, flags(arguments, "data", "write", "read"))
    old = loaded.settings
    assert old is not None
    path = Path(old.data)
    file = Path(arguments.dir) / setup.CONFIG_FILE
    if not path.is_dir():
        raise CommandError(f"cannot convert: there is no data directory at {path}", NO_INPUT)
    if old.is_clustered:
        _check_cluster_settings(old, arguments)

    @functools.cache
    def prepare_settings() -> Kv:
        if old.is_clustered:
            return old
        values = dict(loaded.document.data or {})
        for name in ("write", "read"):
            if getattr(arguments, name):
                values[name] = getattr(arguments, name)
        _write_cluster_settings(file, old, values, arguments)
        return _read_cluster_settings(file, path)

    if not old.is_clustered and _has_other_owner(path, file.parent):
        prepare_settings()  # The owner of the data may be unable to write --dir, so root does that first.
    become_owner(path)
    try:
        record = convert(path, lambda: describe_node(prepare_settings()))
    except RepairError as error:
        raise CommandError(f"cannot convert {path}: {error}", FAILED) from None
    except OSError as error:
        message = f"{error.filename or path}: {error.strerror or error}. Remove the cause and run the command again"
        raise CommandError(message, FAILED) from None
    print(f"{path} belongs to cluster {record.cluster_id}, in replicated mode.")
    for backup in sorted(path.glob(f"{BACKUP}*")):
        print(f"The standalone node's files are in {backup}; delete them once you have checked the data.")
    if old.is_clustered:
        print("Start the node. Other nodes then join it with `fastcore kv join`.")
    else:
        _print_next_steps(file, old, prepare_settings())
    return OK


def _has_other_owner(data: Path, directory: Path) -> bool:
    """Return whether the command will switch to the owner of `data`, and that user does not own `directory`."""
    data_owner = find_other_owner(data)
    if not data_owner:
        return False
    directory_owner = find_other_owner(directory)
    return not directory_owner or directory_owner[0] != data_owner[0]


def _check_cluster_settings(settings: Kv, arguments: argparse.Namespace) -> None:
    """Raise CommandError unless settings that the user has prepared describe the only node of a replicated cluster."""
    if not settings.is_replicated or len(settings.peers) != 1:
        raise CommandError(
            "cannot convert: the settings must be those of a standalone node, or of replicated mode with only this "
            "node in `peers`. The other nodes use `join`",
            CONFIG,
        )
    if arguments.host or arguments.zone or arguments.dir != setup.DEFAULT_DIR:
        raise CommandError("--host, --dir and --zone must not be used with the settings of a cluster node", USAGE)


def _read_cluster_settings(file: Path, data: Path) -> Kv:
    """Return the settings in `file`. Raises CommandError unless a conversion of `data` could have written them."""
    settings = read_settings(str(file))
    is_only_node = settings.is_replicated and len(settings.peers) == 1
    if not is_only_node or Path(settings.data).resolve() != data.resolve():
        raise CommandError(f"{file} already exists with other settings; choose another directory with --dir", CONFIG)
    return settings


def _write_cluster_settings(file: Path, old: Kv, values: dict[str, Any], arguments: argparse.Namespace) -> None:
    """Write the standalone node's settings `values`, extended for a cluster, unless an earlier attempt has done so."""
    host = arguments.host or "127.0.0.1"
    client_port, _, peer_port = setup.PORTS
    with preparing(file.parent, file.name, "data"):
        if file.exists():
            return
        try:
            [port] = free_ports(host, 1, (peer_port,))
        except OSError:
            raise CommandError(f"--host must be an address of this machine, not {host}", UNAVAILABLE) from None
        peer = Address(host, port)
        values |= {"mode": "replicated", "node": 1, "peers": [f"1={peer}"], "peer_listen": str(peer)}
        values["data"] = str(Path(old.data).resolve())
        if arguments.zone:
            values["zone"] = arguments.zone
        _add_secrets(values, file.parent, old, peer)
        # Sentinel clients are sent to `host`, at the port of the first TCP address.
        tcp_ports = (address.port for address in old.listen if not address.path)
        announced = Address(host, next(tcp_ports, client_port))
        is_listening = any(address.is_any or address == announced for address in old.listen)
        if not old.announce and not is_listening:
            values["listen"] = [str(address) for address in (*old.listen, announced)]
        _check_suitable(values)
        ignore_file(file)  # The old settings may include secrets.
        write_settings(file, values, 0o600)


def _add_secrets(values: dict[str, Any], directory: Path, old: Kv, peer: Address) -> None:
    """Write the secrets that `kv join` needs to `directory`, and refer to those that the settings `values` lack."""
    peer_secret = old.peer_secret.get_secret_value() if old.peer_secret else ""
    file = write_secret(directory / PEERS_SECRET, peer_secret)
    values.setdefault("peer_secret", file_reference(file))
    # A generated password would replace those that an ACL file gives the default user.
    if old.password or not (peer.is_loopback or old.acl_file):
        password = old.password.get_secret_value() if old.password else ""
        file = write_secret(directory / CLIENTS_SECRET, password)
        values.setdefault("password", file_reference(file))
    if old.acl_file:
        users = Path(old.acl_file).absolute()
        values["acl_file"] = str(users)
        _link(directory / USERS_SECRET, users)
    # Once clients must log in, the control plane refuses `kv status` unless the settings have a password or a token.
    may_require_login = old.acl_file or (Path(old.data) / HISTORY_FILE).exists()
    if old.control_token or (may_require_login and "password" not in values):
        token = old.control_token.get_secret_value() if old.control_token else ""
        file = write_secret(directory / CONTROL_SECRET, token)
        values.setdefault("control_token", file_reference(file))


def _link(link: Path, target: Path) -> None:
    """Make `link` lead to `target`. Unlike a copy, it gives a node that joins later the users as they are then."""
    if link.resolve() == target.resolve():
        return
    ignore_file(link)
    link.symlink_to(target)
    durable.sync(link.parent)


def _check_suitable(values: dict[str, Any]) -> None:
    """Raise CommandError unless `values` are valid settings."""
    reasons = []
    for problem in load_settings(text=json.dumps(values)).problems:
        name = ".".join(map(str, problem.path))
        reasons.append(f"{name}: {problem.message}")
    if reasons:
        raise CommandError(f"cannot convert: the settings do not suit a cluster: {'; '.join(reasons)}", CONFIG)


def _print_next_steps(file: Path, old: Kv, new: Kv) -> None:
    if new.password and not old.password:
        print(f"Other machines can now reach the node, so clients need the password in {file.parent / CLIENTS_SECRET}.")
        print("It replaces the default user's rules from commands. To keep a password, put it in that file.")
    if new.control_token and not old.control_token:
        print(f"The console and the admin API now need the token in {file.parent / CONTROL_SECRET}.")
    print(f"\nStart the node with its new settings:\n  fastcore kv -c {shlex.quote(str(file))}")
    setup.print_join_instructions(file.parent, peer_address(new))
