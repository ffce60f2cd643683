"""Shared memory queue that carries sampled spans from the proxy (`Proxy.use_tracing`) to an exporter.

    queue = SpanQueue(region)
    for span in queue.take():
        ...

The queue has many producers and one consumer, and never blocks (cext/include/fc/shm/records.h). When it is full,
producers drop their spans and count them. `encode_span` writes a span in the format of OTLP.
"""

import struct
from typing import NamedTuple

from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from libc.string cimport memcpy, memset

from fastcore.shm import RegionError

__all__ = ["Span", "SpanQueue", "encode_field", "encode_span"]

SECTION = "gateway.spans"
# Capacity of the queue of tracing spans. It takes 7 MB and holds one second of spans at 8,000 traced requests per
# second.
SLOTS = 8192

cdef enum:  # Values of SpanKind and SpanFlags in OTLP.
    SERVER = 2, CLIENT = 3, HAS_IS_REMOTE = 0x100, IS_REMOTE = 0x200
cdef bytes STATUS_ERROR = b"\x18\x02"
cdef object FIXED_FIELDS = struct.Struct("<BBBQBQ2sI")  # The tags and values of a span's kind, start, end and flags.


class Span(NamedTuple):
    """The trace data of one HTTP request.

    IDs are W3C Trace Context IDs as integers, and times are Unix nanoseconds. Long strings are truncated.

    Attributes:
        parent: ID of the parent span, or 0 for a root span.
        status: Response status, or 0 if no response was sent.
        error: The service's own code for what went wrong, which may be the client's fault, or "".
        pattern: The paths that the request's route matches, or "".
        route: The name of that route.
        grpc_status: Status of a gRPC call, or None for any other request.
        upstream: Where the request was passed on to: a proxy's upstream, or the channel of a publication.
        client: ID of the client span, or 0 if no target was tried. The remaining fields describe the last attempt.
        upstream_start: Its start, or 0 if that is unknown.
        upstream_status: The status of its response, or 0 if there was none.
        upstream_error: The code of its failure, or "".
    """

    trace: int
    span: int
    parent: int
    start: int
    end: int
    sent_bytes: int
    status: int
    protocol: str
    scheme: str
    method: str
    error: str
    pattern: str
    authority: str
    client_address: str
    path: str
    route: str = ""
    cached: bool = False
    grpc_status: int | None = None
    upstream: str = ""
    client: int = 0
    tries: int = 0
    endpoint: str = ""
    upstream_start: int = 0
    upstream_scheme: str = "http"
    upstream_path: str = ""
    upstream_status: int = 0
    upstream_error: str = ""


cdef str text(const char *p):
    return (<bytes>p).decode("utf-8", "replace")


cdef object span_of(const fc_trace_span *span):
    """Convert a C span to a Span. `tuple.__new__` skips the named tuple's slower Python constructor."""
    return tuple.__new__(Span, (
        int.from_bytes((<const char *>span.trace)[:16], "big"),
        span.span,
        span.parent,
        span.start_ns,
        span.end_ns,
        span.sent_bytes,
        span.status,
        span.version[:3].decode("ascii"),
        "https" if span.secure else "http",
        text(span.method),
        text(span.error),
        text(span.pattern),
        text(span.authority),
        text(span.client_address),
        text(span.path),
        text(span.route),
        bool(span.cached),
        span.grpc_status - 1 if span.grpc_status else None,  # C adds 1, so that 0 can mean that there is none.
        text(span.upstream),
        span.client,
        span.tries,
        text(span.endpoint),
        span.upstream_start_ns,
        "https" if span.upstream_secure else "http",
        text(span.upstream_path),
        span.upstream_status,
        text(span.upstream_error),
    ))


cdef int copy_text(char *field, size_t capacity, str value) except -1:
    """Copy `value` into a zeroed field, truncated so that a terminating NUL remains."""
    cdef bytes encoded = value[:capacity].encode("utf-8", "replace")
    memcpy(field, <const char *>encoded, min(<size_t>len(encoded), capacity - 1))
    return 0


cdef int fill_span(fc_trace_span *s, object span) except -1:
    """Copy the Span `span` into the C struct `s`, truncating long strings. This reverses `span_of`."""
    cdef bytes trace = span.trace.to_bytes(16, "big")
    cdef bytes version = span.protocol.encode("ascii").ljust(3)
    memset(s, 0, sizeof(fc_trace_span))
    memcpy(s.trace, <const char *>trace, 16)
    memcpy(s.version, <const char *>version, 3)
    s.span = span.span
    s.parent = span.parent
    s.client = span.client
    s.start_ns = span.start
    s.end_ns = span.end
    s.upstream_start_ns = span.upstream_start
    s.upstream_status = span.upstream_status
    s.upstream_secure = span.upstream_scheme == "https"
    s.sent_bytes = span.sent_bytes
    s.status = span.status
    s.tries = span.tries
    s.secure = span.scheme == "https"
    s.cached = span.cached
    # C adds 1, so that 0 can mean that there is none.
    s.grpc_status = 0 if span.grpc_status is None else span.grpc_status + 1
    copy_text(s.method, sizeof(s.method), span.method)
    copy_text(s.error, sizeof(s.error), span.error)
    copy_text(s.route, sizeof(s.route), span.route)
    copy_text(s.upstream, sizeof(s.upstream), span.upstream)
    copy_text(s.endpoint, sizeof(s.endpoint), span.endpoint)
    copy_text(s.pattern, sizeof(s.pattern), span.pattern)
    copy_text(s.authority, sizeof(s.authority), span.authority)
    copy_text(s.upstream_path, sizeof(s.upstream_path), span.upstream_path)
    copy_text(s.upstream_error, sizeof(s.upstream_error), span.upstream_error)
    copy_text(s.client_address, sizeof(s.client_address), span.client_address)
    copy_text(s.path, sizeof(s.path), span.path)
    return 0


cdef size_t put_varint(char *out, uint64_t number) noexcept:
    """Write `number` as a varint of Protocol Buffers, and return its length in bytes."""
    cdef size_t n = 0
    while number >= 0x80:
        out[n] = <char>(number | 0x80)
        number = number >> 7
        n = n + 1
    out[n] = <char>number
    return n + 1


cpdef bytes encode_field(uint8_t number, bytes content):
    """Return a length-delimited field of Protocol Buffers. Its `number` must be below 16."""
    cdef char head[11]  # A tag byte and a varint of up to 10 bytes.
    head[0] = number << 3 | 2  # Wire type 2 means length-delimited.
    cdef size_t head_size = 1 + put_varint(head + 1, len(content))
    cdef bytes field = PyBytes_FromStringAndSize(NULL, head_size + len(content))
    memcpy(<char *>field, head, head_size)
    memcpy(<char *>field + head_size, <char *>content, len(content))
    return field


cdef bytes encode_value(value):
    """Return the AnyValue message for a str, a bool or an int that is not negative."""
    cdef char number[11]  # A tag byte and a varint of up to 10 bytes.
    if isinstance(value, str):
        return encode_field(1, (<str>value).encode())  # Field 1 is string_value.
    cdef int field = 2 if isinstance(value, bool) else 3  # These are bool_value and int_value.
    number[0] = field << 3  # This is the tag. Its wire type is 0, a varint.
    return number[:1 + put_varint(number + 1, value)]


def encode_span(span, str name not None, dict attributes not None, *, bint is_client, bint failed):
    """Return the server or client span of a request as an element of ScopeSpans.spans in OTLP's trace.proto.

    Attributes whose value is None or "" are omitted.
    """
    if is_client:
        span_id = span.client
        parent = span.span
        start = span.upstream_start or span.start
    else:
        span_id = span.span
        parent = span.parent
        start = span.start
    # The numbers of the fields are 1 trace_id, 2 span_id, 4 parent_span_id, 5 name, 6 kind, 7 and 8 the start and end
    # times, 9 attributes, 15 status and 16 flags.
    cdef list fields = [encode_field(1, span.trace.to_bytes(16, "big")), encode_field(2, span_id.to_bytes(8, "big"))]
    if parent:
        fields.append(encode_field(4, parent.to_bytes(8, "big")))
    fields.append(encode_field(5, name.encode()))
    flags = HAS_IS_REMOTE
    if parent and not is_client:
        flags |= IS_REMOTE
    kind = CLIENT if is_client else SERVER
    # Each value follows its tag, which is `number << 3 | wire type`. The tag of field 16 takes two bytes.
    fields.append(FIXED_FIELDS.pack(6 << 3, kind, 7 << 3 | 1, start, 8 << 3 | 1, span.end, b"\x85\x01", flags))
    for key, value in attributes.items():
        if value is not None and value != "":
            key_value = encode_field(1, (<str?>key).encode()) + encode_field(2, encode_value(value))
            fields.append(encode_field(9, key_value))
    fields.append(encode_field(15, STATUS_ERROR if failed else b""))
    return encode_field(2, b"".join(fields))  # Field 2 of ScopeSpans is `spans`.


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
        error = fc_records_open(&self.q, region.address(section, size, align=64), slots, sizeof(fc_trace_span))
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
