"""Fetches and prints the list of problems, for `fastcore status`."""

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

from fastcore_client._shared.exits import CommandError
from fastcore_client._shared.units import Address, parse_address
from fastcore_services.cli import gateway_access, process_table
from fastcore_services.cli.commands.common import flags
from fastcore_services.cli.control_client import ControlClient
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.cli.up.files import Files
from fastcore_services.common.config.tls import Tls
from fastcore_services.common.problems import wording
from fastcore_services.common.problems.conditions import SERVICE_DOWN
from fastcore_services.common.problems.listing import Problem, Report
from fastcore_services.common.problems.tracker import describe

TIMEOUT_SECONDS = 3.0
INDENT = " " * len("RECOVERING  ")
WIDTH = 120


class _Endpoint(NamedTuple):
    """The settings that `ControlClient` needs."""

    control: Address
    control_token: SecretStr | None
    control_tls: Tls | None


def fetch(arguments: argparse.Namespace) -> list[Problem]:
    """Return the problems that the instance in `arguments` lists. Raises CommandError."""
    return _ask(_connect(arguments))


def _connect(arguments: argparse.Namespace) -> ControlClient:
    """Return a client for the instance that the flags and the environment name. Raises CommandError."""
    service = arguments.service or "gateway"
    if service == "gateway":
        return gateway_access.connect(arguments, gateway_access.config_file(arguments))
    file = arguments.config or os.environ.get(f"FASTCORE_{service.upper()}_CONFIG")
    with translate_settings_errors():
        descriptor = importlib.import_module(f"fastcore_services.{service}.serving").SERVICE
        return ControlClient(descriptor.load_settings(file, flags(arguments)).settings, arguments, f"{service} service")


def _ask(client: ControlClient) -> list[Problem]:
    report = client.call("GET", "/problems", timeout=TIMEOUT_SECONDS)
    return msgspec.convert(report, Report).problems


def fetch_from_up(arguments: argparse.Namespace, directory: Path, rows: list[process_table.Row]) -> list[Problem]:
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


def format_problems(problems: list[Problem]) -> Iterator[str]:
    if not problems:
        yield "No problems."
    for problem in problems:
        label = "recovering" if problem.is_recovering else problem.severity
        age = wording.duration(max(0, time.time() - problem.since.timestamp()))
        observers = f", seen by {', '.join(problem.instances)}" if problem.instances else ""
        yield f"{label.upper():{len(INDENT)}}{problem.summary}"
        yield textwrap.fill(problem.advice, WIDTH, initial_indent=INDENT, subsequent_indent=INDENT)
        yield f"{INDENT}{problem.name} for {age}{observers}; see {problem.runbook}"
