"""Matches Redis glob patterns with `fnmatch`."""

import glob
import re


def to_fnmatch(pattern: str) -> str:
    """Translate the backslash escapes and negated sets of a Redis glob pattern for `fnmatch`."""
    return re.sub(r"(?s)\\(.)|\[\^", lambda match: "[!" if match[1] is None else glob.escape(match[1]), pattern)
