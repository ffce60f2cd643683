"""Calls in a thread leave nothing behind in it."""

import fcntl
import os
from pathlib import Path

import gevent
import gevent.os
from gevent.threadpool import ThreadPool

from fastcore_services.common.runtime.threads import in_thread_of


def test_directory_is_closed_although_the_thread_has_an_event_loop(tmp_path: Path) -> None:
    def lock_and_close() -> None:
        gevent.get_hub()  # A thread also gets one by waiting for another's import.
        directory = os.open(tmp_path, os.O_RDONLY)
        fcntl.flock(directory, fcntl.LOCK_EX)
        gevent.os.close(directory)  # This is `os.close` in a worker.

    pool = ThreadPool(1)
    in_thread_of(pool, lock_and_close)
    directory = os.open(tmp_path, os.O_RDONLY)
    try:
        fcntl.flock(directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
    finally:
        os.close(directory)
        pool.kill()
