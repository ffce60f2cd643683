"""Idempotency keys of recent publications, shared by the workers of one machine."""

import time
from collections.abc import Callable, Iterable
from hashlib import blake2b
from typing import Any

import gevent
from msgspec import msgpack

from fastcore.sharedcache import SharedCache
from fastcore.shm import Region
from fastcore_services.common.runtime.time_slice import paced
from fastcore_services.realtime.engine.base import IDEMPOTENCY_SECONDS, EngineError, Outcome

# How long a key stays reserved while a chunk is published. It expires so that a retry works if the worker dies.
CLAIM_SECONDS = 5.0
POLL_SECONDS = 0.001  # Interval between attempts to reserve a key.
LOCK_SECONDS = 0.1  # Maximum time to wait for another worker that holds the cache's lock.
# New keys are refused above this fill ratio, because a full cache would evict unexpired keys. Broadcasts stop earlier,
# so that they cannot keep other publications out.
FILL_MAX = 0.9
BROADCAST_FILL_MAX = 0.7
SWEEP_SECONDS = 60.0  # Expired keys are freed this often, so that their memory is reused.
FULL_SWEEP_SECONDS = 1.0  # Interval for freeing expired keys while the table is full.


class IdempotencyKeys:
    """Prevents duplicate publications by storing their idempotency keys in shared memory for IDEMPOTENCY_SECONDS.

    When that memory is full, new keys are rejected. Unexpired keys are never evicted. The entries of a hashed key K:

        K + "claim"        present while a worker publishes with the key
        K + ":" + channel  the outcome of a publication to that one channel
        K                  for each chunk of a broadcast, the digests of its channels with epochs, and of their offsets

    The lists are stored under their digests, so the broadcasts to one room share the first, which is much larger.
    """

    def __init__(self, region: Region, capacity: int, clock: Callable[[], float] = time.monotonic):
        item_max = min(capacity // 4, 1 << 30)
        self._cache = SharedCache(
            region, section="idempotency", capacity=capacity, item_max=item_max, shards=1, wait=LOCK_SECONDS
        )
        self._clock = clock
        self._swept_at = clock()

    def publish_once(
        self, key: str, chunks: Iterable[list[str]], publish: Callable[[list[str]], list[Outcome]]
    ) -> list[Outcome]:
        """Call `publish` with the channels of each chunk that have not succeeded with `key` before.

        Returns each channel's new or earlier outcome. That is an EngineError if the table is full or locked.
        """
        key_digest = _digest(key.encode(errors="surrogatepass"))
        chunks = iter(chunks)
        outcomes: list[Outcome] = []
        unfinished_chunk: list[str] = []
        try:
            self._claim(key_digest + b"claim")
            try:
                known_outcomes, broadcast_digests = self._load_broadcasts(key_digest)
                for unfinished_chunk in chunks:
                    # Renew the claim, which lasts for only one chunk.
                    self._cache.set(key_digest + b"claim", b"", CLAIM_SECONDS, now=self._clock())
                    if channels := self._find_new(key_digest, unfinished_chunk, known_outcomes):
                        self._check_capacity(FILL_MAX if len(channels) == 1 else BROADCAST_FILL_MAX)
                        published = dict(zip(channels, publish(channels), strict=True))
                        known_outcomes |= published
                        self._remember(key_digest, published, broadcast_digests)
                    outcomes += [known_outcomes[channel] for channel in unfinished_chunk]
                    unfinished_chunk = []
            finally:
                self._cache.delete(key_digest + b"claim", now=self._clock())
        except (EngineError, TimeoutError) as error:
            # The error applies to the interrupted chunk, and to all chunks that the iterator still has.
            outcomes += [EngineError(str(error))] * (len(unfinished_chunk) + sum(map(len, chunks)))
        return outcomes

    def _claim(self, name: bytes) -> None:
        """Reserve a key, after waiting for any other publication that holds it. Raises EngineError on a timeout."""
        deadline = self._clock() + 2 * CLAIM_SECONDS
        while not self._cache.add(name, b"", CLAIM_SECONDS, now=self._clock()):
            if self._clock() > deadline:
                raise EngineError("a publication with this idempotency_key is still in progress; retry it")
            gevent.sleep(POLL_SECONDS)

    def _load_broadcasts(self, name: bytes) -> tuple[dict[str, Outcome], list[tuple[bytes, bytes]]]:
        """Return the outcomes of the key's broadcasts by channel, and the digests of their unexpired chunks."""
        known: dict[str, Outcome] = {}
        records = []
        for members_name, offsets_name in paced(self._get(name) or []):
            members = self._get(members_name)
            offsets = self._get(offsets_name) if members else None
            if not members or not offsets:
                continue
            channels, epochs = members
            positions = zip(offsets, epochs, strict=True)
            known.update(zip(channels, positions, strict=True))
            records.append((members_name, offsets_name))
        return known, records

    def _find_new(self, name: bytes, chunk: list[str], known: dict[str, Outcome]) -> list[str]:
        """Return the distinct channels that the key has not been used for, and add the others to `known`."""
        prefix = name + b":"
        get = self._cache.get
        now = self._clock()
        new = []
        for channel in dict.fromkeys(chunk):
            if channel not in known:
                if value := get(prefix + channel.encode(), now=now):
                    known[channel] = tuple(msgpack.decode(value))
                else:
                    new.append(channel)
        return new

    def _remember(self, name: bytes, published: dict[str, Outcome], records: list[tuple[bytes, bytes]]) -> None:
        """Store the successful outcomes under the key `name`, in the layout that the class's docstring describes."""
        succeeded = {channel: outcome for channel, outcome in published.items() if isinstance(outcome, tuple)}
        if len(succeeded) == 1:  # A single channel has an entry of its own.
            [(channel, outcome)] = succeeded.items()
            self._set(outcome, name + b":" + channel.encode())
        elif succeeded:
            # Without a name, `_set` stores a list under its digest. Broadcasts to the same channels thus share the
            # large list of members.
            offsets, epochs = zip(*succeeded.values(), strict=True)
            members_name = self._set((list(succeeded), epochs))
            offsets_name = self._set(offsets)
            records.append((members_name, offsets_name))
            self._set(records, name)

    def _get(self, name: bytes) -> Any:
        value = self._cache.get(name, now=self._clock())
        return value and msgpack.decode(value)

    def _set(self, value: object, name: bytes = b"") -> bytes:
        """Store `value` under `name`, or else under its digest. Returns the name."""
        encoded = msgpack.encode(value)
        name = name or _digest(encoded) + b"list"
        self._cache.set(name, encoded, IDEMPOTENCY_SECONDS, now=self._clock())
        return name

    def _check_capacity(self, fill_max: float) -> None:
        """Free the expired keys if that is due, and raise EngineError if the fill ratio is still too high."""
        now = self._clock()
        sweep_interval = FULL_SWEEP_SECONDS if self.fill() >= fill_max else SWEEP_SECONDS
        if now - self._swept_at >= sweep_interval:
            self._swept_at = now
            self._cache.expire(now=now)
        if self.fill() >= fill_max:
            raise EngineError("too many idempotency keys were used in the last five minutes; raise memory.idempotency")

    def fill(self) -> float:
        """Return the fraction of the memory that is in use."""
        stats = self._cache.stats()
        return stats.bytes / stats.capacity


def _digest(data: bytes) -> bytes:
    return blake2b(data, digest_size=16).digest()
