"""`fastcore kv backup` and `fastcore kv restore`: all keys of a running store in a folder, and back."""

import argparse
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from fastcore_services.cli.commands.common import command
from fastcore_services.cli.kv.bench import PASSWORD_VARIABLE, password
from fastcore_services.cli.progress import Progress, readable_bytes
from fastcore_services.common.runtime.exits import FAILED, NO_INPUT, OK, UNAVAILABLE, CommandError

if TYPE_CHECKING:
    from fastcore_services.kv.backup.client import Store

BACKUP = """\
  fastcore kv backup /mnt/backups/monday                       of the node on this machine, or its whole cluster
  fastcore kv backup /mnt/backups/monday --host 10.0.0.1 --password-file clients.secret
  fastcore kv backup --verify /mnt/backups/monday              is every byte as it was written?

Clients are served meanwhile. What had been answered when it began is in it; each group of keys is as it was at one
moment, and these moments lie close together."""
RESTORE = """\
  fastcore kv restore /mnt/backups/monday                      into the node on this machine, or its whole cluster
  fastcore kv restore /mnt/backups/monday --host 10.0.0.1 --password-file clients.secret

The store is a running one without keys: a single node, or a cluster with any number of nodes and groups. All of the
backup is looked at first. One that was interrupted is begun again after FLUSHALL; if available keys were being
written, which that leaves alone, with nodes on new folders."""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    parser = command(subparsers, "backup", "Copy all keys of a running store into a folder.", BACKUP)
    parser.add_argument("--verify", action="store_true", help="make none: look at the one that is there")
    _add_common(parser, "the backup's folder: a new one for each")
    parser.set_defaults(run=backup)
    parser = command(subparsers, "restore", "Bring the keys of a backup into an empty store.", RESTORE)
    _add_common(parser, "the backup's folder")
    parser.set_defaults(run=restore)


def _add_common(parser: argparse.ArgumentParser, folder: str) -> None:
    parser.add_argument("dir", metavar="DIR", help=folder)
    parser.add_argument("--host", default="127.0.0.1", help="any node's address for clients (127.0.0.1)")
    parser.add_argument("--port", type=int, default=6380, help="(6380)")
    parser.add_argument("--password-file", metavar="FILE", help=f"or environment {PASSWORD_VARIABLE}")
    parser.add_argument("--tls", action="store_true", help="the store speaks TLS")
    parser.add_argument("--ca", metavar="FILE", help="who has signed its certificate, in PEM (whom the system trusts)")
    parser.add_argument("--cert", metavar="FILE", help="certificate to show to it, with its key, in PEM")


def backup(arguments: argparse.Namespace) -> int:
    from fastcore_services.kv.backup.create import make
    from fastcore_services.kv.backup.manifest import verify

    with _explained(), Progress("verify" if arguments.verify else "backup") as progress:
        if arguments.verify:
            made = verify(Path(arguments.dir), progress)
        else:
            with _store(arguments) as store:
                made = make(store, Path(arguments.dir), progress)
    print(f"{arguments.dir}: {'sound, ' if arguments.verify else ''}{made.keys:,} keys, {readable_bytes(made.bytes)}")
    return OK


def restore(arguments: argparse.Namespace) -> int:
    from fastcore_services.kv.backup.restore import restore as bring_back

    with _explained(), Progress("restore") as progress, _store(arguments) as store:
        made = bring_back(Path(arguments.dir), store, progress)
    print(f"restored {made.keys:,} keys from {arguments.dir}")
    return OK


@contextmanager
def _store(arguments: argparse.Namespace) -> "Iterator[Store]":
    from fastcore_services.kv.backup.client import Store

    place = (arguments.host, arguments.port)
    secret, tls = password(arguments.password_file), _tls(arguments)
    try:
        store = Store(place, secret, tls)
    except OSError as error:
        raise CommandError(f"{place[0]}:{place[1]}: {error.strerror or error}", UNAVAILABLE) from None
    try:
        yield store
    finally:
        store.close()


def _tls(arguments: argparse.Namespace) -> ssl.SSLContext | None:
    if not (arguments.tls or arguments.ca or arguments.cert):
        return None
    try:
        context = ssl.create_default_context(cafile=arguments.ca)
        if arguments.cert:
            context.load_cert_chain(arguments.cert)
    except OSError as error:
        raise CommandError(f"{arguments.ca or ''} {arguments.cert or ''}: {error}".strip(), NO_INPUT) from None
    return context


@contextmanager
def _explained() -> Iterator[None]:
    """Errors of the folder and of the store as one sentence."""
    from fastcore.resp import ReplyError

    try:
        yield
    except ReplyError as error:
        raise CommandError(f"the store refuses: {error}", FAILED) from None
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        raise CommandError(f"{where}{error.strerror or error}", FAILED) from None
