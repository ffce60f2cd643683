from collections.abc import Iterable
from typing import Final, Literal, NamedTuple, SupportsIndex, TypeVar, final, overload

__all__ = [
    "PRIORITY_MAX",
    "RUN_AT_MAX",
    "WEIGHT_MAX",
    "Depth",
    "DuplicateJobError",
    "Job",
    "JobIndex",
    "JobIndexFullError",
]

PRIORITY_MAX: Final[int]
RUN_AT_MAX: Final[int]
WEIGHT_MAX: Final[int]

_T = TypeVar("_T")

class Job(NamedTuple):
    id: int | str | bytes
    queue: str
    priority: int
    run_at: int

class Depth(NamedTuple):
    ready: int
    delayed: int

class JobIndexFullError(RuntimeError): ...
class DuplicateJobError(ValueError): ...

@final
class JobIndex:
    def __new__(
        cls,
        *,
        max_jobs: int | None = None,
        max_queues: int = 65536,
        max_bytes: int | None = None,
        oldest_every: int = 16,
    ) -> JobIndex: ...
    def __len__(self) -> int: ...
    def __contains__(self, id: object, /) -> bool: ...
    def add(
        self, id: int | str | bytes, queue: str, priority: SupportsIndex = 0, run_at: SupportsIndex = 0
    ) -> None: ...
    def add_many(
        self, ids: Iterable[int | str | bytes], queue: str, priority: SupportsIndex = 0, run_at: SupportsIndex = 0
    ) -> None: ...
    def remove(self, id: int | str | bytes) -> None: ...
    def discard(self, id: int | str | bytes) -> bool: ...
    @overload
    def get(self, id: int | str | bytes) -> Job | None: ...
    @overload
    def get(self, id: int | str | bytes, default: _T) -> Job | _T: ...
    def move(
        self,
        id: int | str | bytes,
        *,
        queue: str | None = None,
        priority: SupportsIndex | None = None,
        run_at: SupportsIndex | None = None,
    ) -> None: ...
    def claim(
        self,
        queues: str | Iterable[str],
        now: SupportsIndex,
        n: SupportsIndex = 1,
        order: Literal["fair", "strict"] = "fair",
    ) -> list[Job]: ...
    def peek(
        self, queues: str | Iterable[str], now: SupportsIndex, order: Literal["fair", "strict"] = "fair"
    ) -> Job | None: ...
    def next_run_at(self, queues: str | Iterable[str]) -> int | None: ...
    def queues(self) -> list[str]: ...
    def depth(self, queue: str, now: SupportsIndex) -> Depth: ...
    def page(
        self,
        queue: str,
        after: bytes | None = None,
        limit: SupportsIndex = 100,
        *,
        due: SupportsIndex | None = None,
        not_due: SupportsIndex | None = None,
    ) -> tuple[list[Job], bytes | None]: ...
    def pause(self, queue: str) -> None: ...
    def resume(self, queue: str) -> None: ...
    def paused(self, queue: str) -> bool: ...
    def set_weight(self, queue: str, weight: SupportsIndex) -> None: ...
    def weight(self, queue: str) -> int: ...
    def drop(self, queue: str) -> int: ...
    def purge(self, n: SupportsIndex = 1000) -> int: ...
    def clear(self) -> None: ...
    @property
    def nbytes(self) -> int: ...
