"""Lets a service's single worker apply reloaded settings itself, so that it need not be replaced.

The master writes the update to shared memory, and wakes the worker. The master reads back only the state, because
the worker may have fewer privileges. Under stock gunicorn, the master does not take part.
"""

import contextlib
import enum
import logging
import mmap
import os
import pickle
from collections.abc import Callable
from typing import Any

from gevent.socket import wait_read

from fastcore._internal import logformat
from fastcore.worker import FastcoreWorker
from fastcore_services.common.process.plan import Plan

BYTES_MAX = 16 << 20  # Pages use memory only once they are written.

log = logging.getLogger("fastcore")


class Update(enum.IntEnum):
    """The state of the master's latest request."""

    NONE = 0
    REQUESTED = 1
    APPLIED = 2


_shared: mmap.mmap | None = None
"""The state, followed by the pickled update."""
_doorbell = -1


def share_with_workers() -> None:
    """Allow requests to the workers that this master forks from now on."""
    global _shared, _doorbell
    _shared = mmap.mmap(-1, BYTES_MAX)
    _doorbell = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)


def state() -> Update:
    return Update.NONE if _shared is None else Update(min(_shared[0], Update.APPLIED))


def request(plan: Plan | None) -> None:
    """Ask the worker to apply `plan.update`. None withdraws the request."""
    assert _shared is not None
    if plan is not None:
        _shared.seek(1)  # The first byte is the state of the request.
        _shared.write(pickle.dumps((plan.update, plan.log_settings)))
    _shared[0] = Update.NONE if plan is None else Update.REQUESTED
    os.eventfd_write(_doorbell, 1)


def serve(worker: FastcoreWorker) -> None:
    """Apply the master's updates to the worker's application. If one is declined or fails, the worker is replaced."""
    while _shared is not None:
        wait_read(_doorbell)
        with contextlib.suppress(BlockingIOError):
            os.eventfd_read(_doorbell)
        if state() is not Update.REQUESTED:
            continue
        # The first byte of the shared memory is the state of the request, and the pickled update follows it.
        outcome = Update.NONE  # This tells the master that the update was not applied.
        try:
            update: Callable[[Any], bool]
            update, log_settings = pickle.loads(memoryview(_shared)[1:])  # noqa: S301
            if update(worker.wsgi):
                logformat.configure(log_settings.level or "info", log_settings.format)
                worker.log.error_log.setLevel(logging.root.level)
                outcome = Update.APPLIED
        except Exception:
            log.exception("the worker cannot apply the reloaded settings, and is replaced")
        _shared[0] = outcome
