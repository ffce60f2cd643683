"""JSON encoding of requests, and errors that locate an invalid item in a nested value."""

from typing import Any, Self

import msgspec

from fastcore_client.errors import SerializationError

PATH_MAX = 12  # Maximum number of keys and indexes that an error message shows to locate an item inside a nested value.

_encode = msgspec.json.Encoder().encode


class ValuePathError(ValueError):
    """An invalid item inside a nested value. As the error propagates, each container prepends its key to `path`."""

    def __init__(self, reason: str):
        super().__init__(reason)
        self.reason = reason
        self.path: list[str] = []

    def inside(self, key: Any) -> Self:
        """Prepend an index, a key or a field name to the path."""
        if type(key) is str and key.isidentifier():
            self.path.insert(0, f".{key[:100]}")
        elif type(key) is str or (type(key) is int and key.bit_length() <= 64):
            self.path.insert(0, f"[{key!r:.100}]")
        else:
            self.path.insert(0, f"[<{type(key).__name__}>]")
        return self

    def describe(self, subject: str, root: str) -> str:
        """Format the error as "SUBJECT: at ROOT.path[0]: reason", where `root` is the name of the outermost value."""
        path = "".join(self.path[:PATH_MAX]) + ("..." if len(self.path) > PATH_MAX else "")
        return f"{subject}: {f'at {root}{path}: ' if path else ''}{self.reason}"


def to_json(value: Any) -> bytes:
    """Encode a request as JSON. Task arguments and results in it must already be serialized. Raises
    SerializationError.
    """
    try:
        return _encode(value)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise SerializationError(str(error)) from None
