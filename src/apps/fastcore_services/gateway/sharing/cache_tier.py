"""Redis as the second tier of the response cache.

After a local miss, the proxy engine parks the request while this module copies the entry from Redis to shared memory.
The request then repeats its lookup, so all rules of the local cache apply to shared entries too.

Purges do not delete entries in Redis. An entry records how much of the purge log its machine had applied before the
upstream request, and is used only if none of its tags was purged after that. Purges that Redis does not know yet, or
that arrive during the lookup, apply because the entry is stored locally with a stamp from before them. Ages are
measured on Redis's clock.
"""

import contextlib
import hashlib
import logging
import time
from collections import deque
from collections.abc import Iterator
from typing import Annotated, Any, NamedTuple

import gevent
import gevent.event
import msgpack
from pydantic import ConfigDict, Field, TypeAdapter

from fastcore import __version__
from fastcore._internal.proxy import CachePeers
from fastcore.metrics import Metrics
from fastcore_services.common.clients.redis import Client, Command, RedisUnavailableError
from fastcore_services.gateway.config.redis import PENDING_MAX, Redis
from fastcore_services.gateway.sharing.change_log import ChangeLog, Cursor
from fastcore_services.gateway.sharing.outage import Outage
from fastcore_services.gateway.sharing.purges import HARD, POLL_SECONDS, SOFT, WITHDRAWN, PurgeExchange

log = logging.getLogger("fastcore.gateway")

BODY_BYTES_MAX = 2 << 20  # Larger responses stay local, because copying them would stall the worker and Redis.
ENTRY_BYTES_MAX = BODY_BYTES_MAX + (128 << 10)
UNSENT_BYTES_MAX = 32 << 20
BATCH = 32
TTL_SECONDS_MAX = 86_400
DIGEST_BYTES = 32
ALL_TICKETS = 2**64 - 1  # No ticket is higher, so resuming up to this one resumes every waiting request.

Seconds = Annotated[float, Field(ge=0, le=2**33)]


class Entry(NamedTuple):
    """A response, or the list of a response's Vary headers, as stored in Redis."""

    epoch: bytes
    sequence: int
    tags: Annotated[tuple[bytes, ...], Field(min_length=1, max_length=255)]
    stored: Seconds
    ttl: Seconds
    keep: Seconds
    kind: Annotated[int, Field(ge=0, le=255)]
    meta: bytes
    body: bytes

    def purge_records(self, key: bytes) -> list[bytes]:
        """Return the records of the purge log that invalidate this entry, whose cache key is `key`."""
        records = [WITHDRAWN + key]
        for tag in self.tags:
            records += [HARD + tag, SOFT + tag]
        return records


_ENTRY = TypeAdapter(Entry, config=ConfigDict(strict=True))


def encode(key: bytes, entry: Entry) -> bytes:
    """Serialize `entry`, with a checksum that binds it to its cache key."""
    packed: bytes = msgpack.packb(entry)
    return hashlib.sha256(key + packed).digest() + packed


def decode(key: bytes, value: bytes) -> Entry:
    """Parse the result of `encode`. Raises ValueError if it is damaged or belongs to another key."""
    packed = value[DIGEST_BYTES:]
    if hashlib.sha256(key + packed).digest() != value[:DIGEST_BYTES]:
        raise ValueError("the checksum does not match")
    return _ENTRY.validate_python(msgpack.unpackb(packed, use_list=False))


def _take_batch[T](queue: deque[T]) -> list[T]:
    """Remove and return the first BATCH items of `queue`, or all if it has fewer."""
    count = min(BATCH, len(queue))
    return [queue.popleft() for _ in range(count)]


class CacheTier:
    """Looks up and stores one worker's cache entries in Redis."""

    def __init__(
        self,
        settings: Redis,
        client: Client,
        peers: CachePeers,
        purges: PurgeExchange,
        outage: Outage,
        metrics: Metrics,
        prefix: str,
    ):
        self._settings = settings
        self._client = client
        self._peers = peers
        self._purges = purges
        self._outage = outage
        self._changes = ChangeLog(client, settings)
        self._lookups: deque[tuple[int, bytes]] = deque()
        self._unsent: deque[Command] = deque()
        self._unsent_bytes = 0
        self._has_lookups = gevent.event.Event()
        self._has_unsent = gevent.event.Event()
        self._clock_offset: float | None = None
        """Redis's time minus the monotonic time, or None before the first reply."""
        self._counts = {
            result: metrics.counter(f"{prefix}_shared_cache", "Operations on the cache in Redis", result=result)
            for result in ("hit", "miss", "invalid", "stored", "skipped")
        }
        self._has_logged_invalid = False
        peers.share_entries(self._on_miss, self._on_store, settings.timeout / 1000, BODY_BYTES_MAX)

    def connect(self) -> None:
        """Start using Redis if it accepts writes."""
        try:
            self._client.probe()
            # Reading the log also measures Redis's clock, without which the tier is unusable.
            self._read_log(records=[], deadline=None)
        except RedisUnavailableError as error:
            self._outage.report(str(error))
        else:
            # The outage ends only if purges are being exchanged too. An empty error means that they are.
            self._outage.report(self._purges.progress().error)
            self._follow_purges()

    def run_lookups(self) -> None:
        """Look up in Redis the keys that requests are waiting for, and resume those requests. This never returns."""
        while True:
            self._follow_purges()
            if not self._is_usable:
                self._peers.resume(ALL_TICKETS)
                self._lookups.clear()
                gevent.sleep(self._settings.RETRY_SECONDS)
                self.connect()
            elif batch := _take_batch(self._lookups):
                keys = {key for _, key in batch}
                try:
                    self._load(list(keys))
                except RedisUnavailableError as error:
                    self._outage.report(str(error))
                last_ticket, _ = batch[-1]
                self._peers.resume(last_ticket)
            else:
                self._has_lookups.clear()
                self._has_lookups.wait(POLL_SECONDS)

    def run_stores(self) -> None:
        """Send the queued entries to Redis, or drop them while it is unusable. This never returns."""
        while self._has_unsent.wait():
            self._has_unsent.clear()
            while batch := _take_batch(self._unsent):
                try:
                    if self._is_usable:
                        self._client.execute(*batch)
                        self._counts["stored"].inc(len(batch))
                except RedisUnavailableError as error:
                    self._outage.report(str(error))
                # Each command is ("SET", key, value, "PX", expiry).
                self._unsent_bytes -= sum(len(value) for _, _, value, *_ in batch)

    @property
    def _is_usable(self) -> bool:
        return self._clock_offset is not None and not self._outage.error

    def _follow_purges(self) -> None:
        progress = self._purges.progress()
        if progress.cursor.secret:
            self._peers.set_hash_key(progress.cursor.secret)
        if progress.error:
            self._outage.report(progress.error)

    def _redis_key(self, key: bytes) -> str:
        # The version is included because an entry's metadata has the layout of the proxy engine.
        return f"{self._settings.prefix}:cache:{__version__}:{key.hex()}"

    def _on_miss(self, ticket: int, key: bytes) -> bool:
        """Queue a lookup in Redis, and return whether the request with this `ticket` should wait for it."""
        if not self._is_usable or len(self._lookups) >= PENDING_MAX:
            self._counts["skipped"].inc()
            return False
        self._lookups.append((ticket, key))
        self._has_lookups.set()
        return True

    def _on_store(self, key: bytes, position: tuple[bytes, int], tags: tuple[bytes, ...], *content: Any) -> None:
        """Queue a locally cached response for Redis. Without `tags`, an empty value replaces the entry there."""
        age, ttl, keep, kind, meta, body = content
        if self._clock_offset is None or self._outage.error or self._unsent_bytes > UNSENT_BYTES_MAX:
            self._counts["skipped"].inc()
            return
        # Other gateways compute the entry's age from this time, so it is on Redis's clock.
        stored_at = time.monotonic() + self._clock_offset - age
        value = b""
        if tags:
            value = encode(key, Entry(*position, tags, stored_at, ttl, keep, kind, meta, body))
        fresh_seconds = min(ttl - age, TTL_SECONDS_MAX)
        expiry_ms = max(1, int(fresh_seconds * 1000))
        self._unsent.append(("SET", self._redis_key(key), value, "PX", expiry_ms))
        self._unsent_bytes += len(value)
        self._has_unsent.set()

    def _load(self, keys: list[bytes]) -> None:
        """Copy the entries with these keys to the local cache, if they are valid, fresh and not purged."""
        progress = self._purges.progress()
        deadline = self._settings.timeout / 1000
        # Unlike GET, GETRANGE limits the size of the reply. It returns an empty string for a missing key.
        reads = [("GETRANGE", self._redis_key(key), 0, ENTRY_BYTES_MAX) for key in keys]
        values = self._client.execute(*reads, deadline=deadline, wrong_type=b"")
        entries = {}
        for key, value in zip(keys, values, strict=True):
            with self._ignoring_invalid():
                if value:
                    entries[key] = decode(key, value)
        purge_records: set[bytes] = set()
        for key, entry in entries.items():
            purge_records.update(entry.purge_records(key))
        log_end, redis_now, last_purged_at = self._read_log(list(purge_records), deadline)
        hits = 0
        for key, entry in entries.items():
            age = max(0.0, redis_now - entry.stored)
            is_same_epoch = entry.epoch == log_end.epoch == progress.cursor.epoch
            # An epoch is one lifetime of the purge log. Unless the log has the entry's epoch and reports the last
            # purges, a purge of the entry may have been missed.
            if not last_purged_at or not is_same_epoch or age >= entry.ttl:
                continue
            # Every purge that affects the entry must precede the log position at which it was fetched.
            if all(last_purged_at[record] <= entry.sequence <= log_end.sequence for record in entry.purge_records(key)):
                with self._ignoring_invalid():
                    content = (entry.ttl, entry.keep, entry.kind, entry.meta, entry.body)
                    hits += self._peers.load(key, progress.stamp, entry.tags, age, *content)
        self._counts["hit"].inc(hits)
        self._counts["miss"].inc(len(keys) - hits)

    def _read_log(self, records: list[bytes], deadline: float | None) -> tuple[Cursor, float, dict[bytes, int]]:
        end, now, purged = self._changes.last_appends(records, deadline)
        self._clock_offset = now - time.monotonic()
        return end, now, purged

    @contextlib.contextmanager
    def _ignoring_invalid(self) -> Iterator[None]:
        try:
            yield
        except ValueError:
            self._counts["invalid"].inc()
            if not self._has_logged_invalid:
                log.error("cache: ignored an invalid entry in Redis; further ones are only counted")
            self._has_logged_invalid = True
