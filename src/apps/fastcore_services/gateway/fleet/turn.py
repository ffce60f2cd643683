"""The lock with which a gateway's workers take turns to talk to the store, and the values that they pass on."""

import contextlib
import fcntl
import time
from collections.abc import Iterator

import gevent
import gevent.lock

from fastcore.sharedcache import SharedCache
from fastcore.shm import Region

POLL_SECONDS = 0.002


class Turn:
    """Excludes all greenlets and processes that use `region`. The kernel releases the lock of a worker that is killed.

    The lock belongs to the region because the meter does: during an upgrade, the workers of two masters share both.

    Attributes:
        notes: Small values that only the holder of the lock writes.
    """

    def __init__(self, region: Region):
        self._region = region
        self._greenlets = gevent.lock.Semaphore()
        self.notes = SharedCache(region, section="gateway.store", capacity=1 << 18, shards=1, tag_slots=1)

    @contextlib.contextmanager
    def take(self, seconds: float) -> Iterator[bool]:
        """Wait up to `seconds` for the lock, and yield whether the block holds it."""
        deadline = time.monotonic() + seconds
        with contextlib.ExitStack() as stack:
            is_held = self._greenlets.acquire(timeout=seconds)
            if is_held:
                stack.callback(self._greenlets.release)
                is_held = self._lock_processes(deadline)
            if is_held:
                stack.callback(fcntl.lockf, self._region.fd, fcntl.LOCK_UN, 1)
            yield is_held

    def _lock_processes(self, deadline: float) -> bool:
        while True:
            try:
                fcntl.lockf(self._region.fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 1)
            except (BlockingIOError, PermissionError):
                if time.monotonic() >= deadline:
                    return False
                gevent.sleep(POLL_SECONDS)
            else:
                return True
