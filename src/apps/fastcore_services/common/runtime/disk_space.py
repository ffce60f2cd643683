"""Logs when the disk of a data directory becomes full, and when it has space again."""

import contextlib
import logging
import shutil
from collections.abc import Callable

from fastcore_services.common.runtime import background

log = logging.getLogger("fastcore")

POLL_SECONDS = 2.0
FULL_BELOW = 1 << 20  # The disk counts as full with fewer free bytes than this.
# Free bytes at which the disk stops counting as full. The gap to FULL_BELOW keeps the state from flapping.
RECOVERED_FROM = 4 << 20


def log_disk_space(directory: str, is_store_full: Callable[[], bool] = lambda: False) -> None:
    """Poll the free space in `directory` forever, and log when the disk becomes full or has space again.

    Args:
        is_store_full: Returns whether the service's data store is out of disk space. That can happen while some space
            is still free, because a write-ahead log allocates a whole segment file at once.
    """
    was_full = False
    while True:
        full = is_store_full()
        threshold = RECOVERED_FROM if was_full else FULL_BELOW  # Hysteresis keeps the log from flapping.
        with contextlib.suppress(OSError):
            full = full or shutil.disk_usage(directory).free < threshold
        if full and not was_full:
            log.error("data directory %s: the disk is full, so new data may be rejected; free some space", directory)
        elif was_full and not full:
            log.warning("data directory %s: the disk is no longer full", directory)
        was_full = full
        background.wait_for_tick(POLL_SECONDS)
