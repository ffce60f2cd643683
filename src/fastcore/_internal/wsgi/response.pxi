# Runs the application for one request and writes its response. Included by _wsgi.pyx.

cdef class FileWrapper:
    """Implements `wsgi.file_wrapper`. Regular files are sent with sendfile(2)."""
    cdef public object filelike
    cdef public Py_ssize_t blksize
    cdef dict __dict__   # Middleware may replace `close`.

    def __init__(self, filelike, blksize=8192):
        self.filelike = filelike
        self.blksize = blksize

    def __iter__(self):
        return self

    def __next__(self):
        data = self.filelike.read(self.blksize)
        if not data:
            raise StopIteration
        return data

    def close(self):
        """Close the file, if it can be closed."""
        close = getattr(self.filelike, "close", None)
        if close is not None:
            close()


cdef object plain_file(filelike):
    """Return the operating system's file whose bytes `filelike.read` returns unchanged, or None.

    A `fileno` method does not prove that, because objects such as `gzip.GzipFile` transform the data that they read.
    Proxies that only forward `read`, such as Django's `File` and named temporary files, are resolved.
    """
    # Find the object to which the `read` method is bound, after removing any wrappers from the method.
    file = getattr(inspect.unwrap(getattr(filelike, "read", None)), "__self__", None)
    raw = file.raw if type(file) in (io.BufferedReader, io.BufferedRandom) else file
    return file if type(raw) is io.FileIO else None


cdef enum:
    VALID_IN_NAME = 1
    VALID_IN_VALUE = 2

# For each byte, where in a header it is valid (RFC 9110, sections 5.1 and 5.5).
cdef uint8_t ALLOWED[256]
for _byte in range(256):
    ALLOWED[_byte] = 0
    if chr(_byte) in "!#$%&'*+-.^_`|~" or (_byte < 128 and chr(_byte).isalnum()):
        ALLOWED[_byte] |= VALID_IN_NAME
    if _byte == 9 or (32 <= _byte != 127):
        ALLOWED[_byte] |= VALID_IN_VALUE


cdef inline bint all_allowed(const uint8_t *p, Py_ssize_t n, uint8_t bit) noexcept:
    cdef Py_ssize_t i
    for i in range(n):
        if not ALLOWED[p[i]] & bit:
            return False
    return True


cdef enum:
    FIELD_PLAIN, FIELD_LENGTH, FIELD_CONNECTION, FIELD_UPGRADE, FIELD_HOP


cdef inline bint is_status(const uint8_t *p, Py_ssize_t n) noexcept:
    """Return whether the text is three digits, optionally followed by a space and a reason."""
    if n < 3:
        return False
    if not (c'0' <= p[0] <= c'9' and c'0' <= p[1] <= c'9' and c'0' <= p[2] <= c'9'):
        return False
    if n > 3 and p[3] != c' ':
        return False
    return all_allowed(p, n, VALID_IN_VALUE)


cdef int field_kind(const uint8_t *p, Py_ssize_t n) noexcept:
    """Classify a response header name. FIELD_HOP marks those to drop: hop-by-hop headers, Server and Date."""
    cdef uint8_t lowercase[20]
    cdef Py_ssize_t i
    if n > 19 or n < 2:  # The names below have 2 to 19 characters.
        return FIELD_PLAIN
    for i in range(n):
        lowercase[i] = p[i] | 32  # This lowercases a letter, and leaves "-" unchanged.
    if n == 14:
        return FIELD_LENGTH if memcmp(lowercase, b"content-length", 14) == 0 else FIELD_PLAIN
    if n == 10:
        if memcmp(lowercase, b"connection", 10) == 0:
            return FIELD_CONNECTION
        return FIELD_HOP if memcmp(lowercase, b"keep-alive", 10) == 0 else FIELD_PLAIN
    if n == 7:
        return FIELD_UPGRADE if memcmp(lowercase, b"upgrade", 7) == 0 else FIELD_PLAIN
    if n == 2:
        return FIELD_HOP if memcmp(lowercase, b"te", 2) == 0 else FIELD_PLAIN
    if n == 4:
        return FIELD_HOP if memcmp(lowercase, b"date", 4) == 0 else FIELD_PLAIN
    if n == 6:
        return FIELD_HOP if memcmp(lowercase, b"server", 6) == 0 else FIELD_PLAIN
    if n == 8:
        return FIELD_HOP if memcmp(lowercase, b"trailers", 8) == 0 else FIELD_PLAIN
    if n == 17:
        return FIELD_HOP if memcmp(lowercase, b"transfer-encoding", 17) == 0 else FIELD_PLAIN
    if n == 18:
        return FIELD_HOP if memcmp(lowercase, b"proxy-authenticate", 18) == 0 else FIELD_PLAIN
    if n == 19:
        return FIELD_HOP if memcmp(lowercase, b"proxy-authorization", 19) == 0 else FIELD_PLAIN
    return FIELD_PLAIN


cdef inline bint is_valid_text(text, uint8_t bit) noexcept:
    """Return whether the str `text` is Latin-1, and all its characters have `bit` in ALLOWED."""
    return PyUnicode_KIND(text) == 1 and all_allowed(<uint8_t *>PyUnicode_DATA(text), PyUnicode_GET_LENGTH(text), bit)


cdef int check_field(name, value) except -1:
    """Validate a response header. The error omits an invalid value, which may be a secret."""
    if not isinstance(name, str):
        raise TypeError(f"header name must be a str, not {name!r}")
    if not isinstance(value, str):
        raise TypeError(f"the value of header {name!r} must be a str, not {type(value).__name__}")
    if not PyUnicode_GET_LENGTH(name) or not is_valid_text(name, VALID_IN_NAME):
        raise ValueError(f"the response header name {name!r} is empty or contains a character that HTTP forbids")
    if not is_valid_text(value, VALID_IN_VALUE):
        raise ValueError(f"the value of response header {name!r} must be Latin-1 text without control characters")
    return 0


cdef object parse_length(value):
    """Return `int(value)` for a Latin-1 string. Short runs of digits avoid the cost of the general conversion."""
    cdef const uint8_t *p = <const uint8_t *>PyUnicode_DATA(value)
    cdef Py_ssize_t n = PyUnicode_GET_LENGTH(value)
    cdef Py_ssize_t i
    cdef int64_t length = 0
    if not 0 < n <= 18:  # Up to 18 digits always fit in an int64_t.
        return int(value)
    for i in range(n):
        if not c'0' <= p[i] <= c'9':
            return int(value)
        length = length * 10 + p[i] - c'0'
    return length


cdef inline char *put(char *at, const void *p, size_t n) noexcept:
    memcpy(at, p, n)
    return at + n


cdef inline char *put_str(char *at, str text) noexcept:
    return put(at, PyUnicode_DATA(text), PyUnicode_GET_LENGTH(text))


cdef size_t chunk_head(char *out, size_t n) noexcept:
    """Write a chunk-size line in uppercase hex, as gunicorn does, and return its length."""
    cdef const char *hexadecimal = b"0123456789ABCDEF"
    cdef char digits[16]
    cdef int digit_count = 0
    cdef int i
    while True:
        digits[digit_count] = hexadecimal[n & 15]
        digit_count += 1
        n >>= 4
        if n == 0:
            break
    for i in range(digit_count):
        out[i] = digits[digit_count - 1 - i]
    out[digit_count] = c'\r'
    out[digit_count + 1] = c'\n'
    return digit_count + 2


cdef const char *PROTOCOL[2]
PROTOCOL[0] = b"HTTP/1.0 "
PROTOCOL[1] = b"HTTP/1.1 "

# Bytes reserved for the protocol version, Date, Connection, Transfer-Encoding and the final empty line.
cdef size_t HEAD_FIXED = 200


@cython.final
@cython.freelist(64)
cdef class Request:
    """The state of one request and its response. The request's greenlet calls this object to run the WSGI application.

    `req`, the C server's request, becomes NULL once the request has ended or failed.
    """
    cdef fc_http_req *req
    cdef fc_buf *stage            # Current output buffer.
    cdef WSGIServer server
    cdef dict environ
    cdef Input input
    # A gevent Waiter for each greenlet that is waiting for input or for space in the output queue, or None.
    cdef list waiters
    cdef object socket            # The object behind `gunicorn.socket`, once the application has used it.
    cdef str failure
    cdef int code
    cdef size_t headers_bytes
    cdef uint8_t minor
    cdef bint is_head, secure, no_body, keep, upgrade, warned, hijacked
    cdef bint finished            # All output has been queued, so the request ends normally instead of with a reset.
    # The remaining attributes are also for the server's observer.
    cdef readonly list request_headers   # (upper-case name, value) pairs. Set only if there is an observer.
    cdef readonly object peer            # The address of the socket's peer. Set only if there is an observer.
    cdef readonly uint32_t number        # Position of the request on its connection, from 1.
    cdef readonly object proxy_header    # The result of the listener's `parse_proxy_header`.
    cdef readonly str status
    cdef readonly list headers           # Validated (name, value) pairs from the application.
    cdef readonly int64_t length         # Declared Content-Length, or -1.
    cdef readonly int64_t sent           # Body bytes accepted from the application.
    cdef readonly int error_status       # Status of the error page that replaced the application's response, or 0.
    cdef readonly bint head_sent, chunked
    cdef public bint must_close          # Close the connection after the response.

    def __dealloc__(self):
        self.release_buffer()

    cdef inline void release_buffer(self) noexcept:
        if self.stage is not NULL:
            fc_buf_unref(self.stage)
            self.stage = NULL

    # --- Lifecycle of the C request ---

    cdef void detach(self) noexcept:
        if self.req is not NULL:
            (<void **>fc_http_app(self.req))[0] = NULL
            self.req = NULL
            self.release_buffer()
            self.wake_soon()
            Py_DECREF(self)

    cdef void end(self, bint keep) noexcept:
        """End the request normally. With `keep`, the connection may serve another request."""
        cdef fc_http_req *req = self.req
        if req is not NULL:
            self.sync_clock()
            # The client must be able to finish its upload, or else it may not read the response.
            if not req.body_done and self.server.eager_body:
                req.conn.linger_until_ms = fc_loop_now_ms(self.server.reactor.loop) + UPLOAD_LINGER_MS
            self.detach()
            fc_http_end(req, keep)

    cdef void abort(self) noexcept:
        cdef fc_http_req *req = self.req
        if req is not NULL:
            self.detach()
            fc_http_abort(req)

    cdef inline void sync_clock(self) noexcept:
        self.server.reactor.sync_clock()

    # --- Suspending and resuming ---

    cdef int park(self) except -1:
        """Suspend the calling greenlet until the request's next event. The caller must check its condition again."""
        waiter = self.server.waiter()
        if self.waiters is None:
            self.waiters = []
        self.waiters.append(waiter)
        try:
            waiter.get()
        finally:
            self.waiters.remove(waiter)
        return 0

    cdef void wake(self) noexcept:
        if self.waiters:
            try:
                for waiter in tuple(self.waiters):
                    self.server.resume(waiter)
            except BaseException:
                self.server.hub.handle_error(self, *sys.exc_info())

    cdef void wake_soon(self) noexcept:
        if self.waiters:
            for waiter in self.waiters:
                self.server.run_callback(waiter.switch, None)

    # --- Running the application in the request's greenlet ---

    def __call__(self, _):
        self.run()

    cdef int run(self) except -1:
        """Call the WSGI application and send its response. An exception ends this request, but not the worker."""
        cdef WSGIServer server = self.server
        cdef dict environ = self.environ
        cdef bint has_response = True
        observer = None
        self.environ = None
        server.active += 1
        try:
            if server.observer is not None:
                observer = server.observer(self, environ)
                environ = observer.begin()
                self.sync_clock()
            server.count()
            result = server.application(environ, self.start_response)
            if result is not None and result is server.already_handled:  # The application has sent the response itself.
                raise StopIteration
            self.respond(result, observer)
        except StopIteration:   # This is how WebSocket libraries tell gunicorn that they have used the connection.
            self.finished = True
            self.keep = False
            has_response = self.head_sent
        except ClientDisconnectedError as error:
            # If this request's client is still connected, the exception is about some other connection. Treat it as an
            # ordinary application error.
            if self.req is not NULL:
                self.handle_exception(environ)
            else:
                log.debug("%s %s: %s", environ["REQUEST_METHOD"], environ["RAW_URI"], error)
        except GREENLET_EXIT:
            self.truncate()
        except KeyboardInterrupt:
            self.truncate()
            server.hub.handle_error(self, *sys.exc_info())
        except BaseException:   # Includes SystemExit and gevent.Timeout: a request must not terminate the worker.
            self.handle_exception(environ)
        finally:
            try:
                if observer is not None:
                    self.flush()
                    if has_response:
                        observer.log()
                    observer.end()
                if self.socket is not None:
                    self.socket.release()
            finally:
                self.complete()
        return 0

    cdef void complete(self) noexcept:
        """End the request once the application has returned. An unfinished response resets the connection."""
        self.server.active -= 1
        if self.finished:
            self.end(self.keep)
        else:
            self.abort()
        if self.input is not None:
            self.input.request = None
        self.input = None
        self.socket = None

    cdef int respond(self, result, observer) except -1:
        """Send the application's result, and then close it."""
        # A list has no `close`, so skip the lookup.
        close = None if type(result) is list else getattr(result, "close", None)
        try:
            if not self.hijacked:
                self.send_response(result)
                if close is not None or observer is not None:
                    # The code that follows may block the whole process, so the client must have its response first.
                    self.wait_until_sent()
            if observer is not None:
                observer.log()
        finally:
            if close is not None:
                close()
        return 0

    cdef int handle_exception(self, dict environ) except -1:
        """Log the application's exception and send a generic 500, or truncate the response if it has started."""
        self.server.error_log.exception("Error handling request %s %s", environ["REQUEST_METHOD"], environ["RAW_URI"])
        if self.head_sent:
            self.truncate()
        elif self.req is not NULL:
            page = error_page(500, "")
            self.error_status = 500
            fc_http_send_copy(self.req, PyBytes_AS_STRING(page), PyBytes_GET_SIZE(page))
            self.finished = True
            self.keep = False
        return 0

    cdef void truncate(self) noexcept:
        """Choose how to end the response so that the client can detect that it is incomplete.

        A chunked or Content-Length response is flushed and closed, since the client notices the missing end. Otherwise
        the connection is reset, because a normal close would look like the end of the body.
        """
        self.keep = False
        if self.head_sent and (self.chunked or self.length >= 0):
            self.finished = True

    cdef int send_response(self, result) except -1:
        """Send the application's iterable as the body. Only items that are produced lazily are flushed one by one."""
        cdef bint sent_as_file
        if type(result) is list or type(result) is tuple:
            for item in result:
                self.write_body(item, flush=False)
        else:
            sent_as_file = isinstance(result, FileWrapper) and self.send_file(<FileWrapper>result)
            if not sent_as_file:
                for item in result:
                    self.write_body(item, flush=True)
        self.finish()
        return 0

    # --- Application interface ---

    def start_response(self, status, headers, exc_info=None):
        """Set the response status and headers (PEP 3333). Raise TypeError or ValueError if they are invalid."""
        cdef Py_ssize_t status_length
        cdef const uint8_t *status_text
        if exc_info:
            try:
                if self.head_sent:
                    raise exc_info[1].with_traceback(exc_info[2])
            finally:
                exc_info = None  # This avoids a reference cycle through the traceback (PEP 3333).
        elif self.status is not None:
            raise AssertionError("the application must not call start_response again unless it passes exc_info")
        if not isinstance(status, str):
            raise TypeError(f"status must be a str, not {status!r}")
        status_length = PyUnicode_GET_LENGTH(status)
        status_text = <const uint8_t *>PyUnicode_DATA(status)
        # Kind 1 has one byte per character, which means that the text is Latin-1.
        if PyUnicode_KIND(status) != 1 or not is_status(status_text, status_length):
            raise ValueError(
                f"Invalid status {status!r}: it must be three digits and an optional reason, such as '200 OK'"
            )
        self.headers = []
        self.headers_bytes = 0
        self.length = -1  # There is no Content-Length unless `add_header` finds one.
        self.upgrade = False
        for name, value in headers:
            self.add_header(name, value)
        self.status = PyUnicode_FromObject(status)   # Converts a subclass of str, such as a StrEnum member.
        self.code = (status_text[0] - c'0') * 100 + (status_text[1] - c'0') * 10 + status_text[2] - c'0'
        cdef bint forbids_length = self.code == 204 or 100 <= self.code < 200
        self.no_body = self.is_head or forbids_length or self.code == 304
        if self.length >= 0 and forbids_length:
            self.headers = [(name, value) for name, value in self.headers if name.lower() != "content-length"]
            self.length = -1
        self.chunked = self.length < 0 and self.minor > 0 and not self.no_body  # HTTP/1.0 has no chunks.
        return self.write

    cdef int add_header(self, name, value) except -1:
        """Validate a response header and keep it for `send_head`, unless the server sets that header itself."""
        cdef int kind
        cdef Py_ssize_t value_length
        cdef const uint8_t *value_text
        check_field(name, value)
        value_length = PyUnicode_GET_LENGTH(value)
        value_text = <const uint8_t *>PyUnicode_DATA(value)
        # Call `strip` only if the value begins or ends with a space (32) or a tab.
        if value_length and (value_text[0] <= 32 or value_text[value_length - 1] <= 32):
            value = value.strip(" \t")
        kind = field_kind(<const uint8_t *>PyUnicode_DATA(name), PyUnicode_GET_LENGTH(name))
        if kind == FIELD_LENGTH:
            length = parse_length(value)
            if not 0 <= length < 1 << 62:
                raise ValueError(f"the response's Content-Length must be from 0 to 2**62 - 1, not {length}")
            self.length = length
        elif kind == FIELD_CONNECTION:  # `send_head` writes this header, and keeps only the wish to upgrade.
            self.upgrade = value.lower() == "upgrade"
            return 0
        elif kind == FIELD_HOP or (kind == FIELD_UPGRADE and value.lower() != "websocket"):
            return 0
        self.headers.append((name, value))
        self.headers_bytes += PyUnicode_GET_LENGTH(name) + PyUnicode_GET_LENGTH(value) + len(b": \r\n")
        return 0

    def write(self, data):
        """Send and flush body bytes. This is the `write` callable of PEP 3333."""
        self.write_body(data, flush=True)

    def take_socket(self):
        """Transfer the connection to the application; available as environ["fastcore.take_socket"] on Upgrade requests.

        The application must write the response itself. The server ignores the body that the application returns.

        Returns:
            The socket, and the bytes already read after the request head.

        Raises:
            OSError: The connection uses HTTP/2 or TLS, the request body is incomplete, or the response has started.
        """
        fd, rest = self.release(NULL)
        return socket.socket(fileno=fd), rest

    def take_connection(self):
        """Transfer the connection to the application like `take_socket`, but also support TLS.

        Available as environ["fastcore.take_connection"]. Pass the results to `fastcore._internal.fanout.Client`.

        Returns:
            The socket, the bytes read after the request head, and the opaque TLS state (None without TLS).
        """
        cdef Transport tls = Transport.__new__(Transport)
        fd, rest = self.release(&tls.state)
        # The caller only passes the socket on, so it does not need gevent's, which takes ten times as long to create.
        sock = _socket.socket(_socket.AF_UNSPEC, _socket.SOCK_STREAM | _socket.SOCK_NONBLOCK, 0, fd)
        return sock, rest, tls if tls.state is not NULL else None

    cdef tuple release(self, fc_transport **transport):
        """Take the connection from the C server, and return its descriptor and the input that was already read.

        `transport` receives the TLS state. If it is NULL, a TLS connection cannot be taken.
        """
        cdef fc_grow rest
        cdef int fd
        if self.req is NULL:
            raise ClientDisconnectedError(
                self.failure or
                "cannot take over the connection: the request has already ended"
            )
        self.sync_clock()
        fc_grow_init(&rest, <size_t>-1)
        fd = fc_http_release(self.req, &rest, transport)
        if fd < 0:
            raise OSError(-fd, os.strerror(-fd))
        self.hijacked = True
        # fc_http_release freed the C request. Clean up here instead of calling detach(), which would write to it.
        self.req = NULL
        self.release_buffer()
        Py_DECREF(self)
        self.status = self.status or "101 Switching Protocols"  # The access log shows this status.
        unparsed = PyBytes_FromStringAndSize(rest.p, rest.len)
        fc_grow_reset(&rest, 0)
        return fd, unparsed

    def early_hints(self, headers):
        """Send a 103 Early Hints response with the given (name, value) headers. Does nothing for HTTP/1.0 clients."""
        if self.head_sent or self.minor == 0 or self.req is NULL:
            return
        lines = ["HTTP/1.1 103 Early Hints\r\n"]
        for name, value in headers:
            name = name.decode("latin-1") if isinstance(name, bytes) else name
            value = value.decode("latin-1") if isinstance(value, bytes) else value
            check_field(name, value)
            value = value.strip(" \t")
            lines.append(f"{name}: {value}\r\n")
        lines.append("\r\n")
        hints = "".join(lines).encode("latin-1")
        self.put_bytes(PyBytes_AS_STRING(hints), PyBytes_GET_SIZE(hints))
        self.flush()

    # --- Output ---

    cdef inline int require_active(self) except -1:
        if self.req is NULL:
            raise ClientDisconnectedError(self.failure or "cannot send response data: the request has already ended")
        return 0

    cdef char *reserve(self, size_t n) except NULL:
        """Return a pointer to `n` free bytes in the output buffer. Write to them, then call commit() to send them."""
        self.require_active()
        if self.stage is not NULL and fc_buf_available(self.stage) < n:
            self.release_buffer()
        if self.stage is NULL:
            self.stage = fc_http_alloc(self.req.conn, n)
            if self.stage is NULL:
                raise MemoryError("cannot allocate a response buffer: the reactor's buffer limit is reached")
        return self.stage.data + self.stage.used

    cdef int commit(self, size_t n) except -1:
        # Queue the `n` bytes just written to the output buffer. They directly follow the previously queued bytes, so
        # the output queue can merge both into one segment.
        cdef char *p = self.stage.data + self.stage.used
        self.stage.used += <uint32_t>n
        if fc_http_send(self.req, self.stage, p, n) < 0:
            raise MemoryError("cannot grow the output queue for the response: out of memory")
        return 0

    cdef int put_bytes(self, const char *p, size_t n) except -1:
        """Queue bytes for the client, blocking while the output queue is full."""
        cdef size_t part_size
        while n:
            # Fill the current buffer before allocating another.
            if self.stage is not NULL and 0 < fc_buf_available(self.stage) < n:
                part_size = fc_buf_available(self.stage)
            else:
                part_size = n if n < FC_BUF_LARGE else FC_BUF_LARGE
            memcpy(self.reserve(part_size), p, part_size)
            self.commit(part_size)
            p += part_size
            n -= part_size
            if fc_http_full(self.req):
                self.wait_until_writable()
        return 0

    cdef void flush(self) noexcept:
        if self.req is not NULL and self.req.conn.conn.out.len:
            self.sync_clock()
            fc_http_flush(self.req)

    cdef int wait_until_sent(self) except -1:
        """Block until the kernel has accepted all queued output."""
        self.flush()
        if self.req is NULL or not self.req.conn.conn.out.len:
            return 0
        # With these watermarks, the output queue counts as full until it is empty.
        self.req.conn.conn.out_high = 1
        self.req.conn.conn.out_low = 0
        try:
            self.wait_until_writable()
        finally:
            if self.req is not NULL:
                self.req.conn.conn.out_high = self.server.settings.out_high
                self.req.conn.conn.out_low = self.server.settings.out_low
        return 0

    cdef int wait_until_writable(self) except -1:
        self.flush()
        while self.req is not NULL and fc_http_full(self.req):
            self.park()
            self.flush()
        self.require_active()
        return 0

    cdef inline bint can_keep_alive(self) noexcept:
        """Return whether the connection may serve another request after this response."""
        if not self.server.keepalive or self.must_close or not fc_http_can_keep_alive(self.req):
            return False
        # Close the connection if enough others are already idle.
        if self.server.idle_max and self.req.server.stats.idle >= self.server.idle_max:
            return False
        if self.req.head.method_id == FC_METHOD_CONNECT:
            return False
        # Without one of these, only closing the connection can mark the end of the body.
        return self.length >= 0 or self.chunked or self.no_body

    cdef int send_head(self, size_t extra) except -1:
        """Queue the status line and headers. If possible, leave `extra` bytes free in the same buffer for the start of
        the body.
        """
        cdef size_t size
        cdef char *start
        cdef char *at
        cdef bytes large_head = None   # Holds a head that does not fit into one output buffer.
        cdef WSGIServer server = self.server
        if self.status is None:
            raise AssertionError("the application did not call start_response")
        if self.socket is not None:
            self.socket.flush()
        size = HEAD_FIXED + len(server.server_field) + PyUnicode_GET_LENGTH(self.status) + self.headers_bytes
        if size <= FC_BUF_LARGE:
            start = self.reserve(size + extra if size + extra <= FC_BUF_LARGE else size)
            at = start
        else:
            self.require_active()
            large_head = PyBytes_FromStringAndSize(NULL, size)
            start = PyBytes_AS_STRING(large_head)
            at = start
        self.keep = self.can_keep_alive()
        at = put(at, PROTOCOL[self.minor], 9)  # This is "HTTP/1.0 " or "HTTP/1.1 ".
        at = put_str(at, self.status)
        # It ends with "Date: ".
        at = put(at, PyBytes_AS_STRING(server.server_field), PyBytes_GET_SIZE(server.server_field))
        at = put(at, fc_date_now(&server.date), FC_DATE_LEN)
        if self.upgrade:
            at = put(at, b"\r\nConnection: upgrade\r\n", 23)
        elif self.keep:
            at = put(at, b"\r\nConnection: keep-alive\r\n", 26)
        else:
            at = put(at, b"\r\nConnection: close\r\n", 21)
        if self.chunked:
            at = put(at, b"Transfer-Encoding: chunked\r\n", 28)
        for name, value in self.headers:
            at = put_str(at, <str>name)
            at = put(at, b": ", 2)
            at = put_str(at, <str>value)
            at = put(at, b"\r\n", 2)
        at = put(at, b"\r\n", 2)
        self.head_sent = True
        if large_head is None:
            self.commit(at - start)
        else:
            self.put_bytes(start, at - start)
        return 0

    cdef int write_body(self, data, bint flush) except -1:
        """Queue one item of the response body, after the head if that has not been sent."""
        cdef const char *p
        cdef Py_ssize_t n
        cdef char line[20]
        if not isinstance(data, bytes):
            raise TypeError(f"response body items must be bytes, not {data!r}")
        p = PyBytes_AS_STRING(data)
        n = PyBytes_GET_SIZE(data)
        if not self.head_sent:
            self.send_head(extra=n + 32)  # The 32 bytes are for the framing of a chunk.
        else:
            self.require_active()
        if self.no_body:
            if n:
                self.warn("sent a body in a response that must not have one; the body was dropped (RFC 9110)")
            n = 0
        elif self.length >= 0 and self.sent + n > self.length:
            self.warn(f"sent more than its Content-Length of {self.length}: the rest is dropped")
            n = self.length - self.sent
        if n:
            self.sent += n
            if self.chunked:
                self.put_bytes(line, chunk_head(line, n))
                self.put_bytes(p, n)
                self.put_bytes(b"\r\n", 2)
            else:
                self.put_bytes(p, n)
        if flush:
            self.flush()
        return 0

    cdef int warn(self, str problem) except -1:
        if not self.warned:
            self.warned = True
            self.server.error_log.warning("The application %s (status %s).", problem, self.status)
        return 0

    cdef int finish(self) except -1:
        """Queue the end of the response. A body shorter than its Content-Length closes the connection."""
        if not self.head_sent:
            self.send_head(extra=8)  # This leaves room for the last chunk.
        self.require_active()
        if self.chunked:
            self.put_bytes(b"0\r\n\r\n", 5)
        elif self.length >= 0 and self.sent < self.length and not self.no_body:
            self.warn(f"sent only {self.sent} bytes with a Content-Length of {self.length}; closing the connection")
            self.keep = False
        self.finished = True
        return 0

    cdef bint send_file(self, FileWrapper wrapper) except -1:
        """Queue the file for sendfile(2), or return False if that is not possible.

        The descriptor is duplicated, so the caller may close the file immediately.
        """
        cdef char line[20]
        if not self.server.sendfile or self.status is None:
            return False
        file = plain_file(wrapper.filelike)
        if file is None:
            return False
        try:
            file.flush()
            fd = file.fileno()
            file_stat = os.fstat(fd)
            offset = file.tell()
        except (OSError, ValueError):
            return False
        # Files in /proc and /sys occupy no blocks, and their st_size is unrelated to their content.
        if not (stat_module.S_ISREG(file_stat.st_mode) and file_stat.st_size and file_stat.st_blocks):
            return False
        file_bytes = max(file_stat.st_size - offset, 0)
        if self.length >= 0:
            file_bytes = min(file_bytes, self.length - self.sent)
        if not self.head_sent:
            self.send_head(extra=32)  # This leaves room for a chunk-size line.
        if self.no_body or not file_bytes:
            return True
        if self.chunked:
            self.put_bytes(line, chunk_head(line, file_bytes))
        duplicate = os.dup(fd)
        if fc_http_send_file(self.req, duplicate, offset, file_bytes) < 0:
            os.close(duplicate)
            raise MemoryError("cannot grow the output queue for the response: out of memory")
        self.sent += file_bytes
        if self.chunked:
            self.put_bytes(b"\r\n", 2)
        return True


from greenlet import GreenletExit as GREENLET_EXIT
