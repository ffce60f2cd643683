"""`fastcore restore`: restores the directory of `fastcore up` from a backup."""

import argparse
import shlex
from pathlib import Path

from fastcore_client._shared.exits import OK
from fastcore_services.cli.backup.errors import reporting
from fastcore_services.cli.backup.restore import restore_backup
from fastcore_services.cli.backup.summary import summarize
from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.directory_owner import become_owner

EXAMPLES = """\
  fastcore restore /mnt/backups/monday                    then start `fastcore up` as before
  fastcore restore /mnt/backups/monday --var /srv/shop    for `fastcore up --var /srv/shop`

The directory must be new or empty, and nothing is written outside it. The backup is verified first. If a restore is
interrupted, run it again. The credentials stay the same. Jobs that have finished since the backup run again."""
EXIT_STATUSES = """\
exit status: 0 ok; 1 the backup is damaged, or the directory has data; 66 there is no backup; 69 the directory is in
use; 77 permission denied"""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `restore` command."""
    parser = command(subparsers, "restore", SUMMARIES["restore"], EXAMPLES, EXIT_STATUSES)
    parser.add_argument("source", metavar="SOURCE", type=Path, help="a directory that `fastcore backup` has written")
    parser.add_argument("--var", metavar="DIR", default="var", help="the directory of `fastcore up` (default: var)")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Restore the backup, print what is left to do, and return the exit status."""
    become_owner(arguments.var)
    with reporting("nothing was restored"):
        manifest, moves = restore_backup(arguments.source, Path(arguments.var).absolute())
    print(f"{arguments.var}: restored from {arguments.source}")
    print(summarize(arguments.source, manifest))
    if moves:
        print(f"These were outside {arguments.var}. Put them where your settings expect them, before `fastcore up`:")
        for path, original in moves.items():
            print(f"  {shlex.join(['mv', '-iT', str(path), str(original)])}")
    return OK
