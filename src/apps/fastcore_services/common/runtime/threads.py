"""Runs blocking calls, such as disk I/O, in a thread so that other greenlets can continue."""

from collections.abc import Callable

import gevent
from gevent.threadpool import ThreadPool


def in_thread[**P, T](function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Call `function` in gevent's thread pool, and return its result or raise its exception."""
    return in_thread_of(gevent.get_hub().threadpool, function, *args, **kwargs)


def in_thread_of[**P, T](pool: ThreadPool, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Call `function` in `pool`, and return its result or raise its exception.

    Unlike `pool.apply`, this does not log the exception.
    """

    def outcome() -> tuple[list[T], Exception | None]:
        """Return ([result], None) on success, and ([], exception) on failure."""
        try:
            return [function(*args, **kwargs)], None
        except Exception as error:
            return [], error

    values, error = pool.apply(outcome)
    if error is not None:
        raise error
    result: T = values[0]
    return result
