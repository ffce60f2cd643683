"""An HTTP load generator for one URL. fc/loadgen/loadgen.h defines the failure categories.

    report = run("http://127.0.0.1:8080/", connections=64, duration=10, rate=20_000)
    report["rate"], report["latency_us"]["p99"], report["errors"]

Without `rate`, each connection sends a request as soon as the previous one completes (closed loop). With it, requests
follow a fixed schedule and latency is measured from the scheduled time (open loop), which avoids coordinated omission.
"""

from collections.abc import Callable, Iterable
from typing import Final, TypedDict, final, type_check_only

__all__ = ["Generator", "UnreachableError", "run"]

SLICE: Final[float]
QUANTILES: Final[dict[str, float]]
FAILURES: Final[dict[str, int]]

class UnreachableError(Exception):
    """The load generator could not connect to the target."""

@type_check_only
class Report(TypedDict):
    url: str
    options: dict[str, object]
    interrupted: bool  # ended by stop() or Ctrl-C
    seconds: float  # length of the window: the duration, or until the last response if `requests` ended the run
    requests: int  # = responses + failed + unfinished
    responses: int
    unfinished: int  # in flight when it was interrupted
    unsent: int  # open loop: due in the window, but no connection was ever free
    failed: int
    errors: dict[str, int]  # connect, reset_before_response, cut_response, timeout, bad_response
    causes: dict[str, int]  # connect and bad_response failures by error message
    statuses: dict[str, int]
    status_classes: dict[str, int]  # 1xx to 5xx
    rate: float  # responses a second that arrived within the window
    bytes_per_second: float  # received within the window
    bytes_received: int  # whole run
    bytes_sent: int
    latency_us: dict[str, float] | None  # min mean p50 p90 p99 p99.9 max; None without responses
    connections: dict[str, int]  # opened, closed_idle, connects_failed, unsolicited
    warmup: dict[str, int]  # requests, responses, failed

@final
class Generator:
    """A load test against one URL, advanced by calls of `step`. The function `run` performs a whole test.

    Args:
        connections: Number of connections. With keep-alive, all are opened before timing starts.
        duration: Seconds to measure. Either this or `requests` is required.
        requests: Maximum number of measured requests.
        rate: Total requests per second. None sends as fast as the server responds.
        keepalive: False opens a connection per request and includes connecting in the latency.
        pipeline: Requests in flight per connection, 1 to 1024.
        timeout: Seconds to wait for a complete response.
        connect_timeout: Seconds to wait for a connection.
        warmup: Seconds to run before measuring; reported separately.

    Raises:
        ValueError: An option is invalid.
        UnreachableError: The target does not accept connections.
        OSError: The limit on open files is too low.
    """
    @property
    def url(self) -> str: ...
    @property
    def options(self) -> dict[str, object]: ...
    def __new__(
        cls,
        url: str,
        *,
        connections: int = 64,
        duration: float | None = None,
        requests: int | None = None,
        rate: float | None = None,
        keepalive: bool = True,
        pipeline: int = 1,
        method: str = "GET",
        headers: Iterable[tuple[str, str]] = (),
        body: bytes = b"",
        timeout: float = 10.0,
        connect_timeout: float = 3.0,
        warmup: float = 0.0,
    ) -> Generator: ...
    def step(self, seconds: float = 0.1) -> bool:
        """Run for up to `seconds`. Returns True once the test has ended and no request is in flight."""
    def stop(self) -> None:
        """Stop immediately. Requests in flight are reported as `unfinished`."""
    def progress(self) -> tuple[float, int, int, int]:
        """Return (seconds measured, responses, failures, requests in flight)."""
    def report(self) -> Report:
        """Return the results so far as a Report."""

def run(
    url: str,
    *,
    progress: Callable[[float, int, int, int], object] | None = None,
    connections: int = 64,
    duration: float | None = None,
    requests: int | None = None,
    rate: float | None = None,
    keepalive: bool = True,
    pipeline: int = 1,
    method: str = "GET",
    headers: Iterable[tuple[str, str]] = (),
    body: bytes = b"",
    timeout: float = 10.0,
    connect_timeout: float = 3.0,
    warmup: float = 0.0,
) -> Report:
    """Run a load test and return its Report. Ctrl-C ends the test early and returns partial results.

    Args:
        progress: Called once per second with (seconds, responses, failures, in_flight).
        **options: Passed to Generator.
    """

def allow_descriptors(connections: int) -> None:
    """Raise the soft limit on open files to fit `connections` sockets. Raises OSError if the hard limit is too low."""
