"""Lets sessions share equal values, such as a channel's name, which keeps idle connections small."""

from functools import lru_cache
from typing import TYPE_CHECKING


def interned[Value: (int, str)](value: Value) -> Value:
    """Return an equal object from a recent call, if there is one.

    `sys.intern` is unsuitable for values that clients choose, because Python 3.12 never frees its strings.
    """
    return value


if not TYPE_CHECKING:  # The decorator's type would lose the type variable.
    interned = lru_cache(maxsize=4096)(interned)
