"""Parser and reply encoder for version 2 of the Faktory protocol. See PROTOCOL.md."""

import hashlib
import re
from collections.abc import Sequence
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from fastcore_services.common.config.credentials import is_accepted

_CONTROL = re.compile(r"[\r\n\0]+")


class BadRequestError(Exception):
    """A request is malformed. The client receives an error reply."""


TOO_LONG = b"\n"
"""The marker that `LineSplitter.feed` returns in place of an oversized request. All later input is discarded."""
_PREFIX_MAX = 16  # Maximum length of a key of `LineSplitter.long_requests`.


class LineSplitter:
    """Splits a byte stream into request lines of at most `bytes_max` bytes."""

    def __init__(self, bytes_max: int):
        self.bytes_max = bytes_max
        self.long_requests: dict[bytes, int] = {}
        """Higher size limits for the requests that start with these prefixes."""
        self._pieces: list[bytes] = []
        """Chunks of the incomplete line. They are joined at its end, so a long line is copied only once."""
        self._size = 0
        self._ended = False

    @property
    def incomplete_bytes(self) -> int:
        """The size of the line whose end has not arrived."""
        return self._size

    def feed(self, data: bytes) -> list[bytes]:
        """Add received bytes, and return the lines that are now complete.

        If a line is longer than `bytes_max`, the marker TOO_LONG is returned in its place and all later input is
        ignored.
        """
        if self._ended:
            return []
        last_index = len(data) - 1
        is_one_line = data.endswith(b"\r\n") and data.find(b"\n") == last_index
        if is_one_line and not self._pieces and last_index <= self.bytes_max:
            return [data[:-2]]  # Fast path: exactly one complete request.
        # The first part continues the incomplete line, and the last part begins the next one.
        first, *others = data.split(b"\n")
        self._size += len(first)
        # Some commands have a higher limit, so `_is_too_long` needs the start of the line to recognize them.
        if self._size > self.bytes_max and self._is_too_long(self._size, [*self._pieces[:_PREFIX_MAX], first]):
            return self._end([])
        if not others:
            self._pieces.append(first)
            return []
        if self._pieces:
            first = b"".join([*self._pieces, first])
        lines = [first, *others]
        for index, line in enumerate(lines):
            if len(line) > self.bytes_max and self._is_too_long(len(line), [line]):
                return self._end(lines[:index])
        incomplete_line = lines.pop()
        self._pieces = [incomplete_line] if incomplete_line else []
        self._size = len(incomplete_line)
        return [line.removesuffix(b"\r") for line in lines]

    def _is_too_long(self, size: int, pieces: list[bytes]) -> bool:
        """Return whether a line of more than `bytes_max` bytes, which starts with `pieces`, must be rejected."""
        start = b"".join(piece[:_PREFIX_MAX] for piece in pieces)
        return not any(start.startswith(prefix) and size <= limit for prefix, limit in self.long_requests.items())

    def _end(self, before: list[bytes]) -> list[bytes]:
        self._ended = True
        self._pieces.clear()
        self._size = 0
        return [*(line.removesuffix(b"\r") for line in before), TOO_LONG]


OK = b"+OK\r\n"


def simple(text: str) -> bytes:
    """Encode a RESP simple string."""
    return b"+%b\r\n" % text.encode()


def error(text: str, code: str = "ERR") -> bytes:
    """Encode an error reply, replacing line breaks in `text` with spaces."""
    return b"-%b %b\r\n" % (code.encode(), _CONTROL.sub(" ", text).encode("utf-8", "replace"))


def for_faktory(reply: bytes) -> bytes:
    """Give an error reply the code ERR, unless it is one that a Faktory client may disregard.

    Faktory's Ruby client raises only for ERR. For any other code, a push returns normally although the job is lost.
    """
    return reply if reply.startswith((b"-ERR ", b"-NOTUNIQUE ", b"-STALE ")) else b"-ERR " + reply[1:]


def bulk(data: bytes | None) -> bytes:
    """Encode a RESP bulk string, or the null reply for None."""
    return b"$-1\r\n" if data is None else b"$%d\r\n%b\r\n" % (len(data), data)


def bulk_array(texts: list[bytes]) -> bytes:
    """Encode a JSON array of `texts`, which must not be empty, as a RESP bulk string. A large text is copied once."""
    joined = b",".join(texts)
    return b"".join((b"$%d\r\n[" % (len(joined) + 2), joined, b"]\r\n"))


def utf8(data: bytes) -> bytes:
    """Return `data` unchanged, or raise BadRequestError if it is not valid UTF-8.

    This separate check is needed because the JSON decoder does not validate the text of fields that it ignores.
    """
    if not data.isascii():
        try:
            data.decode()
        except UnicodeDecodeError as error:
            raise BadRequestError(f"a value in the request has invalid UTF-8 at byte {error.start}") from None
    return data


class JsonReader[T]:
    """Decodes JSON into one type. Invalid input raises BadRequestError with the path of the error."""

    def __init__(self, kind: type[T]):
        self._decode = msgspec.json.Decoder(kind).decode

    def __call__(self, data: bytes) -> T:
        try:
            return self._decode(utf8(data))
        except (msgspec.DecodeError, RecursionError) as error:
            raise BadRequestError(str(error)) from None


class Hello(Struct):
    """The payload of a client's HELLO handshake command. Only workers send a worker id (`wid`)."""

    wid: str | None = None
    pwdhash: Any = None
    v: int | None = None
    beat_timeout: float | None = None
    fastcore: int | None = None
    holds: list[str] | None = None
    """Ids of the jobs that a reconnecting worker has received. The broker requeues any other jobs leased to it."""
    epoch: Annotated[int, Meta(ge=0, lt=1 << 62)] = 0
    """A counter that the worker increases on each reconnect, so that the broker sends no jobs on older connections.

    A worker that sends this field must also list its current jobs in `holds`.
    """


def password_hash(password: str, salt: str, rounds: int) -> str:
    """Return Faktory's password hash: iterated SHA-256 of the password and salt, in hexadecimal."""
    digest = (password + salt).encode()
    for _ in range(rounds):
        digest = hashlib.sha256(digest).digest()
    return digest.hex()


def match_password(hello: Hello, passwords: Sequence[str], salt: str, expected: Sequence[str]) -> str | None:
    """Return the one of `passwords` whose hash the client's HELLO handshake contains, or None.

    `expected` has the precomputed hashes for current clients. Clients of protocol version 1 use a single hash round, so
    their hash is computed here from `passwords` and `salt`.
    """
    hashes = expected if hello.v is not None else [password_hash(password, salt, 1) for password in passwords]
    sent = hello.pwdhash.encode() if isinstance(hello.pwdhash, str) else b""
    matches = [password for password, digest in zip(passwords, hashes, strict=False) if is_accepted(sent, [digest])]
    return matches[0] if matches else None
