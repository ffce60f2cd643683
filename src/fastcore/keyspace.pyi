from collections.abc import Iterator
from typing import Literal, NamedTuple, final

__all__ = ["Keyspace", "KeyspaceStats"]

_Word = bytes | str | int

class KeyspaceStats(NamedTuple):
    keys: int
    expires: int
    bytes: int
    hits: int
    misses: int
    expired: int

@final
class Keyspace:
    @property
    def index(self) -> int: ...
    def __new__(cls, *, seed: bytes | None = None, max_bytes: int = 0) -> Keyspace: ...
    def run(
        self,
        *words: _Word,
        now: int | None = None,
        index: int | None = None,
        seed: int | None = None,
        protocol: Literal[2, 3] = 2,
    ) -> bytes | None: ...
    def version(self, key: _Word, /, *, now: int | None = None) -> int: ...
    def sweep(self, now: int | None = None, *, seconds: float = 0.001) -> int: ...
    def stats(self) -> KeyspaceStats: ...
    def checksum(self, now: int, *, step_bytes: int = 65536) -> Iterator[int | None]: ...
    def snapshot(self, *, chunk_bytes: int = 65536) -> Iterator[bytes]: ...
    def load(self, chunk: bytes, /) -> None: ...
