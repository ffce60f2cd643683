"""Job middleware: generator functions that yield once, and so work for both synchronous and async tasks."""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from typing import Any, TypeVar

T = TypeVar("T")

Middleware = Callable[[T], Iterator[None]]
ContextFactory = Callable[[T], AbstractContextManager[Any]]


@contextlib.contextmanager
def apply_middleware(middleware: Iterable[ContextFactory[T]], items: Iterable[T]) -> Iterator[None]:
    """Enter every middleware for each item. The first middleware is the outermost."""
    with contextlib.ExitStack() as stack:
        for item in items:
            for enter in middleware:
                stack.enter_context(enter(item))
        yield
