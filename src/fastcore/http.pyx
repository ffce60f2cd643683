"""A strict sans-I/O HTTP/1.1 parser (RFC 9112, RFC 9110).

`feed(data)` parses a connection's byte stream into events, including bodies and pipelined messages. `parse_head(data)`
is a faster, stateless call that parses only the message head: the start line and headers. Parsing happens in C, and
headers become Python objects only when accessed.

Input that two implementations could interpret differently is rejected. Each leniency is an `allow_*` option that is off
by default. See cext/include/fc/proto/http1.h for the rules.
"""

from collections import deque

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_GET_SIZE
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.list cimport PyList_New, PyList_SET_ITEM
from cpython.object cimport PyObject
from cpython.ref cimport Py_INCREF, Py_XDECREF
from cpython.tuple cimport PyTuple_New, PyTuple_SET_ITEM
from libc.string cimport memcmp, memcpy

from fastcore._internal.pickling import reduce_exception

__all__ = [
    "Data",
    "EndOfMessage",
    "Event",
    "Headers",
    "LocalProtocolError",
    "Message",
    "ProtocolError",
    "RemoteProtocolError",
    "Request",
    "RequestParser",
    "Response",
    "ResponseParser",
    "chunk",
]


class ProtocolError(Exception):
    """Base class of HTTP protocol errors.

    Attributes:
        code: A short identifier, such as "bad_method".
        status: The HTTP status that a server should respond with.
        offset: The byte offset of the error.
        events: The events that `feed` parsed before the error.
    """

    def __init__(self, message, *, code, status, offset):
        super().__init__(message)
        self.code = code
        self.status = status
        self.offset = offset
        self.events = []

    __reduce__ = reduce_exception


class RemoteProtocolError(ProtocolError):
    """The peer sent invalid HTTP.

    `offset` is the position of the invalid byte. It counts from the start of the message or, for an error in the body,
    from the first body byte in the current `feed` call.
    """


class LocalProtocolError(ProtocolError):
    """The parser was misused, for example by calling `feed` while it is paused or after it has failed.

    The `status` attribute, which is the HTTP status to respond with, is 500.
    """


# The values of `ProtocolError.code`, in the order of the C enum fc_http1_error.
cdef tuple ERROR_CODES = (
    "ok", "bad_method", "bad_target", "bad_target", "bad_target", "bad_version", "unsupported_version", "bad_status",
    "bad_reason", "bad_line_end", "bad_field_name", "bad_field_value", "obs_fold", "bad_host", "bad_length",
    "bad_coding", "unsupported_coding", "length_and_coding", "head_too_large", "target_too_long", "too_many_fields",
    "bad_chunk", "bad_expect",
)

include "http_messages.pxi"


def chunk(data):
    """Encode non-empty `data` as one chunk of the chunked transfer coding. End the body with b"0\\r\\n\\r\\n"."""
    cdef char head[FC_CHUNK_HEAD_MAX]
    cdef Py_buffer view
    cdef bytes encoded
    cdef char *target
    cdef size_t head_size
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    try:
        if view.len == 0:
            raise ValueError("data must not be empty, because an empty chunk would end the body")
        head_size = fc_chunk_head(head, view.len)
        encoded = PyBytes_FromStringAndSize(NULL, head_size + view.len + 2)
        target = PyBytes_AS_STRING(encoded)
        memcpy(target, head, head_size)
        memcpy(target + head_size, view.buf, view.len)
        memcpy(target + head_size + view.len, b"\r\n", 2)
    finally:
        PyBuffer_Release(&view)
    return encoded


cdef enum State:
    HEAD
    LENGTH
    CHUNKED
    TRAILERS
    UNTIL_CLOSE
    PAUSED       # After CONNECT or an upgrade, later bytes may belong to another protocol.
    CLOSED
    FAILED


cdef class Parser:
    """Base class of RequestParser and ResponseParser, which implements limits, connection state and body framing."""

    cdef fc_http1_limits limits
    cdef uint32_t trailer_bytes_max
    cdef fc_http1_head head         # Reusable struct that receives the C parser's results.
    cdef State state
    cdef State next_state                # State to enter after the current message.
    cdef uint64_t remaining              # Remaining bytes of a Content-Length body.
    cdef fc_chunked chunks
    cdef uint32_t chunk_ext_max
    cdef bytearray pending          # The buffered bytes of an incomplete message head or trailer section.
    # Unparsed bytes that followed a CONNECT or upgrade message and may belong to another protocol.
    cdef bytes rest

    def __cinit__(self):
        self.state = HEAD
        self.pending = bytearray()
        self.rest = b""

    def __dealloc__(self):
        PyMem_Free(self.head.fields)

    cdef int configure(self, list flags, max_head_bytes, max_target_bytes, max_fields, max_chunk_ext_bytes,
                       max_trailer_bytes) except -1:
        """Validate and store the limits. `flags` lists a pair (enabled, FC_HTTP1_LENIENT_* bit) for each leniency."""
        for name, value, minimum, maximum in (
            ("max_head_bytes", max_head_bytes, 1, 2**30),
            ("max_target_bytes", max_target_bytes, 1, 2**30),
            ("max_trailer_bytes", max_trailer_bytes, 2, 2**30),
            ("max_fields", max_fields, 0, 2**16),
            ("max_chunk_ext_bytes", max_chunk_ext_bytes, 0, 2**16),
        ):
            if not minimum <= value <= maximum:
                raise ValueError(f"{name} must be from {minimum} to {maximum}, not {value!r}")
        self.limits.flags = sum([bit for enabled, bit in flags if enabled])
        self.limits.head_bytes_max = max_head_bytes
        self.limits.target_bytes_max = max_target_bytes
        self.trailer_bytes_max = max_trailer_bytes
        self.chunk_ext_max = max_chunk_ext_bytes
        PyMem_Free(self.head.fields)
        self.head.fields_max = max_fields
        self.head.fields = <fc_http1_field *>PyMem_Malloc((max_fields or 1) * sizeof(fc_http1_field))
        if self.head.fields == NULL:
            raise MemoryError
        return 0

    # --- methods that subclasses must implement ---------------------------------------------------------------------
    cdef int parse(self, const char *p, size_t n, size_t seen) except? -3:
        """Parse the start line and headers in the `n` bytes at `p` into `self.head`.

        `seen` is the number of those bytes that an earlier, incomplete attempt has already scanned. Returns the number
        of bytes parsed, FC_HTTP1_PARTIAL or FC_HTTP1_ERROR.
        """
        raise NotImplementedError

    cdef int begin(self, const char *p, Py_ssize_t n, list events) except -1:
        """Append a Request or Response event to `events`, and prepare the parser to read the message's body.

        The `n` bytes at `p` are the start line and headers that were just parsed.
        """
        raise NotImplementedError

    cdef int error_status(self, int error) except -1:
        raise NotImplementedError

    # --- heads and trailers -----------------------------------------------------------------------------------------
    cdef object failure(self, int error, Py_ssize_t offset):
        text = fc_http1_error_text(<fc_http1_error>error).decode()
        return RemoteProtocolError(f"{text} (byte {offset})", code=ERROR_CODES[error],
                                   status=self.error_status(error), offset=offset)

    cdef int parse_section(self, const char *p, size_t n, size_t seen) except? -3:
        """Parse the headers or trailers at `p`. Return their length in bytes, or FC_HTTP1_PARTIAL if incomplete."""
        cdef fc_http1_limits limits
        cdef int end
        if self.state == TRAILERS:
            limits = self.limits
            limits.head_bytes_max = self.trailer_bytes_max
            end = fc_http1_parse_trailers(p, n, seen, &limits, &self.head)
        else:
            end = self.parse(p, n, seen)
        if end == FC_HTTP1_ERROR:
            raise self.failure(self.head.error, self.head.error_at)
        return end

    cdef Headers take_headers(self, const char *p, Py_ssize_t n):
        """Build a Headers object from the last parse result. It gets its own copy of the `n` parsed bytes at `p`."""
        cdef Headers headers = Headers.__new__(Headers)
        cdef size_t size = self.head.fields_len * sizeof(fc_http1_field)
        if size:
            headers.fields = <fc_http1_field *>PyMem_Malloc(size)
            if headers.fields == NULL:
                raise MemoryError
            memcpy(headers.fields, self.head.fields, size)
        headers.buffer = PyBytes_FromStringAndSize(p, n)
        headers.text = PyBytes_AS_STRING(headers.buffer)
        headers.count = self.head.fields_len
        return headers

    cdef Message fill(self, Message message, const char *p, Py_ssize_t n):
        message.headers = self.take_headers(p, n)
        message.head = self.head
        message.head.fields = message.headers.fields
        message.head_bytes = n
        return message

    cdef Py_ssize_t feed_head(self, const char *p, Py_ssize_t n, list events) except -1:
        """Parse up to `n` more bytes of a message's headers or trailers, and return how many were consumed.

        Incomplete input is buffered in `self.pending`.
        """
        cdef Py_ssize_t seen = PyByteArray_GET_SIZE(self.pending)
        cdef Py_ssize_t total, capacity
        cdef int end
        # Usually the whole head arrives at once, and is parsed without a copy.
        if seen == 0 and not self.limits.flags & FC_HTTP1_LENIENT_OBS_FOLD:
            end = self.parse_section(p, n, seen=0)
            if end != FC_HTTP1_PARTIAL:
                self.complete(p, end, events)
                return end
            self.pending[:] = p[:n]
            return n
        # Copy the input to `pending`, up to the header size limit. A copy is needed if the headers arrive in several
        # pieces, or if obsolete line folding is allowed, because the parser then overwrites line breaks in its input.
        capacity = max(self.limits.head_bytes_max, self.trailer_bytes_max) - seen
        self.pending += p[:min(n, capacity)]
        total = PyByteArray_GET_SIZE(self.pending)
        end = self.parse_section(PyByteArray_AS_STRING(self.pending), total, seen)
        if end == FC_HTTP1_PARTIAL:
            return n
        section = self.pending
        self.pending = bytearray()
        self.complete(PyByteArray_AS_STRING(section), end, events)
        return end - seen

    cdef int complete(self, const char *p, Py_ssize_t n, list events) except -1:
        """Append the event for the head or trailer section that was just parsed from the `n` bytes at `p`."""
        cdef EndOfMessage done
        if self.state == TRAILERS:
            done = EndOfMessage.__new__(EndOfMessage)
            done.trailers = self.take_headers(p, n)
            self.finish(done, events)
        else:
            self.begin(p, n, events)
        return 0

    # --- bodies -----------------------------------------------------------------------------------------------------
    cdef int begin_body(self, list events) except -1:
        """Enter the state that reads the body of the head just parsed. A message without a body ends here."""
        if self.head.framing == FC_BODY_NONE:
            self.finish(END, events)
        elif self.head.framing == FC_BODY_LENGTH:
            self.remaining = self.head.content_length
            self.state = LENGTH
        elif self.head.framing == FC_BODY_CHUNKED:
            fc_chunked_init(&self.chunks, self.chunk_ext_max)
            self.state = CHUNKED
        else:
            self.state = UNTIL_CLOSE
        return 0

    cdef int finish(self, EndOfMessage done, list events) except -1:
        events.append(done)
        self.state = self.next_state
        return 0

    cdef Py_ssize_t feed_length(self, const char *p, Py_ssize_t n, list events) except -1:
        """Consume up to `n` bytes of a Content-Length body, and return the number consumed."""
        if <uint64_t>n > self.remaining:
            n = self.remaining
        events.append(Data(p[:n]))
        self.remaining -= n
        if self.remaining == 0:
            self.finish(END, events)
        return n

    cdef Py_ssize_t feed_chunks(self, const char *p, Py_ssize_t n, list events) except -1:
        """Decode chunks from `n` bytes at `p` into `events`, and return the number of bytes consumed."""
        cdef Py_ssize_t at = 0
        cdef size_t used
        cdef fc_slice data
        cdef fc_chunk result = FC_CHUNK_DATA
        while result == FC_CHUNK_DATA:
            result = fc_chunked_next(&self.chunks, p + at, n - at, &used, &data)
            at += used
            if result == FC_CHUNK_DATA:
                events.append(Data(data.p[:data.n]))
        if result == FC_CHUNK_ERROR:
            raise self.failure(FC_HTTP1_BAD_CHUNK, at)
        if result == FC_CHUNK_LAST:
            self.state = TRAILERS
        return at

    # --- Parsing a connection's byte stream ---
    cdef int run(self, const char *p, Py_ssize_t n, list events) except -1:
        """Parse `n` bytes at `p`, and append the resulting events to `events`."""
        cdef Py_ssize_t at = 0
        while at < n:
            if self.state == HEAD or self.state == TRAILERS:
                at += self.feed_head(p + at, n - at, events)
            elif self.state == LENGTH:
                at += self.feed_length(p + at, n - at, events)
            elif self.state == CHUNKED:
                at += self.feed_chunks(p + at, n - at, events)
            elif self.state == UNTIL_CLOSE:
                events.append(Data(p[at:n]))
                return 0
            elif self.state == PAUSED:
                self.rest = p[at:n]
                return 0
            else:  # The parser is CLOSED or FAILED, and ignores further input.
                return 0
        return 0

    cdef list run_events(self, const char *p, Py_ssize_t n):
        """Parse `n` bytes at `p` and return the events. A protocol error carries the events that preceded it."""
        cdef list events = []
        try:
            self.run(p, n, events)
        except RemoteProtocolError as error:
            self.state = FAILED
            error.events = events
            raise
        return events

    def feed(self, data):
        """Parse the next bytes of the connection and return a list of events.

        Data after a message that closes the connection is ignored.

        Raises:
            RemoteProtocolError: The data is invalid, and the parser cannot be used again. The exception's `events`
                holds the events parsed before the error.
            LocalProtocolError: The parser is paused or has already failed.
        """
        cdef Py_buffer view
        if self.state == PAUSED:
            raise LocalProtocolError("the parser is paused; call resume() first", code="paused", status=500, offset=0)
        if self.state == FAILED:
            raise LocalProtocolError(
                "the parser has failed on earlier invalid input and cannot be used again",
                code="failed", status=500, offset=0)
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        try:
            return self.run_events(<const char *>view.buf, view.len)
        finally:
            PyBuffer_Release(&view)

    def feed_eof(self):
        """Signal that the peer closed the connection. Returns [EndOfMessage] for a close-delimited body, or [].

        Raises:
            RemoteProtocolError: A message is incomplete, or an expected response has not arrived.
        """
        cdef list events = []
        if self.state == UNTIL_CLOSE:
            self.next_state = CLOSED
            self.finish(END, events)
        elif self.state == PAUSED or self.state == CLOSED or self.state == FAILED:
            pass
        elif self.state != HEAD or self.pending or self.expects_message():
            self.state = FAILED
            raise RemoteProtocolError(
                "the peer closed the connection before the message was complete", code="incomplete",
                status=self.error_status(FC_HTTP1_OK), offset=len(self.pending))
        else:
            self.state = CLOSED
        return events

    cdef bint expects_message(self):
        """Return whether a response is still outstanding."""
        return False

    @property
    def paused(self):
        """Whether parsing stopped after CONNECT or an upgrade, as another protocol may follow. See `resume`."""
        return self.state == PAUSED

    @property
    def closed(self):
        """Whether the connection is finished, because the last message was not keep-alive or the peer closed it."""
        return self.state == CLOSED

    @property
    def unparsed(self):
        """The bytes received after the CONNECT or upgrade message that paused the parser."""
        return self.rest

    def resume(self):
        """Resume HTTP parsing after a declined upgrade or CONNECT, and return the events in the buffered bytes."""
        if self.state != PAUSED:
            raise LocalProtocolError("cannot resume: the parser is not paused", code="not_paused", status=500, offset=0)
        cdef bytes rest = self.rest
        self.rest = b""
        self.state = HEAD
        return self.run_events(rest, len(rest))


@cython.final
cdef class RequestParser(Parser):
    """RequestParser(*, max_head_bytes=32768, max_target_bytes=8192, max_fields=100, max_chunk_ext_bytes=256,
        max_trailer_bytes=8192, allow_bare_lf=False, allow_obs_fold=False, allow_target_bytes=False,
        allow_repeated_length=False, allow_missing_host=False)\n--\n
    Parses the requests of one connection, for servers.

    Args:
        max_head_bytes: Limit on the request line and headers. Exceeding it is an error with status 431.
        max_target_bytes: Limit on the request target (status 414).
        max_fields: Limit on the number of headers (status 431).
        max_chunk_ext_bytes: Limit on chunk extensions.
        max_trailer_bytes: Limit on the trailer section.
        allow_bare_lf: Accept LF without CR as a line ending (RFC 9112 2.2).
        allow_obs_fold: Replace obsolete line folding with spaces (RFC 9112 5.2).
        allow_target_bytes: Accept non-ASCII bytes and some unescaped punctuation in the target.
        allow_repeated_length: Accept several Content-Length values if they are equal.
        allow_missing_host: Accept an HTTP/1.1 request with a missing or empty Host header.
    """

    def __init__(self, *, max_head_bytes=32768, max_target_bytes=8192, max_fields=100, max_chunk_ext_bytes=256,
                 max_trailer_bytes=8192, allow_bare_lf=False, allow_obs_fold=False, allow_target_bytes=False,
                 allow_repeated_length=False, allow_missing_host=False):
        flags = [(allow_bare_lf, FC_HTTP1_LENIENT_BARE_LF), (allow_obs_fold, FC_HTTP1_LENIENT_OBS_FOLD),
                 (allow_target_bytes, FC_HTTP1_LENIENT_TARGET_BYTES),
                 (allow_repeated_length, FC_HTTP1_LENIENT_REPEATED_LENGTH),
                 (allow_missing_host, FC_HTTP1_LENIENT_MISSING_HOST)]
        self.configure(flags, max_head_bytes, max_target_bytes, max_fields, max_chunk_ext_bytes, max_trailer_bytes)

    cdef int parse(self, const char *p, size_t n, size_t seen) except? -3:
        return fc_http1_parse_request(p, n, seen, &self.limits, &self.head)

    cdef int error_status(self, int error) except -1:
        return fc_http1_error_status(<fc_http1_error>error)

    cdef int begin(self, const char *p, Py_ssize_t n, list events) except -1:
        events.append(self.fill(Request.__new__(Request), p, n))
        if self.head.method_id == FC_METHOD_CONNECT or self.head.has_upgrade:
            self.next_state = PAUSED
        else:
            self.next_state = HEAD if self.head.keep_alive else CLOSED
        return self.begin_body(events)

    def parse_head(self, data):
        """Parse the request line and headers at the start of `data`. Returns a Request, or None if incomplete.

        This call is stateless and does not affect `feed`. It raises RemoteProtocolError for invalid input.
        """
        cdef int end
        cdef bytes text = data if type(data) is bytes else bytes(memoryview(data))
        if self.limits.flags & FC_HTTP1_LENIENT_OBS_FOLD:
            # Unfolding overwrites line breaks in the input, so the parser needs a private copy.
            text = PyBytes_FromStringAndSize(PyBytes_AS_STRING(text), len(text))
        end = self.parse(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text), seen=0)
        if end > 0:  # `end` is the length of a complete head.
            return self.fill(Request.__new__(Request), PyBytes_AS_STRING(text), end)
        if end == FC_HTTP1_PARTIAL:
            return None
        raise self.failure(self.head.error, self.head.error_at)


@cython.final
cdef class ResponseParser(Parser):
    """ResponseParser(*, max_head_bytes=32768, max_fields=100, max_chunk_ext_bytes=256, max_trailer_bytes=8192,
        allow_bare_lf=False, allow_obs_fold=False, allow_space_before_colon=False, allow_repeated_length=False,
        allow_missing_reason_space=False)\n--\n
    Parses the responses of one connection, for clients. Call `expect` for each request sent.

    Parse errors have status 502. Unsolicited data is an error, after which the connection must not be reused. See
    RequestParser for the options not listed here.

    Args:
        allow_space_before_colon: Ignore whitespace between a header name and its colon (RFC 9112 5.1).
        allow_missing_reason_space: Accept a status line that ends directly after the status code.
    """

    cdef object methods     # Methods of the requests that await a response.
    cdef fc_http_method method

    def __init__(self, *, max_head_bytes=32768, max_fields=100, max_chunk_ext_bytes=256, max_trailer_bytes=8192,
                 allow_bare_lf=False, allow_obs_fold=False, allow_space_before_colon=False,
                 allow_repeated_length=False, allow_missing_reason_space=False):
        flags = [(allow_bare_lf, FC_HTTP1_LENIENT_BARE_LF), (allow_obs_fold, FC_HTTP1_LENIENT_OBS_FOLD),
                 (allow_space_before_colon, FC_HTTP1_LENIENT_SPACE_BEFORE_COLON),
                 (allow_repeated_length, FC_HTTP1_LENIENT_REPEATED_LENGTH),
                 (allow_missing_reason_space, FC_HTTP1_LENIENT_NO_REASON_SPACE)]
        # A response has no request target, so the 1 for `max_target_bytes` is a placeholder.
        self.configure(flags, max_head_bytes, 1, max_fields, max_chunk_ext_bytes, max_trailer_bytes)
        self.methods = deque()

    def expect(self, str method not None):
        """Tell the parser that a request with this method was sent. Call this once per request, in order.

        The parser needs the method to find the end of the response. For example, a response to HEAD has no body.
        """
        cdef bytes name = method.encode()
        self.methods.append(<int>fc_http_method_id(name, len(name)))

    cdef int parse(self, const char *p, size_t n, size_t seen) except? -3:
        if not self.methods:
            raise RemoteProtocolError(
                "received a response with no outstanding request", code="unsolicited", status=502, offset=0)
        self.method = <fc_http_method><int>self.methods[0]
        return fc_http1_parse_response(p, n, seen, &self.limits, self.method, &self.head)

    cdef int error_status(self, int error) except -1:
        return 502

    cdef bint expects_message(self):
        return bool(self.methods)

    cdef int begin(self, const char *p, Py_ssize_t n, list events) except -1:
        cdef bint tunnel_opened = self.method == FC_METHOD_CONNECT and 200 <= self.head.status < 300
        events.append(self.fill(Response.__new__(Response), p, n))
        # An interim response has no body, and its request still awaits the final response.
        if self.head.status < 200 and self.head.status != 101:
            return 0
        self.methods.popleft()
        # After 101 Switching Protocols or a successful CONNECT, the bytes that follow are no longer HTTP.
        if self.head.status == 101 or tunnel_opened:
            self.next_state = PAUSED
        else:
            self.next_state = HEAD if self.head.keep_alive else CLOSED
        return self.begin_body(events)

    def parse_head(self, data, str request_method not None="GET"):
        """Parse the status line and headers at the start of `data`. Returns a Response, or None if incomplete.

        `request_method` determines the body framing. This call is stateless and does not affect `feed`. It raises
        RemoteProtocolError for invalid input.
        """
        cdef int end
        cdef bytes text = data if type(data) is bytes else bytes(memoryview(data))
        cdef bytes name = request_method.encode()
        if self.limits.flags & FC_HTTP1_LENIENT_OBS_FOLD:
            # Unfolding overwrites line breaks in the input, so the parser needs a private copy.
            text = PyBytes_FromStringAndSize(PyBytes_AS_STRING(text), len(text))
        end = fc_http1_parse_response(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text), 0, &self.limits,
                                      fc_http_method_id(name, len(name)), &self.head)
        if end > 0:  # `end` is the length of a complete head.
            return self.fill(Response.__new__(Response), PyBytes_AS_STRING(text), end)
        if end == FC_HTTP1_PARTIAL:
            return None
        raise self.failure(self.head.error, self.head.error_at)
