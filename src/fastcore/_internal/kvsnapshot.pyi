"""Reads the snapshot files of the key-value store as Redis commands, for restoring backups.

    with SnapshotReader("backup/3.copy") as snapshot:
        while (parts := snapshot.read(node_of_slot)) is not None:
            for node, (requests, count) in enumerate(parts):
                ...                                  # Send the requests to the node and read `count` replies.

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
    def read(self, node_of_slot: bytes) -> list[tuple[bytes, int]] | None:
        """Convert the next block to commands, or return None at the end of an intact file.

        Args:
            node_of_slot: One byte per hash slot, with the index of the node that owns it.

        Returns:
            For each node index, the encoded requests and their number.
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
