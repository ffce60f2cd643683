"""Reads a Procfile, which has a line `NAME: COMMAND` for each process, and the variables in its .env file."""

import re
from pathlib import Path

import dotenv

from fastcore_client._shared.exits import CONFIG, NO_INPUT, CommandError

ENTRY = re.compile(r"([\w-]+):\s*(.+)", re.ASCII)


def read_procfile(file: str) -> dict[str, str]:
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
    """Return the variables in ./.env, if it exists. As in honcho, `$` has no special meaning. Raises CommandError."""
    try:
        values = dotenv.dotenv_values(".env", interpolate=False)
    except (OSError, UnicodeError) as error:
        raise CommandError(f".env: {error}", CONFIG) from None
    return {name: value for name, value in values.items() if value is not None}
