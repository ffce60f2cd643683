"""Fast checks for task arguments that are plain JSON and need no type tags."""

from collections.abc import Iterable, Sequence
from typing import Any

MAX_DEPTH: int
TAG: str

def is_plain(value: object) -> bool:
    """Return whether JSON and MessagePack both restore `value` with the same types, and it contains no type tag."""

def are_plain(values: Iterable[object]) -> bool:
    """Return whether `is_plain` holds for each of `values`."""

def has_shape(value: object, shape: Any) -> bool:
    """Return whether `value` has `shape`.

    A shape is a class, a tuple of alternative shapes, `[shape]` for a list of such items, or `{str: shape}` for a
    dictionary with string keys and such values.
    """

def have_shapes(values: Iterable[object], shapes: tuple[Any, ...]) -> bool:
    """Return whether each of `values` has the shape at the same index. A value without a shape never matches."""

def have_plain_shapes(values: Sequence[object], shapes: tuple[Any, ...], min_count: int) -> bool:
    """Return whether there are at least `min_count` values, and both `have_shapes` and `are_plain` hold."""
