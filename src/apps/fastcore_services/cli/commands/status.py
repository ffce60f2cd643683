"""`fastcore status`: lists the processes of a running `fastcore up`."""

import argparse
import datetime
import time
from pathlib import Path

from fastcore_client._shared.exits import FAILED, OK, UNAVAILABLE, CommandError
from fastcore_client._shared.units import parse_address
from fastcore_services.cli import process_table
from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.common import command, format_table
from fastcore_services.cli.readiness import accepts_connections, passes_readyz

EXAMPLES = """\
  fastcore status                    in the directory in which `fastcore up` was started
  fastcore status --var /srv/shop    for `fastcore up --var /srv/shop`"""
EXIT_STATUSES = "exit status: 0 all processes are ready; 1 some are not; 69 `fastcore up` is not running"
HEADINGS = "NAME", "STATE", "READY", "PID", "ADDRESS", "UPTIME", "RESTARTS", "LAST EXIT", "COMMAND"


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `status` command."""
    parser = command(subparsers, "status", SUMMARIES["status"], EXAMPLES, EXIT_STATUSES)
    parser.add_argument("--var", metavar="DIR", default="var", help="the directory of `fastcore up` (default: var)")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Print one line for each process, and return the exit status."""
    directory = Path(arguments.var).absolute()
    rows = process_table.read(directory)
    if not rows:
        raise CommandError(f"`fastcore up` is not running in {directory}; start it, or pass its --var", UNAVAILABLE)
    table = [list(HEADINGS)]
    status = OK
    for row in rows:
        is_ready = _is_ready(row)
        if not is_ready:
            status = FAILED
        uptime = None
        if row.pid:
            seconds = max(0, int(time.time() - row.started_at))
            uptime = datetime.timedelta(seconds=seconds)
        ready = "yes" if is_ready else "no"
        cells = row.name, row.state, ready, row.pid, row.address, uptime, row.restarts, row.last_exit, row.command
        table.append(["-" if cell is None else str(cell) for cell in cells])
    print(*format_table(table, text_columns=len(HEADINGS)), sep="\n")
    return status


def _is_ready(row: process_table.Row) -> bool:
    """Return whether a running process passes /readyz, or else accepts connections if it has an address."""
    if row.state != "running":
        return False
    if row.health:
        return passes_readyz(parse_address(row.health))
    return row.address is None or accepts_connections(parse_address(row.address))
