"""The event loop in which `async def` tasks run when a thread or a greenlet runs them: one for the process, so that
they run side by side and may share what belongs to a loop, as a pool of connections.

It has a thread of its own; where gevent has patched threads, that is a greenlet."""

import asyncio
import os
import threading
from collections.abc import Coroutine
from typing import Any, TypeVar

R = TypeVar("R")

_mutex = threading.Lock()
_loop: asyncio.AbstractEventLoop | None = None
_thread: threading.Thread | None = None


def run(coroutine: Coroutine[Any, Any, R]) -> R:
    """Waits for it."""
    future = asyncio.run_coroutine_threadsafe(coroutine, _running())
    try:
        return future.result()
    except BaseException:
        future.cancel()  # where the wait was interrupted, it must not go on by itself
        raise


def _running() -> asyncio.AbstractEventLoop:
    global _loop, _thread
    with _mutex:
        if _loop is None:
            _loop = asyncio.new_event_loop()
            _thread = threading.Thread(target=_loop.run_forever, name="fastcore.tasks event loop", daemon=True)
            _thread.start()
        return _loop


def stop() -> None:
    """Ends the loop, if there is one; a later task starts another."""
    global _loop, _thread
    with _mutex:
        loop, thread, _loop, _thread = _loop, _thread, None, None
    if loop is not None and thread is not None:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def _forked() -> None:
    """The thread is its parent's."""
    global _mutex, _loop, _thread
    _mutex, _loop, _thread = threading.Lock(), None, None


os.register_at_fork(after_in_child=_forked)
