"""Revoked credentials, in a table that all workers share.

The table is separate from the auth result cache, because clients can fill that cache and cause evictions. This table
never evicts: when it is full, further revocations are refused.
"""

import logging
import struct
import time
import zlib
from collections.abc import Iterable

import gevent

from fastcore.sharedcache import SharedCache
from fastcore_services.gateway.auth.revocation_file import RevocationRecord, not_covered, unexpired
from fastcore_services.gateway.auth.verification import RevocationCheck

log = logging.getLogger("fastcore.gateway")

MEMORY = 4 << 20  # Size of the revocation table in bytes, enough for 8,000 revocations at MAX_LOAD.
# The fraction of the table that may be used. In a nearly full SharedCache, both hash buckets of a new key can be full,
# which evicts another entry. The margin also covers workers that pass the capacity check at the same time.
MAX_LOAD = 0.49
# Slots in the hash index that lists all revocations. It stays at most half full, so linear probing is fast.
INDEX_SLOTS = 16_000
# Bytes for the revocation index: enough for INDEX_SLOTS entries, so that none is ever evicted.
INDEX_MEMORY = 2 * MEMORY
LOCK_SECONDS = 5.0  # How long to wait for a worker that was descheduled while it held the table's lock.
POLL_SECONDS = 0.01

_ISSUED = struct.Struct("d")
_COMPLETE = b"complete"  # A key in the index. Its value is b"1" while the table holds every known revocation.


class TableFullError(Exception):
    """The revocation table is full until some entries expire."""


class TableBusyError(Exception):
    """The revocation table in shared memory could not be updated, because another worker held its lock too long."""


class Revocations(RevocationCheck):
    """The set of revoked tokens, token IDs and subjects."""

    def __init__(self, table: SharedCache, index: SharedCache):
        """Wrap two shared caches. Each must have a single shard, because a full shard would evict revocations.

        Args:
            table: Maps the hash of each revoked item to the time of its revocation.
            index: Holds the keys of `table` in numbered slots, because a SharedCache cannot list its keys.
        """
        super().__init__(table)
        self._table = table
        self._index = index
        self._incomplete_until = 0.0
        """The Unix time until which `_saved` may hold revocations that the table lacks."""

    def is_table_complete(self) -> bool:
        """Return whether a worker has loaded the saved revocations, and all of them are in the shared table."""
        return self._index.get(_COMPLETE) == b"1"

    def mark_loaded(self) -> None:
        """Record that this worker has loaded the saved revocations, so that later workers can rely on the table."""
        if self._incomplete_until < time.time() and not self.is_table_complete():
            self._index.set(_COMPLETE, b"1")

    def add(self, mark: bytes, seconds: float, now: float | None = None) -> None:
        """Revoke a token, token ID or subject for `seconds`. An existing revocation is never shortened.

        Args:
            mark: The hash of the item to revoke, as returned by `tag`.
            now: The Unix time of the revocation. Revoking a subject does not affect tokens issued after this time.

        Raises:
            TableFullError, TableBusyError: The revocation could not be stored.
        """
        now = time.time() if now is None else now
        deadline = time.monotonic() + LOCK_SECONDS
        while True:
            if (earlier := self._table.find(mark)) is None:
                self._require_capacity()
                is_stored = self._add_to_index(mark, seconds) and self._table.add(mark, _ISSUED.pack(now), ttl=seconds)
            else:
                (earlier_revoked_at,) = _ISSUED.unpack(earlier.value)
                now = max(now, earlier_revoked_at)
                seconds = max(seconds, earlier.ttl or 0.0)
                # This revocation already exists, so update it. The table is a cache, whose `set` invalidates the old
                # entry if the table is locked. That would lose the revocation, so call `touch` first, which fails
                # harmlessly on a locked table.
                is_stored = (
                    self._add_to_index(mark, seconds)
                    and self._table.touch(mark, seconds)
                    and self._table.set(mark, _ISSUED.pack(now), ttl=seconds)
                )
            if is_stored:
                return
            if time.monotonic() >= deadline:
                raise TableBusyError
            gevent.sleep(POLL_SECONDS)

    def in_table(self) -> list[RevocationRecord]:
        """Return the unexpired revocations from the shared-memory table that all workers use."""
        if not len(self._table):
            return []
        slots = (b"%d" % slot for slot in range(INDEX_SLOTS))
        marks = set(self._index.get_many(slots).values())
        records: list[RevocationRecord] = []
        for mark in marks:
            records += self._find(mark)
        return records

    def _find(self, mark: bytes) -> list[RevocationRecord]:
        if (entry := self._table.find(mark)) is None:
            return []
        return [RevocationRecord(mark.hex(), _ISSUED.unpack(entry.value)[0], time.time() + (entry.ttl or 0.0))]

    def enforced(self) -> list[RevocationRecord]:
        """Return all revocations that this worker enforces."""
        # Prefer this worker's copies. Their times are exact, so all workers that have them return equal records.
        saved = list(self._saved.values())
        return unexpired([*saved, *not_covered(self.in_table(), saved)], time.time())

    def drop_expired(self) -> None:
        """Free this worker's copies of expired revocations."""
        now = time.time()
        self._saved = {mark: line for mark, line in self._saved.items() if line.until > now}

    def restore(self, lines: Iterable[RevocationRecord]) -> list[RevocationRecord]:
        """Start enforcing the revocations in `lines`, which come from the revocation file or from other gateways.

        They are added to the revocation table that all workers share. This worker also keeps its own copy, so it
        enforces them even if that table is full.

        Returns the revocations that were not already enforced.
        """
        new = []
        now = time.time()
        for line in unexpired(lines, now):
            mark = bytes.fromhex(line.mark)
            own_copy = [self._saved[mark]] if mark in self._saved else []
            already_enforced = unexpired([*own_copy, *self._find(mark)], now)
            new += not_covered([line], already_enforced)
            # `unexpired` merges the records of one mark into a single one.
            (self._saved[mark],) = unexpired([*own_copy, line], now)
        try:
            for line in new:
                if (seconds := line.until - time.time()) > 0:
                    self.add(bytes.fromhex(line.mark), seconds, line.at)
        except TableFullError:
            log.warning(
                "auth.revocations: the revocation table is full; all %d are enforced, but new ones are refused "
                "until some expire",
                len(self._saved),
            )
        except TableBusyError:
            # The shared table is locked, so stop copying revocations into it. They are still enforced, because every
            # worker also reads the revocation file and Redis.
            pass
        else:
            return new
        # The table lacks some of `new`, so later workers must not rely on it alone until those have expired.
        self._incomplete_until = max(self._incomplete_until, *(line.until for line in new))
        self._index.set(_COMPLETE, b"0")
        return new

    def _add_to_index(self, mark: bytes, seconds: float) -> bool:
        """Add a revoked item's hash, `mark`, to the index that lists all revocations. The entry expires after
        `seconds`.

        Returns False, and the caller must retry, if another worker holds the index's lock or took the free slot first.
        """
        # The index is a hash table with linear probing, whose slots are cache keys.
        first = zlib.crc32(mark)
        for number in range(first, first + INDEX_SLOTS):
            slot = b"%d" % (number % INDEX_SLOTS)
            if (occupant := self._index.get(slot)) is None:
                return self._index.add(slot, mark, ttl=seconds)
            if occupant == mark:
                return self._index.touch(slot, seconds)
        raise TableFullError

    def _require_capacity(self) -> None:
        stats = self._table.stats()
        if stats.bytes >= MAX_LOAD * stats.capacity:
            self._table.expire()
            if self._table.stats().bytes >= MAX_LOAD * stats.capacity:
                raise TableFullError

    def __len__(self) -> int:
        return len(self._table)
