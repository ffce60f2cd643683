"""`fastcore kv backup` and `fastcore kv restore`: online backup to a directory, and restore from it."""

import argparse
import os
import re
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from fastcore_client._shared.exits import FAILED, NO_INPUT, OK, UNAVAILABLE, CommandError
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.directory_owner import become_backup_owner
from fastcore_services.cli.kv.node_directory import PASSWORD_VARIABLE, read_password, read_settings
from fastcore_services.common.runtime.progress import Progress, readable_bytes
from fastcore_services.kv.config import CONFIG_VARIABLE

if TYPE_CHECKING:
    from fastcore_services.kv.transfer.client import StoreClient

BACKUP = """\
  fastcore kv backup /mnt/backups/monday                       back up the local node, or its whole cluster
  fastcore kv backup /mnt/backups/monday -c kv.yaml            take the address and the password from its config file
  fastcore kv backup /mnt/backups/monday --host 10.0.0.1 --password-file clients.secret
  fastcore kv backup --verify /mnt/backups/monday              verify all checksums

The store keeps serving clients. The backup includes every write that was acknowledged before it started. Each group is
a point-in-time snapshot, but the snapshots of different groups are taken at slightly different times."""
RESTORE = """\
  fastcore kv restore /mnt/backups/monday                      restore into the local node, or its whole cluster
  fastcore kv restore /mnt/backups/monday --host 10.0.0.1 --password-file clients.secret

The target must be running and empty. It may be a standalone node or a cluster of any mode and size, but only database 0
fits into a sharded cluster. The backup is verified first. If a restore is interrupted, run the same command again."""
DEFAULT_PORT = 6380


class Target(NamedTuple):
    """How to reach a store."""

    addresses: list[tuple[str, int]]
    """The first node to try, and its alternatives."""
    user: str
    password: str
    tls: ssl.SSLContext | None


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `backup` and `restore` subcommands."""
    parser = command(subparsers, "backup", "Back up all keys of a running store to a directory.", BACKUP)
    parser.add_argument("--verify", action="store_true", help="verify an existing backup instead of creating one")
    _add_common(parser, "backup directory; must be new or empty")
    parser.set_defaults(run=backup)
    parser = command(subparsers, "restore", "Restore a backup into an empty store.", RESTORE)
    _add_common(parser, "backup directory")
    parser.add_argument("--skip-settings", action="store_true", help="leave out ACL users and CONFIG SET values")
    parser.set_defaults(run=restore)


def _add_common(parser: argparse.ArgumentParser, directory_help: str) -> None:
    parser.add_argument("dir", metavar="DIR", help=directory_help)
    add_connection_flags(parser)


def add_connection_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags that `find_target` reads."""
    # SUPPRESS keeps the value of a -c that precedes the subcommand.
    config_help = f"a node's config file, for the address and the password (without --host: ${CONFIG_VARIABLE})"
    parser.add_argument("-c", "--config", metavar="FILE", default=argparse.SUPPRESS, help=config_help)
    parser.add_argument("--host", help="any node or a load balancer; several as HOST[:PORT],... (127.0.0.1)")
    parser.add_argument("--port", type=int, help=f"client port ({DEFAULT_PORT})")
    parser.add_argument("--user", default="", metavar="NAME", help="ACL user (default: the default user)")
    parser.add_argument("--password-file", metavar="FILE", help=f"file with the password (${PASSWORD_VARIABLE})")
    parser.add_argument("--tls", action="store_true", help="connect with TLS")
    parser.add_argument("--ca", metavar="FILE", help="PEM file of trusted CAs (the system's CAs)")
    parser.add_argument("--cert", metavar="FILE", help="PEM file with a client certificate and its key")


def backup(arguments: argparse.Namespace) -> int:
    """Run `fastcore kv backup` and return its exit status."""
    from fastcore_services.kv.transfer.backup import create_backup
    from fastcore_services.kv.transfer.manifest import verify

    with _translate_errors(), Progress("verify" if arguments.verify else "backup") as progress:
        if arguments.verify:
            manifest = verify(Path(arguments.dir), progress)
        else:
            target = find_target(arguments)
            with connect(target) as store:
                if not store.is_fastcore():
                    host, port = target.addresses[0]
                    server = f"{host}:{port}"
                    raise CommandError(
                        f"{server} is not a fastcore node; to copy the data of a Redis into fastcore, use "
                        f"`fastcore kv import redis://{server}`"
                    )
                become_backup_owner(arguments.dir, bool(target.password or arguments.cert))
                manifest = create_backup(store, Path(arguments.dir), progress)
    verified = "verified, " if arguments.verify else ""
    print(f"{arguments.dir}: {verified}{manifest.keys:,} keys, {readable_bytes(manifest.bytes)}")
    return OK


def restore(arguments: argparse.Namespace) -> int:
    """Run `fastcore kv restore` and return its exit status."""
    from fastcore_services.kv.transfer.restore import restore as restore_backup

    path = Path(arguments.dir)
    for file in (path, path / "dump.rdb"):
        if _is_rdb_file(file):
            raise CommandError(
                f"{file} is an RDB file of Redis, not a backup of fastcore; use `fastcore kv import {file}`"
            )
    with _translate_errors(), Progress("restore") as progress, connect(find_target(arguments)) as store:
        manifest = restore_backup(path, store, progress, arguments.skip_settings)
    print(f"restored {manifest.keys:,} keys from {arguments.dir}")
    return OK


def _is_rdb_file(path: Path) -> bool:
    """Return whether `path` is a readable RDB file of Redis or Valkey that is not part of a fastcore backup."""
    if not os.access(path, os.R_OK) or not path.is_file() or path.with_name("backup.json").exists():
        return False
    with path.open("rb") as file:
        return file.read(6).startswith((b"REDIS", b"VALKEY"))


def _parse_address(text: str, default_port: int) -> tuple[str, int]:
    """Parse HOST, HOST:PORT, an IPv6 address, or [ADDRESS]:PORT."""
    if match := re.fullmatch(r"\s*(?:\[(.+)\]|([^:]+)):(\d{1,5})\s*", text):
        ipv6_address, host, port = match.groups()
        return ipv6_address or host, int(port)
    return text.strip(" []"), default_port


def find_target(arguments: argparse.Namespace) -> Target:
    """Return the store that the connection flags and the node's settings describe. Raises CommandError."""
    hosts = arguments.host or "127.0.0.1"
    port = DEFAULT_PORT
    password = read_password(arguments.password_file)
    uses_tls = bool(arguments.tls or arguments.ca or arguments.cert)
    # The local node's password must not go to another host, unless the user has named both.
    if arguments.config or not arguments.host:
        settings = read_settings(arguments.config)
        listener = next((address for address in settings.listen if not address.path), None)
        if listener:
            port = listener.port
        if listener and not listener.is_any and not arguments.host:
            hosts = listener.host
        if settings.password and not (password or arguments.user):
            password = settings.password.get_secret_value()
        uses_tls = uses_tls or settings.tls is not None
    addresses = [_parse_address(host, arguments.port or port) for host in hosts.split(",")]
    tls = load_tls(arguments.ca, arguments.cert) if uses_tls else None
    return Target(addresses, arguments.user, password, tls)


def connect(target: Target) -> closing[StoreClient]:
    """Connect to a store. Raises CommandError or ReplyError."""
    from fastcore_services.kv.transfer.client import StoreClient

    address, *alternatives = target.addresses
    try:
        return closing(StoreClient(address, target.password, target.tls, alternatives, target.user))
    except OSError as error:
        host, port = address
        raise CommandError(f"cannot connect to {host}:{port}: {error.strerror or error}", UNAVAILABLE) from None


def load_tls(ca: str | None, cert: str | None) -> ssl.SSLContext:
    """Return a client context from the PEM files of the trusted CAs and the client's certificate, both optional."""
    try:
        context = ssl.create_default_context(cafile=ca)
        if cert:
            context.load_cert_chain(cert)
    except OSError as error:
        files = " and ".join(filter(None, (ca, cert)))
        raise CommandError(f"cannot load the TLS certificates in {files}: {error}", NO_INPUT) from None
    return context


@contextmanager
def _translate_errors() -> Iterator[None]:
    """Convert file, network and server errors to a CommandError."""
    from fastcore.resp import ReplyError

    try:
        yield
    except ReplyError as error:
        raise CommandError(f"the server rejected a backup or restore command: {error}", FAILED) from None
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        raise CommandError(f"{where}{error.strerror or error}", FAILED) from None
