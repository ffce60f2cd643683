"""Many things in few requests."""

from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

T = TypeVar("T")


def filled(items: Iterable[T], room: int, size: Callable[[T], int]) -> Iterator[list[T]]:
    """Lists of as many as have room together, with a comma behind each. None is larger than `room`."""
    some: list[T] = []
    left = room
    for item in items:
        taken = size(item) + 1
        if some and taken > left:
            yield some
            some, left = [], room
        some.append(item)
        left -= taken
    if some:
        yield some
