"""What is done around each job: functions that yield once, so that the same one serves threads and event loops."""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from typing import Any, TypeVar

T = TypeVar("T")

Middleware = Callable[[T], Iterator[None]]
Entered = Callable[[T], AbstractContextManager[Any]]


@contextlib.contextmanager
def around(entered: Iterable[Entered[T]], things: Iterable[T]) -> Iterator[None]:
    """The first one is the outermost."""
    with contextlib.ExitStack() as stack:
        for thing in things:
            for enter in entered:
                stack.enter_context(enter(thing))
        yield
