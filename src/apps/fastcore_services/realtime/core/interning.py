"""Lets sessions share equal values, such as a channel's name, which keeps idle connections small."""

from functools import lru_cache
from typing import TYPE_CHECKING


def interned[Value: (int, str)](value: Value) -> Value:
    """Return an equal object from a recent call, if there is one. Unlike `sys.intern`, it also takes numbers."""
    return value


if not TYPE_CHECKING:  # The decorator's type would lose the type variable.
    interned = lru_cache(maxsize=4096)(interned)
