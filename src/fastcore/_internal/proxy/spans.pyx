"""Shared memory queue that carries sampled spans from the proxy (`Proxy.use_tracing`) to an exporter.

    queue = SpanQueue(region)
    for span in queue.take():
        ...

The queue has many producers and one consumer, and never blocks (cext/include/fc/shm/records.h). When it is full,
producers drop their spans and count them.
"""

from typing import NamedTuple

from cpython.mem cimport PyMem_Free, PyMem_Malloc
from libc.string cimport memcpy, memset

from fastcore.shm import RegionError

__all__ = ["Span", "SpanQueue"]

SECTION = "gateway.spans"
# Capacity of the queue of tracing spans. It takes 5 MB and holds one second of spans at 8,000 traced requests per
# second.
SLOTS = 8192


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


cdef int copy_text(char *field, size_t capacity, str value) except -1:
    """Copy `value` into a zeroed field, truncated so that a terminating NUL remains."""
    cdef bytes encoded = value[:capacity].encode("utf-8", "replace")
    memcpy(field, <const char *>encoded, min(<size_t>len(encoded), capacity - 1))
    return 0


cdef int fill_span(fc_trace_span *s, object span) except -1:
    cdef bytes trace = span.trace.to_bytes(16, "big"), version = span.protocol.encode("ascii").ljust(3)
    memset(s, 0, sizeof(fc_trace_span))
    memcpy(s.trace, <const char *>trace, 16)
    memcpy(s.version, <const char *>version, 3)
    s.span, s.parent, s.client = span.span, span.parent, span.client
    s.start_ns, s.end_ns = span.start, span.end
    s.upstream_start_ns, s.upstream_response_ns = span.upstream_start, span.upstream_response
    s.sent_bytes, s.status, s.tries = span.sent_bytes, span.status, span.tries
    s.secure, s.cached = span.scheme == "https", span.cached
    s.grpc_status = 0 if span.grpc_status is None else span.grpc_status + 1
    copy_text(s.method, sizeof(s.method), span.method)
    copy_text(s.error, sizeof(s.error), span.error)
    copy_text(s.route, sizeof(s.route), span.route)
    copy_text(s.upstream, sizeof(s.upstream), span.upstream)
    copy_text(s.endpoint, sizeof(s.endpoint), span.endpoint)
    copy_text(s.host, sizeof(s.host), span.host)
    copy_text(s.client_address, sizeof(s.client_address), span.client_address)
    copy_text(s.path, sizeof(s.path), span.path)
    return 0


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

    @property
    def pending(self):
        """The number of spans that have not been taken yet."""
        return fc_records_count(&self.q)

    def put(self, span):
        """Add a span without blocking, and return whether the queue had space for it."""
        cdef fc_trace_span filled
        cdef uint64_t ticket = 0
        fill_span(&filled, span)  # An invalid span must fail before a slot is reserved.
        cdef void *slot = fc_records_put(&self.q, &ticket)
        if slot is NULL:
            return False
        memcpy(slot, &filled, sizeof(fc_trace_span))
        fc_records_publish(&self.q, ticket)
        return True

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
