"""Uses of gevent's internals. Importing this module does not import gevent."""

import contextlib
import functools
import importlib
from collections.abc import Callable, Iterator
from typing import Any, cast


@functools.cache
def _find(module: str, name: str) -> Any:
    try:
        return getattr(importlib.import_module(f"gevent.{module}"), name)
    except ImportError, AttributeError:
        version = importlib.import_module("gevent").__version__
        raise ImportError(f"gevent {version} is not supported, because it lacks gevent.{module}.{name}") from None


def hub_finder() -> Callable[[], Any]:
    """Return a function that returns this thread's hub, or None. The public `get_hub` would create one."""
    return cast(Callable[[], Any], _find("_hub_local", "get_hub_if_exists"))


def report_uncaught_exceptions(report: Callable[[Any, Any, Any], None]) -> None:
    """Pass the type, value and traceback of each exception that ends a greenlet to `report`, and print nothing."""
    _find("hub", "Hub").print_exception = lambda hub, context, *exc_info: report(*exc_info)


@functools.cache
def _scan_plugins() -> Any:
    """Return the entry points of the installed packages."""
    from importlib import metadata  # It is slow to import.

    return metadata.entry_points()


def prepare_patching() -> None:
    """Load what monkey patching needs, but patch nothing. Later forks then share that memory."""
    _scan_plugins()
    for name in ("events", "local", "selectors", "signal", "ssl", "thread", "time"):
        importlib.import_module(f"gevent.{name}")


@contextlib.contextmanager
def scanning_plugins_once() -> Iterator[None]:
    """Make gevent's monkey patching within the `with` block search the installed packages once instead of 25 times.

    With 170 packages, those searches delay each worker's start by 0.4 s.
    """
    from importlib import metadata

    original = metadata.entry_points
    metadata.entry_points = functools.cache(_scan_plugins().select)  # type: ignore[assignment]
    try:
        yield
    finally:
        metadata.entry_points = original
