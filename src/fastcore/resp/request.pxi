# Command parsing, for servers.


cdef class RequestReader:
    """RequestReader(*, max_arguments=1_048_576, max_argument_bytes=536_870_912, max_request_bytes=1_073_741_824,
        max_inline_bytes=65536)\n--\n
    An incremental parser for Redis commands, sent as arrays of bulk strings or as inline commands.

    Input that exceeds a limit is a protocol error. The defaults match Redis. Use `limit()` to change limits later; for
    example, Redis allows only 10 arguments of 16,384 bytes before authentication.

    Args:
        max_arguments: Maximum number of arguments in a command.
        max_argument_bytes: Maximum size of one argument.
        max_request_bytes: Maximum size of one command.
        max_inline_bytes: Maximum size of an inline command. 0 disables inline commands.
    """

    def __cinit__(self):
        fc_resp_request_init(&self.request, &FC_RESP_REQUEST_LIMITS)

    def __init__(
        self,
        *,
        max_arguments=1 << 20,
        max_argument_bytes=512 << 20,
        max_request_bytes=1 << 30,
        max_inline_bytes=65536,
    ):
        self.limit(max_arguments=max_arguments, max_argument_bytes=max_argument_bytes,
                   max_request_bytes=max_request_bytes, max_inline_bytes=max_inline_bytes)

    def __dealloc__(self):
        fc_resp_request_free(&self.request)
        input_free(&self.input)

    def limit(self, *, max_arguments=None, max_argument_bytes=None, max_request_bytes=None, max_inline_bytes=None):
        """Change the size limits for input that has not been parsed yet. None leaves a limit unchanged."""
        cdef fc_resp_request_limits limits = self.request.limits
        if max_arguments is not None:
            limits.args_max = in_range("max_arguments", max_arguments, 1, 2**30)
        if max_argument_bytes is not None:
            limits.bulk_max = in_range("max_argument_bytes", max_argument_bytes, 0, 2**31)
        if max_request_bytes is not None:
            limits.bytes_max = in_range("max_request_bytes", max_request_bytes, 16, 2**32 - 1)
        if max_inline_bytes is not None:
            limits.inline_max = in_range("max_inline_bytes", max_inline_bytes, 0, 2**31)
        self.request.limits = limits

    def feed(self, data, /):
        """Parse `data` and return the completed commands, each a list of bytes. Empty commands are skipped.

        Raises:
            ProtocolError: The input is invalid; all later calls raise too. The message is Redis's error text without
                "ERR ", and `commands` holds the commands parsed before the error.
        """
        cdef Py_buffer view
        cdef list commands = []
        cdef size_t used
        if self.request.error:
            raise self.failure(commands)
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        try:
            if self.input.pos == self.input.end:  # Nothing is buffered, so parse the caller's data without copying.
                used = self.split(<const char *>view.buf, view.len, commands)
                if used < <size_t>view.len:
                    input_append(&self.input, <const char *>view.buf + used, view.len - used, MAXBUF)
            else:
                input_append(&self.input, <const char *>view.buf, view.len, MAXBUF)
                # `need` is the least input with which the incomplete command can be parsed any further.
                if self.input.end - self.input.pos >= self.request.need:
                    self.input.pos += self.split(self.input.data + self.input.pos, self.input.end - self.input.pos,
                                                 commands)
                    if self.input.pos == self.input.end and self.input.capacity > MAXBUF:
                        input_free(&self.input)
        finally:
            PyBuffer_Release(&view)
        return commands

    def has_data(self):
        """Return whether an incomplete command is buffered."""
        return self.input.end > self.input.pos

    def len(self):
        """Return the number of buffered bytes."""
        return self.input.end - self.input.pos

    cdef Py_ssize_t split(self, const char *p, size_t n, list commands) except -1:
        """Append the complete commands in p[0..n) to `commands`, and return the bytes consumed."""
        cdef size_t at = 0
        cdef int64_t used
        cdef uint32_t i
        cdef list command
        cdef PyObject *arg
        while at < n:
            used = fc_resp_request_parse(&self.request, p + at, n - at)
            if used < 0:
                raise self.failure(commands)
            if used == 0:  # The next command is incomplete.
                break
            at += used
            if self.request.argc == 0:
                continue
            command = PyList_New(self.request.argc)
            for i in range(self.request.argc):
                arg = PyBytes_FromStringAndSize(self.request.base + self.request.args[i].off, self.request.args[i].len)
                if arg == NULL:
                    raise MemoryError
                PyList_SET_ITEM_raw(command, i, arg)
            commands.append(command)
        return at

    cdef int64_t parse_one(self, const char *p, size_t n) except -1:
        cdef int64_t used = fc_resp_request_parse(&self.request, p, n)
        if used < 0:
            raise self.failure([])
        return used

    cdef object failure(self, list commands):
        reason = fc_resp_error_text(<fc_resp_error>self.request.error).decode()
        error = ProtocolError(f"Protocol error: {reason}")
        error.commands = commands
        input_free(&self.input)
        return error
