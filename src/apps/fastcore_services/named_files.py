"""Files the settings name: keys, certificates, answers. They are read whole, so they have a bound."""

import os
from pathlib import Path

from fastcore_services.config_damage import EMPTY_FILE, is_blank

BYTES_MAX = 1 << 20


def read(file: str, *, allow_empty: bool = False) -> bytes:
    """Return the contents of a file. Raises ValueError if it is too long or empty, and OSError."""
    with Path(file).open("rb") as stream:
        data = stream.read(BYTES_MAX + 1)
    if len(data) > BYTES_MAX:
        raise ValueError(f"{file}: longer than {BYTES_MAX} bytes")
    if not allow_empty and is_blank(data):
        raise ValueError(f"{file}: {EMPTY_FILE}")
    return data


def find_problem(file: str) -> str | None:
    """Return an error message if a file that a library is going to open later is unreadable or empty."""
    try:
        with Path(file).open("rb") as stream:
            return f"{file}: {EMPTY_FILE}" if is_blank(stream.read(BYTES_MAX)) else None
    except (OSError, ValueError) as error:
        return said(error)


def said(error: OSError | ValueError) -> str:
    """For people, with the file's name."""
    return f"{error.filename}: {error.strerror}" if isinstance(error, OSError) and error.strerror else str(error)


def place_of(file: str) -> str:
    """What tells that a file is another one, or was written again; empty where there is none."""
    try:
        found = os.stat(file)  # noqa: PTH116 (of what a link leads to)
    except OSError:
        return ""
    return f"{found.st_dev} {found.st_ino} {found.st_mtime_ns} {found.st_size}"
