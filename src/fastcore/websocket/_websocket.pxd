# Cython API of the WebSocket frame parser and encoder.
#
# A Cython subclass of FrameParser can override on_message and on_control and call feed_in_place with its own buffer.
# This unmasks payloads in place and creates no Python objects.
cimport cython
from libc.stdint cimport int8_t, uint8_t, uint16_t, uint32_t, uint64_t

from fastcore.websocket.handshake cimport Deflate as Negotiated, fc_deflate_params
from fastcore._internal.cbase cimport fc_grow, fc_grow_init, fc_grow_reserve, fc_grow_reset

cdef extern from "fc/proto/mask.h" nogil:
    ctypedef enum fc_mask_level:
        FC_MASK_PLAIN
    fc_mask_level fc_mask_best()
    void fc_mask(char *dst, const char *src, size_t n, uint32_t key, fc_mask_level level)
    uint32_t fc_mask_rotate(uint32_t key, uint64_t n)

cdef extern from "fc/proto/utf8.h" nogil:
    ctypedef uint8_t fc_utf8
    bint fc_utf8_complete(fc_utf8 state)
    size_t fc_utf8_check(fc_utf8 *state, const char *p, size_t n)
    size_t fc_utf8_ascii(const char *p, size_t n)
    size_t fc_utf8_incomplete_tail(const char *p, size_t n)

cdef extern from "fc/proto/deflate.h" nogil:
    ctypedef enum fc_deflate_result:
        FC_DEFLATE_OK
    ctypedef struct fc_deflate_options:
        uint8_t bits
        uint8_t mem_level
        int8_t level
        bint takeover
        bint keep_memory
    ctypedef struct fc_deflater:
        pass
    fc_deflater *fc_deflater_new(const fc_deflate_options *options)
    void fc_deflater_free(fc_deflater *z)
    fc_deflate_result fc_deflater_run(fc_deflater *z, const char *p, size_t n, bint last, fc_grow *out)
    void fc_deflater_reset(fc_deflater *z)

cdef extern from "fc/proto/websocket.h" nogil:
    enum:
        FC_WS_FIN
        FC_WS_RSV1
        FC_WS_CONTROL_MAX
        FC_WS_REASON_MAX
        FC_WS_NO_CODE
    ctypedef enum fc_ws_opcode:
        FC_WS_CONTINUATION
        FC_WS_TEXT
        FC_WS_BINARY
        FC_WS_CLOSE
        FC_WS_PING
        FC_WS_PONG
    ctypedef enum fc_ws_error:
        FC_WS_NO_MEMORY
    const char *fc_ws_error_name(fc_ws_error error)
    const char *fc_ws_error_text(fc_ws_error error)
    uint16_t fc_ws_error_code(fc_ws_error error)
    ctypedef enum fc_ws_masking:
        FC_WS_MASK_REQUIRED
        FC_WS_MASK_FORBIDDEN
        FC_WS_MASK_EITHER
    ctypedef struct fc_ws_options:
        fc_ws_masking masking
        bint deflate
        uint64_t frame_max
        uint64_t message_max
    ctypedef struct fc_ws_parser:
        uint64_t at
        uint64_t error_at
        uint8_t error
        uint8_t level
    ctypedef enum fc_ws_result:
        FC_WS_ERROR
        FC_WS_MORE
        FC_WS_DATA
        FC_WS_CONTROL
    ctypedef struct fc_ws_event:
        const char *p
        size_t n
        uint64_t at
        uint32_t key
        uint16_t code
        uint8_t opcode
        bint first
        bint last
        bint frame_last
        bint compressed
    fc_ws_result fc_ws_next(fc_ws_parser *w, const char *p, size_t n, size_t *used, fc_ws_event *ev)
    bint fc_ws_unmask(fc_ws_parser *w, const fc_ws_event *ev, char *dst)
    fc_ws_result fc_ws_fail(fc_ws_parser *w, fc_ws_error error, uint64_t at)
    bint fc_ws_closed(const fc_ws_parser *w)
    bint fc_ws_at_boundary(const fc_ws_parser *w)
    bint fc_ws_code_valid(unsigned int code)
    size_t fc_ws_head_size(uint64_t n, bint masked)
    size_t fc_ws_frame_write(char *out, uint8_t byte0, const char *p, size_t n, const uint32_t *mask,
                             fc_mask_level level)
    ctypedef struct fc_ws_keys:
        uint32_t left
    int fc_ws_key_next(fc_ws_keys *keys, uint32_t *key)

cdef extern from "fc/proto/ws_reader.h" nogil:
    ctypedef struct fc_ws_reader:
        fc_ws_parser parser
        fc_grow text
    void fc_ws_reader_init(fc_ws_reader *r, const fc_ws_options *options, const fc_deflate_params *deflate,
                           uint32_t keep_max)
    void fc_ws_reader_free(fc_ws_reader *r)
    fc_ws_result fc_ws_read(fc_ws_reader *r, char *p, size_t n, size_t *used, fc_ws_event *ev)
    bint fc_ws_gather(fc_ws_reader *r, const fc_ws_event *ev)
    void fc_ws_reader_clear(fc_ws_reader *r)


@cython.freelist(64)
cdef class Message:
    cdef object payload             # str or bytes, depending on the opcode and decode_text.
    cdef readonly bint first, last, frame_last


@cython.final
cdef class Text(Message):
    pass


@cython.final
cdef class Binary(Message):
    pass


cdef class FrameParser:
    cdef fc_ws_reader reader
    cdef bint assemble, decode, busy
    # The first bytes of a UTF-8 character that was split between two received parts of a text message.
    cdef bytes carry

    # Parse the received bytes p[0..n) without modifying them. Return a list of event objects for the messages and
    # control frames that were parsed.
    cdef list feed_bytes(self, const char *p, size_t n)
    # Parse p[0..n), unmasking payloads in place, and call on_message or on_control for each event. Returns 0.
    cdef int feed_in_place(self, char *p, size_t n) except -1
    # Subclasses override these methods to receive messages and control frames. The payload p[0..n) is valid only during
    # the call. If `assemble` is false, a message may arrive in several calls, and `first` and `last` mark its first and
    # last part. A message's opcode is FC_WS_TEXT or FC_WS_BINARY. `code` is the status code of a Close frame.
    cdef int on_message(self, int opcode, bint first, bint last, const char *p, size_t n) except -1
    cdef int on_control(self, int opcode, int code, const char *p, size_t n) except -1

    cdef int check_idle(self) except -1
    cdef object payload_of(self, const fc_ws_event *ev)
    cdef object take_str(self, const fc_ws_event *ev)
    cdef object take_part(self, const fc_ws_event *ev)
    cdef str decoded(self, const char *p, size_t n, bint first, bint last)
    cdef object failure(self, list events)


cdef struct Outgoing:
    const char *p
    size_t n
    uint32_t key
    int byte0


cdef class Encoder:
    cdef fc_deflater *deflater      # NULL if compression was not negotiated.
    cdef fc_grow compressed             # Scratch buffer for one compressed payload.
    cdef Negotiated deflate
    cdef size_t compress_min
    cdef bint client, closed
    cdef int open                   # Opcode of the unfinished fragmented message, or 0.
    cdef bint open_compressed           # Whether the unfinished message is compressed.

    # Append a frame to `out`. `data` is a str or bytes-like. Raises the same errors as text() and binary().
    cdef int add_frame(self, fc_grow *out, int opcode, object data, bint first, bint last, bint compress) except -1

    cdef int check_send(self, bint first) except -1
    cdef int compress_fragment(self, Outgoing *o, bint last) except -1
    cdef object prepare(self, Outgoing *o, int opcode, object data, bint first, bint last, bint compress)
    cdef bytes make_frame(self, int opcode, object data, bint first, bint last, bint compress)
    cdef bytes control(self, int opcode, object data)
