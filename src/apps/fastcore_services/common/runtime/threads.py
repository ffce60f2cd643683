"""Calls that may wait for a disk, made in a thread while other greenlets go on."""

from collections.abc import Callable
from typing import ParamSpec, TypeVar

import gevent
from gevent.threadpool import ThreadPool

P = ParamSpec("P")
T = TypeVar("T")


def in_thread(function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """What it returns or raises."""
    return in_thread_of(gevent.get_hub().threadpool, function, *args, **kwargs)


def in_thread_of(pool: ThreadPool, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """The same in a thread of this pool. By itself the pool writes every exception to the log, expected or not."""

    def outcome() -> tuple[list[T], Exception | None]:
        try:
            return [function(*args, **kwargs)], None
        except Exception as error:
            return [], error

    values, error = pool.apply(outcome)
    if error is not None:
        raise error
    made: T = values[0]
    return made
