"""A load generator for a RESP server or cluster. fc/loadgen/respload.h defines how results are counted.

report = run("127.0.0.1", 6379, clients=64, reads=0.9, duration=10)
report["rate"], report["reads"]["latency_us"]["p99"], report["errors"]
"""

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
) -> Report:
    """Run a load test and return its Report. Ctrl-C ends the test early and returns partial results.

    Args:
        pipeline: Requests in flight per client across all nodes, 1 to 4096.
        reads: Fraction of requests that are GET, 0 to 1. The rest are SET.
        keys: Number of distinct keys, chosen uniformly.
        fill: Whether to write every key once before timing starts.
        duration: Seconds to measure.
        warmup: Seconds to run before measuring.
        timeout: Seconds to wait for a connection or a reply.
        progress: Called once per second with (phase, seconds, completed, failed); phase is "fill" or "run".

    Raises:
        ValueError: An option is invalid.
        UnreachableError: The server cannot be reached or rejects a set-up command.
        OSError: The limit on open files is too low.
    """
