"""Process inspection, and temporary directories that are cleaned up after their process was killed."""

import contextlib
import fcntl
import os
import shutil
import tempfile
from pathlib import Path

SUFFIX = ".held"


def process_stat(pid: int) -> list[str]:
    """Return the fields of /proc/PID/stat, starting with field 3, the process state (proc(5)).

    Raises OSError if the process does not exist.
    """
    text = Path(f"/proc/{pid}/stat").read_text()
    _, _, after_name = text.rpartition(") ")  # The name may contain spaces and parentheses.
    return after_name.split()


def start_ticks(pid: int) -> int:
    """Return when a process started, in clock ticks since boot. Raises OSError if it does not exist."""
    return int(process_stat(pid)[19])


def is_alive(pid: int) -> bool:
    """Return whether a process is running. Zombies count as dead, because a container may never reap them."""
    try:
        state = process_stat(pid)[0]
    except FileNotFoundError, ProcessLookupError:
        return False
    return state not in "ZX"


def memory_directory() -> Path | None:
    """Return a writable directory that is backed by memory, or None if there is none."""
    directory = Path("/dev/shm")  # noqa: S108
    return directory if directory.is_dir() and os.access(directory, os.W_OK) else None


def create_process_directory(prefix: str, parent: Path | None = None, *, owner: int | None = None) -> Path:
    """Create and lock a private temporary directory whose name starts with `prefix`, and return its path.

    Directories with the same prefix that no process has locked are left over from a crash, and are removed. Process IDs
    cannot show which are in use: a restarted container gets the same ones, and the containers of a pod share /dev/shm
    without seeing each other's processes.

    Args:
        parent: Defaults to the directory for temporary files, or to /dev/shm if that is not writable.
        owner: The process ID to include in the name; by default that of this process.

    Raises:
        OSError: The directory cannot be created.
    """
    parent = parent or _temporary_directory()
    for leftover in parent.glob(f"{prefix}*{SUFFIX}"):
        with contextlib.suppress(OSError):
            if leftover.lstat().st_uid == os.geteuid():
                # This raises, and so skips the removal, while any process holds the directory.
                os.close(_lock(leftover, fcntl.LOCK_EX))
                shutil.rmtree(leftover)
    # Lock the directory before giving it its final name. Other processes delete any unlocked directory whose name ends
    # in SUFFIX, because they assume that its owner has crashed.
    #
    # Not durable: the directory is temporary, so it needs no fsync.
    created = Path(tempfile.mkdtemp(prefix=f"{prefix}{owner or os.getpid()}-", dir=parent))
    hold_directory(created)
    return created.rename(f"{created}{SUFFIX}")


def hold_directory(directory: Path) -> None:
    """Take a shared lock on `directory`, so that `create_process_directory` does not remove it as a leftover.

    The lock lasts until this process and its forks have exited. Raises OSError if locking fails.
    """
    _lock(directory, fcntl.LOCK_SH)


def _lock(directory: Path, operation: int) -> int:
    """Lock `directory` without waiting, and return the descriptor that holds the lock. Raises OSError."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        fcntl.flock(descriptor, operation | fcntl.LOCK_NB)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def _temporary_directory() -> Path:
    with contextlib.suppress(FileNotFoundError):
        directory = Path(tempfile.gettempdir())
        # Avoid the working directory, which tempfile uses as a last resort, because it may hold a service's data.
        if directory.resolve() != Path.cwd():
            return directory
    return memory_directory() or Path(tempfile.gettempdir())
