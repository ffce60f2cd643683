"""Reads JSON as Centrifugo's Go decoder does: names match in any case, and null or unknown fields are ignored.

This is slow, so it runs only after strict decoding has failed. A struct that has `forbid_unknown_fields` thereby
accepts other spellings of its names, and the fields that it ignores are logged.
"""

import functools
import itertools
import logging
import re
from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec import Raw, inspect

log = logging.getLogger("fastcore.realtime")


UNLIMITED = itertools.repeat(1)
EMPTY = (b"", b"null", b"[]")  # PHP encodes an empty object as [].
# JSON escapes of UTF-16 surrogates.
_HIGH = rb"\\u[dD][89abAB][0-9a-fA-F]{2}"
_LOW = rb"\\u[dD][c-fC-F][0-9a-fA-F]{2}"
_SURROGATES = re.compile(rb"(?<!\\)(?P<backslashes>(?:\\\\)*+)(?:(?P<pair>%s%s)|%s|%s)" % (_HIGH, _LOW, _HIGH, _LOW))

_members = msgspec.json.Decoder(dict[str, Raw]).decode
_values = msgspec.json.Decoder(Raw).decode_lines
_type_info: Any = functools.cache(inspect.type_info)


@functools.lru_cache(256)
def log_ignored(what: str) -> None:
    """Log once that `what`, which the application has sent, has no effect."""
    log.warning("%s has no effect, and is ignored", what)


def decode[T](decoder: msgspec.json.Decoder[T], data: bytes | Raw, budget: Iterator[int] = UNLIMITED) -> T:
    """Decode one JSON object. Each object that is rewritten takes an item of `budget`.

    Raises ValueError or RecursionError.
    """
    try:
        return decoder.decode(data)
    except msgspec.DecodeError:
        # Strict decoding is the fast path. Rewrite what this module tolerates into the strict form, and try again.
        text = Raw(replace_lone_surrogates(bytes(data)).strip())
        normalized = _normalize(text, _type_info(decoder.type), budget)
        return decoder.decode(msgspec.json.encode(normalized))


def decode_lines[T](decoder: msgspec.json.Decoder[T], data: Any, budget: Iterator[int] = UNLIMITED) -> list[T]:
    """Decode a sequence of JSON objects, as `decode` does."""
    try:
        return decoder.decode_lines(data)
    except msgspec.DecodeError:
        return [decode(decoder, each, budget) for each in _values(replace_lone_surrogates(bytes(data)))]


def _normalize(text: Raw, expected: Any, budget: Iterator[int]) -> Any:
    """Return a value whose JSON is `text` in its strict form for the type `expected`. Payloads are not changed."""
    # An optional field is normalized as the type that it has when it is set.
    if isinstance(expected, inspect.UnionType):
        expected = next(each for each in expected.types if not isinstance(each, inspect.NoneType))
    if isinstance(expected, inspect.BytesType):  # MIME encoders break base64 into lines.
        return Raw(bytes(text).replace(b"\\n", b"").replace(b"\\r", b""))
    if not isinstance(expected, inspect.StructType | inspect.DictType):
        return text
    if next(budget, None) is None:  # Each rewritten object takes one item, which limits the work for a message.
        raise ValueError("the message has too many objects to have fields that are null or invalid")
    members = {} if bytes(text) in EMPTY else _members(text)
    if isinstance(expected, inspect.DictType):
        return {name: _normalize(value, expected.value_type, budget) for name, value in members.items()}
    types = {field.name: field.type for field in expected.fields}
    fields = {}
    for name, value in lowercase_names(members).items():
        # An empty value counts as absent, except in the payloads: `data` is always kept, and `info` unless it is null
        # or has no text at all.
        absent_values = (b"", b"null") if name == "info" else EMPTY
        if name != "data" and bytes(value) in absent_values:
            continue
        if name in types:
            fields[name] = _normalize(value, types[name], budget)
        elif expected.forbid_unknown_fields:
            log_ignored(f"the field {name[:64]!r} of {expected.cls.__name__.lstrip('_')}")
    return fields


def lowercase_names[T](fields: dict[str, T]) -> dict[str, T]:
    """Return `fields` with lower-case names. Of several spellings, the one that is already in lower case wins."""
    if "".join(fields).islower():
        return fields
    return {name.lower(): fields.get(name.lower(), value) for name, value in fields.items()}


def _replace_unless_paired(found: re.Match[bytes]) -> bytes:
    if found["pair"]:
        return found[0]
    return found["backslashes"] + b"\\ufffd"


def replace_lone_surrogates(data: bytes) -> bytes:
    """Replace each unpaired surrogate escape in the JSON text `data` with U+FFFD.

    JavaScript can slice a string inside a surrogate pair, and JSON.stringify then emits a lone surrogate, which is not
    valid Unicode.
    """
    return _SURROGATES.sub(_replace_unless_paired, data)
