from collections.abc import Callable
from typing import Final, Literal, TypedDict, type_check_only

from fastcore._internal.loadgen import UnreachableError as UnreachableError

__all__ = ["UnreachableError", "run"]

SLICE: Final[float]
QUANTILES: Final[dict[str, float]]

@type_check_only
class _Reads(TypedDict):
    completed: int
    missing: int
    latency_us: dict[str, float] | None

@type_check_only
class _Writes(TypedDict):
    completed: int
    latency_us: dict[str, float] | None

@type_check_only
class Report(TypedDict):
    """Load test results. Reads and writes cover the measurement phase; the other counts cover the whole run.

    Latency in microseconds: mean, p50, p99, p99.9."""

    seconds: float
    rate: float
    """Successful requests per second."""
    reads: _Reads
    writes: _Writes
    failed: int
    errors: dict[str, int]
    """Counts by error prefix, such as OOM, or by connection failure: unreachable, closed, timeout, protocol."""
    redirected: int
    """Times MOVED was followed."""
    connections: int
    cpu_seconds: float
    """CPU time used by the load generator."""
    interrupted: bool

def run(
    host: str,
    port: int,
    *,
    cluster: bool = False,
    clients: int = 64,
    pipeline: int = 1,
    reads: float = 0.9,
    keys: int = 100_000,
    value_bytes: int = 100,
    fill: bool = True,
    duration: float = 10.0,
    warmup: float = 0.5,
    timeout: float = 10.0,
    user: str = "",
    password: str = "",
    progress: Callable[[Literal["fill", "run"], float, int, int], object] | None = None,
) -> Report: ...
