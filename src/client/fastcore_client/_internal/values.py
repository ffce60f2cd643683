"""Plain JSON values, and errors that locate an invalid item in a nested value."""

import math
import re
from collections.abc import Iterable
from typing import Any, Self

PATH_MAX = 12  # Maximum number of keys and indexes that an error message shows to locate an item inside a nested value.
MAX_DEPTH = 200
TAG = "$fastcore"
"""The key that marks a JSON object as a type tag."""

_INT64 = range(-(2**63), 2**63)
_has_surrogates = re.compile(r"[\ud800-\udfff]").search


class ValuePathError(ValueError):
    """An invalid item inside a nested value. As the error propagates, each container prepends its key to `path`."""

    def __init__(self, reason: str):
        super().__init__(reason)
        self.reason = reason
        self.path: list[str] = []

    def inside(self, key: Any) -> Self:
        """Prepend an index, a key or a field name to the path."""
        # The path goes into an error message, so long keys are cut, and other keys are shown only by their type.
        if type(key) is str and key.isidentifier():
            self.path.insert(0, f".{key[:100]}")
        elif type(key) is str or (type(key) is int and key.bit_length() <= 64):
            self.path.insert(0, f"[{key!r:.100}]")
        else:
            self.path.insert(0, f"[<{type(key).__name__}>]")
        return self

    def describe(self, subject: str, root: str) -> str:
        """Format the error as "SUBJECT: at ROOT.path[0]: reason", where `root` is the name of the outermost value."""
        path = "".join(self.path[:PATH_MAX])
        if len(self.path) > PATH_MAX:
            path += "..."
        location = f"at {root}{path}: " if path else ""
        return f"{subject}: {location}{self.reason}"


def is_plain(value: Any) -> bool:
    """Return whether `value` survives a JSON or MessagePack round trip, and has no dict with the key TAG."""
    return are_plain((value,))


def are_plain(values: Iterable[Any], depth: int = 0) -> bool:
    """Return whether `is_plain` holds for each of `values`. It is one loop, because every enqueue runs it."""
    for value in values:
        cls = type(value)
        if cls is str:
            if not value.isascii() and _has_surrogates(value):
                return False
        elif cls is int:
            if value not in _INT64:
                return False
        elif cls is list or cls is dict:
            if cls is dict:
                if TAG in value:  # The dict would be mistaken for an encoded object.
                    return False
                key_types = set(map(type, value))
                if not key_types <= {str} or not are_plain(value):
                    return False
                value = value.values()
            if depth >= MAX_DEPTH or not are_plain(value, depth + 1):
                return False
        elif cls is float:
            if not math.isfinite(value):
                return False
        elif value is not None and cls is not bool:
            return False
    return True
