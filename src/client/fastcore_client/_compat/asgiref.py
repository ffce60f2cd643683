"""Uses of asgiref's internals, which decide the thread and the event loop that `sync_to_async` and its reverse use."""

import contextlib
from collections.abc import Iterator
from typing import Any

import asgiref
from asgiref.sync import AsyncToSync, SyncToAsync


def _find(owner: type, name: str) -> Any:
    try:
        return getattr(owner, name)
    except AttributeError as error:
        raise ImportError(f"asgiref {asgiref.__version__} is not supported: {error}") from None


@contextlib.contextmanager
def keeping_remembered_loop() -> Iterator[None]:
    """Restore the event loop that this thread remembers, after the `with` block.

    A thread remembers the loop of the last `sync_to_async` call that it served, and sends its next `async_to_sync` call
    there.
    """
    remembered = vars(_find(SyncToAsync, "threadlocal"))
    before = remembered.copy()
    try:
        yield
    finally:
        remembered.clear()
        remembered.update(before)


def sync_executor() -> Any:
    """Return the executor that runs the `sync_to_async` calls of the current context, or None."""
    return getattr(_find(AsyncToSync, "executors"), "current", None)


def set_sync_executor(executor: Any) -> None:
    _find(AsyncToSync, "executors").current = executor
