"""`fastcore kv backup` and `fastcore kv restore`: online backup to a directory, and restore from it."""

import argparse
import os
import re
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from fastcore_client._shared.exits import FAILED, NO_INPUT, OK, UNAVAILABLE, CommandError
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.directory_owner import become_backup_owner
from fastcore_services.cli.kv.node_directory import PASSWORD_VARIABLE, read_password
from fastcore_services.common.runtime.progress import Progress, readable_bytes

if TYPE_CHECKING:
    from fastcore_services.kv.transfer.client import StoreClient

BACKUP = """\
  fastcore kv backup /mnt/backups/monday                       back up the local node, or its whole cluster
  fastcore kv backup /mnt/backups/monday --host 10.0.0.1 --password-file clients.secret
  fastcore kv backup --verify /mnt/backups/monday              verify all checksums

The store keeps serving clients. The backup includes every write that was acknowledged before it started. Each group is
a point-in-time snapshot, but the snapshots of different groups are taken at slightly different times."""
RESTORE = """\
  fastcore kv restore /mnt/backups/monday                      restore into the local node, or its whole cluster
  fastcore kv restore /mnt/backups/monday --host 10.0.0.1 --password-file clients.secret

The target must be running and empty. It may be a standalone node or a cluster of any mode and size, but only database 0
fits into a sharded cluster. The backup is verified first. If a restore is interrupted, run the same command again."""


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
    """Add the flags that `connect` reads."""
    parser.add_argument(
        "--host", default="127.0.0.1", help="any node or a load balancer; several as HOST[:PORT],... (127.0.0.1)"
    )
    parser.add_argument("--port", type=int, default=6380, help="client port (6380)")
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
            with connect(arguments) as store:
                if not store.is_fastcore():
                    server = f"{arguments.host}:{arguments.port}"
                    raise CommandError(
                        f"{server} is not a fastcore node; to copy the data of a Redis into fastcore, use "
                        f"`fastcore kv import redis://{server}`"
                    )
                credentials = arguments.password_file or arguments.cert or os.environ.get(PASSWORD_VARIABLE)
                become_backup_owner(arguments.dir, bool(credentials))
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
    with _translate_errors(), Progress("restore") as progress, connect(arguments) as store:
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


def connect(arguments: argparse.Namespace) -> closing[StoreClient]:
    """Connect to the store that the flags of `add_connection_flags` describe. Raises CommandError or ReplyError."""
    from fastcore_services.kv.transfer.client import StoreClient

    address, *alternatives = (_parse_address(host, arguments.port) for host in arguments.host.split(","))
    secret = read_password(arguments.password_file)
    uses_tls = arguments.tls or arguments.ca or arguments.cert
    tls = load_tls(arguments.ca, arguments.cert) if uses_tls else None
    try:
        return closing(StoreClient(address, secret, tls, alternatives, arguments.user))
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
