# The objects that the HTTP parsers return: requests, responses, headers and body events. Included by http.pyx.

cdef tuple FRAMINGS = ("none", "length", "chunked", "close")
cdef tuple TARGET_FORMS = ("origin", "absolute", "authority", "asterisk")
cdef tuple METHODS = tuple((<bytes>fc_http_method_name(<fc_http_method>i)).decode() for i in range(FC_METHOD_COUNT))


@cython.final
@cython.freelist(32)
cdef class Headers:
    """Headers()\n--\n
    A lazy, read-only sequence of a message's headers, as `(name, value)` pairs of bytes in received order.

    Names keep their original case, and lookups are case-insensitive. Values are stripped of surrounding whitespace.
    """

    def __init__(self):
        raise TypeError("Headers cannot be instantiated directly; use the `headers` attribute of a parsed message")

    def __dealloc__(self):
        PyMem_Free(self.fields)

    def __len__(self):
        return self.count

    def __getitem__(self, name):
        """Return the value of the first header called `name` (bytes, case-insensitive), or raise KeyError."""
        cdef Py_ssize_t i = self.find(name, 0)
        if i < 0:
            raise KeyError(name)
        return span_bytes(self.text, self.fields[i].value)

    def __contains__(self, name):
        return isinstance(name, bytes) and self.find(name, 0) >= 0

    def __iter__(self):
        cdef Py_ssize_t i
        for i in range(self.count):
            yield name_bytes(self.text, self.fields[i].name), span_bytes(self.text, self.fields[i].value)

    def __reduce__(self):
        return _restore_headers, (self.buffer or b"", [self.fields[i] for i in range(self.count)])

    def __repr__(self):
        return f"<Headers {self.items()!r}>"

    def get(self, bytes name not None, default=None):
        """Return the value of the first header called `name` (case-insensitive), or `default`."""
        cdef Py_ssize_t i = self.find(name, 0)
        return default if i < 0 else span_bytes(self.text, self.fields[i].value)

    def get_all(self, bytes name not None):
        """Return the values of all headers called `name` (case-insensitive), in order."""
        cdef list values = []
        cdef Py_ssize_t i = self.find(name, 0)
        while i >= 0:
            values.append(span_bytes(self.text, self.fields[i].value))
            i = self.find(name, i + 1)
        return values

    def items(self):
        """Return all headers as a list of `(name, value)` pairs."""
        cdef list pairs = PyList_New(self.count)
        cdef tuple pair
        cdef Py_ssize_t i
        for i in range(self.count):
            pair = PyTuple_New(2)
            set_tuple_item(pair, 0, name_bytes(self.text, self.fields[i].name))
            set_tuple_item(pair, 1, span_bytes(self.text, self.fields[i].value))
            Py_INCREF(pair)
            PyList_SET_ITEM(pairs, i, pair)
        return pairs

    cdef Py_ssize_t find(self, bytes name, Py_ssize_t begin):
        """Return the index of the first header from `begin` on that is called `name`, in any letter case, or -1."""
        cdef const char *wanted = PyBytes_AS_STRING(name)
        cdef Py_ssize_t n = PyBytes_GET_SIZE(name)
        cdef Py_ssize_t i
        cdef uint32_t wanted_id = fc_http_field_id(wanted, n)
        cdef fc_http1_field *field
        for i in range(begin, self.count):
            field = &self.fields[i]
            if field.id != wanted_id or <Py_ssize_t>field.name.len != n:
                continue
            # The ID identifies a well-known header. All other headers share one ID, so their names are compared.
            if wanted_id != FC_FIELD_OTHER or same_name(self.text + field.name.off, wanted, n):
                return i
        return -1


cdef inline char ascii_lower(char c) noexcept nogil:
    return c | 0x20 if c"A" <= c <= c"Z" else c


cdef bint same_name(const char *a, const char *b, Py_ssize_t n) noexcept nogil:
    cdef Py_ssize_t i
    for i in range(n):
        if ascii_lower(a[i]) != ascii_lower(b[i]):
            return False
    return True


cdef inline bytes span_bytes(const char *text, fc_span span):
    return PyBytes_FromStringAndSize(text + span.off, span.len)


cdef inline void set_tuple_item(tuple pair, Py_ssize_t i, bytes item):
    Py_INCREF(item)
    PyTuple_SET_ITEM(pair, i, item)


# A direct-mapped cache of header names, which avoids an allocation for most headers. Its size is fixed, so a peer that
# forces collisions only makes parsing as slow as it would be without the cache.
cdef enum:
    NAME_SLOTS = 256
    NAME_BYTES_MAX = 32
cdef PyObject *names[NAME_SLOTS]


cdef inline bytes name_bytes(const char *text, fc_span span):
    """Return a header name as bytes. Common names come from a small cache, which saves an allocation."""
    cdef const char *p = text + span.off
    cdef size_t n = span.len
    cdef size_t slot
    cdef bytes name
    if n > NAME_BYTES_MAX:
        return span_bytes(text, span)
    # The hash samples only the length and three bytes, because a collision merely replaces a cached name.
    slot = (n * 7 + <unsigned char>p[0] * 33 + <unsigned char>p[n // 2] * 5 + <unsigned char>p[n - 1] * 39) % NAME_SLOTS
    if names[slot] != NULL:
        name = <bytes>names[slot]
        if <size_t>PyBytes_GET_SIZE(name) == n and memcmp(PyBytes_AS_STRING(name), p, n) == 0:
            return name
    name = span_bytes(text, span)
    Py_INCREF(name)
    Py_XDECREF(names[slot])
    names[slot] = <PyObject *>name
    return name


cdef class Message:
    """Message()\n--\n
    Base class of Request and Response.

    Attributes:
        headers: The message's Headers.
        head_bytes: The length of the start line and headers, including the final empty line.
    """

    def __init__(self):
        raise TypeError("HTTP messages cannot be instantiated directly; use RequestParser or ResponseParser")

    def __reduce__(self):
        cdef fc_http1_head *head = &self.head
        return _restore_message, (
            type(self), self.headers, (head.method, head.target, head.path, head.query, head.authority, head.reason),
            (head.content_length, head.status, head.method_id, head.target_form, head.minor, head.framing),
            (head.has_query, head.has_length, head.keep_alive, head.expect_continue, head.te_trailers, head.has_upgrade,
             head.connection_names),
        )

    # An object created directly with __new__ has `headers` set to None. Raise an exception for it instead of crashing.
    @cython.nonecheck(True)
    cdef bytes part(self, fc_span span):
        return PyBytes_FromStringAndSize(self.headers.text + span.off, span.len)

    @property
    def http_version(self):
        """The HTTP version: "1.0" or "1.1"."""
        return "1.1" if self.head.minor else "1.0"

    @property
    def framing(self):
        """How the body is delimited: "none", "length", "chunked" or "close"."""
        return FRAMINGS[self.head.framing]

    @property
    def content_length(self):
        """The declared Content-Length, or None. It can be set without a body, as in HEAD and 304 responses."""
        return self.head.content_length if self.head.has_length else None

    @property
    def keep_alive(self):
        """Whether the connection can be reused, based on the HTTP version, Connection header and body framing."""
        return self.head.keep_alive

    @property
    def upgrade(self):
        """Whether the message has an Upgrade header and its Connection header lists "upgrade"."""
        return self.head.has_upgrade

    @property
    def connection_names(self):
        """Whether the Connection header lists any option other than close, keep-alive, upgrade and TE."""
        return self.head.connection_names


@cython.final
cdef class Request(Message):
    """A parsed request line and its headers."""

    @property
    def method(self):
        """The request method as a str, such as "GET"."""
        return METHODS[self.head.method_id] if self.head.method_id else self.part(self.head.method).decode("ascii")

    @property
    def target(self):
        """The request target exactly as received, as bytes."""
        return self.part(self.head.target)

    @property
    def target_form(self):
        """The form of the request target: "origin", "absolute", "authority" or "asterisk" (RFC 9112 3.2)."""
        return TARGET_FORMS[self.head.target_form]

    @property
    def path(self):
        """The path of the request target, as undecoded bytes.

        It is "*" for the asterisk form and empty for CONNECT. For an absolute target without a path, it is "/", or
        empty if the method is OPTIONS.
        """
        return self.part(self.head.path)

    @property
    def query(self):
        """The query string after the first "?", as bytes, or None if the target has no "?"."""
        return self.part(self.head.query) if self.head.has_query else None

    @property
    def authority(self):
        """The effective host[:port], from the request target if present and otherwise from the Host header.

        It can be empty only for HTTP/1.0 or with `allow_missing_host`.
        """
        return self.part(self.head.authority)

    @property
    def expect_continue(self):
        """Whether the client expects a 100 (Continue) response before it sends the body."""
        return self.head.expect_continue

    @property
    def te_trailers(self):
        """Whether the TE header lists "trailers"."""
        return self.head.te_trailers

    def __repr__(self):
        return f"<Request {self.method} {self.target!r} HTTP/{self.http_version}>"


@cython.final
cdef class Response(Message):
    """A parsed status line and its headers.

    For an interim (1xx) response other than 101, the parser emits no EndOfMessage event.
    """

    @property
    def status(self):
        """The status code as an int."""
        return self.head.status

    @property
    def reason(self):
        """The reason phrase as bytes."""
        return self.part(self.head.reason)

    def __repr__(self):
        return f"<Response {self.status} HTTP/{self.http_version}>"


@cython.final
cdef class Data:
    """Data(data)\n--\n
    An event with part of a message body. `data` is never empty.
    """

    cdef readonly bytes data

    def __init__(self, bytes data not None):
        self.data = data

    def __reduce__(self):
        return Data, (self.data,)

    def __repr__(self):
        return f"Data({self.data!r})"


@cython.final
cdef class EndOfMessage:
    """EndOfMessage()\n--\n
    An event that marks the end of an HTTP message.

    `trailers` holds the fields sent after a chunked body, unfiltered. Do not merge them into the headers (RFC 9110
    6.5.1).
    """

    cdef readonly Headers trailers

    def __reduce__(self):
        return _restore_end, (self.trailers,)

    def __repr__(self):
        return f"<EndOfMessage {self.trailers!r}>"


# Pickling and copying. The parser's results are restored as they are, because they depend on the parser's options.

cdef int check_span(fc_span span, bytes buffer) except -1:
    if <uint64_t>span.off + span.len > <uint64_t>len(buffer):
        raise ValueError("cannot unpickle an HTTP message: each offset must be within the message head")
    return 0


def _restore_headers(bytes buffer not None, list fields not None):
    """Rebuild pickled Headers. The spans are checked, because a corrupt one would read outside `buffer`."""
    cdef Headers headers = Headers.__new__(Headers)
    headers.buffer = buffer
    headers.text = PyBytes_AS_STRING(buffer)
    headers.fields = <fc_http1_field *>PyMem_Malloc(len(fields) * sizeof(fc_http1_field))
    if headers.fields == NULL:
        raise MemoryError
    for field in tuple(fields):
        headers.fields[headers.count] = field
        check_span(headers.fields[headers.count].name, buffer)
        check_span(headers.fields[headers.count].value, buffer)
        headers.count += 1
    return headers


def _restore_message(cls, Headers headers not None, tuple spans, numbers, flags):
    """Rebuild a message from the result of `Message.__reduce__`, checking each value that is used as an index."""
    cdef Message message = cls.__new__(cls)
    cdef fc_http1_head *h = &message.head
    h.method, h.target, h.path, h.query, h.authority, h.reason = spans
    h.content_length, h.status, h.method_id, h.target_form, h.minor, h.framing = numbers
    h.has_query, h.has_length, h.keep_alive, h.expect_continue, h.te_trailers, h.has_upgrade, h.connection_names = flags
    for span in spans:
        check_span(span, headers.buffer)
    if h.method_id >= len(METHODS) or h.target_form >= len(TARGET_FORMS) or h.framing >= len(FRAMINGS):
        raise ValueError("cannot unpickle an HTTP message: its method, target form and framing must be known values")
    h.fields = headers.fields
    h.fields_len = headers.count
    message.headers = headers
    message.head_bytes = len(headers.buffer)
    return message


def _restore_end(Headers trailers):
    cdef EndOfMessage end = EndOfMessage.__new__(EndOfMessage)
    end.trailers = trailers
    return end


cdef EndOfMessage END = EndOfMessage.__new__(EndOfMessage)  # Shared instance for the common case of no trailers.
END.trailers = Headers.__new__(Headers)

Event = Request | Response | Data | EndOfMessage
