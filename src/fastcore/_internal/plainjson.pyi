"""Fast checks of whether task arguments are plain JSON values, which can be serialized without type information."""

from collections.abc import Iterable, Sequence
from typing import Any

MAX_DEPTH: int
TAG: str

def is_plain(value: object) -> bool:
    """Return whether `value` survives a JSON or MessagePack round trip and lacks the reserved dict key "$fastcore"."""

def are_plain(values: Iterable[object]) -> bool:
    """Return whether `is_plain` holds for each of `values`."""

def has_shape(value: object, shape: Any) -> bool:
    """Return whether `value` has `shape`.

    A shape is a class, a tuple of alternative shapes, `[shape]` for a list of such items, or `{str: shape}` for a
    dictionary with string keys and such values.
    """

def have_shapes(values: Iterable[object], shapes: tuple[Any, ...]) -> bool:
    """Return whether `has_shape(values[i], shapes[i])` holds for all values. False if there are too few `shapes`."""

def have_plain_shapes(values: Sequence[object], shapes: tuple[Any, ...], min_count: int) -> bool:
    """Return whether `values` has at least `min_count` items, and each is a JSON value of the type at its index in
    `shapes`.
    """
