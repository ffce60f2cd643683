"""Folders that end with their process: what killed ones have left is taken away by the next of their kind."""

import contextlib
import os
import shutil
import tempfile
from pathlib import Path


def process_stat(pid: int) -> list[str]:
    """Return the fields of /proc/PID/stat from the third, the state, onwards (proc(5)). Raises OSError."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()


def start_ticks(pid: int) -> int:
    """Return when a process started, in clock ticks since boot. Raises OSError."""
    return int(process_stat(pid)[19])


def is_alive(pid: int) -> bool:
    """Not when it has ended and nobody has asked how, which in a container may stay so: its number is taken still."""
    try:
        state = process_stat(pid)[0]
    except (FileNotFoundError, ProcessLookupError):
        return False
    return state not in "ZX"


def memory_directory() -> Path | None:
    """Return a writable directory that is backed by memory, or None if there is none."""
    directory = Path("/dev/shm")  # noqa: S108
    return directory if directory.is_dir() and os.access(directory, os.W_OK) else None


def process_folder(prefix: str, parent: Path | None = None, *, owner: int | None = None) -> Path:
    """A new one that only this user can enter; whoever asks for it removes it in the end. prefix: of its kind. parent:
    None is where temporary files go. owner: the process that it belongs to, by default this one. Raises OSError."""
    parent = parent or Path(tempfile.gettempdir())
    for left in parent.glob(f"{prefix}*"):
        pid = left.name.removeprefix(prefix).partition("-")[0]
        with contextlib.suppress(OSError):
            if pid.isdigit() and left.stat().st_uid == os.geteuid() and not is_alive(int(pid)):
                shutil.rmtree(left)
    # Not durable: the directory is only used while its owner runs.
    return Path(tempfile.mkdtemp(prefix=f"{prefix}{owner or os.getpid()}-", dir=parent))
