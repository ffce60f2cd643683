"""The file through which `fastcore up` tells its gateway where the web process listens now.

The gateway's settings name the web process by the address that it was offered first, and never change. A deploy is
therefore independent of the config file, which may belong to the user, and of the disk, which may be full.
"""

import os
from pathlib import Path

from fastcore_client._shared.units import Address, parse_address

NAME_VARIABLE = "FASTCORE_UP_APP_ADDRESS"
"""Gives the gateway the address that stands for the web process in its settings."""
FILE_VARIABLE = "FASTCORE_UP_WEB_LOCATION"
"""Gives the gateway the absolute path of the file."""


def write(file: Path, address: Address | None) -> None:
    """Replace the file atomically. None means that the web process listens nowhere. Raises OSError."""
    draft = file.with_suffix(".new")
    # Not durable: the file is removed when `fastcore up` ends.
    draft.write_text(str(address or ""))
    draft.chmod(0o644)  # The gateway's workers may run as another user.
    draft.replace(file)


def read(file: Path) -> Address | None:
    """Return the address in the file. Raises OSError."""
    text = file.read_text()
    return parse_address(text) if text else None


def from_environment() -> tuple[Address, Path] | None:
    """Return the address that stands for the web process, and the file, or None if no web process is supervised."""
    if FILE_VARIABLE not in os.environ:
        return None
    return parse_address(os.environ[NAME_VARIABLE]), Path(os.environ[FILE_VARIABLE])
