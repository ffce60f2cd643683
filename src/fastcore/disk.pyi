"""The storage engine's file system interface, and a simulated disk for crash and fault injection tests.

    disk = SimDisk(seed=7, sync_fail=0.01)
    log = fastcore.wal.Log(disk)
    ...
    disk.crash()              # unsynced data may be lost
    log = fastcore.wal.Log(disk)

File names are relative to the disk's root and at most one directory deep. Methods block the calling thread with the GIL
released and are intended for tests and tools. Logs and stores use their own I/O threads.
"""

from collections.abc import Buffer
from os import PathLike
from types import TracebackType
from typing import NamedTuple, Self, final

from typing_extensions import disjoint_base

__all__ = ["Disk", "File", "SimDisk", "SimStats"]

class SimStats(NamedTuple):
    """Counters of a simulated disk. All except `steps` count from its creation.

    Attributes:
        steps: Operations since the last call to `faults()`.
        faults: Injected errors, excluding those caused by a simulated power loss.
    """

    steps: int
    writes: int
    written_bytes: int
    syncs: int
    dir_syncs: int
    faults: int

@disjoint_base
class Disk:
    """File access rooted at the directory `path`, which is created if it is missing and `create` is true.

    The constructor and all methods raise OSError or a subclass on I/O errors. Methods raise ValueError after `close()`.
    """
    def __init__(self, path: str | bytes | PathLike[str] | PathLike[bytes], *, create: bool = True) -> None: ...
    @property
    def path(self) -> str | bytes | None:
        """The root directory, or None for a simulated disk."""
    @property
    def closed(self) -> bool:
        """Whether the disk is closed."""
    def lock(self, name: str) -> File:
        """Lock the file `name` exclusively, creating it if necessary. Closing the returned File releases the lock.

        Raises:
            BlockingIOError: The file is already locked.
        """
    def read(self, name: str) -> bytes:
        """Return the entire contents of a file."""
    def write(self, name: str, data: Buffer, *, sync: bool = False) -> None:
        """Create or overwrite a file with `data`. With `sync`, flush it to disk; a new file also needs `sync_dir`."""
    def list(self, directory: str = "") -> list[str]:
        """Return the sorted names in a directory, by default the root."""
    def remove(self, name: str) -> None:
        """Unlink a file. Its data is freed when the last hard link is removed."""
    def sync_dir(self, directory: str = "") -> None:
        """Make file creations, renames and removals in a directory (by default the root) durable."""
    def close(self) -> None:
        """Close the disk. Files, logs and stores that are already open on it keep working until they are closed."""
    def __enter__(self) -> Self: ...
    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None, /
    ) -> None: ...

@final
class SimDisk(Disk):
    """An in-memory disk that simulates power loss and I/O errors deterministically.

    Args:
        seed: Random seed. The same seed and sequence of operations produce the same faults.
        capacity: Total bytes after which writes fail with ENOSPC. None means unlimited.
        crash_at: The number of the operation at which power is lost. All operations then fail with EIO until `crash()`.
        write_fail: Probability, from 0 to 1, that a write fails with EIO.
        sync_fail: Probability that a sync fails with EIO. As on Linux, the affected data stays readable, but no later
            sync writes it and a crash loses it.
        sync_stall: Seconds that each sync takes.
    """
    def __init__(
        self,
        seed: int = 0,
        *,
        capacity: int | None = None,
        crash_at: int | None = None,
        write_fail: float = 0.0,
        sync_fail: float = 0.0,
        sync_stall: float = 0.0,
    ) -> None: ...
    def faults(
        self,
        seed: int | None = None,
        *,
        capacity: int | None = None,
        crash_at: int | None = None,
        write_fail: float = 0.0,
        sync_fail: float = 0.0,
        sync_stall: float = 0.0,
    ) -> None:
        """Replace all fault settings and reset the operation count used by `crash_at`.

        The arguments are those of SimDisk. Omitted faults are disabled, and `seed=None` keeps the current seed.
        """
    def crash(self) -> None:
        """Simulate a power loss and restart. Any unsynced data may be lost, and open files then fail with EIO."""
    @property
    def power_off(self) -> bool:
        """Whether the simulated disk is off because of the power loss that the `crash_at` option scheduled.

        The disk stays off until `crash()` is called, which simulates the restart.
        """
    def flip(self, name: str, bit: int) -> None:
        """Simulate corruption by inverting bit number `bit` of the file `name`. The change survives `crash()`.

        Raises ValueError if the bit is beyond the end of the file.
        """
    def stats(self) -> SimStats:
        """Return the disk's operation and fault counters as SimStats."""

@final
class File:
    """An open file, returned by `Disk.lock`."""
    def __init__(self, *args: object, **kwargs: object) -> None: ...
    @property
    def name(self) -> str: ...
    def close(self) -> None:
        """Close the file and release its lock."""
    def __enter__(self) -> Self: ...
    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None, /
    ) -> None: ...
