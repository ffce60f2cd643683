"""Idempotency keys of recent publications, shared by the workers of one machine."""

import hashlib
import os
import time
from collections.abc import Callable

from fastcore.sharedcache import SharedCache
from fastcore.shm import Region
from fastcore_services.realtime.core.publications import Position
from fastcore_services.realtime.engine.base import IDEMPOTENCY_SECONDS, EngineError

# How long an idempotency key stays reserved during publishing. It expires so that a retry works if the worker dies.
CLAIM_SECONDS = 5.0
# Maximum time to wait for another worker that holds the cache's lock or is publishing with the same idempotency key.
WAIT_SECONDS = 0.1
FILL_MAX = 0.9  # New keys are refused above this fill ratio, because a full cache would evict unexpired keys.
SWEEP_SECONDS = 60.0  # Expired keys are freed this often, so that their memory is reused.
FULL_SWEEP_SECONDS = 1.0  # Interval for freeing expired keys while the table is full.


class IdempotencyKeys:
    """Prevents duplicate publications by storing their idempotency keys in shared memory for IDEMPOTENCY_SECONDS.

    When that memory is full, new keys are rejected. Unexpired keys are never evicted.
    """

    def __init__(self, region: Region, capacity: int, clock: Callable[[], float] = time.monotonic):
        self._cache = SharedCache(region, section="idempotency", capacity=capacity, shards=1, wait=WAIT_SECONDS)
        self._clock = clock
        self._swept_at = clock()

    def publish_once(self, channel: str, key: str, publish: Callable[[], Position]) -> Position:
        """Call `publish` and return its result, or return the result of an earlier call with the same channel and key.

        If `publish` raises an exception, the key remains unused.

        Raises:
            EngineError: The table is full, or another worker has not finished publishing with this key.
        """
        name = hashlib.blake2b(f"{len(channel)}:{channel}{key}".encode(errors="surrogatepass"), digest_size=16).digest()
        try:
            if (earlier := self._claim(name)) is not None:
                return earlier
            try:
                position = publish()
            except BaseException:
                self._cache.delete(name, now=self._clock())
                raise
            value = f"{position.offset} {position.epoch}".encode()
            self._cache.set(name, value, IDEMPOTENCY_SECONDS, now=self._clock())
        except TimeoutError as error:
            raise EngineError(
                f"the idempotency keys are locked by another worker; retry the publication: {error}"
            ) from None
        return position

    def _claim(self, name: bytes) -> Position | None:
        """Try to reserve the hashed idempotency key `name`.

        Returns None if the key is now reserved for the caller, or the history position of the publication that already
        used it.
        """
        deadline = time.monotonic() + WAIT_SECONDS
        while True:
            is_last_attempt, now = time.monotonic() > deadline, self._clock()
            value = self._cache.get(name, now=now)
            if value:
                offset, _, epoch = value.decode().partition(" ")
                return Position(int(offset), epoch)
            if value is None:
                self._check_capacity(now)
                if self._cache.add(name, b"", CLAIM_SECONDS, now=now):
                    return None
            if is_last_attempt:
                raise EngineError("a publication with this idempotency_key is still in progress; retry it")
            os.sched_yield()

    def _check_capacity(self, now: float) -> None:
        is_full = self._is_full()
        if now - self._swept_at >= (FULL_SWEEP_SECONDS if is_full else SWEEP_SECONDS):
            self._swept_at = now
            self._cache.expire(now=now)
            is_full = self._is_full()
        if is_full:
            raise EngineError("too many idempotency keys were used in the last five minutes; raise memory.idempotency")

    def _is_full(self) -> bool:
        stats = self._cache.stats()
        return stats.bytes >= FILL_MAX * stats.capacity
