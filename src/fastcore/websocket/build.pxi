# Outgoing frames: frame builders, the per-connection Encoder and prepared broadcast messages.

# Effectively unlimited: only available memory bounds an outgoing frame.
cdef size_t FRAME_MAX = <size_t>1 << 48
# An encoder frees its compression buffer after a message if the buffer has grown beyond this size.
cdef size_t SCRATCH_RETAIN_BYTES = 4096
cdef fc_mask_level LEVEL = fc_mask_best()
cdef fc_ws_keys KEYS
KEYS.left = 0


def _discard_mask_keys():
    """Discard buffered masking keys so that a forked child does not reuse its parent's."""
    KEYS.left = 0


os.register_at_fork(after_in_child=_discard_mask_keys)


@cython.final
cdef class Payload:
    """A pointer to the bytes of a str (as UTF-8) or a bytes-like object. It keeps the source object alive."""

    cdef Py_buffer view
    cdef object text
    cdef const char *p
    cdef size_t n

    def __cinit__(self, data):
        cdef Py_ssize_t n
        if type(data) is bytes:
            self.text = data  # This keeps the bytes at `p` alive.
            self.p = PyBytes_AS_STRING(data)
            self.n = PyBytes_GET_SIZE(data)
        elif isinstance(data, str):
            self.text = data
            self.p = PyUnicode_AsUTF8AndSize(data, &n)
            self.n = n
        else:
            PyObject_GetBuffer(data, &self.view, PyBUF_SIMPLE)
            self.p = <const char *>self.view.buf
            self.n = self.view.len

    def __dealloc__(self):
        PyBuffer_Release(&self.view)


cdef int next_mask_key(uint32_t *key) except -1:
    cdef int rc = fc_ws_key_next(&KEYS, key)
    if rc < 0:
        raise OSError(-rc, os.strerror(-rc))
    return 0


cdef bytes frame(int byte0, const char *p, size_t n, const uint32_t *key):
    cdef bytes out = PyBytes_FromStringAndSize(NULL, fc_ws_head_size(n, key != NULL) + n)
    fc_ws_frame_write(PyBytes_AS_STRING(out), byte0, p, n, key, LEVEL)
    return out


cdef int check_control(size_t n, bint fin) except -1:
    if n > FC_WS_CONTROL_MAX:
        raise local_error(f"control frame payload must be at most {FC_WS_CONTROL_MAX} bytes, not {n}",
                          "control_too_long")
    if not fin:
        raise local_error("a control frame cannot be fragmented", "control_fragmented")
    return 0


def build_frame(int opcode, payload=b"", *, mask=None, bint fin=True, bint rsv1=False):
    """Build a single frame and return its bytes.

    Args:
        payload: A str or bytes-like object.
        mask: None or False for no masking (servers), True for a random key (clients), or a 4-byte key.
        fin: Mark the frame as the last of its message.
        rsv1: Mark the message as compressed. This function does not compress the payload.

    Raises:
        LocalProtocolError: The opcode is reserved, or a control frame is fragmented, compressed or over 125 bytes.
    """
    cdef Payload data = None
    cdef const char *p
    cdef size_t n
    cdef uint32_t key = 0
    cdef bint masked = mask is not None and mask is not False
    if type(payload) is bytes:
        p = PyBytes_AS_STRING(payload)
        n = PyBytes_GET_SIZE(payload)
    else:
        data = Payload(payload)
        p = data.p
        n = data.n
    if not 0 <= opcode <= FC_WS_PONG or FC_WS_BINARY < opcode < FC_WS_CLOSE:  # Opcodes 3 to 7 are reserved.
        raise local_error(f"{opcode} is not a valid WebSocket opcode", "bad_opcode")
    if opcode >= FC_WS_CLOSE:
        check_control(n, fin)
    if rsv1 and not FC_WS_TEXT <= opcode <= FC_WS_BINARY:
        raise local_error("RSV1 must be set only on the first frame of a text or binary message", "bad_rsv")
    if mask is True:
        next_mask_key(&key)
    elif masked:
        key = key_of(mask)
    cdef int first_byte = opcode
    if fin:
        first_byte |= FC_WS_FIN
    if rsv1:
        first_byte |= FC_WS_RSV1
    return frame(first_byte, p, n, &key if masked else NULL)


cdef uint32_t key_of(object mask) except? 0:
    """Return a 4-byte masking key as a word that has the same bytes in memory, regardless of endianness."""
    cdef uint32_t key
    if not isinstance(mask, (bytes, bytearray, memoryview)):
        raise TypeError(f"mask must be a bool, None or 4 bytes, not {type(mask).__name__}")
    cdef bytes raw = bytes(mask)
    if len(raw) != 4:
        raise ValueError(f"mask must be 4 bytes, not {len(raw)}")
    (<char *>&key)[0] = raw[0]
    (<char *>&key)[1] = raw[1]
    (<char *>&key)[2] = raw[2]
    (<char *>&key)[3] = raw[3]
    return key


cdef bytes close_payload(object code, object reason):
    """Build the payload of a Close frame, which is empty if `code` is None."""
    cdef bytes text = reason.encode()
    if code is None:
        if text:
            raise local_error("a close reason requires a close code", "bad_close_code")
        return b""
    if not 0 <= code <= 65535 or not fc_ws_code_valid(code):
        raise local_error(f"close code must be in 1000-1003, 1007-1014 or 3000-4999, not {code!r}", "bad_close_code")
    if len(text) > FC_WS_REASON_MAX:
        raise local_error(f"close reason must be at most {FC_WS_REASON_MAX} bytes, not {len(text)}", "control_too_long")
    return (<int>code).to_bytes(2, "big") + text


def build_close(code=None, str reason not None="", *, mask=None):
    """Build a Close frame and return its bytes.

    Args:
        code: A close code in 1000-1003, 1007-1014 or 3000-4999, or None for an empty payload.
        reason: Text of at most 123 bytes in UTF-8. Requires `code`.
        mask: See `build_frame`.

    Raises:
        LocalProtocolError: `code` or `reason` is invalid.
    """
    return build_frame(FC_WS_CLOSE, close_payload(code, reason), mask=mask)


def apply_mask(data, mask, *, uint64_t offset=0):
    """Return `data` XORed with the 4-byte `mask` (RFC 6455 5.3).

    `offset` is the position of the first byte of `data` within the frame's payload.
    """
    cdef Payload source = Payload(memoryview(data))
    cdef bytes out = PyBytes_FromStringAndSize(NULL, source.n)
    fc_mask(PyBytes_AS_STRING(out), source.p, source.n, fc_mask_rotate(key_of(mask), offset), LEVEL)
    return out


cdef int check_levels(level, mem_level) except -1:
    if not 0 <= level <= 9:
        raise ValueError(f"compression level must be from 0 to 9, not {level!r}")
    if not 1 <= mem_level <= 9:
        raise ValueError(f"mem_level must be from 1 to 9, not {mem_level!r}")
    return 0


cdef fc_deflater *new_deflater(int bits, bint takeover, bint keep_memory, level, mem_level) except NULL:
    cdef fc_deflate_options options
    cdef fc_deflater *result
    check_levels(level, mem_level)
    options.bits = bits
    options.takeover = takeover
    options.keep_memory = keep_memory
    options.level = level
    options.mem_level = mem_level
    result = fc_deflater_new(&options)
    if result == NULL:
        raise MemoryError
    return result


cdef class Encoder:
    """Encoder(role="server", *, deflate=None, compress_min_bytes=64, level=6, mem_level=8, keep_memory=False)\n--\n
    Encodes the outgoing frames of one WebSocket connection. Each method returns the bytes to send.

    The encoder remains usable after any exception except MemoryError, which closes it because the compression state may
    no longer match the peer's.

    Args:
        role: The local side, "server" or "client". A client masks each frame with a new random key.
        deflate: The negotiated compression parameters from the Handshake, or None.
        compress_min_bytes: Send shorter messages uncompressed, since zlib rarely shrinks them.
        level: The zlib compression level, from 0 to 9.
        mem_level: The zlib memory level, from 1 to 9. See cext/include/fc/proto/deflate.h for memory use.
        keep_memory: Keep zlib's state allocated between messages even without context takeover.
    """

    def __init__(self, str role not None="server", *, Negotiated deflate=None, compress_min_bytes=64, level=6,
                 mem_level=8, bint keep_memory=False):
        cdef fc_deflater *deflater = NULL
        if role not in ROLES[:2]:  # The third role, "either", is only for parsers.
            raise ValueError(f"role must be 'server' or 'client', not {role!r}")
        if not 0 <= compress_min_bytes <= 2**62:
            raise ValueError(f"compress_min_bytes must be from 0 to 2**62, not {compress_min_bytes!r}")
        self.client = role == "client"
        if deflate is not None:
            if self.client:
                window_bits = deflate.params.client_max_window_bits
                keeps_context = not deflate.params.client_no_context_takeover
            else:
                window_bits = deflate.params.server_max_window_bits
                keeps_context = not deflate.params.server_no_context_takeover
            deflater = new_deflater(window_bits, keeps_context, keep_memory, level, mem_level)
        fc_deflater_free(self.deflater)
        self.deflater = deflater
        self.deflate = deflate
        self.compress_min = compress_min_bytes
        self.open = 0
        self.closed = False
        fc_grow_reset(&self.compressed, 0)
        fc_grow_init(&self.compressed, FRAME_MAX)

    def __dealloc__(self):
        fc_deflater_free(self.deflater)
        fc_grow_reset(&self.compressed, 0)

    cdef int check_send(self, bint first) except -1:
        if self.closed:
            raise local_error("cannot send after a Close frame", "closed")
        if first and self.open:
            raise local_error("cannot start a message while a fragmented message is not finished", "no_end")
        return 0

    cdef int compress_fragment(self, Outgoing *o, bint last) except -1:
        """Compress the fragment into self.compressed and point `o` at the result."""
        self.compressed.len = 0
        if fc_deflater_run(self.deflater, o.p, o.n, last, &self.compressed) != FC_DEFLATE_OK:
            self.closed = True  # The compressor's history no longer matches what the peer has received.
            raise MemoryError
        o.p = self.compressed.p
        o.n = self.compressed.len
        return 0

    cdef object prepare(self, Outgoing *o, int opcode, object data, bint first, bint last, bint compress):
        """Fill `o` with a frame's first byte, masking key and payload. The returned object keeps the payload alive."""
        cdef Payload payload = None
        cdef bint compressed = self.open_compressed
        cdef fc_utf8 state = 0
        self.check_send(first)
        if type(data) is bytes:
            o.p = PyBytes_AS_STRING(data)
            o.n = PyBytes_GET_SIZE(data)
        else:
            payload = Payload(data)
            o.p = payload.p
            o.n = payload.n
        if opcode == FC_WS_TEXT and first and last and not isinstance(data, str):
            if fc_utf8_check(&state, o.p, o.n) < o.n or not fc_utf8_complete(state):
                raise local_error("a text message must be valid UTF-8", "bad_text")
        if self.client:
            next_mask_key(&o.key)
        if first:  # The first fragment decides for the whole message, whose size is unknown if more fragments follow.
            compressed = self.deflater != NULL and compress and (o.n >= self.compress_min or not last)
        o.byte0 = opcode if first else FC_WS_CONTINUATION
        if last:
            o.byte0 |= FC_WS_FIN
        if compressed:
            if first:
                o.byte0 |= FC_WS_RSV1  # RSV1 on the first frame marks the message as compressed (RFC 7692).
            self.compress_fragment(o, last)
        self.open = 0 if last else opcode  # `open` is the opcode of the unfinished message, or 0 if there is none.
        self.open_compressed = compressed and not last
        return data if payload is None else payload

    cdef bytes make_frame(self, int opcode, object data, bint first, bint last, bint compress):
        """Return one data frame. A MemoryError closes the encoder, whose state already counts the frame as sent."""
        cdef Outgoing outgoing
        cdef bytes encoded
        keepalive = self.prepare(&outgoing, opcode, data, first, last, compress)  # `outgoing` points into this object.
        try:
            encoded = frame(outgoing.byte0, outgoing.p, outgoing.n, &outgoing.key if self.client else NULL)
        except MemoryError:
            self.closed = True
            raise
        if self.compressed.cap > SCRATCH_RETAIN_BYTES:
            fc_grow_reset(&self.compressed, 0)
        return encoded

    cdef int add_frame(self, fc_grow *out, int opcode, object data, bint first, bint last, bint compress) except -1:
        """Append one data frame to `out`. A MemoryError closes the encoder, as in `make_frame`."""
        cdef Outgoing outgoing
        keepalive = self.prepare(&outgoing, opcode, data, first, last, compress)  # `outgoing` points into this object.
        if not fc_grow_reserve(out, fc_ws_head_size(outgoing.n, self.client) + outgoing.n):
            self.closed = True
            raise MemoryError
        cdef const uint32_t *mask_key = &outgoing.key if self.client else NULL
        out.len += fc_ws_frame_write(out.p + out.len, outgoing.byte0, outgoing.p, outgoing.n, mask_key, LEVEL)
        return 0

    def text(self, data, *, bint compress=True):
        """Encode a str or UTF-8 bytes as a single-frame text message. `compress=False` skips compression."""
        return self.make_frame(FC_WS_TEXT, data, True, True, compress)

    def binary(self, data, *, bint compress=True):
        """Encode bytes-like `data` as a single-frame binary message. `compress=False` skips compression."""
        if isinstance(data, str):
            raise TypeError("a binary message must be bytes-like, not str")
        return self.make_frame(FC_WS_BINARY, data, True, True, compress)

    def fragment(self, data, *, bint last, bint compress=True):
        """Encode the next fragment of a message. Pass `last=True` for the final fragment.

        The message is text if its first fragment is a str, and binary otherwise. Later bytes-like fragments of a text
        message are not validated as UTF-8. Only control frames may be sent between fragments.
        """
        cdef int opcode
        if self.open == 0:  # `open` is the opcode of the unfinished message, or 0 if there is none.
            opcode = FC_WS_TEXT if isinstance(data, str) else FC_WS_BINARY
            return self.make_frame(opcode, data, first=True, last=last, compress=compress)
        return self.make_frame(self.open, data, first=False, last=last, compress=compress)

    def batch(self, messages, *, bint compress=True):
        """Encode several messages into one bytes object: str as text, and bytes-like objects as binary.

        If a message cannot be encoded, the exception propagates, the whole batch is discarded and the compression
        context is reset.
        """
        cdef fc_grow out
        cdef int opcode
        fc_grow_init(&out, FRAME_MAX)
        try:
            for data in messages:
                opcode = FC_WS_TEXT if isinstance(data, str) else FC_WS_BINARY
                self.add_frame(&out, opcode, data, first=True, last=True, compress=compress)
            return PyBytes_FromStringAndSize(out.p, out.len)
        except BaseException:
            # The peer never receives the discarded messages, so later ones must not refer to them. During a fragmented
            # message (`open`), the batch was refused before it compressed anything.
            if self.deflater != NULL and not self.open:
                fc_deflater_reset(self.deflater)
            raise
        finally:
            fc_grow_reset(&out, 0)

    def prepared(self, PreparedMessage message not None, *, bint compress=True):
        """Return the WebSocket frame for a PreparedMessage, which is a message encoded once for many connections.

        On a server, the frame is cached and shared between connections. If it is compressed, this encoder resets its
        own compression history, which would otherwise no longer match the peer's.
        """
        cdef bytes result
        if self.client:  # A client masks each frame with a new key, so it cannot share frames.
            return self.make_frame(message.opcode, message.payload, first=True, last=True, compress=compress)
        self.check_send(first=True)
        result = message.frame(self.deflate if compress else None)
        if self.deflater != NULL and PyBytes_AS_STRING(result)[0] & FC_WS_RSV1:  # RSV1 marks a compressed frame.
            fc_deflater_reset(self.deflater)
        return result

    cdef bytes control(self, int opcode, object data):
        cdef uint32_t key = 0
        cdef Payload payload = Payload(data)
        self.check_send(first=False)
        check_control(payload.n, fin=True)
        if self.client:
            next_mask_key(&key)
        return frame(opcode | FC_WS_FIN, payload.p, payload.n, &key if self.client else NULL)

    def ping(self, data=b""):
        """Encode a Ping frame. `data` must be at most 125 bytes."""
        return self.control(FC_WS_PING, data)

    def pong(self, data=b""):
        """Encode a Pong frame. To reply to a Ping, pass that Ping's data."""
        return self.control(FC_WS_PONG, data)

    def close(self, code=None, str reason not None=""):
        """Encode a Close frame, after which the encoder rejects further frames. See `build_close` for the arguments."""
        result = self.control(FC_WS_CLOSE, close_payload(code, reason))
        self.closed = True
        return result


@cython.final
cdef class Compressor:
    """A deflate compressor that keeps no history between messages, so that all PreparedMessage objects with the same
    compression parameters can share it.
    """

    cdef fc_deflater *deflater

    def __cinit__(self, int bits, level, mem_level):
        self.deflater = new_deflater(bits, False, True, level, mem_level)

    def __dealloc__(self):
        fc_deflater_free(self.deflater)


# Compressors (about 270 KB each) are cached because creating one can cost ten times as much as compressing a small
# message: 103 us versus 10 us when malloc returns the memory to the kernel. Services typically use one or two parameter
# sets, so the cache is simply cleared when full.
cdef dict COMPRESSORS = {}
cdef Py_ssize_t COMPRESSORS_MAX = 8


cdef Compressor shared_compressor(int bits, int level, int mem_level):
    cdef Compressor found = COMPRESSORS.get((bits, level, mem_level))
    if found is None:
        found = Compressor(bits, level, mem_level)
        if len(COMPRESSORS) >= COMPRESSORS_MAX:
            COMPRESSORS.clear()
        COMPRESSORS[bits, level, mem_level] = found
    return found


@cython.final
cdef class PreparedMessage:
    """PreparedMessage(data, *, compress_min_bytes=64, level=6, mem_level=8)\n--\n
    A message for broadcasting, which is framed and compressed only once per compression window size.

    `data` is a str (text) or bytes-like (binary). See Encoder for the other arguments. Send it with `Encoder.prepared`.
    """

    cdef readonly bytes payload
    cdef readonly int opcode
    # Maps the compression window size (in bits) to the encoded frame. Key 0 holds the uncompressed frame.
    cdef dict frames
    cdef size_t compress_min
    cdef int level, mem_level

    def __init__(self, data, *, compress_min_bytes=64, int level=6, int mem_level=8):
        cdef Payload payload = Payload(data)
        check_levels(level, mem_level)
        self.opcode = FC_WS_TEXT if isinstance(data, str) else FC_WS_BINARY
        self.payload = PyBytes_FromStringAndSize(payload.p, payload.n)
        self.frames = {}
        self.compress_min = compress_min_bytes
        self.level = level
        self.mem_level = mem_level

    def __reduce__(self):
        options = {"compress_min_bytes": self.compress_min, "level": self.level, "mem_level": self.mem_level}
        data = self.payload.decode() if self.opcode == FC_WS_TEXT else self.payload
        return partial(type(self), **options), (data,)

    cpdef bytes frame(self, Negotiated deflate=None):
        """Return the message as a cached, unmasked server frame.

        It is compressed if `deflate` is given, the payload reaches `compress_min_bytes` and compression shrinks it.
        Compression never refers to earlier messages.
        """
        cdef int bits = 0  # The compression window's bits, or 0 for no compression.
        cdef bytes result
        if deflate is not None and <size_t>PyBytes_GET_SIZE(self.payload) >= self.compress_min:
            bits = deflate.params.server_max_window_bits
        result = self.frames.get(bits)
        if result is None:
            if bits:
                result = self.compressed(bits)
            else:
                result = frame(self.opcode | FC_WS_FIN, self.payload, len(self.payload), NULL)
            self.frames[bits] = result
        return result

    cdef bytes compressed(self, int bits):
        """Return the frame compressed with a window of `bits`, or the plain frame if that is not larger."""
        cdef fc_grow out
        cdef Compressor shared = shared_compressor(bits, self.level, self.mem_level)
        cdef size_t plain_size = PyBytes_GET_SIZE(self.payload)
        fc_grow_init(&out, FRAME_MAX)
        try:
            if fc_deflater_run(shared.deflater, self.payload, plain_size, last=True, out=&out) != FC_DEFLATE_OK:
                # Discard the cached compressors, because the failed one may be left in the middle of a stream.
                COMPRESSORS.clear()
                raise MemoryError
            if out.len >= plain_size:
                return self.frame()
            return frame(self.opcode | FC_WS_FIN | FC_WS_RSV1, out.p, out.len, NULL)
        finally:
            fc_grow_reset(&out, 0)
