"""The process-wide event loop on which thread and greenlet workers run `async def` tasks.

Sharing one loop lets tasks run concurrently and share loop-bound resources such as connection pools. The loop runs on
its own thread, which is a greenlet if gevent has patched threading.
"""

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
    """Run a coroutine on the shared loop, and block until it returns."""
    future = asyncio.run_coroutine_threadsafe(coroutine, _get_loop())
    try:
        return future.result()
    except BaseException:
        future.cancel()  # The coroutine must not keep running after the wait is interrupted.
        raise


def _get_loop() -> asyncio.AbstractEventLoop:
    global _loop, _thread
    with _mutex:
        if _loop is None:
            _loop = asyncio.new_event_loop()
            _thread = threading.Thread(target=_loop.run_forever, name="fastcore.tasks event loop", daemon=True)
            _thread.start()
        return _loop


def stop() -> None:
    """Stop the loop if it is running. The next task starts a new one."""
    global _loop, _thread
    with _mutex:
        loop, thread, _loop, _thread = _loop, _thread, None, None
    if loop is not None and thread is not None:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def _after_fork() -> None:
    """Discard the parent's loop, whose thread does not exist in a forked child."""
    global _mutex, _loop, _thread
    _mutex, _loop, _thread = threading.Lock(), None, None


os.register_at_fork(after_in_child=_after_fork)
