"""`fastcore status`: says what is wrong with a running system, and lists the processes of `fastcore up`."""

import argparse
import datetime
import importlib
import os
import textwrap
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import msgspec
from pydantic import SecretStr

from fastcore_client._shared.exits import FAILED, OK, UNAVAILABLE, CommandError
from fastcore_client._shared.units import Address, parse_address
from fastcore_services.cli import gateway_access, process_table
from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.common import command, flags, format_table
from fastcore_services.cli.control_client import ControlClient, add_control_flags
from fastcore_services.cli.readiness import accepts_connections, passes_readyz
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.cli.up.files import Files
from fastcore_services.common.config.tls import Tls
from fastcore_services.common.problems import wording
from fastcore_services.common.problems.conditions import SERVICE_DOWN
from fastcore_services.common.problems.listing import Problem, Report
from fastcore_services.common.problems.tracker import describe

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
TIMEOUT_SECONDS = 3.0
INDENT = " " * len("RECOVERING  ")
WIDTH = 120


class _Endpoint(NamedTuple):
    """The settings that `ControlClient` needs."""

    control: Address
    control_token: SecretStr | None
    control_tls: Tls | None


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
    directory = Path(arguments.var).absolute()
    names_instance = arguments.config or arguments.control or arguments.service
    rows = [] if names_instance else process_table.read(directory)
    if rows:
        problems = _ask_gateway_of_up(arguments, directory, rows)
    elif names_instance or gateway_access.config_file(arguments):
        problems = _ask(_connect(arguments))
    else:
        message = f"`fastcore up` is not running in {directory}; start it, pass its --var, or name a service with -c"
        raise CommandError(message, UNAVAILABLE)
    readiness = [_is_ready(row) for row in rows]
    if arguments.json:
        processes = [msgspec.structs.asdict(row) | {"ready": ready} for row, ready in zip(rows, readiness, strict=True)]
        print(msgspec.json.encode({"problems": problems, "processes": processes}).decode())
    else:
        print(*_format_problems(problems), sep="\n")
        if rows:
            print("", *_format_processes(rows, readiness), sep="\n")
    return OK if all(readiness) and not problems else FAILED


def _connect(arguments: argparse.Namespace) -> ControlClient:
    """Return a client for the instance that the flags and the environment name. Raises CommandError."""
    file_name = Path(arguments.config or "").name
    service = arguments.service or next((name for name in SERVICES if name in file_name), "gateway")
    if service == "gateway":
        return gateway_access.connect(arguments, gateway_access.config_file(arguments))
    file = arguments.config or os.environ.get(f"FASTCORE_{service.upper()}_CONFIG")
    with translate_settings_errors():
        descriptor = importlib.import_module(f"fastcore_services.{service}.serving").SERVICE
        return ControlClient(descriptor.load_settings(file, flags(arguments)).settings, arguments, f"{service} service")


def _ask(client: ControlClient) -> list[Problem]:
    report = client.call("GET", "/problems", timeout=TIMEOUT_SECONDS)
    return msgspec.convert(report, Report).problems


def _ask_gateway_of_up(arguments: argparse.Namespace, directory: Path, rows: list[process_table.Row]) -> list[Problem]:
    """Return the problems that the gateway has collected. If it does not answer, that is the only known problem."""
    gateway = next((row for row in rows if row.control), None)
    if gateway is None or gateway.control is None:
        reason = "it has not been started yet"
    else:
        token = Files(directory).read_environment().get("FASTCORE_CONTROL_TOKEN", "")
        tls = gateway_access.find_control_tls(gateway.tls_config, arguments) if gateway.tls_config else None
        endpoint = _Endpoint(parse_address(gateway.control), SecretStr(token), tls)
        try:
            return _ask(ControlClient(endpoint, arguments, "gateway"))
        except CommandError as error:
            reason = str(error)
    observation = SERVICE_DOWN.observed(f"The gateway does not answer, so no other problem is known: {reason}.")
    return [describe(observation, datetime.datetime.now(datetime.UTC))]


def _format_problems(problems: list[Problem]) -> Iterator[str]:
    if not problems:
        yield "No problems."
    for problem in problems:
        label = "recovering" if problem.is_recovering else problem.severity
        age = wording.duration(max(0, time.time() - problem.since.timestamp()))
        observers = f", seen by {', '.join(problem.instances)}" if problem.instances else ""
        yield f"{label.upper():{len(INDENT)}}{problem.summary}"
        yield textwrap.fill(problem.advice, WIDTH, initial_indent=INDENT, subsequent_indent=INDENT)
        yield f"{INDENT}{problem.name} for {age}{observers}; see {problem.runbook}"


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
