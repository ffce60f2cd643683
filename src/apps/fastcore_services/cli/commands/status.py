"""`fastcore status`: says what is wrong with a running system, and lists the processes of `fastcore up`."""

import argparse
import datetime
import os
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec

from fastcore_client._shared.exits import FAILED, OK, UNAVAILABLE, CommandError
from fastcore_client._shared.units import parse_address
from fastcore_services.cli import process_table
from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.common import add_control_flags, command, format_table
from fastcore_services.cli.readiness import accepts_connections, passes_readyz

EXAMPLES = """\
  fastcore status                    in the directory in which `fastcore up` was started
  fastcore status --var /srv/shop    for `fastcore up --var /srv/shop`
  fastcore status -c gateway.yaml    ask that gateway, which also knows about the instances in its console
  fastcore status -c tasks.yaml      ask that broker
  fastcore status --json | jq -r '.problems[].name'

Problems are listed with the critical ones first, and causes above their symptoms."""
EXIT_STATUSES = "exit status: 0 all is well; 1 there is a problem, or a process is not ready; 69 nothing is running"
HEADINGS = "NAME", "STATE", "READY", "PID", "ADDRESS", "UPTIME", "RESTARTS", "LAST EXIT", "COMMAND"
SERVICES = "gateway", "tasks", "realtime", "kv"


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `status` command."""
    parser = command(subparsers, "status", SUMMARIES["status"], EXAMPLES, EXIT_STATUSES)
    parser.add_argument("--var", metavar="DIR", default="var", help="the directory of `fastcore up` (default: var)")
    add_control_flags(parser, "without `fastcore up`: the config file of the instance to ask", "its control plane")
    parser.add_argument("--service", choices=SERVICES, help="its service (default: the one in the file's name)")
    parser.add_argument("--json", action="store_true", help="print the problems and processes as JSON")
    parser.set_defaults(run=run, config=None, control=None)


def run(arguments: argparse.Namespace) -> int:
    """Print the problems and the processes, and return the exit status."""
    from fastcore_services.cli import problem_list  # `--help` does not need the settings of the services.

    directory = Path(arguments.var).absolute()
    if arguments.config and not arguments.service:
        arguments.service = next((name for name in SERVICES if name in Path(arguments.config).name), None)
    names_instance = arguments.config or arguments.control or arguments.service
    rows = [] if names_instance else process_table.read(directory)
    if rows:
        problems = problem_list.fetch_from_up(arguments, directory, rows)
    elif names_instance or os.environ.get("FASTCORE_GATEWAY_CONFIG"):
        problems = problem_list.fetch(arguments)
    else:
        message = f"`fastcore up` is not running in {directory}; start it, pass its --var, or name a service with -c"
        raise CommandError(message, UNAVAILABLE)
    readiness = [_is_ready(row) for row in rows]
    if arguments.json:
        processes = [msgspec.structs.asdict(row) | {"ready": ready} for row, ready in zip(rows, readiness, strict=True)]
        print(msgspec.json.encode({"problems": problems, "processes": processes}).decode())
    else:
        print(*problem_list.format_problems(problems), sep="\n")
        if rows:
            print("", *_format_processes(rows, readiness), sep="\n")
    return OK if all(readiness) and not problems else FAILED


def _format_processes(rows: list[process_table.Row], readiness: list[bool]) -> Iterator[str]:
    table = [list(HEADINGS)]
    for row, is_ready in zip(rows, readiness, strict=True):
        uptime = None
        if row.pid:
            seconds = max(0, int(time.time() - row.started_at))
            uptime = datetime.timedelta(seconds=seconds)
        ready = "yes" if is_ready else "no"
        cells = row.name, row.state, ready, row.pid, row.address, uptime, row.restarts, row.last_exit, row.command
        table.append(["-" if cell is None else str(cell) for cell in cells])
    return format_table(table, text_columns=len(HEADINGS))


def _is_ready(row: process_table.Row) -> bool:
    """Return whether a running process passes /readyz, or else accepts connections if it has an address."""
    if row.state != "running":
        return False
    if row.health:
        return passes_readyz(parse_address(row.health))
    return row.address is None or accepts_connections(parse_address(row.address))
