"""The implementation of `fastcore.resp`. Import these names from that package."""

from collections.abc import Buffer, Callable, Iterable, Mapping
from typing import Any, Literal, Self

from typing_extensions import disjoint_base

_Argument = bytes | bytearray | memoryview | str | int | float

class RespError(Exception):
    """Base class of ProtocolError and ReplyError."""

class ProtocolError(RespError):
    """The peer sent invalid RESP. For a RequestReader, `commands` holds the commands parsed before the error."""

    commands: list[list[bytes]]
    def __init__(self, *args: object) -> None: ...

class ReplyError(RespError):
    """An error reply from the server. `Reader.gets` returns it instead of raising it, and `encode` accepts it."""

class PushNotification(list[Any]):
    """An out-of-band RESP3 push message, such as a pub/sub message or a key invalidation."""

@disjoint_base
class Reader:
    """An incremental RESP2 and RESP3 reply parser, and a drop-in replacement for hiredis.Reader.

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
    def __init__(
        self,
        protocolError: Callable[[str], Exception] = ...,
        replyError: Callable[[str], Any] = ...,
        encoding: str | None = None,
        errors: str | None = None,
        notEnoughData: Any = False,
        convertSetsToLists: bool = True,
        *,
        max_string: int = ...,
        max_line: int = 65536,
        max_elements: int = ...,
        max_depth: int = 1024,
    ) -> None: ...
    @property
    def attributes(self) -> dict[Any, Any] | None: ...
    def feed(self, data: Buffer | str, offset: int = 0, length: int = -1, /) -> None:
        """Add `data[offset:offset + length]` (bytes-like or str) to the input buffer, by default up to its end.

        Input is ignored after a protocol error. Raises ValueError if the range lies outside `data`.
        """
    def gets(self, should_decode: bool = True, /) -> Any:
        """Return the next reply, or the constructor's `notEnoughData` value if no complete reply is buffered.

        Converting a reply can fail, because a string cannot be decoded, a map key is unhashable or the `replyError`
        callback raises. The exception is raised once the whole reply has arrived. That reply is consumed, and the
        reader remains usable.

        Args:
            should_decode: If False, return this reply's strings as bytes even if an encoding is set.

        Raises:
            ProtocolError: The input is invalid; all later calls raise too. `protocolError` sets the exception type.
        """
    def has_data(self) -> bool:
        """Return whether the reader holds unparsed bytes or a partially parsed reply."""
    def len(self) -> int:
        """Return the number of buffered bytes that have not been parsed."""
    def setmaxbuf(self, maxbuf: int | None, /) -> None:
        """Set how many bytes the input buffer may keep allocated for reuse after all its data has been parsed.

        0 means unlimited, and None restores the default of 16,384.
        """
    def getmaxbuf(self) -> int:
        """Return how many bytes the input buffer may keep allocated for reuse once it is empty. 0 means unlimited."""
    def set_encoding(self, encoding: str | None = None, errors: str | None = None) -> None:
        """Set the encoding and error handler for subsequent strings. With `encoding=None`, strings remain bytes."""

@disjoint_base
class RequestReader:
    """An incremental parser for Redis commands, sent as arrays of bulk strings or as inline commands.

    Input that exceeds a limit is a protocol error. The defaults match Redis. Use `limit()` to change limits later; for
    example, Redis allows only 10 arguments of 16,384 bytes before authentication.

    Args:
        max_arguments: Maximum number of arguments in a command.
        max_argument_bytes: Maximum size of one argument.
        max_request_bytes: Maximum size of one command.
        max_inline_bytes: Maximum size of an inline command. 0 disables inline commands.
    """
    def __init__(
        self,
        *,
        max_arguments: int = ...,
        max_argument_bytes: int = ...,
        max_request_bytes: int = ...,
        max_inline_bytes: int = 65536,
    ) -> None: ...
    def limit(
        self,
        *,
        max_arguments: int | None = None,
        max_argument_bytes: int | None = None,
        max_request_bytes: int | None = None,
        max_inline_bytes: int | None = None,
    ) -> None:
        """Change the size limits for input that has not been parsed yet. None leaves a limit unchanged."""
    def feed(self, data: Buffer, /) -> list[list[bytes]]:
        """Parse `data` and return the completed commands, each a list of bytes. Empty commands are skipped.

        Raises:
            ProtocolError: The input is invalid; all later calls raise too. The message is Redis's error text without
                "ERR ", and `commands` holds the commands parsed before the error.
        """
    def has_data(self) -> bool:
        """Return whether an incomplete command is buffered."""
    def len(self) -> int:
        """Return the number of buffered bytes."""

def pack(*args: _Argument) -> bytes:
    """Serialize one command to RESP bytes, for example `pack("SET", key, 1.5)`.

    Arguments can be bytes-like, str (encoded as UTF-8), int or float. Other types, including bool, raise TypeError.
    """

def pack_command(command: tuple[_Argument, ...] | list[_Argument], /) -> bytes:
    """Serialize a command given as a tuple or list to RESP bytes, like `hiredis.pack_command`. See `pack`."""

def pack_many(commands: Iterable[tuple[_Argument, ...] | list[_Argument]], /) -> bytes:
    """Serialize an iterable of commands, each a tuple or list, into one bytes object for pipelining."""

@disjoint_base
class SimpleString(bytes):
    """Bytes that `encode` writes as a RESP simple string, such as "+OK". They must not contain CR or LF."""

@disjoint_base
class Verbatim(bytes):
    """Bytes that `encode` writes as a RESP3 verbatim string, or as a bulk string in RESP2.

    `format` must be three ASCII characters, such as "txt" or "mkd".
    """

    format: str
    def __new__(cls, data: Buffer, format: str = "txt") -> Self: ...

@disjoint_base
class BigNumber(int):
    """An int that `encode` writes as a RESP3 big number even if it fits in 64 bits, or as a bulk string in RESP2."""

class WithAttributes:
    """A value that `encode` precedes with a RESP3 attribute map. In RESP2, the attributes are omitted."""

    __slots__ = ("attributes", "value")
    value: Any
    attributes: Mapping[Any, Any]
    def __init__(self, value: Any, attributes: Mapping[Any, Any]) -> None: ...

def encode(value: Any, protocol: Literal[2, 3] = 2, *, max_depth: int = 128) -> bytes:
    """Encode a Python value as a RESP reply and return the bytes.

    None, bool, int, float, bytes-like objects, str, list, tuple, dict, set and frozenset map to the matching RESP
    types. An exception becomes an error reply with its message. Use PushNotification, SimpleString, Verbatim, BigNumber
    and WithAttributes for RESP types that have no Python equivalent.

    Args:
        protocol: 2 or 3. As in Redis, RESP2 encodes maps, sets and pushes as flat arrays; doubles, big numbers and
            verbatim strings as bulk strings; and booleans as 0 or 1.
        max_depth: Maximum nesting depth, from 1 to 1000.

    Raises:
        TypeError: The value contains an unsupported type.
        ValueError: `protocol` is invalid, or the value is nested too deeply or is circular.
    """
