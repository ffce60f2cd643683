"""The file in which `fastcore up` describes its processes, for `fastcore status` and the console."""

import fcntl
import logging
from collections.abc import Iterable
from pathlib import Path
from typing import Literal

import msgspec

from fastcore._internal import durable
from fastcore_client._shared.exits import NO_PERMISSION, CommandError

FILE_NAME = "processes.json"
LOCK_NAME = "up.lock"
VARIABLE = "FASTCORE_UP_PROCESSES"
"""Gives the gateway the absolute path of the file."""
State = Literal["starting", "running", "not listening", "not responding", "restarting", "exited"]

log = logging.getLogger("fastcore")


class Row(msgspec.Struct):
    """One supervised process."""

    name: str = ""
    role: Literal["application", "service"] = "service"
    command: str = ""
    state: State = "starting"
    pid: int | None = None
    address: str | None = None
    second_address: str | None = None
    """For the web process, another of its ports that other machines can reach."""
    started_at: float = 0
    """The Unix time of the latest start."""
    restarts: int = 0
    last_exit: str | None = None
    health: str | None = None
    """The address that serves /readyz."""
    control: str | None = None
    """For the gateway, the address of the control plane that lists the problems of all processes."""
    tls_config: str | None = None
    """The config file, if that control plane uses TLS."""
    reload_error: str | None = None
    """Why the latest HUP was refused or its new code failed. The next successful reload clears it."""


def write(path: Path, rows: Iterable[Row]) -> None:
    """Replace the file atomically. A failure is only logged, because the processes do not depend on the file."""
    try:
        durable.write(path, msgspec.json.encode({"processes": list(rows)}), 0o666)
    except OSError as error:
        log.warning("cannot write %s: %s", path, error.strerror)


def read(directory: Path) -> list[Row]:
    """Return the processes of the `fastcore up` that uses `directory`. Raises CommandError if they cannot be read.

    The file outlives a `fastcore up` that is killed, so it counts only while the directory is locked.
    """
    try:
        with (directory / LOCK_NAME).open("rb") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:  # A running `fastcore up` holds the lock.
                return msgspec.json.decode((directory / FILE_NAME).read_bytes(), type=dict[str, list[Row]])["processes"]
    except FileNotFoundError, NotADirectoryError:
        pass
    except OSError as error:
        raise CommandError(f"{error.filename}: {error.strerror}", NO_PERMISSION) from None
    return []
