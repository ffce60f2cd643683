"""Makes multiprocessing cooperate with gevent, which does not patch it.

The helper threads of `multiprocessing.Pool` and ProcessPoolExecutor are greenlets here. If one of them blocked on a
pipe or lock, it would stop the others, on which it depends.
"""

import multiprocessing.connection
import multiprocessing.synchronize
import os
import select
import time
from typing import Any

import gevent
from gevent.socket import wait_read, wait_write

POLL_SECONDS = 0.005  # Interval between attempts to acquire a lock.


def patch_multiprocessing() -> None:
    connection: Any = multiprocessing.connection.Connection
    connection._recv.__defaults__, connection._send.__defaults__ = (_read,), (_write,)
    lock: Any = multiprocessing.synchronize.SemLock
    make_methods = lock._make_methods

    def make_cooperative_methods(self: Any) -> None:
        make_methods(self)
        acquire = self.acquire
        self.acquire = lambda block=True, timeout=None: _poll(acquire, timeout if block else 0)

    lock._make_methods = make_cooperative_methods
    lock.__enter__ = lambda self: self.acquire()


def _read(fd: int, size: int) -> bytes:
    wait_read(fd)
    return os.read(fd, size)


def _write(fd: int, data: bytes) -> int:
    wait_write(fd)
    return os.write(fd, memoryview(data)[: select.PIPE_BUF])  # A writable pipe accepts this much without blocking.


def _poll(acquire: Any, timeout: float | None) -> bool:
    started = time.monotonic()
    while not acquire(False):
        if timeout is not None and time.monotonic() - started >= timeout:
            return False
        gevent.sleep(POLL_SECONDS)
    return True
