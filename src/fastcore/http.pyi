"""A strict sans-I/O HTTP/1.1 parser (RFC 9112, RFC 9110).

`feed(data)` parses a connection's byte stream into events, including bodies and pipelined messages. `parse_head(data)`
is a faster, stateless call that parses only the message head: the start line and headers. Parsing happens in C, and
headers become Python objects only when accessed.

Input that two implementations could interpret differently is rejected. Each leniency is an `allow_*` option that is off
by default. See cext/include/fc/proto/http1.h for the rules.
"""

from collections.abc import Buffer, Iterator
from typing import Literal, TypeVar, final, overload

from typing_extensions import disjoint_base

__all__ = [
    "Data",
    "EndOfMessage",
    "Event",
    "Headers",
    "LocalProtocolError",
    "Message",
    "ProtocolError",
    "RemoteProtocolError",
    "Request",
    "RequestParser",
    "Response",
    "ResponseParser",
    "chunk",
]

_T = TypeVar("_T")

class ProtocolError(Exception):
    """Base class of HTTP protocol errors.

    Attributes:
        code: A short identifier, such as "bad_method".
        status: The HTTP status that a server should respond with.
        offset: The byte offset of the error.
        events: The events that `feed` parsed before the error.
    """

    code: str
    status: int
    offset: int
    events: list[Event]
    def __init__(self, message: str, *, code: str, status: int, offset: int) -> None: ...

class RemoteProtocolError(ProtocolError):
    """The peer sent invalid HTTP.

    `offset` is the position of the invalid byte. It counts from the start of the message or, for an error in the body,
    from the first body byte in the current `feed` call.
    """

class LocalProtocolError(ProtocolError):
    """The parser was misused, for example by calling `feed` while it is paused or after it has failed.

    The `status` attribute, which is the HTTP status to respond with, is 500.
    """

@final
class Headers:
    """A lazy, read-only sequence of a message's headers, as `(name, value)` pairs of bytes in received order.

    Names keep their original case, and lookups are case-insensitive. Values are stripped of surrounding whitespace.
    """
    def __len__(self) -> int: ...
    def __getitem__(self, name: bytes, /) -> bytes: ...
    def __contains__(self, name: object, /) -> bool: ...
    def __iter__(self) -> Iterator[tuple[bytes, bytes]]: ...
    @overload
    def get(self, name: bytes) -> bytes | None:
        """Return the value of the first header called `name` (case-insensitive), or `default`."""
    @overload
    def get(self, name: bytes, default: _T) -> bytes | _T: ...
    def get_all(self, name: bytes) -> list[bytes]:
        """Return the values of all headers called `name` (case-insensitive), in order."""
    def items(self) -> list[tuple[bytes, bytes]]:
        """Return all headers as a list of `(name, value)` pairs."""

@disjoint_base
class Message:
    """Base class of Request and Response.

    Attributes:
        headers: The message's Headers.
        head_bytes: The length of the start line and headers, including the final empty line.
    """
    @property
    def headers(self) -> Headers: ...
    @property
    def head_bytes(self) -> int: ...
    @property
    def http_version(self) -> Literal["1.0", "1.1"]:
        """The HTTP version: "1.0" or "1.1"."""
    @property
    def framing(self) -> Literal["none", "length", "chunked", "close"]:
        """How the body is delimited: "none", "length", "chunked" or "close"."""
    @property
    def content_length(self) -> int | None:
        """The declared Content-Length, or None. It can be set without a body, as in HEAD and 304 responses."""
    @property
    def keep_alive(self) -> bool:
        """Whether the connection can be reused, based on the HTTP version, Connection header and body framing."""
    @property
    def upgrade(self) -> bool:
        """Whether the message has an Upgrade header and its Connection header lists "upgrade"."""
    @property
    def connection_names(self) -> bool:
        """Whether the Connection header lists any option other than close, keep-alive, upgrade and TE."""

@final
class Request(Message):
    """A parsed request line and its headers."""
    @property
    def method(self) -> str:
        """The request method as a str, such as "GET"."""
    @property
    def target(self) -> bytes:
        """The request target exactly as received, as bytes."""
    @property
    def target_form(self) -> Literal["origin", "absolute", "authority", "asterisk"]:
        """The form of the request target: "origin", "absolute", "authority" or "asterisk" (RFC 9112 3.2)."""
    @property
    def path(self) -> bytes:
        """The path of the request target, as undecoded bytes.

        It is "*" for the asterisk form and empty for CONNECT. For an absolute target without a path, it is "/", or
        empty if the method is OPTIONS.
        """
    @property
    def query(self) -> bytes | None:
        """The query string after the first "?", as bytes, or None if the target has no "?"."""
    @property
    def authority(self) -> bytes:
        """The effective host[:port], from the request target if present and otherwise from the Host header.

        It can be empty only for HTTP/1.0 or with `allow_missing_host`.
        """
    @property
    def expect_continue(self) -> bool:
        """Whether the client expects a 100 (Continue) response before it sends the body."""
    @property
    def te_trailers(self) -> bool:
        """Whether the TE header lists "trailers"."""

@final
class Response(Message):
    """A parsed status line and its headers.

    For an interim (1xx) response other than 101, the parser emits no EndOfMessage event.
    """
    @property
    def status(self) -> int:
        """The status code as an int."""
    @property
    def reason(self) -> bytes:
        """The reason phrase as bytes."""

@final
class Data:
    """An event with part of a message body. `data` is never empty."""
    def __init__(self, data: bytes) -> None: ...
    @property
    def data(self) -> bytes: ...

@final
class EndOfMessage:
    """An event that marks the end of an HTTP message.

    `trailers` holds the fields sent after a chunked body, unfiltered. Do not merge them into the headers (RFC 9110
    6.5.1).
    """
    @property
    def trailers(self) -> Headers: ...

Event = Request | Response | Data | EndOfMessage

def chunk(data: Buffer) -> bytes:
    r"""Encode non-empty `data` as one chunk of the chunked transfer coding. End the body with b"0\r\n\r\n"."""

class _Parser:
    def feed(self, data: Buffer) -> list[Event]: ...
    def feed_eof(self) -> list[Event]: ...
    @property
    def paused(self) -> bool: ...
    @property
    def closed(self) -> bool: ...
    @property
    def unparsed(self) -> bytes: ...
    def resume(self) -> list[Event]: ...

@final
class RequestParser(_Parser):
    """Parses the requests of one connection, for servers.

    Args:
        max_head_bytes: Limit on the request line and headers. Exceeding it is an error with status 431.
        max_target_bytes: Limit on the request target (status 414).
        max_fields: Limit on the number of headers (status 431).
        max_chunk_ext_bytes: Limit on chunk extensions.
        max_trailer_bytes: Limit on the trailer section.
        allow_bare_lf: Accept LF without CR as a line ending (RFC 9112 2.2).
        allow_obs_fold: Replace obsolete line folding with spaces (RFC 9112 5.2).
        allow_target_bytes: Accept non-ASCII bytes and some unescaped punctuation in the target.
        allow_repeated_length: Accept several Content-Length values if they are equal.
        allow_missing_host: Accept an HTTP/1.1 request with a missing or empty Host header.
    """
    def __init__(
        self,
        *,
        max_head_bytes: int = 32768,
        max_target_bytes: int = 8192,
        max_fields: int = 100,
        max_chunk_ext_bytes: int = 256,
        max_trailer_bytes: int = 8192,
        allow_bare_lf: bool = False,
        allow_obs_fold: bool = False,
        allow_target_bytes: bool = False,
        allow_repeated_length: bool = False,
        allow_missing_host: bool = False,
    ) -> None: ...
    def parse_head(self, data: Buffer) -> Request | None:
        """Parse the request line and headers at the start of `data`. Returns a Request, or None if incomplete.

        This call is stateless and does not affect `feed`. It raises RemoteProtocolError for invalid input.
        """

@final
class ResponseParser(_Parser):
    """Parses the responses of one connection, for clients. Call `expect` for each request sent.

    Parse errors have status 502. Unsolicited data is an error, after which the connection must not be reused. See
    RequestParser for the options not listed here.

    Args:
        allow_space_before_colon: Ignore whitespace between a header name and its colon (RFC 9112 5.1).
        allow_missing_reason_space: Accept a status line that ends directly after the status code.
    """
    def __init__(
        self,
        *,
        max_head_bytes: int = 32768,
        max_fields: int = 100,
        max_chunk_ext_bytes: int = 256,
        max_trailer_bytes: int = 8192,
        allow_bare_lf: bool = False,
        allow_obs_fold: bool = False,
        allow_space_before_colon: bool = False,
        allow_repeated_length: bool = False,
        allow_missing_reason_space: bool = False,
    ) -> None: ...
    def expect(self, method: str) -> None:
        """Tell the parser that a request with this method was sent. Call this once per request, in order.

        The parser needs the method to find the end of the response. For example, a response to HEAD has no body.
        """
    def parse_head(self, data: Buffer, request_method: str = "GET") -> Response | None:
        """Parse the status line and headers at the start of `data`. Returns a Response, or None if incomplete.

        `request_method` determines the body framing. This call is stateless and does not affect `feed`. It raises
        RemoteProtocolError for invalid input.
        """
