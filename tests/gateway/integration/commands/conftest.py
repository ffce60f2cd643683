"""Fixtures for the subcommands of `fastcore gateway`."""

import os
from typing import NamedTuple

import pytest

from fastcore_services.cli.main import main


class Result(NamedTuple):
    status: int
    out: str
    err: str


@pytest.fixture
def run(capsys, monkeypatch):
    """Return a function that runs `fastcore gateway` with its arguments, and returns the Result."""
    for name in [name for name in os.environ if name.startswith("FASTCORE_GATEWAY_")]:
        monkeypatch.delenv(name)

    def run_command(*arguments):
        status = main(["gateway", *map(str, arguments)])
        return Result(status, *capsys.readouterr())

    return run_command
