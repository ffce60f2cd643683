"""Reads the user's commands: a Procfile has a line `NAME: COMMAND` for each process, and variables in .env."""

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path

import dotenv

from fastcore_client._shared.exits import CONFIG, NO_INPUT, CommandError
from fastcore_services.cli.up.services import LOADERS

ENTRY = re.compile(r"([\w-]+):\s*(.+)", re.ASCII)
RESERVED_NAMES = frozenset({"up", "gateway", *LOADERS})

type Command = list[str] | str
"""A program with its arguments, or a line for the shell."""


@dataclass(frozen=True, slots=True)
class Commands:
    """What the user has asked `fastcore up` to run."""

    web: Command | None
    others: dict[str, str]
    """The further entries of the Procfile, by the names of their processes."""
    dotenv: dict[str, str]


def read_commands(web: list[str], procfile: str | None) -> Commands:
    """Return the entries of `procfile`, where `web` takes precedence unless it is empty. Raises CommandError."""
    if procfile is None:
        return Commands(web or None, {}, {})
    entries = _read_procfile(procfile)
    own_web = entries.pop("web", None)
    others = {f"{name}.1" if name in RESERVED_NAMES else name: command for name, command in entries.items()}
    return Commands(web or own_web, others, read_dotenv())


def service_settings(variables: Mapping[str, str], without: Collection[str]) -> dict[str, str]:
    """Return those of the `variables` that configure a service, unless it is in `without`."""
    services = [name for name in ("gateway", *LOADERS) if name not in without]
    prefixes = tuple(f"FASTCORE_{name.upper()}_" for name in services)
    return {name: value for name, value in variables.items() if name.startswith(prefixes)}


def _read_procfile(file: str) -> dict[str, str]:
    """Return the shell commands by name, without the deployment step `release`. Raises CommandError."""
    try:
        text = Path(file).read_text(encoding="utf-8-sig", errors="surrogateescape")
    except OSError as error:
        raise CommandError(f"{file}: {error.strerror}", NO_INPUT) from None
    commands: dict[str, str] = {}
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        if not line or line.startswith("#"):
            continue
        entry = ENTRY.fullmatch(line)
        if "\0" in line or not entry:
            raise CommandError(f"{file}:{number}: a line must have the form NAME: COMMAND, not {line!r}", CONFIG)
        name, command = entry.group(1, 2)
        if name in commands:
            raise CommandError(f"{file}:{number}: an earlier line already has the name {name}", CONFIG)
        commands[name] = command
    commands.pop("release", None)
    if not commands:
        raise CommandError(f"{file}: there is no process to run; add a line such as `web: COMMAND`", CONFIG)
    return commands


def read_dotenv() -> dict[str, str]:
    """Return the variables in .env, if it exists. As in honcho, `$` has no special meaning. Raises CommandError."""
    try:
        values = dotenv.dotenv_values(".env", interpolate=False)
    except (OSError, UnicodeError) as error:
        raise CommandError(f".env: {error}", CONFIG) from None
    return {name: value for name, value in values.items() if value is not None}
