"""Reads Redis's RDB files, for `fastcore kv import`.

    with open("dump.rdb", "rb") as file:
        for record in RdbReader(file, memory_max):
            ...

One value is in memory at a time.
"""

from typing import IO, NamedTuple, Self, final

__all__ = ["Key", "Library", "ModuleData", "RdbError", "RdbReader"]

class Key(NamedTuple):
    """A key with its RESTORE payload, and the reply of CHECKSUM once it is restored. `expires_ms` is 0 without a TTL."""

    offset: int
    db: int
    name: bytes
    expires_ms: int
    checksum: int
    payload: bytes

class Library(NamedTuple):
    """A function library."""

    offset: int
    code: bytes

class ModuleData(NamedTuple):
    """A module's data that belongs to no key, such as a search index."""

    offset: int
    name: str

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
    """Iterates over the records of a binary file, from its current position. Raises RdbError and OSError.

    Args:
        memory_max: Maximum size of one value in bytes, in the file and when decoded.
    """

    def __new__(cls, file: IO[bytes], memory_max: int) -> Self: ...
    @property
    def position(self) -> int:
        """The number of bytes parsed so far."""
    def __iter__(self) -> Self: ...
    def __next__(self) -> Key | Library | ModuleData: ...
