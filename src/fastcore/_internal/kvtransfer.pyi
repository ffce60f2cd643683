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
    def take(self, is_last: bool = False) -> list[Batch | LargeValue]: ...

class RdbError(Exception):
    offset: int
    db: int
    key: bytes | None
    unsupported: bool
    def __init__(
        self, reason: str, offset: int, db: int = 0, key: bytes | None = None, unsupported: bool = False
    ) -> None: ...

@final
class RdbReader:
    def __new__(cls, file: IO[bytes], memory_max: int) -> Self: ...
    @property
    def position(self) -> int: ...
    def read(self, batcher: Batcher) -> bool: ...

@final
class SnapshotReader:
    def __init__(self, path: str | os.PathLike[str]) -> None: ...
    def read(self, batcher: Batcher | None = None) -> bool: ...
    @property
    def position(self) -> int: ...
    def close(self) -> None: ...
    def __enter__(self) -> Self: ...
    def __exit__(self, *error: object) -> None: ...
