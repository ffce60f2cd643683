"""The implementation of `fastcore.websocket`. Import these names from that package."""

import enum
from functools import partial
import os

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.unicode cimport PyUnicode_AsUTF8AndSize, PyUnicode_DecodeUTF8

from fastcore.websocket.handshake import Deflate
from fastcore._internal.pickling import reduce_exception

cdef extern from "Python.h":
    object PyUnicode_New(Py_ssize_t size, Py_UCS4 maxchar)
    void *PyUnicode_DATA(object text)


include "events.pxi"
include "build.pxi"

cdef tuple ROLES = ("server", "client", "either")


cdef class FrameParser:
    """FrameParser(role="server", *, max_message_bytes=1048576, max_frame_bytes=None, deflate=None, assemble=True,
        decode_text=True, keep_bytes=4096)\n--\n
    An incremental parser for the incoming frames of one WebSocket connection.

    Args:
        role: The local side: "server" (frames must be masked), "client" (frames must not be masked) or "either".
        max_message_bytes: Maximum message size after decompression, which also bounds the parser's memory. Exceeding a
            size limit is an error with close code 1009.
        max_frame_bytes: Maximum frame size as received. Defaults to `max_message_bytes`.
        deflate: The negotiated compression parameters from the Handshake, or None.
        assemble: Emit complete messages. If False, emit parts as they arrive, without buffering.
        decode_text: Store Text payloads as str instead of bytes. UTF-8 is validated in both cases.
        keep_bytes: Buffer capacity to retain between messages.
    """

    def __init__(self, str role not None="server", *, max_message_bytes=1048576, max_frame_bytes=None,
                 Negotiated deflate=None, bint assemble=True, bint decode_text=True, keep_bytes=4096):
        cdef fc_ws_options options
        if role not in ROLES:
            raise ValueError(f"role must be 'server', 'client' or 'either', not {role!r}")
        if max_frame_bytes is None:
            max_frame_bytes = max_message_bytes
        for name, value, maximum in (("max_message_bytes", max_message_bytes, 2**62), ("keep_bytes", keep_bytes, 2**30),
                                  ("max_frame_bytes", max_frame_bytes, 2**62)):
            if not 0 <= value <= maximum:
                raise ValueError(f"{name} must be from 0 to {maximum}, not {value!r}")
        self.check_idle()
        options.masking = <fc_ws_masking><int>ROLES.index(role)
        options.message_max = max_message_bytes
        options.frame_max = max_frame_bytes
        self.assemble = assemble
        self.decode = decode_text
        self.carry = b""
        fc_ws_reader_free(&self.reader)
        fc_ws_reader_init(&self.reader, &options, &deflate.params if deflate is not None else NULL, keep_bytes)

    def __dealloc__(self):
        fc_ws_reader_free(&self.reader)

    cdef int check_idle(self) except -1:
        if self.busy:
            raise RuntimeError(
                "the parser must not be used from inside one of its own hooks (on_message or on_control)"
            )
        return 0

    def feed(self, data):
        """Parse the next bytes of the connection and return a list of events.

        `data` is not modified. Data after a Close frame is ignored.

        Raises:
            RemoteProtocolError: The input is invalid; all later calls raise too. The exception's `events` holds the
                events parsed before the error.
        """
        cdef Py_buffer view
        self.check_idle()
        if type(data) is bytes:
            return self.feed_bytes(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
        PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
        try:
            return self.feed_bytes(<const char *>view.buf, view.len)
        finally:
            PyBuffer_Release(&view)

    cdef list feed_bytes(self, const char *p, size_t n):
        """Parse `n` bytes at `p`, and return the events that they complete."""
        cdef list events = []
        cdef fc_ws_parser *parser = &self.reader.parser
        cdef fc_ws_result result
        cdef fc_ws_event event
        cdef size_t used
        cdef object payload
        while True:
            result = fc_ws_next(parser, p, n, &used, &event)
            p += used
            n -= used
            if result == FC_WS_DATA:
                try:
                    payload = self.payload_of(&event)
                except MemoryError:
                    fc_ws_fail(parser, FC_WS_NO_MEMORY, event.at)
                    raise
                # Skip an empty payload in the middle of a frame, which occurs when the decompressor needs more input.
                if payload is not None and (payload or event.first or event.frame_last):
                    event.first |= self.assemble  # An assembled message also includes its start.
                    events.append(message_event(&event, payload))
            elif result == FC_WS_CONTROL:
                events.append(control_event(&event))
            elif result == FC_WS_MORE:
                return events
            if parser.error:
                raise self.failure(events)

    cdef object payload_of(self, const fc_ws_event *ev):
        """Return the event's payload as str or bytes, or None if the message is incomplete or parsing failed."""
        cdef bint whole = ev.first and ev.last
        cdef object payload
        # A payload that needs neither buffering nor decompression is unmasked directly into the result.
        if not ev.compressed and (whole or not self.assemble):
            if ev.opcode == FC_WS_TEXT and self.decode:
                return self.take_str(ev) if whole else self.take_part(ev)
            payload = PyBytes_FromStringAndSize(NULL, ev.n)
            if not fc_ws_unmask(&self.reader.parser, ev, PyBytes_AS_STRING(payload)):
                return None
            return payload
        if not fc_ws_gather(&self.reader, ev) or (self.assemble and not ev.last):
            return None
        if ev.opcode == FC_WS_TEXT and self.decode:
            # An assembled message includes its start, although `ev` describes only the last piece.
            payload = self.decoded(self.reader.text.p, self.reader.text.len, ev.first or self.assemble, ev.last)
        else:
            payload = PyBytes_FromStringAndSize(self.reader.text.p, self.reader.text.len)
        fc_ws_reader_clear(&self.reader)
        return payload

    cdef object take_str(self, const fc_ws_event *ev):
        """Unmask text directly into a new ASCII str, and fall back to UTF-8 decoding only if it is not ASCII."""
        if ev.n == 0:
            return ""
        cdef object text = PyUnicode_New(ev.n, 127)  # 127 is the highest code point of an ASCII str.
        cdef char *p = <char *>PyUnicode_DATA(text)
        if not fc_ws_unmask(&self.reader.parser, ev, p):
            return None
        return text if fc_utf8_ascii(p, ev.n) == ev.n else PyUnicode_DecodeUTF8(p, ev.n, NULL)

    cdef object take_part(self, const fc_ws_event *ev):
        cdef bytes part = PyBytes_FromStringAndSize(NULL, ev.n)
        if not fc_ws_unmask(&self.reader.parser, ev, PyBytes_AS_STRING(part)):
            return None
        return self.decoded(PyBytes_AS_STRING(part), ev.n, ev.first, ev.last)

    cdef str decoded(self, const char *p, size_t n, bint first, bint last):
        """Decode part of a validated text message, carrying an incomplete final character over to the next part."""
        cdef bytes joined
        cdef size_t incomplete_bytes
        if not first and self.carry:
            joined = self.carry + p[:n]
            p = PyBytes_AS_STRING(joined)
            n = PyBytes_GET_SIZE(joined)
        incomplete_bytes = 0 if last else fc_utf8_incomplete_tail(p, n)
        self.carry = p[n - incomplete_bytes:n] if incomplete_bytes else b""
        return PyUnicode_DecodeUTF8(p, n - incomplete_bytes, NULL)

    cdef object failure(self, list events):
        """Return the exception for the parser's error, with the `events` that were parsed before it."""
        cdef fc_ws_error error = <fc_ws_error>self.reader.parser.error
        cdef uint64_t offset_in_stream = self.reader.parser.error_at
        if error == FC_WS_NO_MEMORY:
            return MemoryError("no memory for a received WebSocket message")
        exception = RemoteProtocolError(
            f"{fc_ws_error_text(error).decode()} (byte {offset_in_stream})",
            offset=offset_in_stream,
            name=fc_ws_error_name(error).decode(),
            code=fc_ws_error_code(error),
        )
        exception.events = events
        return exception

    def feed_eof(self):
        """Signal that the peer closed the connection.

        If `closed` is still False, no Close frame was received and the close code is 1006 (RFC 6455 7.1.5).

        Raises:
            RemoteProtocolError: A frame or message is incomplete.
        """
        self.check_idle()
        if self.reader.parser.error:
            raise self.failure([])
        if not self.closed and not fc_ws_at_boundary(&self.reader.parser):
            raise RemoteProtocolError(
                "the peer closed the connection before the message was complete", name="incomplete", code=1002,
                offset=self.reader.parser.at)

    @property
    def closed(self):
        """Whether a Close frame has been received."""
        return fc_ws_closed(&self.reader.parser)

    @property
    def offset(self):
        """The total number of bytes consumed so far."""
        return self.reader.parser.at

    # --- Zero-copy interface for Cython subclasses ---
    cdef int feed_in_place(self, char *p, size_t n) except -1:
        """Parse `n` bytes at `p`, which are unmasked in place, and call `on_message` and `on_control`."""
        cdef fc_ws_parser *parser = &self.reader.parser
        cdef fc_ws_result result
        cdef fc_ws_event event
        cdef size_t used
        self.check_idle()
        self.busy = True
        try:
            while True:
                if self.assemble:
                    result = fc_ws_read(&self.reader, p, n, &used, &event)
                else:  # Deliver each piece as it arrives: unmasked in place, or decompressed into `reader.text`.
                    result = fc_ws_next(parser, p, n, &used, &event)
                    if result == FC_WS_DATA and not event.compressed:
                        fc_ws_unmask(parser, &event, <char *>event.p)
                    elif result == FC_WS_DATA and fc_ws_gather(&self.reader, &event):
                        event.p = self.reader.text.p
                        event.n = self.reader.text.len
                if result == FC_WS_ERROR or parser.error:
                    raise self.failure([])
                p += used
                n -= used
                if result == FC_WS_MORE:
                    return 0
                if result == FC_WS_CONTROL:
                    self.on_control(event.opcode, event.code, event.p, event.n)
                else:
                    # An assembled message includes its start, although `event` describes only the last piece.
                    self.on_message(event.opcode, event.first or self.assemble, event.last, event.p, event.n)
                    if not self.assemble and event.compressed:
                        fc_ws_reader_clear(&self.reader)
        finally:
            self.busy = False

    cdef int on_message(self, int opcode, bint first, bint last, const char *p, size_t n) except -1:
        raise NotImplementedError

    cdef int on_control(self, int opcode, int code, const char *p, size_t n) except -1:
        raise NotImplementedError
