"""Validation of the values in Yjs updates and awareness states: lib0's binary encoding, and JSON.

Values are never decoded into objects. Both scanners are iterative and yield to the event loop.
"""

import re

from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.realtime.collab.protocol import MalformedError, Reader

DEPTH_MAX = 1000  # Yjs clients recurse into nested values and types, and overflow their stack at a few thousand levels.

_BINARY, _ARRAY, _OBJECT, _STRING, _INTEGER = 116, 117, 118, 119, 125
# Payload size in bytes for each fixed-size type tag: true, false, BigInt, float64, float32, null and undefined.
_FIXED_SIZES = {120: 0, 121: 0, 122: 8, 123: 8, 124: 4, 126: 0, 127: 0}
_INTEGER_BYTES_MAX = 8

# Matches part of a JSON string. The repetition is bounded, because a regex match blocks the event loop. Group 1 is the
# closing quote.
_JSON_STRING_PART = re.compile(rb'(?:[^"\\\x00-\x1f]++|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4}){1,256}+|(")[ \t\r\n]*+')
_JSON_NUMBER = rb"-?(?:0|[1-9][0-9]*+)(?:\.[0-9]++)?(?:[eE][+-]?[0-9]++)?"
_SPACE = rb"[ \t\r\n]*+"
# Matches a whole number, literal or empty container. Otherwise group 1 captures the opening character of a string,
# array or object.
_JSON_VALUE = re.compile(
    rb'%s(?:(?:%s|true|false|null|\[%s\]|\{%s\})%s|(["\[{]))' % (_SPACE, _JSON_NUMBER, _SPACE, _SPACE, _SPACE)
)
_JSON_QUOTE, _JSON_COLON = re.compile(_SPACE + b'"'), re.compile(b":")
_JSON_SEPARATOR = re.compile(rb"([,\]}])" + _SPACE)
_CLOSING = {b"[": b"]", b"{": b"}"}


def skip_value(reader: Reader) -> None:
    """Advance `reader` past one value in lib0, the binary encoding of Yjs.

    Raises MalformedError if the value is invalid or would cause an exception in a Yjs client.
    """
    enclosing: list[tuple[int, bool]] = []
    remaining, in_object = 1, False
    while remaining or enclosing:
        if not remaining:
            remaining, in_object = enclosing.pop()
            continue
        checkpoint()
        remaining -= 1
        key = reader.text() if in_object else None
        tag = reader.byte()
        if tag in _FIXED_SIZES:
            reader.take(_FIXED_SIZES[tag])
        elif tag == _STRING:
            reader.text()
        elif tag == _INTEGER:
            if all(reader.byte() > 127 for _ in range(_INTEGER_BYTES_MAX)):
                raise MalformedError(f"an integer must not be longer than {_INTEGER_BYTES_MAX} bytes in a Yjs update")
        elif tag == _BINARY:
            # In JavaScript, the key `__proto__` sets an object's prototype. With binary data as its prototype, the
            # object would look like a Uint8Array, and Yjs clients would fail to encode it.
            if key == "__proto__":
                raise MalformedError(
                    "invalid Yjs update: an object must not have binary data under the key __proto__, because "
                    "JavaScript clients could not encode it"
                )
            reader.block()
        elif tag in (_ARRAY, _OBJECT):
            enclosing.append((remaining, in_object))
            check_depth(len(enclosing))
            remaining, in_object = reader.number(), tag == _OBJECT
        else:
            raise MalformedError(f"unknown value type {tag} at byte {reader.at - 1} of the Yjs update")


def skip_subdocument_options(reader: Reader) -> None:
    """Validate and skip the options of a Yjs subdocument.

    The server must check them, because clients pass them directly to the `Y.Doc` constructor.
    """
    if reader.byte() != _OBJECT:
        raise MalformedError("invalid Yjs update: the options of a subdocument must be an object")
    for _ in range(reader.number()):
        if (key := reader.text()) in ("guid", "gcFilter", "__proto__"):
            raise MalformedError(
                f"invalid Yjs update: the options of a subdocument must not contain {key}, which is a reserved key"
            )
        skip_value(reader)


def check_json(text: bytes) -> None:
    """Raise MalformedError unless JavaScript's `JSON.parse` accepts `text` and it is at most DEPTH_MAX levels deep."""
    try:
        text.decode()
    except UnicodeDecodeError:
        raise MalformedError("invalid Yjs data: embedded JSON must be valid UTF-8") from None
    closing: list[bytes] = []
    at = 0
    while True:
        checkpoint()
        if closing and closing[-1] == b"}":
            at = _skip_string(text, _expect(_JSON_QUOTE, text, at).end())
            at = _expect(_JSON_COLON, text, at).end()
        value = _expect(_JSON_VALUE, text, at)
        at = value.end()
        if value[1] == b'"':
            at = _skip_string(text, at)
        elif value[1]:
            closing.append(_CLOSING[value[1]])
            check_depth(len(closing))
            continue
        while closing:
            separator = _expect(_JSON_SEPARATOR, text, at)
            at = separator.end()
            if separator[1] == b",":
                break
            if separator[1] != closing.pop():
                raise MalformedError(
                    f"invalid JSON at byte {separator.start()} of a Yjs value: the closing bracket does not "
                    "match the opening one"
                )
        else:
            if at < len(text):
                raise MalformedError(f"invalid JSON at byte {at} of a value in the Yjs message")
            return


def check_depth(depth: int) -> None:
    """Raise MalformedError if `depth`, the nesting level of a Yjs value or shared type, exceeds DEPTH_MAX."""
    if depth > DEPTH_MAX:
        raise MalformedError(f"Yjs values and shared types must not be nested more than {DEPTH_MAX} levels deep")


def _skip_string(text: bytes, at: int) -> int:
    """Return the position after a JSON string whose content starts at `at`, and after any whitespace."""
    while True:
        checkpoint()
        part = _expect(_JSON_STRING_PART, text, at)
        at = part.end()
        if part[1]:
            return at


def _expect(pattern: re.Pattern[bytes], text: bytes, at: int) -> re.Match[bytes]:
    found = pattern.match(text, at)
    if found is None:
        raise MalformedError(f"invalid JSON at byte {at} of a value in the Yjs message")
    return found
