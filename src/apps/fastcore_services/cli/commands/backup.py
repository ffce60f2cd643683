"""`fastcore backup`: backs up everything that `fastcore up` keeps."""

import argparse
from pathlib import Path

from fastcore_client._shared.exits import OK
from fastcore_services.cli.backup.create import create_backup
from fastcore_services.cli.backup.errors import reporting
from fastcore_services.cli.backup.manifest import verify
from fastcore_services.cli.backup.summary import summarize
from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.directory_owner import become_owner

EXAMPLES = """\
  fastcore backup /mnt/backups/monday                    in the directory in which `fastcore up` is started
  fastcore backup /mnt/backups/monday --var /srv/shop    for `fastcore up --var /srv/shop`
  fastcore backup --verify /mnt/backups/monday           verify all checksums

`fastcore up` may be running or stopped. The backup has the jobs, schedules, keys and documents that were acknowledged
before it began, the gateway's store and certificates, the secrets and the config files. Only its owner can read it."""
EXIT_STATUSES = """\
exit status: 0 ok; 1 the backup failed or is damaged; 66 there is nothing to back up or verify; 69 a service is
unavailable; 77 permission denied"""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `backup` command."""
    parser = command(subparsers, "backup", SUMMARIES["backup"], EXAMPLES, EXIT_STATUSES)
    parser.add_argument("destination", metavar="DEST", type=Path, help="directory for the backup; must be new or empty")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--var", metavar="DIR", default="var", help="the directory of `fastcore up` (default: var)")
    mode.add_argument("--verify", action="store_true", help="verify an existing backup instead of creating one")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Create or verify the backup, print what it holds, and return the exit status."""
    destination = arguments.destination
    if arguments.verify:
        with reporting("cannot verify the backup"):
            manifest = verify(destination)
    else:
        become_owner(arguments.var)
        with reporting("no backup was made"):
            manifest = create_backup(Path(arguments.var).absolute(), destination)
    print(f"{destination}: {'verified' if arguments.verify else 'complete'}")
    print(summarize(destination, manifest))
    return OK
