import io
from typing import IO, Any, Final

from _typeshed import ReadableBuffer

from fastcore.metrics import Metrics

__all__ = [
    "BUFFER_BYTES",
    "HELPER_VARIABLE",
    "LineWriter",
    "detach",
    "drain",
    "install",
    "publish_drops",
    "reserve_capacity",
    "use_json",
]

BUFFER_BYTES: Final[int]
HELPER_VARIABLE: Final[str]

def install(*, helper: bool = False, burst_wait: float | None = None) -> None: ...
def detach() -> None: ...
def reserve_capacity() -> None: ...
def use_json(enabled: bool) -> None: ...
def drain() -> None: ...
def publish_drops(metrics: Metrics) -> None: ...

class LineWriter(io.BufferedIOBase):
    name: str | int
    mode: str
    raw: io.RawIOBase
    def __init__(self, file: IO[Any], owns_file: bool = False) -> None: ...
    def write(self, data: ReadableBuffer) -> int: ...
    def truncate(self, size: int | None = None) -> int: ...
    def seek(self, offset: int, whence: int = ...) -> int: ...
