# Reply parsing, for clients.

cdef enum:
    TOKENS = 64         # Maximum number of RESP tokens that one call of the C parser returns. They take 3 KB of stack.
    LIST_PREALLOC_MAX = 4096

cdef enum Codec:
    NONE = 0
    UTF8
    OTHER


cdef class Reader:
    """Reader(protocolError=..., replyError=..., encoding=None, errors=None, notEnoughData=False,
        convertSetsToLists=True, *, max_string=536_870_912, max_line=65536, max_elements=4_294_967_295,
        max_depth=1024)\n--\n
    An incremental RESP2 and RESP3 reply parser, and a drop-in replacement for hiredis.Reader.

    Input that exceeds one of the `max_*` limits is a protocol error.

    Args:
        protocolError: Called with a message to create the exception that `gets` raises for invalid input.
        replyError: Called with the text of an error reply to create the object that represents it.
        encoding, errors: Decode strings as `bytes.decode` does. Without an encoding, strings remain bytes.
        notEnoughData: The value that `gets` returns when no complete reply is available.
        convertSetsToLists: Return RESP3 sets as lists, like hiredis 3.2 and later. If False, return sets; an unhashable
            element then raises TypeError.
        max_string, max_line: Maximum length in bytes of a bulk string and of a line.
        max_elements: Maximum number of elements in an aggregate, or of pairs in a map.
        max_depth: Maximum nesting depth.

    Raises:
        TypeError: `protocolError` or `replyError` is not callable.
        LookupError: The encoding is unknown.
        ValueError: A limit is out of range.
    """

    def __cinit__(self):
        fc_resp_init(&self.parser, &FC_RESP_LIMITS)
        self.maxbuf = MAXBUF

    def __init__(
        self,
        protocolError=ProtocolError,
        replyError=ReplyError,
        encoding=None,
        errors=None,
        notEnoughData=False,
        bint convertSetsToLists=True,
        *,
        max_string=512 << 20,
        max_line=65536,
        max_elements=2**32 - 1,
        max_depth=1024,
    ):
        cdef fc_resp_limits limits = FC_RESP_LIMITS
        self.check_idle()
        if not callable(protocolError) or not callable(replyError):
            raise TypeError("protocolError and replyError must be callable")
        limits.blob_max = in_range("max_string", max_string, 0, 2**62)
        limits.line_max = in_range("max_line", max_line, 1, 2**31)
        limits.elements_max = in_range("max_elements", max_elements, 0, 2**60)
        limits.depth_max = in_range("max_depth", max_depth, 0, 2**20)
        self.set_codec(encoding, errors)
        drop_reply(self)
        input_clear(&self.input)
        fc_resp_free(&self.parser)
        fc_resp_init(&self.parser, &limits)
        self.protocol_error = protocolError
        self.reply_error = replyError
        self.not_enough = notEnoughData
        self.sets_to_lists = convertSetsToLists

    def __dealloc__(self):
        drop_reply(self)
        free(self.frames)
        input_free(&self.input)
        fc_resp_free(&self.parser)

    cdef int check_idle(self) except -1:
        if self.busy:
            raise RuntimeError(
                "the reader is in use; it must not be called from its own callbacks or from another thread"
            )
        return 0

    # --- input ------------------------------------------------------------------------------------------------------
    def feed(self, data, Py_ssize_t offset=0, Py_ssize_t length=-1, /):
        """Add `data[offset:offset + length]` (bytes-like or str) to the input buffer, by default up to its end.

        Input is ignored after a protocol error. Raises ValueError if the range lies outside `data`.
        """
        cdef Py_buffer view
        if PyBytes_CheckExact(data):
            check_range(PyBytes_GET_SIZE(data), offset, &length)
            self.check_idle()
            if (<size_t>length >= KEEP_MIN and self.input.pos == self.input.end
                    and not self.parser.error):
                # Nothing is buffered, so parse these immutable bytes in place instead of copying them.
                input_clear(&self.input)
                Py_INCREF(data)
                self.input.held = <PyObject *>data
                self.input.data = PyBytes_AS_STRING(data)
                self.input.pos = offset
                self.input.end = offset + length
            else:
                self.push(PyBytes_AS_STRING(data) + offset, length)
            return
        if PyByteArray_CheckExact(data):
            check_range(PyByteArray_GET_SIZE(data), offset, &length)
            self.push(PyByteArray_AS_STRING(data) + offset, length)
            return
        if isinstance(data, str):
            data = (<str>data).encode()
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        try:
            check_range(view.len, offset, &length)
            self.push(<const char *>view.buf + offset, length)
        finally:
            PyBuffer_Release(&view)

    cdef int push(self, const char *p, size_t n) except -1:
        self.check_idle()
        if n and not self.parser.error:
            input_append(&self.input, p, n, self.maxbuf)
        return 0

    # --- output -----------------------------------------------------------------------------------------------------
    def gets(self, bint should_decode=True, /):
        """Return the next reply, or the constructor's `notEnoughData` value if no complete reply is buffered.

        Converting a reply can fail, because a string cannot be decoded, a map key is unhashable or the `replyError`
        callback raises. The exception is raised once the whole reply has arrived. That reply is consumed, and the
        reader remains usable.

        Args:
            should_decode: If False, return this reply's strings as bytes even if an encoding is set.

        Raises:
            ProtocolError: The input is invalid; all later calls raise too. `protocolError` sets the exception type.
        """
        return self.reply(should_decode)

    cdef object reply(self, bint decode):
        """Parse the buffered input, and return the next complete reply, or `not_enough` if there is none."""
        cdef fc_resp_token[TOKENS] tokens
        cdef fc_resp_status status = FC_RESP_FULL
        cdef size_t used, count, i
        cdef object result
        self.check_idle()
        self.busy = True
        self.decode = decode and self.codec != NONE
        if not fc_resp_in_progress(&self.parser):
            self.attributes = None
        while status == FC_RESP_FULL:  # FULL means that the token array has filled up, and more tokens may follow.
            status = fc_resp_read(&self.parser, self.input.data + self.input.pos, self.input.end - self.input.pos,
                                  &used, tokens, TOKENS, &count)
            i = take_strings(self, tokens, count)
            while i < count:
                if take_token(self, &tokens[i]) < 0:
                    self.parser.error = FC_RESP_NO_MEMORY
                    status = FC_RESP_FAILED
                    break
                i += 1
                i += take_strings(self, tokens + i, count - i)
            self.input.pos += used
        if self.input.pos == self.input.end:
            input_clear(&self.input)
        self.busy = False
        if status == FC_RESP_DONE:
            result = <object>self.result
            Py_CLEAR(self.result)
            if self.error is not None:  # A part of this reply could not be converted.
                error = self.error
                self.error = None
                raise error
            return result
        if status == FC_RESP_FAILED:
            self.raise_protocol_error()
        return self.not_enough

    cdef int raise_protocol_error(self) except -1:
        """Discard all buffered state and raise the exception for the parser's error."""
        drop_reply(self)
        input_free(&self.input)
        if self.parser.error == FC_RESP_NO_MEMORY:
            raise MemoryError
        message = fc_resp_error_text(<fc_resp_error>self.parser.error).decode()
        raise self.protocol_error(f"Protocol error: {message} (byte {self.parser.error_at})")

    def has_data(self):
        """Return whether the reader holds unparsed bytes or a partially parsed reply."""
        return self.input.end > self.input.pos or fc_resp_in_progress(&self.parser)

    def len(self):
        """Return the number of buffered bytes that have not been parsed."""
        return self.input.end - self.input.pos

    # --- settings ---------------------------------------------------------------------------------------------------
    def setmaxbuf(self, maxbuf, /):
        """Set how many bytes the input buffer may keep allocated for reuse after all its data has been parsed.

        0 means unlimited, and None restores the default of 16,384.
        """
        if maxbuf is None:
            maxbuf = MAXBUF
        if not 0 <= maxbuf < 2**63:
            raise ValueError(f"maxbuf must be None or from 0 to 2**63 - 1 bytes, not {maxbuf}")
        self.maxbuf = maxbuf

    def getmaxbuf(self):
        """Return how many bytes the input buffer may keep allocated for reuse once it is empty. 0 means unlimited."""
        return self.maxbuf

    def set_encoding(self, encoding=None, errors=None):
        """Set the encoding and error handler for subsequent strings. With `encoding=None`, strings remain bytes."""
        self.check_idle()
        self.set_codec(encoding, errors)

    cdef int set_codec(self, encoding, errors) except -1:
        """Store the encoding and the error handler as C strings. Raises LookupError if either is unknown."""
        cdef str name
        if errors is not None:
            codecs.lookup_error(errors)
        if encoding is None:
            self.codec = NONE
            self.encoding = None
        else:
            name = codecs.lookup(encoding).name
            self.codec = UTF8 if name == "utf-8" else OTHER
            self.encoding = name.encode()
        self.errors = None if errors is None else errors.encode()
        self.errors_text = NULL if errors is None else PyBytes_AS_STRING(self.errors)
        return 0
