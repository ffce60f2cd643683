r"""Parses and serializes JSON (RFC 8259) so that numbers and strings keep their exact text.

The standard library's C parser does the work. Before it runs, backslashes are replaced with lone surrogates, which
cannot occur in decoded UTF-8, so it leaves escapes alone. A number becomes a string between two such markers. Callers
may move values around and look members up by their decoded names, but must treat scalars as opaque.
"""

import functools
import json
import re
from typing import Any, NoReturn

BACKSLASH, QUOTE, NUMBER = "\udc00", "\udc01", "\udc02"
INVALID_ESCAPE = re.compile(r"\\(?![/bfnrt]|u[0-9a-fA-F]{4})")


class EscapedName(str):
    """A member name that contains escapes. It keeps its text, but is equal to its decoded form."""

    __slots__ = ("decoded",)

    def __init__(self, text: str):
        self.decoded: str = json.loads(f'"{_unmask(text)}"')

    def __hash__(self) -> int:
        return hash(self.decoded)

    def __eq__(self, other: object) -> bool:
        return self.decoded == (other.decoded if isinstance(other, EscapedName) else other)


def parse(document: bytes) -> Any:
    """Parse a UTF-8 document, ignoring a byte order mark.

    Raises:
        ValueError: The document is invalid, or has a duplicate member name, on which parsers disagree.
        RecursionError: It is nested too deeply.
    """
    text = document.decode("utf-8-sig").replace("\\\\", BACKSLASH * 2).replace('\\"', BACKSLASH + QUOTE)
    if INVALID_ESCAPE.search(text):
        raise ValueError("invalid escape in a string")
    return _DECODER.decode(text.replace("\\", BACKSLASH))


def serialize(value: Any) -> bytes:
    """Return the compact UTF-8 text of a value that consists of results of `parse`."""
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"), check_circular=False)
    return _unmask(text.replace(f'"{NUMBER}', "").replace(f'{NUMBER}"', "")).encode()


@functools.lru_cache(maxsize=4096)
def member_name(name: str) -> str:
    """Return the key under which a member called `name` is added to a parsed object."""
    (key,) = parse(json.dumps({name: None}, ensure_ascii=False).encode())
    return key  # type: ignore[no-any-return]


def _unmask(text: str) -> str:
    return text.replace(BACKSLASH, "\\").replace(QUOTE, '"')


def _make_object(members: list[tuple[str, Any]]) -> dict[str, Any]:
    result = {EscapedName(name) if BACKSLASH in name else name: value for name, value in members}
    if len(result) != len(members):
        raise ValueError("duplicate member name")
    return result


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a JSON value")


_mark_number = f"{NUMBER}{{}}{NUMBER}".format
_DECODER = json.JSONDecoder(
    object_pairs_hook=_make_object, parse_int=_mark_number, parse_float=_mark_number, parse_constant=_reject_constant
)
