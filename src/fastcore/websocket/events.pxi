# Opcodes, errors and events of fastcore.websocket.

class Opcode(enum.IntEnum):
    """WebSocket frame opcodes (RFC 6455 5.2)."""

    CONTINUATION = FC_WS_CONTINUATION
    TEXT = FC_WS_TEXT
    BINARY = FC_WS_BINARY
    CLOSE = FC_WS_CLOSE
    PING = FC_WS_PING
    PONG = FC_WS_PONG


class ProtocolError(Exception):
    """Base class of WebSocket protocol errors.

    Attributes:
        name: A short identifier, such as "bad_rsv".
        code: The close code to send: 1002, 1007, 1009 or 1011.
        offset: The error's byte offset in the stream. For compressed data, the offset of the frame.
        events: The events that `feed` parsed before the error.
    """

    def __init__(self, message, *, name, code, offset=0):
        super().__init__(message)
        self.name = name
        self.code = code
        self.offset = offset
        self.events = []

    __reduce__ = reduce_exception


class RemoteProtocolError(ProtocolError):
    """The peer violated the protocol or exceeded a limit. Send a Close frame with `code`, then disconnect."""


class LocalProtocolError(ProtocolError, ValueError):
    """The caller tried to send a frame that violates the protocol. No frame was produced, and `code` is 1011."""


cdef object local_error(str message, str name):
    return LocalProtocolError(message, name=name, code=1011)


cdef class Message:
    """Message(data, *, first=True, last=True, frame_last=True)\n--\n
    Base class of Text and Binary: a complete message, or part of one if the parser has `assemble=False`.

    Attributes:
        first, last: Whether this event starts or ends the message. Both are true for a complete message.
        frame_last: Whether this event ends a frame.
    """

    def __init__(self, data, *, bint first=True, bint last=True, bint frame_last=True):
        if type(self) is Message:
            raise TypeError("Message cannot be instantiated directly; use Text or Binary")
        if not isinstance(data, bytes) and not (isinstance(data, str) and type(self) is Text):
            raise TypeError(f"{type(self).__name__} data must be bytes (or str for Text), not {type(data).__name__}")
        self.payload = data
        self.first = first
        self.last = last
        self.frame_last = frame_last

    @property
    def data(self):
        """The payload as bytes."""
        return self.payload if type(self.payload) is bytes else (<str>self.payload).encode()

    def __eq__(self, other):
        if type(self) is not type(other):
            return NotImplemented
        return ((self.data, self.first, self.last, self.frame_last)
                == (other.data, other.first, other.last, other.frame_last))

    __hash__ = None

    def __reduce__(self):
        flags = {"first": self.first, "last": self.last, "frame_last": self.frame_last}
        return partial(type(self), **flags), (self.payload,)

    def __repr__(self):
        marks = "" if self.first and self.last else f", first={self.first}, last={self.last}"
        return f"{type(self).__name__}({self.payload!r}{marks})"


@cython.final
cdef class Text(Message):
    """A text message, available as a str in `text` and as UTF-8 bytes in `data`.

    With `assemble=False` and `decode_text=False`, a part may split a character, and `text` then raises
    UnicodeDecodeError.
    """

    __match_args__ = ("text",)

    @property
    def text(self):
        """The payload as str."""
        return self.payload if type(self.payload) is str else (<bytes>self.payload).decode()


@cython.final
cdef class Binary(Message):
    """A binary message, whose payload is `data`."""

    __match_args__ = ("data",)


@cython.freelist(16)
cdef class _Control:
    """_Control(data=b"")\n--\n
    The base class of Ping and Pong.
    """

    cdef readonly bytes data
    __match_args__ = ("data",)

    def __init__(self, bytes data not None=b""):
        self.data = data

    def __eq__(self, other):
        return self.data == other.data if type(self) is type(other) else NotImplemented

    __hash__ = None

    def __reduce__(self):
        return type(self), (self.data,)

    def __repr__(self):
        return f"{type(self).__name__}({self.data!r})"


@cython.final
cdef class Ping(_Control):
    """A Ping frame. The receiver should reply with a Pong that has the same `data`."""


@cython.final
cdef class Pong(_Control):
    """A Pong frame, either in reply to a Ping or unsolicited."""


@cython.final
cdef class Close:
    """Close(code=1005, reason="")\n--\n
    A Close frame, which is always the last event. `code` is 1005 if the frame had none (RFC 6455 7.1.5).
    """

    cdef readonly int code
    cdef readonly str reason
    __match_args__ = ("code", "reason")

    def __init__(self, int code=FC_WS_NO_CODE, str reason not None=""):
        self.code = code
        self.reason = reason

    def __eq__(self, other):
        return (self.code, self.reason) == (other.code, other.reason) if isinstance(other, Close) else NotImplemented

    __hash__ = None

    def __reduce__(self):
        return Close, (self.code, self.reason)

    def __repr__(self):
        return f"Close({self.code}, {self.reason!r})"


Event = Text | Binary | Ping | Pong | Close


cdef object control_event(const fc_ws_event *ev):
    if ev.opcode == FC_WS_CLOSE:
        return Close(ev.code, PyUnicode_DecodeUTF8(ev.p, ev.n, NULL))
    cdef _Control event = <_Control>Ping.__new__(Ping) if ev.opcode == FC_WS_PING else <_Control>Pong.__new__(Pong)
    event.data = PyBytes_FromStringAndSize(ev.p, ev.n)
    return event


cdef inline Message message_event(const fc_ws_event *event, object payload):
    cdef Message message
    message = <Message>Text.__new__(Text) if event.opcode == FC_WS_TEXT else <Message>Binary.__new__(Binary)
    message.payload = payload
    message.first = event.first
    message.last = event.last
    message.frame_last = event.frame_last
    return message
