"""The implementation of `fastcore.websocket`. Import these names from that package."""

import enum
from collections.abc import Buffer, Iterable
from typing import ClassVar, Literal, final

from typing_extensions import disjoint_base

from fastcore.websocket.handshake import (
    Deflate,
)

_Mask = Buffer | bool | None

class Opcode(enum.IntEnum):
    """WebSocket frame opcodes (RFC 6455 5.2)."""

    CONTINUATION = 0
    TEXT = 1
    BINARY = 2
    CLOSE = 8
    PING = 9
    PONG = 10

class ProtocolError(Exception):
    """Base class of WebSocket protocol errors.

    Attributes:
        name: A short identifier, such as "bad_rsv".
        code: The close code to send: 1002, 1007, 1009 or 1011.
        offset: The error's byte offset in the stream. For compressed data, the offset of the frame.
        events: The events that `feed` parsed before the error.
    """

    name: str
    code: int
    offset: int
    events: list[Event]
    def __init__(self, message: str, *, name: str, code: int, offset: int = 0) -> None: ...

class RemoteProtocolError(ProtocolError):
    """The peer violated the protocol or exceeded a limit. Send a Close frame with `code`, then disconnect."""

class LocalProtocolError(ProtocolError, ValueError):
    """The caller tried to send a frame that violates the protocol. No frame was produced, and `code` is 1011."""

@disjoint_base
class Message:
    """Base class of Text and Binary: a complete message, or part of one if the parser has `assemble=False`.

    Attributes:
        first, last: Whether this event starts or ends the message. Both are true for a complete message.
        frame_last: Whether this event ends a frame.
    """

    __hash__: ClassVar[None]  # type: ignore[assignment]
    def __init__(
        self, data: str | bytes, *, first: bool = True, last: bool = True, frame_last: bool = True
    ) -> None: ...
    @property
    def data(self) -> bytes:
        """The payload as bytes."""
    @property
    def first(self) -> bool: ...
    @property
    def last(self) -> bool: ...
    @property
    def frame_last(self) -> bool: ...
    def __eq__(self, other: object, /) -> bool: ...

@final
class Text(Message):
    """A text message, available as a str in `text` and as UTF-8 bytes in `data`.

    With `assemble=False` and `decode_text=False`, a part may split a character, and `text` then raises
    UnicodeDecodeError.
    """

    __match_args__: ClassVar[tuple[str, ...]]
    @property
    def text(self) -> str:
        """The payload as str."""

@final
class Binary(Message):
    """A binary message, whose payload is `data`."""

    __match_args__: ClassVar[tuple[str, ...]]

@disjoint_base
class _Control:
    """The base class of Ping and Pong."""

    __match_args__: ClassVar[tuple[str, ...]]
    __hash__: ClassVar[None]  # type: ignore[assignment]
    def __init__(self, data: bytes = b"") -> None: ...
    @property
    def data(self) -> bytes: ...
    def __eq__(self, other: object, /) -> bool: ...

@final
class Ping(_Control):
    """A Ping frame. The receiver should reply with a Pong that has the same `data`."""

@final
class Pong(_Control):
    """A Pong frame, either in reply to a Ping or unsolicited."""

@final
class Close:
    """A Close frame, which is always the last event. `code` is 1005 if the frame had none (RFC 6455 7.1.5)."""

    __match_args__: ClassVar[tuple[str, ...]]
    __hash__: ClassVar[None]  # type: ignore[assignment]
    def __init__(self, code: int = 1005, reason: str = "") -> None: ...
    @property
    def code(self) -> int: ...
    @property
    def reason(self) -> str: ...
    def __eq__(self, other: object, /) -> bool: ...

Event = Text | Binary | Ping | Pong | Close

@disjoint_base
class FrameParser:
    """An incremental parser for the incoming frames of one WebSocket connection.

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
    def __init__(
        self,
        role: Literal["server", "client", "either"] = "server",
        *,
        max_message_bytes: int = 1048576,
        max_frame_bytes: int | None = None,
        deflate: Deflate | None = None,
        assemble: bool = True,
        decode_text: bool = True,
        keep_bytes: int = 4096,
    ) -> None: ...
    def feed(self, data: Buffer) -> list[Event]:
        """Parse the next bytes of the connection and return a list of events.

        `data` is not modified. Data after a Close frame is ignored.

        Raises:
            RemoteProtocolError: The input is invalid; all later calls raise too. The exception's `events` holds the
                events
                parsed before the error.
        """
    def feed_eof(self) -> None:
        """Signal that the peer closed the connection.

        If `closed` is still False, no Close frame was received and the close code is 1006 (RFC 6455 7.1.5).

        Raises:
            RemoteProtocolError: A frame or message is incomplete.
        """
    @property
    def closed(self) -> bool:
        """Whether a Close frame has been received."""
    @property
    def offset(self) -> int:
        """The total number of bytes consumed so far."""

def build_frame(
    opcode: int, payload: str | Buffer = b"", *, mask: _Mask = None, fin: bool = True, rsv1: bool = False
) -> bytes:
    """Build a single frame and return its bytes.

    Args:
        payload: A str or bytes-like object.
        mask: None or False for no masking (servers), True for a random key (clients), or a 4-byte key.
        fin: Mark the frame as the last of its message.
        rsv1: Mark the message as compressed. This function does not compress the payload.

    Raises:
        LocalProtocolError: The opcode is reserved, or a control frame is fragmented, compressed or over 125 bytes.
    """

def build_close(code: int | None = None, reason: str = "", *, mask: _Mask = None) -> bytes:
    """Build a Close frame and return its bytes.

    Args:
        code: A close code in 1000-1003, 1007-1014 or 3000-4999, or None for an empty payload.
        reason: Text of at most 123 bytes in UTF-8. Requires `code`.
        mask: See `build_frame`.

    Raises:
        LocalProtocolError: `code` or `reason` is invalid.
    """

def apply_mask(data: Buffer, mask: Buffer, *, offset: int = 0) -> bytes:
    """Return `data` XORed with the 4-byte `mask` (RFC 6455 5.3).

    `offset` is the position of the first byte of `data` within the frame's payload.
    """

@disjoint_base
class Encoder:
    """Encodes the outgoing frames of one WebSocket connection. Each method returns the bytes to send.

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
    def __init__(
        self,
        role: Literal["server", "client"] = "server",
        *,
        deflate: Deflate | None = None,
        compress_min_bytes: int = 64,
        level: int = 6,
        mem_level: int = 8,
        keep_memory: bool = False,
    ) -> None: ...
    def text(self, data: str | Buffer, *, compress: bool = True) -> bytes:
        """Encode a str or UTF-8 bytes as a single-frame text message. `compress=False` skips compression."""
    def binary(self, data: Buffer, *, compress: bool = True) -> bytes:
        """Encode bytes-like `data` as a single-frame binary message. `compress=False` skips compression."""
    def fragment(self, data: str | Buffer, *, last: bool, compress: bool = True) -> bytes:
        """Encode the next fragment of a message. Pass `last=True` for the final fragment.

        The message is text if its first fragment is a str, and binary otherwise. Later bytes-like fragments of a text
        message are not validated as UTF-8. Only control frames may be sent between fragments.
        """
    def batch(self, messages: Iterable[str | Buffer], *, compress: bool = True) -> bytes:
        """Encode several messages into one bytes object: str as text, and bytes-like objects as binary.

        If a message cannot be encoded, the exception propagates, the whole batch is discarded and the compression
        context is reset.
        """
    def prepared(self, message: PreparedMessage, *, compress: bool = True) -> bytes:
        """Return the WebSocket frame for a PreparedMessage, which is a message encoded once for many connections.

        On a server, the frame is cached and shared between connections. If it is compressed, this encoder resets its
        own compression history, which would otherwise no longer match the peer's.
        """
    def ping(self, data: str | Buffer = b"") -> bytes:
        """Encode a Ping frame. `data` must be at most 125 bytes."""
    def pong(self, data: str | Buffer = b"") -> bytes:
        """Encode a Pong frame. To reply to a Ping, pass that Ping's data."""
    def close(self, code: int | None = None, reason: str = "") -> bytes:
        """Encode a Close frame, after which the encoder rejects further frames. See `build_close` for the arguments."""

@final
class PreparedMessage:
    """A message for broadcasting, which is framed and compressed only once per compression window size.

    `data` is a str (text) or bytes-like (binary). See Encoder for the other arguments. Send it with `Encoder.prepared`.
    """
    def __init__(
        self, data: str | Buffer, *, compress_min_bytes: int = 64, level: int = 6, mem_level: int = 8
    ) -> None: ...
    @property
    def payload(self) -> bytes: ...
    @property
    def opcode(self) -> int: ...
    def frame(self, deflate: Deflate | None = None) -> bytes:
        """Return the message as a cached, unmasked server frame.

        It is compressed if `deflate` is given, the payload reaches `compress_min_bytes` and compression shrinks it.
        Compression never refers to earlier messages.
        """
