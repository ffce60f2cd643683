"""Runs blocking calls, such as disk I/O, in a thread so that other greenlets can continue."""

from collections.abc import Callable

import gevent
from gevent.threadpool import ThreadPool

from fastcore._compat.gevent import hub_finder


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
        finally:
            _complete_closes()

    values, error = pool.apply(outcome)
    if error is not None:
        raise error
    result: T = values[0]
    return result


def _complete_closes() -> None:
    """Run this thread's event loop once, if it has one.

    A pool's thread gets a loop when it has to wait for a monkey-patched lock, such as that of an import. From then on,
    gevent's `os.close` leaves a directory, pipe or device open until the loop runs, and with it any lock on the file.
    """
    if hub_finder()() is not None:
        gevent.idle()
