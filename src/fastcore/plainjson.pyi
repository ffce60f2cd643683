"""Checks that run for every job of `fastcore.tasks`: they find the calls whose arguments need no encoding."""

from collections.abc import Iterable, Sequence
from typing import Any

MAX_DEPTH: int
TAG: str

def is_plain(value: object) -> bool:
    """Return whether JSON and MessagePack both restore `value` with the same types, and it contains no type tag."""

def are_plain(values: Iterable[object]) -> bool:
    """Return whether `is_plain` holds for each of `values`."""

def are_instances(values: Iterable[object], classes: tuple[Any, ...]) -> bool:
    """Return whether each of `values` is an instance of the class at the same index. Missing classes never match."""

def are_plain_instances(values: Sequence[object], classes: tuple[Any, ...], least: int) -> bool:
    """Return whether there are at least `least` values, and both `are_instances` and `are_plain` hold."""
