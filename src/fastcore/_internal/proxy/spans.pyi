"""Shared memory queue that carries sampled spans from the proxy (`Proxy.use_tracing`) to an exporter.

    queue = SpanQueue(region)
    for span in queue.take():
        ...

The queue has many producers and one consumer, and never blocks (cext/include/fc/shm/records.h). When it is full,
producers drop their spans and count them. `encode_span` writes a span in the format of OTLP.
"""

from typing import Final, NamedTuple

from typing_extensions import disjoint_base

from fastcore.shm import Region

__all__ = ["Span", "SpanQueue", "encode_field", "encode_span"]

SECTION: Final[str]
SLOTS: Final[int]

class Span(NamedTuple):
    """The trace data of one HTTP request.

    IDs are W3C Trace Context IDs as integers, and times are Unix nanoseconds. Long strings are truncated.

    Attributes:
        parent: ID of the parent span, or 0 for a root span.
        client: Span ID that was sent to the upstream, or 0 if no upstream was contacted.
        upstream_start: Start of the last upstream attempt, or 0.
        upstream_response: Arrival of that attempt's response head, or 0.
        status: Response status, or 0 if no response was sent.
        upstream: Where the request was passed on to: a proxy's upstream, or the channel of a publication.
        grpc_status: Status of a gRPC call, or None for any other request.
    """

    trace: int
    span: int
    parent: int
    client: int
    start: int
    end: int
    upstream_start: int
    upstream_response: int
    sent_bytes: int
    status: int
    tries: int
    protocol: str
    scheme: str
    cached: bool
    method: str
    error: str
    route: str
    upstream: str
    endpoint: str
    host: str
    client_address: str
    path: str
    grpc_status: int | None = None

def encode_field(number: int, content: bytes) -> bytes:
    """Return a length-delimited field of Protocol Buffers. Its `number` must be below 16."""

def encode_span(
    span: Span, name: str, attributes: dict[str, str | int | None], *, is_client: bool, failed: bool
) -> bytes:
    """Return the server or client span of a request as an element of ScopeSpans.spans in OTLP's trace.proto.

    Attributes whose value is None or "" are omitted.
    """

@disjoint_base
class SpanQueue:
    """A bounded queue of spans in a shared memory region.

    Args:
        slots: Capacity. Must be a power of two, and the same in all processes.

    Raises:
        RegionError: The region is full, or the section is locked or has an incompatible layout.
    """
    def __init__(self, region: Region, *, slots: int = ..., section: str = ...) -> None: ...
    @property
    def pending(self) -> int:
        """The number of spans that have not been taken yet."""
    def put(self, span: Span) -> bool:
        """Add a span without blocking, and return whether the queue had space for it."""
    def take(self, limit: int = 512) -> list[Span]:
        """Remove and return up to `limit` of the oldest spans without blocking.

        The list is empty if another process is taking spans at the same time.
        """
