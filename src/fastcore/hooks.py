"""The request and response objects that gateway hooks inspect and modify.

    from fastcore.hooks import DirectResponse, Request, Response

    def check(request: Request) -> DirectResponse | None:
        if request.headers.get("x-color") == "pink":
            return DirectResponse(403, "pink is not allowed")
        request.headers["x-checked"] = "yes"

    def sign(response: Response) -> None:
        response.headers["x-signed"] = "yes"

The gateway manages the framing headers (Content-Length, Transfer-Encoding, Connection and others) and hides them from
hooks. A hook can read and replace the body if the route sets `request_body` or `response_body`.
"""

import functools
import json
import re
from collections.abc import Iterable, Iterator, MutableMapping
from http import HTTPStatus
from typing import Any
from urllib.parse import unquote

from fastcore._internal.proxy.path import normalise

__all__ = ["DirectResponse", "Headers", "Request", "Response", "fold_header_name"]

# Framing and hop-by-hop headers, which hooks can neither read nor set.
FRAMING = frozenset(
    {
        "connection",
        "content-length",
        "expect",
        "keep-alive",
        "proxy-connection",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
    }
)
_TOKEN = frozenset("!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ")
_INVALID_IN_TARGET = re.compile(r'[^!"$-~]')
_PUNCTUATION = re.compile(r"[^a-z0-9]+")


def fold_header_name(name: str) -> str:
    """Normalize a request header name for comparison. For example, `X_User` and `X.User` both become `x-user`.

    Such names are treated as equal because CGI and WSGI servers cannot tell them apart. The C proxy does the same in
    cext/include/fc/proxy/header_name.h.
    """
    return _PUNCTUATION.sub("-", name.lower()).strip("-")


def _validate_header(name: str, value: str) -> tuple[str, str]:
    if not name or not _TOKEN.issuperset(name):
        raise ValueError(f"invalid header name {name!r}: it must consist of ASCII letters, digits or !#$%&'*+-.^_`|~")
    if name.lower() in FRAMING:
        raise ValueError(f"hooks must not set {name}, because the gateway manages this header itself")
    if "\r" in value or "\n" in value or "\0" in value or value != value.strip(" \t"):
        raise ValueError(f"invalid value for header {name}: it must not contain CR, LF, NUL or surrounding whitespace")
    return name, value


class Headers(MutableMapping[str, str]):
    """An ordered, case-insensitive mapping of HTTP headers.

    Reading a repeated header joins its values with commas; `all` returns them separately. Setting a header replaces all
    its values. Invalid names and values raise ValueError.
    """

    _fold = staticmethod(str.lower)
    # Whether a header has been set. Its value may come from a part of the URL that the hook then removes, so the cache
    # must know this even if the client had sent the same value.
    _written = False

    def __init__(self, fields: Iterable[tuple[str, str]] = ()):
        self._fields = [_validate_header(name, value) for name, value in fields]

    def all(self, name: str) -> list[str]:
        """Return all values of the header `name`, in order."""
        folded = self._fold(name)
        return [value for key, value in self._fields if self._fold(key) == folded]

    def add(self, name: str, value: str) -> None:
        """Append a header, keeping existing headers with the same name."""
        self._fields.append(_validate_header(name, value))

    def fields(self) -> list[tuple[str, str]]:
        """Return all headers as (name, value) pairs, in order."""
        return list(self._fields)

    def __getitem__(self, name: str) -> str:
        found = self.all(name)
        if not found:
            raise KeyError(name)
        return ", ".join(found)

    def __setitem__(self, name: str, value: str) -> None:
        field = _validate_header(name, value)
        self._written = True
        folded = self._fold(name)
        matching_indexes = [index for index, (key, _) in enumerate(self._fields) if self._fold(key) == folded]
        if matching_indexes:
            # The new value takes the position of the first old one, and the others are removed.
            self._fields[matching_indexes[0]] = field
            self._fields = [item for index, item in enumerate(self._fields) if index not in matching_indexes[1:]]
        else:
            self._fields.append(field)

    def __delitem__(self, name: str) -> None:
        folded = self._fold(name)
        kept = [field for field in self._fields if self._fold(field[0]) != folded]
        if len(kept) == len(self._fields):
            raise KeyError(name)
        self._fields = kept

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and bool(self.all(name))

    def __iter__(self) -> Iterator[str]:
        names = {self._fold(name): name.lower() for name, _ in self._fields}
        return iter(names.values())

    def __len__(self) -> int:
        return len({self._fold(name) for name, _ in self._fields})

    def __repr__(self) -> str:
        return f"Headers({self._fields!r})"


class _RequestHeaders(Headers):
    """Request headers whose names are compared ignoring case and the kind of punctuation: `X_User` matches `x-user`."""

    _fold = staticmethod(functools.lru_cache(maxsize=256)(fold_header_name))


class _Message:
    """Base class for a parsed message head and an optional body. `headers` excludes the framing headers."""

    _headers_type = Headers

    def __init__(self, head: bytes, body: bytes | None):
        lines = head.decode("latin-1").removesuffix("\r\n\r\n").split("\r\n")
        self._start = lines[0]
        self._declares_body = False
        self._framing: list[tuple[str, str]] = []
        self.headers = self._headers_type()
        for line in lines[1:]:  # The gateway has already validated them.
            name, _, value = line.partition(":")
            if (lower := name.lower()) in FRAMING:
                self._framing.append((name, value.strip(" \t")))
                self._declares_body |= lower in ("content-length", "transfer-encoding")
            else:
                self.headers._fields.append((name, value.strip(" \t")))
        self._original = self.headers.fields(), body  # A comparison with this shows whether a hook has changed them.
        self._body = body

    @property
    def body(self) -> bytes:
        """The message body. Raises LookupError if the route does not buffer bodies."""
        if self._body is None:
            raise LookupError("the body is not buffered for this hook; set request_body or response_body on the route")
        return self._body

    @body.setter
    def body(self, value: bytes) -> None:
        if self._body is None:
            raise LookupError("the body is not buffered for this hook; set request_body or response_body on the route")
        self._body = bytes(value)

    def json(self) -> Any:
        """Parse the body as JSON. Raise ValueError if it is invalid."""
        return json.loads(self.body)

    def set_json(self, value: Any) -> None:
        """Replace the body with `value` encoded as JSON. Content-Type is not changed."""
        self.body = json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()

    def _changed(self) -> bool:
        return (self.headers.fields(), self._body) != self._original

    def _text(self, start: str) -> bytes:
        """Serialize the head with the start line `start`. A buffered body gets a new Content-Length as its framing."""
        framing = self._framing
        if self._body is not None:
            obsolete_framing = ("content-length", "transfer-encoding", "expect", "trailer")
            framing = [field for field in framing if field[0].lower() not in obsolete_framing]
            if self._body or self._declares_body:  # A message that never had a body does not gain a length of 0.
                framing.append(("Content-Length", str(len(self._body))))
        # The two empty strings produce the blank line that ends the head.
        lines = [start, *map(": ".join, self.headers.fields() + framing), "", ""]
        return "\r\n".join(lines).encode("latin-1")


class Request(_Message):
    """A request that is about to be forwarded to the upstream.

    Attributes:
        path: The percent-encoded path. A hook may change it.
        query: The query string, or None. A hook may change it.
        client: The client's IP address.
        user: The authenticated user, or None.
    """

    _headers_type = _RequestHeaders

    def __init__(self, head: bytes, body: bytes | None = None, *, client: str = "", user: str | None = None):
        super().__init__(head, body)
        self._method, target, self._version = self._start.split(" ", 2)
        self.path, mark, query = target.partition("?")
        self.query: str | None = query if mark else None
        self.client = client
        self.user = user
        self._target = target

    @property
    def method(self) -> str:
        """The HTTP method. Hooks cannot change it, because retries, caching and response framing depend on it."""
        return self._method

    @property
    def canonical_path(self) -> str:
        """The path as routes match it: percent-decoded, with repeated slashes merged and dot segments resolved.

        Use this property for access control. The `path` attribute is unsafe for that, because it keeps the client's
        spelling, such as `//%61dmin` for `/admin`.
        """
        # `normalise` expects a percent-encoded path. Escape the decoded "%" again, so that nothing is decoded twice.
        decoded = unquote(self.path).replace("%", "%25")
        merged = re.sub("/+", "/", decoded)
        return unquote(normalise(merged.encode()))

    @property
    def target(self) -> str:
        """The path and query string."""
        return self.path if self.query is None else f"{self.path}?{self.query}"

    @property
    def changed(self) -> bool:
        """Whether the path, query, headers or body have been modified."""
        return self.target != self._target or self._changed()

    def text(self) -> bytes:
        """Serialize the request line and headers. Raise ValueError if the path or query is invalid."""
        if not self.path.startswith("/") and self.path != "*":
            raise ValueError(f"path must begin with '/', not {self.path.partition('?')[0]!r}")
        if invalid := _INVALID_IN_TARGET.search(self.target):
            # The message omits the target, because its query may hold a token.
            raise ValueError(
                f"invalid request target: {invalid[0]!r} at offset {invalid.start()} must be percent-encoded"
            )
        return self._text(f"{self.method} {self.target} {self._version}")


class Response(_Message):
    """An upstream response that is about to be sent to the client.

    Attributes:
        status: The status code. A hook may change it.
        client: The client's IP address.
        user: The authenticated user, or None.
    """

    def __init__(self, head: bytes, body: bytes | None = None, *, client: str = "", user: str | None = None):
        super().__init__(head, body)
        self._version, status, *reason = self._start.split(" ", 2)
        self.status = int(status)
        self._original_status = self.status, reason[0] if reason else ""
        self.client = client
        self.user = user

    @property
    def changed(self) -> bool:
        """Whether the status, headers or body have been modified."""
        return self.status != self._original_status[0] or self._changed()

    def text(self) -> bytes:
        """Serialize the status line and headers. Raise ValueError unless a changed status is between 200 and 599."""
        original_status, reason = self._original_status
        if self.status != original_status:
            if not 200 <= self.status <= 599:
                raise ValueError(f"status must be between 200 and 599, not {self.status}")
            reason = _reason(self.status)
        return self._text(f"{self._version} {self.status} {reason}")


def _reason(status: int) -> str:
    try:
        return HTTPStatus(status).phrase
    except ValueError:
        return ""


class DirectResponse:
    """A response that a request hook returns instead of letting the request be forwarded.

    A str body is encoded as UTF-8, and its Content-Type defaults to text/plain.
    """

    def __init__(self, status: int, body: bytes | str = b"", headers: Iterable[tuple[str, str]] | dict[str, str] = ()):
        if not 200 <= status <= 599:
            raise ValueError(f"status must be between 200 and 599, not {status}")
        self.status = status
        self.headers = Headers(headers.items() if isinstance(headers, dict) else headers)
        self.body = body.encode() if isinstance(body, str) else bytes(body)
        if isinstance(body, str) and body and "content-type" not in self.headers:
            self.headers["Content-Type"] = "text/plain; charset=utf-8"
        if status in (204, 304) and self.body:
            raise ValueError(f"a {status} response must not have a body")

    def text(self) -> bytes:
        """Serialize the status line and headers, without the empty line that ends the headers."""
        lines = [f"HTTP/1.1 {self.status} {_reason(self.status)}"]
        lines += [f"{name}: {value}" for name, value in self.headers.fields()]
        if self.status not in (204, 304):
            lines.append(f"Content-Length: {len(self.body)}")
        return "\r\n".join([*lines, ""]).encode("latin-1")
