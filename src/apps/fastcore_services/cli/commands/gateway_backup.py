"""`fastcore gateway backup` and `fastcore gateway restore`: copy the gateways' store to a file, and back."""

import argparse
import contextlib
import os
from collections.abc import Iterator, Mapping
from pathlib import Path

from pydantic import SecretStr

from fastcore._internal import durable
from fastcore_client._shared.exits import FAILED, NO_INPUT, OK, UNAVAILABLE, USAGE, CommandError
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.directory_owner import acting_as_owner, become_backup_owner
from fastcore_services.cli.gateway_access import CONFIG_HELP, find_store
from fastcore_services.common.runtime.progress import Progress
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.gateway.store import backup
from fastcore_services.gateway.store.database import Database
from fastcore_services.gateway.store.opening import open_database, sqlite_path

BACKUP = """\
  fastcore gateway backup /mnt/backups/gateway.jsonl -c gateway.yaml

The command reads the `store` directly, and the gateways keep serving. A backup is a point-in-time snapshot of the
configuration's versions, the consumers, their keys' hashes, the revocations and the usage. FILE is replaced only when
the backup is complete, and only its owner can read it."""
RESTORE = """\
  fastcore gateway restore /mnt/backups/gateway.jsonl -c gateway.yaml
  FASTCORE_GATEWAY_STORE=postgresql://db/gateway fastcore gateway restore gateway.jsonl

The store must be new or empty. It may be SQLite or PostgreSQL, whichever the backup came from. The backup is verified
first. If a restore is interrupted, run it again. Gateways that already use the store load its new contents."""
EXIT_STATUSES = """\
exit status: 0 ok; 1 the backup is damaged or cannot be written, or the store is not empty; 66 the backup or the store
does not exist; 69 the store is unavailable; 77 permission denied; 78 invalid settings"""
_SUMMARY = {"versions": "version", "consumers": "consumer", "revocations": "revocation", "usage": "usage row"}


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `backup` and `restore` subcommands."""
    for name, summary, examples, run in (
        ("backup", "Back up the gateways' store to a file.", BACKUP, back_up),
        ("restore", "Restore a backup into an empty store.", RESTORE, restore),
    ):
        parser = command(subparsers, name, summary, examples, EXIT_STATUSES)
        parser.add_argument("file", metavar="FILE", type=Path, help="the backup, in JSON Lines")
        # SUPPRESS keeps the value of a -c that precedes the subcommand.
        parser.add_argument("-c", "--config", metavar="FILE", default=argparse.SUPPRESS, help=CONFIG_HELP)
        parser.set_defaults(run=run)


def back_up(arguments: argparse.Namespace) -> int:
    """Run `fastcore gateway backup`, and return its exit status."""
    store = find_store(arguments)
    path = sqlite_path(store)
    if path and os.path.realpath(path) == os.path.realpath(arguments.file):
        raise CommandError(f"{arguments.file} is the store itself; name another file for the backup", USAGE)
    become_backup_owner(arguments.file, uses_credentials=True, data=path.parent if path else None)
    try:
        with durable.replacing(arguments.file) as file, Progress("backup") as progress:
            os.fchmod(file.fileno(), 0o600)  # The mode of a file that is replaced would be kept otherwise.
            with _opened(store) as database:
                if not database.exists():
                    message = f"there is no store at {path}; pass the gateway's config file with -c, or run the command"
                    raise CommandError(f"{message} with its working directory and $STATE_DIRECTORY", NO_INPUT)
                counts = backup.write(database, file, progress.count)
    except OSError as error:
        raise CommandError(f"cannot write {arguments.file}: {error.strerror or error}", FAILED) from None
    print(f"{arguments.file}: backed up {_summarize(counts)}")
    return OK


def restore(arguments: argparse.Namespace) -> int:
    """Run `fastcore gateway restore`, and return its exit status."""
    store = find_store(arguments)
    try:
        with arguments.file.open("rb") as file, _opened(store) as database, Progress("restore") as progress:
            counts = backup.restore(database, file, progress)
    except backup.RestoreError as error:
        raise CommandError(f"cannot restore {arguments.file}: {error}; nothing has changed", FAILED) from None
    except OSError as error:
        raise CommandError(f"cannot read {arguments.file}: {error.strerror or error}", NO_INPUT) from None
    print(f"{sqlite_path(store) or 'PostgreSQL'}: restored {_summarize(counts)}")
    return OK


@contextlib.contextmanager
def _opened(store: SecretStr | None) -> Iterator[Database]:
    """Yield the database. Root uses an SQLite file as its owner, who must be able to open the files that it creates."""
    path = sqlite_path(store)
    try:
        with contextlib.ExitStack() as stack:
            if path:
                stack.enter_context(acting_as_owner(path))
            database = open_database(store)
            stack.callback(database.disconnect)
            yield database
    except StoreUnavailableError as error:
        raise CommandError(f"the store is unavailable: {error}", UNAVAILABLE) from None


def _summarize(counts: Mapping[str, int]) -> str:
    parts = []
    for table, noun in _SUMMARY.items():
        plural = "" if counts[table] == 1 else "s"
        parts.append(f"{counts[table]:,} {noun}{plural}")
    return ", ".join(parts)
