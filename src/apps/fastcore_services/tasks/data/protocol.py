"""Faktory's protocol, version 2, without sockets: lines in, arguments read, answers written. See PROTOCOL.md."""

import hashlib
import hmac
import re
from typing import Annotated, Any, Generic, TypeVar

import msgspec
from msgspec import Meta, Struct

_CONTROL = re.compile(r"[\r\n\0]+")
T = TypeVar("T")


class BadRequest(Exception):
    """The request cannot be read; the connection goes on."""


TOO_LONG = b"\n"
"""In place of a request that has too many bytes, and of all behind it: what follows cannot be told from it."""


class Lines:
    """Bytes in pieces, lines out."""

    def __init__(self, bytes_max: int):
        self.bytes_max = bytes_max
        self._pieces: list[bytes] = []
        """Of a line that has not ended; joined when it has, so that a long one is copied once."""
        self._size = 0
        self._ended = False

    def feed(self, data: bytes) -> list[bytes]:
        """Requests; the last one may be TOO_LONG."""
        if data.endswith(b"\r\n") and not self._pieces and data.find(b"\n") == len(data) - 1 <= self.bytes_max:
            return [] if self._ended else [data[:-2]]  # one request, whole: what nearly all are
        if self._ended:
            return []
        first, *others = data.split(b"\n")
        self._size += len(first)
        if self._size > self.bytes_max:
            return self._end([])
        if not others:
            self._pieces.append(first)
            return []
        lines = [b"".join([*self._pieces, first]) if self._pieces else first, *others]
        for place, line in enumerate(lines):
            if len(line) > self.bytes_max:
                return self._end(lines[:place])
        rest = lines.pop()
        self._pieces, self._size = [rest] if rest else [], len(rest)
        return [line.removesuffix(b"\r") for line in lines]

    def _end(self, before: list[bytes]) -> list[bytes]:
        self._ended = True
        self._pieces.clear()
        return [*(line.removesuffix(b"\r") for line in before), TOO_LONG]


OK = b"+OK\r\n"


def simple(text: str) -> bytes:
    return b"+%b\r\n" % text.encode()


def error(text: str, code: str = "ERR") -> bytes:
    """text: without line breaks, or they are taken out."""
    return b"-%b %b\r\n" % (code.encode(), _CONTROL.sub(" ", text).encode("utf-8", "replace"))


def bulk(data: bytes | None) -> bytes:
    return b"$-1\r\n" if data is None else b"$%d\r\n%b\r\n" % (len(data), data)


def utf8(data: bytes) -> bytes:
    """The same. Raises BadRequest: parsers of JSON pass over what they are not asked for."""
    if not data.isascii():
        try:
            data.decode()
        except UnicodeDecodeError as problem:
            raise BadRequest(f"not UTF-8 at byte {problem.start}") from None
    return data


class Reader(Generic[T]):
    """JSON of one type. Raises BadRequest, with the place."""

    def __init__(self, kind: type[T]):
        self._decode = msgspec.json.Decoder(kind).decode

    def __call__(self, data: bytes) -> T:
        try:
            return self._decode(utf8(data))
        except (msgspec.DecodeError, RecursionError) as problem:
            raise BadRequest(str(problem)) from None


class Hello(Struct):
    wid: str | None = None
    pwdhash: Any = None
    v: int | None = None
    beat_timeout: float | None = None
    fastcore: int | None = None
    holds: list[str] | None = None
    """Of a worker that comes back: the jobs it has. Others were leased when an answer was lost, and wait again."""
    epoch: Annotated[int, Meta(ge=0, lt=1 << 62)] = 0
    """With `holds`: the number of this fetch connection. Connections with a lower one get no more jobs."""


def password_hash(password: str, salt: str, rounds: int) -> str:
    digest = (password + salt).encode()
    for _ in range(rounds):
        digest = hashlib.sha256(digest).digest()
    return digest.hex()


def knows_password(hello: Hello, password: str, salt: str, expected: str) -> bool:
    """Return whether `hello` has the `expected` hash. Without `v` it is of version 1, which hashes only once."""
    wanted = expected if hello.v is not None else password_hash(password, salt, 1)
    given = hello.pwdhash
    return bool(wanted) and isinstance(given, str) and hmac.compare_digest(given.encode(), wanted.encode())
