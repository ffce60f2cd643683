"""Lets a worker shut down its service, even if it runs as a user that must not signal the master."""

import mmap
import os
import signal

_flag: mmap.mmap | bytearray = bytearray(1)
"""One byte that the master shares with its workers. It is private under stock gunicorn."""


def accept_shutdown_requests() -> None:
    """Allow the workers that this master forks from now on to make `is_shutdown_requested` true."""
    global _flag
    _flag = mmap.mmap(-1, 1)


def is_shutdown_requested() -> bool:
    """Return whether a worker has asked the master to shut down."""
    return _flag[0] != 0


def request_shutdown(master: int) -> None:
    """Ask the process `master` to shut down, because it would replace a worker that exits."""
    try:
        os.kill(master, signal.SIGTERM)
    except OSError:
        _flag[0] = 1
        os.kill(os.getpid(), signal.SIGTERM)  # Stop serving now. The master may not see the flag for a second.
