"""`fastcore tasks backup` and `fastcore tasks restore`: online backup of the embedded store, and restore from it."""

import argparse
import errno
import functools
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from fastcore import lsm
from fastcore.lsm.backup import backup_from, purge
from fastcore.lsm.backup import restore as restore_store
from fastcore_client._shared.arguments import positive
from fastcore_client._shared.exits import FAILED, NO_INPUT, OK, USAGE, CommandError
from fastcore_services.cli.commands.common import add_control_flags, command, flags
from fastcore_services.cli.control_client import ControlClient
from fastcore_services.cli.directory_owner import become_backup_owner, become_owner
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.common.runtime.progress import Progress, readable_bytes
from fastcore_services.tasks.config import CONFIG_VARIABLE, Tasks, checked
from fastcore_services.tasks.store.embedded.database import RESTORED
from fastcore_services.tasks.store.embedded.snapshot import receive

BACKUP = """\
  fastcore tasks backup /mnt/backups/tasks                     back up the local broker
  fastcore tasks backup /mnt/backups/tasks -c tasks.yaml       take the address and credentials from its config file
  fastcore tasks backup /mnt/backups/tasks --keep 7            also remove all but the newest seven backups
  fastcore tasks backup --verify /mnt/backups/tasks            verify all checksums of the newest backup
  fastcore store backup --list /mnt/backups/tasks              list the backups

The broker keeps serving clients. A backup is a point-in-time snapshot with every change that was acknowledged before it
started, including unmasked job arguments. It requires the control token (FASTCORE_TASKS_CONTROL_TOKEN), if the broker
has one. If a backup is interrupted, run it again. To back up PostgreSQL, use pg_dump."""
RESTORE = """\
  fastcore tasks restore /mnt/backups/tasks --data /srv/tasks              restore the newest backup
  fastcore tasks restore /mnt/backups/tasks --data /srv/tasks --number 12

The data directory must be new or empty. The backup is verified first. If a restore is interrupted, run it again. Jobs
that have finished since the backup run again, with fencing tokens that are higher than all earlier ones."""
SNAPSHOT_SECONDS = 300.0  # Time for the broker to flush its memory to disk before it responds.


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `backup` and `restore` subcommands."""
    parser = command(subparsers, "backup", "Back up the embedded store of a running broker.", BACKUP)
    parser.add_argument("dir", metavar="DIR", help="directory of this broker's backups; created if it does not exist")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--keep", type=positive, metavar="N", help="afterwards, remove all but the newest N backups")
    mode.add_argument("--verify", action="store_true", help="verify the newest backup instead of creating one")
    add_control_flags(parser, "the broker's config file", "address of the broker's control plane (127.0.0.1:7420)")
    parser.set_defaults(run=backup)
    parser = command(subparsers, "restore", "Restore a backup into an empty data directory.", RESTORE)
    parser.add_argument("dir", metavar="DIR", help="directory of the backups")
    add_data_flags(parser, "data directory to create (default: var/tasks)")
    parser.add_argument("--number", type=positive, metavar="N", help="the backup to restore (default: the newest)")
    parser.set_defaults(run=restore)


def add_data_flags(parser: argparse.ArgumentParser, data_help: str) -> None:
    """Add --config and --data. They have no default, so that they keep values given before the subcommand's name."""
    parser.add_argument("-c", "--config", metavar="FILE", default=argparse.SUPPRESS, help="the broker's config file")
    parser.add_argument("--data", metavar="DIR", default=argparse.SUPPRESS, help=data_help)


def read_settings(arguments: argparse.Namespace) -> Tasks:
    """Load the broker's settings from the flags, the environment and the config file. Raises CommandError."""
    with translate_settings_errors():
        file = arguments.config or os.environ.get(CONFIG_VARIABLE)
        settings = checked(file, flags(arguments, "data", "store")).settings
    assert settings is not None
    return settings


def backup(arguments: argparse.Namespace) -> int:
    """Run `fastcore tasks backup` and return its exit status."""
    if arguments.verify:
        # A backup is verified by restoring it into a temporary directory.
        with _translate_errors(), tempfile.TemporaryDirectory() as scratch, Progress("verify") as progress:
            info = restore_store(arguments.dir, scratch, progress=progress)
        print(f"{arguments.dir}: verified backup {info.number}, {readable_bytes(info.bytes)}")
        return OK
    settings = read_settings(arguments)
    client = ControlClient(settings, arguments, "broker")

    def download(directory: Path) -> None:
        with client.open("POST", "/backup", timeout=SNAPSHOT_SECONDS) as response, Progress("backup") as progress:
            receive(response, directory, progress)

    # The default data directory is relative to the working directory, so it may not be the broker's.
    data = settings.data if "data" in settings.model_fields_set else None
    become_backup_owner(arguments.dir, client.uses_credentials, data)
    with _translate_errors():
        info = backup_from(download, arguments.dir)
        print(f"{arguments.dir}: backup {info.number}, {readable_bytes(info.bytes)}")
        removed = purge(arguments.dir, keep=arguments.keep) if arguments.keep else []
        if removed:
            print(f"removed: {', '.join(map(str, removed))}")
    return OK


def restore(arguments: argparse.Namespace) -> int:
    """Run `fastcore tasks restore` and return its exit status."""
    settings = read_settings(arguments)
    if settings.store is not None:
        raise CommandError(
            "a backup cannot be restored into PostgreSQL; restore without `store`, then run `fastcore tasks migrate`",
            USAGE,
        )
    prepare = functools.partial(mark_restored, backups=arguments.dir)
    become_owner(settings.data)
    with _translate_errors(), Progress("restore") as progress:
        info = restore_store(arguments.dir, settings.data, arguments.number, progress=progress, prepare=prepare)
    print(f"{settings.data}: restored from backup {info.number}, {readable_bytes(info.bytes)}")
    return OK


def mark_restored(directory: Path, backups: str | Path) -> None:
    """Add the marker that a backup of a stopped broker does not have to the store that was restored from `backups`."""
    # Only one key is written, so the log needs neither large segments nor reserved disk space.
    with lsm.Store(directory, create_if_missing=False, segment_bytes=1 << 20, ballast=False) as store:
        if "jobs" not in store.keyspaces():
            raise lsm.FormatError(errno.EBADMSG, "this is not a backup of a task broker", str(backups))
        store.keyspace("meta").put(RESTORED, b"", sync=True)


@contextmanager
def _translate_errors() -> Iterator[None]:
    """Convert file and network errors to a CommandError."""
    try:
        yield
    except (ConnectionError, TimeoutError) as error:
        raise CommandError(f"the connection to the broker was lost ({error}); run the backup again") from None
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        status = NO_INPUT if isinstance(error, lsm.MissingError) else FAILED
        raise CommandError(f"{where}{error.strerror or error}", status) from None
