"""Checks the command line of a unit or a container with the parser and the validation of the `fastcore` command."""

import importlib
import os
from collections.abc import Mapping
from typing import NamedTuple
from unittest import mock

from fastcore_client._shared import worker_command as worker
from fastcore_services.cli.commands import check
from fastcore_services.cli.main import parser


class Checked(NamedTuple):
    stop_seconds: float
    """The longest time that the command needs to stop gracefully."""
    ports: set[int]
    """The ports on which other machines can reach it."""


def check_command(words: list[str], environment: Mapping[str, str]) -> Checked:
    """Assert that `fastcore WORDS` has valid arguments and settings in `environment`, and causes no warning."""
    with mock.patch.dict(os.environ, environment, clear=True):
        arguments = parser(words).parse_args(words)
        if words[0] == "worker":
            settings = worker.settings(arguments)
            host, port = settings.health
            return Checked(settings.grace, {port} if host == "0.0.0.0" else set())
        file = arguments.config or environment[f"FASTCORE_{words[0].upper()}_CONFIG"]
        assert check.run(parser(["check"]).parse_args(["check", "--service", words[0], "-c", file])) == 0
        loaded = importlib.import_module(f"fastcore_services.{words[0]}.config").load_settings(file)
    assert not loaded.warnings
    ports = {address.port for address in loaded.settings.addresses() if address.host in ("", "0.0.0.0")}
    return Checked(loaded.settings.timeouts.drain / 1000, ports)
