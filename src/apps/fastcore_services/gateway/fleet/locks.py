"""The locks with which a gateway's workers take turns, and the values that they pass on."""

import contextlib
import fcntl
import time
from collections.abc import Iterator

import gevent
import gevent.lock

from fastcore.sharedcache import SharedCache
from fastcore.shm import Region

POLL_SECONDS = 0.002
# The bytes of the region's file that are locked. `fastcore.metrics` locks byte 0.
TURN_BYTE = 1
COLLECTOR_BYTE = 2


class RegionLock:
    """Excludes all greenlets and processes that use `region`. The kernel releases the lock of a worker that is killed.

    The lock belongs to the region because the meter does: during an upgrade, the workers of two masters share both.
    """

    def __init__(self, region: Region, byte: int):
        self._region = region
        self._byte = byte
        self._greenlets = gevent.lock.Semaphore()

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
                stack.callback(fcntl.lockf, self._region.fd, fcntl.LOCK_UN, 1, self._byte)
            yield is_held

    def _lock_processes(self, deadline: float) -> bool:
        while True:
            try:
                fcntl.lockf(self._region.fd, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, self._byte)
            except BlockingIOError, PermissionError:
                if time.monotonic() >= deadline:
                    return False
                gevent.sleep(POLL_SECONDS)
            else:
                return True


class Turn(RegionLock):
    """The right to do a round with the store. Its holder may wait for the database.

    Attributes:
        notes: Small values that only the holder of the lock writes.
    """

    def __init__(self, region: Region):
        super().__init__(region, TURN_BYTE)
        self.notes = SharedCache(region, section="gateway.store", capacity=1 << 18, shards=1, tag_slots=1)


class CollectorLock(RegionLock):
    """The right to take counts out of the meter. Its holder never waits for the database."""

    def __init__(self, region: Region):
        super().__init__(region, COLLECTOR_BYTE)
