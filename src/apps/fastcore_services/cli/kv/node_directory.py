"""Writes the config file, secrets and data directory of a node for `fastcore kv init`, `join` and `cluster`."""

import argparse
import fcntl
import json
import os
import secrets
import socket
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from fastcore._internal import durable
from fastcore_client._shared.exits import CONFIG, NO_INPUT, CommandError
from fastcore_services.cli.commands.common import refuse_database_directory
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.common.config.damage import with_end_marker
from fastcore_services.common.config.referenced_files import describe_error, read
from fastcore_services.common.runtime.gitignore import ignore_file, make_ignored_directory
from fastcore_services.kv.cluster import node_record
from fastcore_services.kv.cluster.startup import bootstrap_local
from fastcore_services.kv.config import CONFIG_VARIABLE, PREFIX, Flags, Kv, checked

# These are file names, not secrets.
PEERS_SECRET = "peers.secret"  # noqa: S105
CLIENTS_SECRET = "clients.secret"  # noqa: S105
CONTROL_SECRET = "control.secret"  # noqa: S105
USERS_SECRET = "users.secret"  # noqa: S105  # The ACL file, named so that it is copied with the other secrets.
PASSWORD_VARIABLE = "REDISCLI_AUTH"  # noqa: S105  # redis-cli reads the same variable.
STAGED = ".staged"
COMMENT = "# Written by `fastcore kv`; all keys: docs/kv/configuration.md\n"


@contextmanager
def preparing(directory: Path, configs: str, data: str) -> Iterator[None]:
    """Create `directory`, and lock it while the `with` block sets up new nodes in it.

    If an earlier `create_cluster` call was interrupted there, its work is first completed or undone.

    Args:
        configs: A glob pattern for the nodes' config files.
        data: A glob pattern for their data directories.

    Raises:
        CommandError: A file operation failed, here or in the block.
    """
    try:
        refuse_database_directory(directory)
        make_ignored_directory(directory)
        with ExitStack() as stack:
            lock = os.open(directory, os.O_RDONLY)
            stack.callback(os.close, lock)
            fcntl.flock(lock, fcntl.LOCK_EX)
            _recover(directory, configs, data)
            yield
    except OSError as error:
        raise CommandError(describe_error(error), CONFIG) from None


def _recover(directory: Path, configs: str, data: str) -> None:
    """Complete an interrupted setup if it has published a config file, and otherwise undo it.

    `configs` and `data` are glob patterns for the config files and the data directories.
    """
    staged = list(directory.glob(f".{configs}{STAGED}"))
    if any(directory.glob(configs)):
        for file in staged:
            config = directory / file.stem.removeprefix(".")  # .NAME.staged becomes NAME.
            if config.exists():
                durable.remove(file)
            else:
                durable.rename(file, config)
    elif staged:
        for file in directory.glob(f"{data}/{node_record.NAME}"):
            # The server writes its ID file on its first start. Without that file the node has never run, so the cluster
            # record from the interrupted setup can safely be deleted.
            if not file.with_name(node_record.SERVER_ID_FILE).exists():
                durable.remove(file)
        for file in staged:
            durable.remove(file)


def add_mode_flag(parser: argparse.ArgumentParser) -> None:
    """Add the --mode flag of the commands that create a cluster. It is None if the flag is absent."""
    parser.add_argument(
        "--mode",
        choices=["replicated", "sharded"],
        help="replicated: every node has all keys and serves any Redis client. sharded: the keys are divided among the "
        "nodes, for Redis Cluster clients (replicated)",
    )


def choose_mode(arguments: argparse.Namespace) -> str:
    """Return the mode of a new cluster."""
    return arguments.mode or os.environ.get(f"{PREFIX}MODE") or "replicated"


def read_settings(file: str | None, flags: Flags | None = None) -> Kv:
    """Load a node's settings from `file`, which defaults to $FASTCORE_KV_CONFIG. Raises CommandError on failure."""
    with translate_settings_errors():
        settings = checked(file or os.environ.get(CONFIG_VARIABLE), flags).settings
    assert settings is not None
    return settings


def write_settings(file: Path, settings: Mapping[str, Any], permissions: int = 0o666) -> None:
    """Write a config file. The values are in JSON, which is valid YAML."""
    lines = "".join(f"{key}: {json.dumps(value)}\n" for key, value in settings.items())
    durable.write(file, with_end_marker(COMMENT + lines).encode(), permissions)


def bootstrap_nodes(files: Sequence[Path]) -> str:
    """Initialize the data directories of a new cluster, given each node's config file. Return the cluster ID."""
    return bootstrap_local([read_settings(str(file)) for file in files])


def create_cluster(nodes: Mapping[Path, Mapping[str, Any]]) -> str:
    """Write each node's config file, bootstrap the cluster and return its ID. Call this in a `with preparing()` block.

    `nodes` maps each config file's path to its settings. The files are written under temporary names and renamed last,
    so no node can start before all data directories are complete.
    """
    staged = {file: file.with_name(f".{file.name}{STAGED}") for file in nodes}
    for file, settings in nodes.items():
        write_settings(staged[file], settings)
    cluster_id = bootstrap_nodes(list(staged.values()))
    for file in nodes:
        durable.rename(staged[file], file)
    return cluster_id


def write_secret(file: Path, secret: str = "") -> Path:
    """Write `secret` to `file` and return the file's absolute path. If `secret` is "", generate a random one.

    A new file is readable only by its owner.
    """
    ignore_file(file)
    secret = secret or secrets.token_urlsafe(32)
    durable.write(file, f"{secret}\n".encode())
    return file.resolve()


def read_password(file: str | None) -> str:
    """Return the password from `file`, or from the environment if `file` is None."""
    return os.environ.get(PASSWORD_VARIABLE, "") if file is None else read_secret(Path(file))


def read_secret(file: Path) -> str:
    """Return the secret in a file. Raises CommandError if the file is unreadable or empty."""
    try:
        return read(str(file)).decode().strip()
    except UnicodeDecodeError:
        raise CommandError(f"the secret file {file} must contain UTF-8 text", CONFIG) from None
    except OSError as error:
        raise CommandError(describe_error(error), NO_INPUT) from None
    except ValueError as error:
        raise CommandError(str(error), CONFIG) from None


def free_ports(host: str, count: int, preferred: tuple[int, ...] = ()) -> list[int]:
    """Return `count` free TCP ports on `host`: the `preferred` ports if all are free, and otherwise ephemeral ones."""
    ephemeral = (0,) * count  # The port 0 lets the kernel choose.
    for wanted in (preferred or ephemeral, ephemeral):
        with ExitStack() as stack:
            try:
                sockets = [stack.enter_context(_listen(host, port)) for port in wanted]
                return [sock.getsockname()[1] for sock in sockets]
            except OSError:
                continue
    raise OSError(f"cannot listen on {host}: it has no free TCP ports, or it is not an address of this machine")


def _listen(host: str, port: int) -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return socket.create_server((host, port), family=family)
