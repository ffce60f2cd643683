"""Lets the master protect data that exists only in the memory of its single worker.

Before a reload, the master asks the worker to save that data. After a shutdown, it checks that the worker has done so.
"""

import contextlib
import enum
import logging
import mmap
import sys
from collections.abc import Iterator

from fastcore_client._shared.exits import FAILED


class Save(enum.IntEnum):
    """The state of the master's latest request to save the data."""

    DONE = 0
    REQUESTED = 1
    FAILED = 2
    """The save or the reload has failed, so the worker must accept writes again."""


SAVE, AT_RISK = range(2)
SAVE_FAILED = "the running worker cannot save its data, which a reload would lose; see the server log for the cause"

_shared: mmap.mmap | bytearray = bytearray(2)
"""The state, which is private under stock gunicorn, because that master does not take part."""


def share_with_workers() -> None:
    """Share the state with the workers that this master forks from now on."""
    global _shared
    _shared = mmap.mmap(-1, len(_shared))


def save_state() -> Save:
    """Return the state of the master's latest request."""
    return Save(_shared[SAVE])


def set_save_state(state: Save) -> None:
    """Make a request in the master, or report its result in the worker."""
    _shared[SAVE] = state


def is_at_risk() -> bool:
    """Return whether the last worker began to stop, but has not written all its data to disk."""
    return bool(_shared[AT_RISK])


def set_at_risk(at_risk: bool) -> None:
    """Record whether data would be lost if the stopping worker exited now."""
    _shared[AT_RISK] = at_risk


@contextlib.contextmanager
def failing_exit_if_lost(log: logging.Logger) -> Iterator[None]:
    """Turn the master's successful exit within the `with` block into a failure if its worker has lost data."""
    try:
        yield
    except SystemExit as error:
        if error.code or not is_at_risk():
            raise
        log.error("the worker stopped without writing all its data to disk")
        sys.exit(FAILED)
