"""Exchanges cache purges with other gateways.

The proxy engine writes every purge to an outbox in shared memory, where it survives the worker. The workers of a
machine take turns to append the outbox to the log in Redis, and to apply the purges of other machines. A machine that
may have missed a purge clears its cache. One whose outbox has overflowed makes all the others clear theirs. A
gateway that stops loses its unsent purges; the API has answered those with 202.

The turns are only an optimization: if two workers overlap, or an older `Progress` is used, purges are repeated.
"""

import contextlib
import logging
import time
from typing import NamedTuple

import gevent
import msgpack

from fastcore._internal.proxy import CachePeers
from fastcore.metrics import Counter
from fastcore.sharedcache import SharedCache
from fastcore_services.common.clients.redis import RedisUnavailableError
from fastcore_services.gateway.sharing.change_log import PAGE, ChangeLog, Cursor
from fastcore_services.gateway.sharing.outage import Outage

log = logging.getLogger("fastcore.gateway")

POLL_SECONDS = 0.05
RETRY_SECONDS = 0.25
LEASE_SECONDS = 0.7  # How long a worker that dies during its turn delays the others.
WRITER_SECONDS = 0.5  # An outbox record that stays incomplete for this long counts as lost.
# The first byte of a purge record. A tag follows.
SPIN_SECONDS = 0.002  # The pause before another look at shared memory that another worker is changing.
EXCHANGES_PER_TURN_MAX = 8
HARD = b"h"
SOFT = b"s"
EVERYTHING = b"*"
WITHDRAWN = HARD + b"\xff" * 8  # With a cache key appended, the purge record that cached_withdraw_shared writes.


class Progress(NamedTuple):
    """How far this machine has exchanged purges."""

    cursor: Cursor = Cursor()
    sent: int = 0
    """The number of outbox records that Redis has received."""
    stamp: tuple[int, int] = (0, 0)
    """A `CachePeers.stamp`. Redis knows all purges that this machine applied before it."""
    attempted: float = 0.0
    """The monotonic time at which the latest exchange began."""
    error: str = ""


class PurgeExchange:
    """One worker's part in the exchange.

    Args:
        name: Identifies the Redis deployment, because old and new workers may use different ones during a reload.
    """

    def __init__(self, changes: ChangeLog, peers: CachePeers, name: bytes, outage: Outage, resets: Counter):
        self._changes = changes
        self._peers = peers
        self._name = name  # The key under which the workers of this machine keep their progress in `_shared`.
        self._outage = outage
        self._resets = resets
        self._shared = SharedCache(peers.cache.region, section="gateway.purges.2", capacity=1 << 16, shards=1)
        self._progress = Progress()

    def progress(self) -> Progress:
        """Return the latest progress of any worker, and make the proxy engine label new cache entries with it."""
        if (packed := self._shared.get(self._name)) is not None:
            cursor, *rest = msgpack.unpackb(packed, use_list=False)
            self._progress = Progress(Cursor(*cursor), *rest)
        applied = self._progress.cursor
        if applied.epoch:  # The epoch is empty until the first exchange has succeeded.
            self._peers.set_position(applied.epoch, applied.sequence)
        return self._progress

    def has_unsent(self) -> bool:
        return self.progress().sent < self._peers.outbox_end

    def run(self) -> None:
        """Exchange purges at each interval, unless another worker has just done so. This never returns."""
        while True:
            gevent.sleep(POLL_SECONDS)
            progress = self.progress()
            interval = RETRY_SECONDS if progress.error else POLL_SECONDS
            if time.monotonic() - progress.attempted >= interval:
                self._take_turn()
            self._outage.report(self._progress.error)

    def flush(self) -> None:
        """Wait until Redis has all purges that were applied so far. Raises RedisUnavailableError."""
        started = time.monotonic()
        written = self._peers.outbox_end
        while True:
            self._take_turn()
            progress = self.progress()
            # Any worker may have made the exchange, but only one that began after this call counts.
            if progress.attempted >= started:
                if progress.error:
                    raise RedisUnavailableError(progress.error)
                if progress.sent >= written:
                    return
            gevent.sleep(SPIN_SECONDS)

    def _take_turn(self) -> None:
        """Exchange purges with Redis, unless another worker of this machine holds the lease."""
        lease = self._name + b" lease"
        if not self._shared.add(lease, b"", ttl=LEASE_SECONDS):
            return
        try:
            # Repeat after receiving purges, because more may follow, and because only a later exchange advances the
            # cache stamp in the shared progress past them.
            for _ in range(EXCHANGES_PER_TURN_MAX):
                if not self._exchange():
                    break
        finally:
            with contextlib.suppress(TimeoutError):  # A lease that cannot be deleted expires by itself.
                self._shared.delete(lease)

    def _exchange(self) -> bool:
        """Send and receive one page of purges. Return whether another exchange should follow."""
        before = self.progress()
        started = time.monotonic()
        stamp = self._peers.stamp()
        outbox_end = self._peers.outbox_end
        sent_up_to = min(outbox_end, before.sent + PAGE)
        records = self._read_outbox(before.sent, sent_up_to)
        is_lost = records is None
        # None instead of records truncates the log, which makes all other gateways clear their caches.
        if records is None or any(record.startswith(EVERYTHING) for record in records):
            records = None
            sent_up_to = outbox_end
        try:
            page = self._changes.exchange(before.cursor, records or (), truncate=records is None)
        except RedisUnavailableError as error:
            self._save(before, before._replace(attempted=started, error=str(error)))
            return False
        current = self.progress()
        if current.cursor != before.cursor or current.sent != before.sent:
            return True  # Another worker has taken over, and has applied this page or will read it again.
        if is_lost:
            log.warning("purges: the queue of unsent purges overflowed, so the other gateways clear their caches")
        if page.missed:
            self._peers.cache.clear()
            if before.cursor.epoch:  # The first exchange has no position yet, and does not count as a reset.
                self._resets.inc()
                log.info("purges: cleared the cache, because all of it was purged or purges may have been missed")
        for record in page.records:
            # No local entry has a withdrawal's tag, so invalidating it would only hit other tags in its hash slot.
            if not record.startswith(WITHDRAWN):
                # A record is one byte, HARD or SOFT, followed by the tag.
                self._peers.cache.invalidate_tag(record[1:], soft=record.startswith(SOFT))
        # The stamp advances only once Redis has the whole outbox.
        new_stamp = stamp if sent_up_to == outbox_end else before.stamp
        self._save(before, Progress(page.cursor, sent_up_to, new_stamp, started))
        return page.missed or bool(page.records) or sent_up_to < outbox_end

    def _read_outbox(self, start: int, end: int) -> list[bytes] | None:
        """Return the outbox records from `start` to `end`, or None if one was overwritten or its writer has died."""
        deadline = time.monotonic() + WRITER_SECONDS
        while True:
            records = self._peers.read_outbox(start, end)
            if records is None or len(records) >= end - start:
                return records
            if time.monotonic() > deadline:
                return None
            gevent.sleep(SPIN_SECONDS)  # Another worker is still writing one of the records.

    def _save(self, before: Progress, after: Progress) -> None:
        """Publish `after`, unless it is a failure and another worker has succeeded since `before`."""
        if after.error:
            current = self.progress()
            has_moved = current.cursor != before.cursor or current.sent != before.sent
            is_other_failure = current.error and not has_moved
            if current != before and not is_other_failure:
                return
        self._progress = after
        while not self._shared.set(self._name, msgpack.packb(after)):
            gevent.sleep(SPIN_SECONDS)  # Another worker holds the table's lock.
