"""Splits a list of items into requests of limited size."""

from collections.abc import Callable, Iterable, Iterator


def split_by_size[T](items: Iterable[T], max_bytes: int, size: Callable[[T], int]) -> Iterator[list[T]]:
    """Split `items` into lists whose total size is at most `max_bytes`.

    An item counts as `size(item)` bytes plus one for a separating comma. A larger item gets a list of its own.
    """
    chunk: list[T] = []
    remaining = max_bytes
    for item in items:
        item_bytes = size(item) + 1
        if chunk and item_bytes > remaining:
            yield chunk
            chunk = []
            remaining = max_bytes
        chunk.append(item)
        remaining -= item_bytes
    if chunk:
        yield chunk
