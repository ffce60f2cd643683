"""Transforms JSON bodies at the locations that JSON Pointers (RFC 6901) name. Does no I/O.

A transform may be all that keeps a member from the other side, so a body that cannot be transformed is refused.

All operations read a pointer in the same way. At an array, an index or `-` selects one element. Any other token applies
to every element, at any depth of nested arrays.
"""

import json
import operator
import re
import zlib
from collections.abc import Callable, Sequence
from typing import Any

from fastcore.hooks import Answer, Request, Response
from fastcore_services.gateway.config_json import JsonChanges
from fastcore_services.gateway.json_text import member_name, parse, serialize

Places = dict[str, Any]

GZIP_MEMBERS_MAX = 64
DIGEST_HEADERS = ("content-md5", "content-digest", "digest", "repr-digest")
INDEX = re.compile(r"0|[1-9][0-9]{0,17}|-")
# No second media type may follow: an upstream could choose that one, and read the document as a form.
JSON_TYPE = re.compile(r"application/(?!x-www-form-urlencoded)([\w.!#$&^+-]+\+)?json[ \t]*(;[^,]*)?")
OTHER_CHARSET = re.compile(r"""charset(?!=("?)(utf-?8|us-ascii|iso-8859-1)\1[ \t]*(;|$))""")
#: Formats in which frameworks offer the same data if the client asks for them.
OTHER_DATA_TYPE = re.compile(r"(application|text)/(?!xhtml)([^;]*[+.-])?(xml|yaml|csv|msgpack|cbor|bson)\b")
#: Whitespace, byte order marks and the separator of RFC 7464 may precede a document.
CONTAINER_START = re.compile(rb"[\s\x1e\xef\xbb\xbf\xfe\xff]*[\[{]")
ANY_MEMBER = re.compile(rb'"\s*:')


class JsonEditor:
    """Applies one `request_json` or `response_json` setting. `run(transform, document)` executes each transform."""

    def __init__(self, changes: JsonChanges, run: Callable[[Callable[[bytes], bytes], bytes], bytes] = operator.call):
        self._run = run
        self._project = _tree([_parts(pointer) for pointer in changes.project]) if changes.project else None
        self._remove = [_parts(pointer) for pointer in changes.remove]
        self._rename = [(_parts(pointer), member_name(name)) for pointer, name in changes.rename.items()]
        self._set = [
            (_parts(pointer), parse(json.dumps(value, ensure_ascii=False).encode()))
            for pointer, value in changes.set.items()
        ]
        self._bytes_max = changes.max_bytes
        self._other_types = changes.other_types
        pointers = (*changes.project, *changes.remove, *changes.rename)
        names = "|".join(re.escape(_parts(pointer)[-1]) for pointer in pointers) or "(?!)"
        self._named_member = re.compile(rf'(\\?"|&quot;|&#34;)({names})\1\s*:'.encode())
        self._any_name = re.compile(names.encode())

    def transform(self, document: bytes) -> bytes:
        """Return the transformed document. Raises ValueError if it is invalid, or a value cannot be set in it."""
        try:
            value = parse(document)
            if self._project is not None:
                if not _has_members(value):
                    raise ValueError("the document must be an object or an array")
                value = _projected(value, [self._project])
            for parts in self._remove:
                for parent in _parents(value, parts):
                    _remove(parent, parts[-1])
            for parts, name in self._rename:
                for parent in _parents(value, parts):
                    _rename(parent, parts[-1], name)
            for parts, new in self._set:
                for parent in _parents(value, parts, create=True):
                    _set(parent, parts[-1], _copied(new))
            return serialize(value)
        except RecursionError:
            raise ValueError("the document is nested too deeply") from None

    def request(self, request: Request) -> Answer | None:
        """Transform the body, or return the response that refuses the request."""
        try:
            self._transform_body(request, self._other_types or "refuse")
        except UnknownCodingError as error:
            return Answer(415, f"{error}; send gzip, or none\n", {"Accept-Encoding": "gzip"})  # RFC 9110, 15.5.16
        except MediaTypeError as error:
            return Answer(415, f"{error}\n", {"Accept": "application/json"})
        except TooLargeError as error:
            return Answer(413, f"{error}\n")
        except ValueError as error:
            return Answer(400, f"invalid JSON body: {error}\n")
        return None

    def response(self, response: Response) -> None:
        """Transform the body. Raises ValueError if the response must not reach the client."""
        if response.status == 206:
            raise ValueError("a partial response cannot be transformed")
        if self._transform_body(response, self._other_types or "detect"):
            for name in DIGEST_HEADERS:
                response.headers.pop(name, None)

    def _transform_body(self, message: Request | Response, other_types: str) -> bool:
        """Return whether the body was transformed. Raises ValueError if it must not pass as it is."""
        if not message.body:
            return False
        content_type = message.headers.get("content-type", "").lower()
        is_declared = JSON_TYPE.fullmatch(content_type) is not None
        if not is_declared and other_types == "refuse":
            raise MediaTypeError("Content-Type must be application/json or application/*+json")
        if not is_declared and other_types == "pass":
            return False
        body = _decompressed(message, self._bytes_max)
        if not is_declared and OTHER_DATA_TYPE.match(content_type) and self._may_need_transform(body):
            raise MediaTypeError("the body may have members to remove, so it must be JSON")
        try:
            if not is_declared and not CONTAINER_START.match(body):
                raise ValueError("the body has JSON members, but is not a JSON document")
            if OTHER_CHARSET.search(content_type):
                raise MediaTypeError("the charset of a JSON body must be UTF-8")
            message.body = self._run(self.transform, body)
        except ValueError:
            if is_declared or self._contains_json(body):
                raise
            return False
        message.headers.pop("content-encoding", None)
        return True

    def _may_need_transform(self, body: bytes) -> bool:
        """Return whether a document in another format could have a member that the transform removes or renames."""
        return self._project is not None or self._any_name.search(body.replace(b"\0", b"")) is not None

    def _contains_json(self, body: bytes) -> bool:
        """Return whether a body that is not one valid document has JSON in it, as NDJSON, JSONP or an HTML view do."""
        text = body.replace(b"\0", b"")  # This turns the ASCII characters of UTF-16 and UTF-32 into UTF-8.
        return bool(self._named_member.search(text) or (CONTAINER_START.match(text) and ANY_MEMBER.search(text)))


class MediaTypeError(ValueError):
    """The body's Content-Type is not accepted."""


class UnknownCodingError(ValueError):
    """A content coding that is not unpacked here."""


class TooLargeError(ValueError):
    """More than is gathered of bodies."""


def _decompressed(message: Request | Response, bytes_max: int) -> bytes:
    coding = message.headers.get("content-encoding", "identity").strip().lower()
    if coding in ("gzip", "x-gzip"):  # RFC 9110, 8.4.1.3: the same
        return _gunzip(message.body, bytes_max)
    if coding != "identity":
        raise UnknownCodingError(f"the body's Content-Encoding is {coding}, which is not supported")
    return message.body


def _gunzip(data: bytes, bytes_max: int) -> bytes:
    """Decompress all members (RFC 1952, 2.2), and at most one byte more than `bytes_max`."""
    found = b""
    for _ in range(GZIP_MEMBERS_MAX):
        member = zlib.decompressobj(wbits=31)
        try:
            found += member.decompress(data, bytes_max + 1 - len(found))
        except zlib.error as error:
            raise ValueError(f"the body is no gzip: {error}") from None
        if len(found) > bytes_max:
            raise TooLargeError(f"the body unfolds to more than {bytes_max} bytes")
        if not member.eof:
            raise ValueError("the body is no whole gzip")
        if not (data := member.unused_data):
            return found
    raise ValueError(f"the body has more than {GZIP_MEMBERS_MAX} gzip members")


def _parts(pointer: str) -> list[str]:
    return [part.replace("~1", "/").replace("~0", "~") for part in pointer.split("/")[1:]]


def _tree(pointers: list[list[str]]) -> Places:
    """Places by their first part; an empty tree is all of what is there."""
    made: Places = {}
    for parts in pointers:
        here: Places | None = made
        for number, part in enumerate(parts):
            assert here is not None
            if part in here and here[part] == {}:
                break  # all of it stays already
            if number == len(parts) - 1:
                here[part] = {}
            else:
                here = here.setdefault(part, {})
    return made


def _has_members(value: Any) -> bool:
    """Return whether a projection can descend into `value`. null stands for an absent object, and reveals nothing."""
    return value is None or isinstance(value, (dict, list))


def _projected(value: Any, trees: list[Places]) -> Any:
    """Return the parts of `value` that any of `trees` names."""
    if not value or not all(trees):
        return value
    if isinstance(value, dict):
        kept = ((key, member, [tree[key] for tree in trees if key in tree]) for key, member in value.items())
        return {key: _projected(member, below) for key, member, below in kept if _is_kept(member, below)}
    indexed: dict[int, list[Places]] = {}
    for tree in trees:
        for token, below in tree.items():
            if INDEX.fullmatch(token) and _has_element(value, token):
                indexed.setdefault(int(token), []).append(below)
    names = ({token: below for token, below in tree.items() if not INDEX.fullmatch(token)} for tree in trees)
    each = [tree for tree in names if tree]
    elements = ((member, each + indexed[at] if at in indexed else each) for at, member in enumerate(value))
    return [_projected(member, below) for member, below in elements if _is_kept(member, below)]


def _is_kept(value: Any, trees: list[Places]) -> bool:
    return bool(trees) and (_has_members(value) or not all(trees))


def _parents(document: Any, parts: Sequence[str], create: bool = False) -> list[Any]:
    """Return the values to which the last of `parts` applies.

    Args:
        create: Add missing objects on the way, and raise ValueError where that is impossible.
    """
    values = [document]
    for token in parts[:-1]:
        parents, values = _expanded(values, token), []
        for parent in parents:
            if isinstance(parent, dict) and token in parent:
                values.append(parent[token])
            elif isinstance(parent, dict) and create:
                values.append(parent.setdefault(member_name(token), {}))
            elif _has_element(parent, token):
                values.append(parent[int(token)])
            elif create:
                raise ValueError(f"{token!r} does not exist, and cannot be made")
    return _expanded(values, parts[-1])


def _expanded(values: list[Any], token: str) -> list[Any]:
    """Return `values` with each array replaced by its elements, at any depth, unless `token` is an index."""
    if INDEX.fullmatch(token):
        return values
    result: list[Any] = []
    while values:
        result += [value for value in values if not isinstance(value, list)]
        values = [element for value in values if isinstance(value, list) for element in value]
    return result


def _has_element(value: Any, index: str) -> bool:
    return isinstance(value, list) and index != "-" and int(index) < len(value)


def _remove(parent: Any, token: str) -> None:
    if isinstance(parent, dict):
        parent.pop(token, None)
    elif _has_element(parent, token):
        del parent[int(token)]


def _rename(parent: Any, token: str, name: str) -> None:
    if isinstance(parent, dict) and token in parent:
        parent[name] = parent.pop(token)


def _copied(value: Any) -> Any:
    """Return a copy that a later `set` can change. This is several times faster than `copy.deepcopy`."""
    if isinstance(value, dict):
        return {key: _copied(member) for key, member in value.items()}
    return [_copied(element) for element in value] if isinstance(value, list) else value


def _set(parent: Any, token: str, new: Any) -> None:
    if isinstance(parent, dict):
        parent[member_name(token)] = new
    elif _has_element(parent, token):
        parent[int(token)] = new
    elif isinstance(parent, list) and token in ("-", str(len(parent))):
        parent.append(new)
    else:
        raise ValueError(f"{token!r}: nothing can be set there")
