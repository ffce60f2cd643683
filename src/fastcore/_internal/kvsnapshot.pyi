"""Reads the snapshot files of the key-value store as Redis commands, for restoring backups.

    with SnapshotReader("backup/3.copy") as snapshot:
        while (commands := snapshot.read()) is not None:
            for db, slot, key, request in commands:
                ...                                  # Send the request to the node that serves the slot.

One block is in memory at a time, except that a large collection is loaded completely.
"""

from os import PathLike
from types import TracebackType
from typing import Self, final

__all__ = ["SnapshotReader"]

@final
class SnapshotReader:
    """Reads the snapshot file `path`. Its methods raise OSError, with EBADMSG if the file is damaged."""
    def __init__(self, path: str | PathLike[str]) -> None: ...
    def read(self) -> list[tuple[int, int, bytes, bytes]] | None:
        """Convert the next block to commands, or return None at the end of an intact file.

        Returns:
            The database, the hash slot, the key and the encoded request of each command. A block has all commands of
            its keys, and the first command for a key overwrites or deletes it.
        """
    def verify(self) -> bool:
        """Check the next block of the snapshot for damage. Return True, or False at the end of an intact file."""
    @property
    def position(self) -> int:
        """The number of bytes read so far."""
    def close(self) -> None:
        """Close the file. Further calls have no effect."""
    def __enter__(self) -> Self: ...
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None: ...
