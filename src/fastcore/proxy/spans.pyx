"""Shared memory queue that carries sampled spans from the proxy (`Proxy.use_tracing`) to an exporter.

    queue = SpanQueue(region)
    for span in queue.take():
        ...

The queue has many producers and one consumer, and never blocks (cext/include/fc/shm/records.h). When it is full,
producers drop their spans and count them.
"""

from typing import NamedTuple

from cpython.mem cimport PyMem_Free, PyMem_Malloc

from fastcore.shm import RegionError

__all__ = ["Span", "SpanQueue"]

SECTION = "gateway.spans"
# Capacity of the queue of tracing spans. It takes 5 MB and holds one second of spans at 8,000 traced requests per
# second.
SLOTS = 8192


class Span(NamedTuple):
    """The trace data of one proxied request.

    IDs are W3C Trace Context IDs as integers, and times are Unix nanoseconds. Long strings are truncated.

    Attributes:
        parent: ID of the parent span, or 0 for a root span.
        client: Span ID that was sent to the upstream, or 0 if no upstream was contacted.
        upstream_start: Start of the last upstream attempt, or 0.
        upstream_response: Arrival of that attempt's response head, or 0.
        status: Response status, or 0 if no response was sent.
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


cdef str text(const char *p):
    return (<bytes>p).decode("utf-8", "replace")


cdef object span_of(const fc_trace_span *s):
    return Span(
        trace=int.from_bytes((<const char *>s.trace)[:16], "big"),
        span=s.span,
        parent=s.parent,
        client=s.client,
        start=s.start_ns,
        end=s.end_ns,
        upstream_start=s.upstream_start_ns,
        upstream_response=s.upstream_response_ns,
        sent_bytes=s.sent_bytes,
        status=s.status,
        tries=s.tries,
        protocol=s.version[:3].decode("ascii"),
        scheme="https" if s.secure else "http",
        cached=bool(s.cached),
        method=text(s.method),
        error=text(s.error),
        route=text(s.route),
        upstream=text(s.upstream),
        endpoint=text(s.endpoint),
        host=text(s.host),
        client_address=text(s.client_address),
        path=text(s.path),
        grpc_status=s.grpc_status - 1 if s.grpc_status else None,
    )


cdef class SpanQueue:
    """A bounded queue of spans in a shared memory region.

    Args:
        slots: Capacity. Must be a power of two, and the same in all processes.

    Raises:
        RegionError: The region is full, or the section is locked or has an incompatible layout.
    """

    def __init__(self, Region region, *, slots=SLOTS, section=SECTION):
        cdef uint64_t size
        if not 0 < slots <= FC_RECORDS_SLOTS_MAX or slots & (slots - 1):
            raise ValueError(f"slots must be a power of two up to {FC_RECORDS_SLOTS_MAX}, not {slots!r}")
        size = fc_records_size(slots, sizeof(fc_trace_span))
        self.region = region
        error = fc_records_open(&self.q, region.address(section, size, 64), slots, sizeof(fc_trace_span))
        if error == FC_RECORDS_EBUSY:
            raise RegionError(f"cannot open the span queue in section {section!r}: another process holds its lock")
        if error:
            raise RegionError(f"shared memory section {section!r} is not a span queue of this version and size")

    def take(self, uint32_t limit=512):
        """Remove and return up to `limit` of the oldest spans without blocking.

        The list is empty if another process is taking spans at the same time.
        """
        cdef fc_trace_span *buffer = <fc_trace_span *>PyMem_Malloc(limit * sizeof(fc_trace_span))
        cdef uint32_t i, n
        if buffer is NULL:
            raise MemoryError
        try:
            n = fc_records_take(&self.q, buffer, limit, fc_monotonic_ns())
            return [span_of(&buffer[i]) for i in range(n)]
        finally:
            PyMem_Free(buffer)
