# The `wsgi.input` stream. Included by _wsgi.pyx.

cdef Py_ssize_t INPUT_HIGH = 65536   # Unread body bytes at which reading from the client pauses.
cdef Py_ssize_t INPUT_LOW = 16384


cdef class Input:
    """A file-like, non-seekable request body. Reads block only the calling greenlet."""
    cdef Request request
    cdef list chunks             # Unread chunks; the first one starts at offset `at`.
    cdef Py_ssize_t at, available, wanted
    cdef bint eof, paused

    cdef int push(self, const char *p, size_t n) except -1:
        """Buffer `n` bytes of the body. Pause the client if too much is unread, and wake a reader that has enough."""
        self.chunks.append(PyBytes_FromStringAndSize(p, n))
        self.available += n
        if self.available >= INPUT_HIGH and not self.paused:
            self.paused = True
            fc_http_pause(self.request.req)
        if self.wanted and self.available >= self.wanted:
            self.request.wake()
        return 0

    cdef int wait(self, Py_ssize_t wanted) except -1:
        """Block until `wanted` bytes (at most INPUT_HIGH) are buffered or the body ends."""
        cdef Request request = self.request
        self.wanted = wanted if wanted < INPUT_HIGH else INPUT_HIGH
        while self.available < self.wanted and not self.eof:
            if request is None or request.req is NULL:
                if request is not None and request.failure:
                    raise ClientDisconnectedError(request.failure)
                raise ClientDisconnectedError("cannot read wsgi.input: the request has already ended")
            request.sync_clock()
            # A client that expects 100 Continue sends nothing before it, and paused input would never arrive.
            fc_http_send_continue(request.req)
            self.resume()
            request.park()
        self.wanted = 0
        return 0

    cdef int resume(self) except -1:
        if self.paused:
            self.paused = False
            if self.request is not None and self.request.req is not NULL:
                self.request.sync_clock()
                fc_http_resume(self.request.req)
        return 0

    cdef bytes take(self, Py_ssize_t max_bytes):
        """Consume and return up to `max_bytes` of the first chunk."""
        cdef bytes first = <bytes>self.chunks[0]
        cdef Py_ssize_t n = PyBytes_GET_SIZE(first) - self.at
        if max_bytes < n:
            n = max_bytes
            out = first[self.at:self.at + n]
            self.at += n
        else:
            out = first[self.at:] if self.at else first
            self.at = 0
            del self.chunks[0]
        self.available -= n
        if self.paused and self.available <= INPUT_LOW:
            self.resume()
        return out

    def read(self, size=-1):
        """Read `size` bytes, or fewer at the end of the body. Read everything if `size` is None or negative."""
        cdef Py_ssize_t left = limit(size)
        cdef list parts = []
        while left:
            if not self.available:
                if self.eof:
                    break
                self.wait(left)
                continue
            part = self.take(left)
            left -= PyBytes_GET_SIZE(part)
            parts.append(part)
        return <bytes>parts[0] if len(parts) == 1 else b"".join(parts)

    def readline(self, size=-1):
        """Read one line including its newline, but at most `size` bytes."""
        cdef Py_ssize_t left = limit(size)
        cdef Py_ssize_t line_bytes, newline_at
        cdef list parts = []
        while left:
            if not self.available:
                if self.eof:
                    break
                self.wait(1)
                continue
            first = <bytes>self.chunks[0]
            newline_at = first.find(b"\n", self.at)
            line_bytes = newline_at + 1 - self.at if newline_at >= 0 else PY_SSIZE_T_MAX
            part = self.take(min(line_bytes, left))
            left -= PyBytes_GET_SIZE(part)
            parts.append(part)
            if newline_at >= 0:
                break
        return <bytes>parts[0] if len(parts) == 1 else b"".join(parts)

    def readlines(self, hint=-1):
        """Read lines until the body ends or they total `hint` bytes."""
        cdef Py_ssize_t left = limit(hint)
        lines = []
        while left > 0:
            line = self.readline()
            if not line:
                break
            left -= len(line)
            lines.append(line)
        return lines

    def __iter__(self):
        return self

    def __next__(self):
        line = self.readline()
        if not line:
            raise StopIteration
        return line


cdef Py_ssize_t limit(size) except -1:
    if size is None:
        return PY_SSIZE_T_MAX
    cdef Py_ssize_t n = size
    return PY_SSIZE_T_MAX if n < 0 else n


cdef Input input_for(Request request, fc_http_req *req):
    cdef Input body = Input.__new__(Input)
    body.request = request
    body.chunks = []
    if req.head.expect_continue and not request.server.eager_body:
        # The client sends no body until it receives 100 Continue, which is sent when the application first reads. Pause
        # the request until then, so that the body timeout does not run.
        body.paused = True
        fc_http_pause(req)
    return body
