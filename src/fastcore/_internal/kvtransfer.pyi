"""Turns Redis's RDB files and the store's snapshot files into batches of RESTORE requests.

    batcher = Batcher(1 << 20, 1 << 28)
    with SnapshotReader("backup/3.copy") as snapshot:     # or RdbReader(file, memory_max)
        while snapshot.read(batcher):
            for batch in batcher.take():
                ...

No Python object is created per key. About a megabyte is in memory at a time, or one value if that is larger.
"""

import os
from collections.abc import Mapping
from typing import IO, NamedTuple, Self, final

__all__ = ["MARKER", "Batch", "Batcher", "LargeValue", "RdbError", "RdbReader", "SnapshotReader"]

MARKER: bytes

class Batch(NamedTuple):
    db: int
    size: int
    requests: bytes

class LargeValue(NamedTuple):
    db: int
    key: bytes
    expires_ms: int
    payload: bytes

@final
class Batcher:
    """Collects what a reader finds. Keys become a Batch of `size` encoded requests for one database, or a LargeValue.

    Args:
        batch_bytes: The size at which a batch ends. With 0, keys are only counted.
        value_bytes: The size of a key and its payload above which they become a LargeValue.
        databases: The target's database for each database to keep. If empty, all keep their numbers.
        replace: Whether the requests overwrite existing keys.
    """
    def __new__(
        cls,
        batch_bytes: int = 0,
        value_bytes: int = 0,
        databases: Mapping[int, int] | None = None,
        replace: bool = True,
    ) -> Self: ...
    @property
    def keys(self) -> int: ...
    @property
    def databases(self) -> set[int]: ...
    @property
    def modules(self) -> set[str]: ...
    @property
    def libraries(self) -> list[bytes]: ...
    @property
    def system(self) -> dict[bytes, bytes]: ...
    def take(self, is_last: bool = False) -> list[Batch | LargeValue]:
        """Remove and return the complete batches and large values. With `is_last`, complete the open batch first."""

class RdbError(Exception):
    """The file is corrupt, or has something that the store cannot hold."""

    offset: int
    db: int
    key: bytes | None
    unsupported: bool
    def __init__(
        self, reason: str, offset: int, db: int = 0, key: bytes | None = None, unsupported: bool = False
    ) -> None: ...

@final
class RdbReader:
    """Reads a binary RDB file, from its current position. Raises RdbError and OSError.

    Args:
        memory_max: Maximum size of one value in bytes, in the file and when decoded.
    """
    def __new__(cls, file: IO[bytes], memory_max: int) -> Self: ...
    @property
    def position(self) -> int:
        """The number of bytes parsed so far."""
    def read(self, batcher: Batcher) -> bool:
        """Validate the next megabyte and pass its contents to `batcher`. Return False at the end of an intact file."""

@final
class SnapshotReader:
    """Reads the snapshot file `path`. Its methods raise OSError, with EBADMSG if the file is damaged."""
    def __init__(self, path: str | os.PathLike[str]) -> None: ...
    def read(self, batcher: Batcher | None = None) -> bool:
        """Verify the next block, and pass its keys to `batcher`, if any. Return False at the end of an intact file."""
    @property
    def position(self) -> int:
        """The number of bytes read so far."""
    def close(self) -> None:
        """Close the file. Further calls have no effect."""
    def __enter__(self) -> Self: ...
    def __exit__(self, *error: object) -> None: ...
