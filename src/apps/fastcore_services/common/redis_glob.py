"""Matches glob patterns as Redis and `fc_glob` do. `fnmatch` has other rules for character classes."""

import re
from functools import lru_cache

_CLASS_ITEM = rb"\\(.)|([^\]])-(.)|([^\]])"
# The repetition is not possessive, because that makes Python 3.11 raise SystemError if it contains groups.
_ELEMENT = re.compile(rb"\[(?P<negated>\^?)(?P<items>(?:%b)*)\]?|\\?." % _CLASS_ITEM, re.DOTALL)


def escape(text: str) -> str:
    """Return a pattern that matches only `text`."""
    return re.sub(r"[*?[\\]", r"\\\g<0>", text)


@lru_cache(maxsize=16)
def compile_pattern(pattern: bytes) -> re.Pattern[bytes]:
    """Return a regular expression whose `fullmatch` accepts the same keys as `SCAN MATCH pattern`."""
    segments = [b""]
    for element in _ELEMENT.finditer(pattern):
        if element[0] == b"*":
            segments.append(b"")
        else:
            segments[-1] += _translate(element)
    first, *rest = segments
    # Without the atomic groups, backtracking would take exponential time in the number of stars.
    middle = b"".join(b"(?>.*?%b)" % segment for segment in rest[:-1])
    return re.compile(first + middle + (b".*" + rest[-1] if rest else b""), re.DOTALL)


def _translate(element: re.Match[bytes]) -> bytes:
    if element["items"] is None:
        return b"." if element[0] == b"?" else re.escape(element[0][-1:])
    items = map(b"".join, re.findall(_CLASS_ITEM, element["items"], re.DOTALL))
    ranges = b"".join(rb"\x%02x-\x%02x" % (min(item), max(item)) for item in items)
    if not ranges:
        return b"." if element["negated"] else b"(?!)"
    return b"[%b%b]" % (element["negated"], ranges)
