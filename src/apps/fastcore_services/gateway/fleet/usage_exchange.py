"""Sends what this gateway's meter has counted to the store, and adds what the other gateways have counted.

A batch moves from the meter to the replica, where it gets a sequence number, and from there to the store, which knows
the last number that it has from each gateway. So a batch is never counted twice, however often it is sent. It stays in
the replica for a while, and is sent again if a failover has lost it.
"""

import contextlib
import logging
import secrets
import sqlite3
import time
from datetime import UTC, datetime

import msgspec

from fastcore._internal.proxy.meter import Meter
from fastcore.sharedcache import SharedCache
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.gateway.fleet.backlog import Backlog, append_batches
from fastcore_services.gateway.fleet.locks import CollectorLock
from fastcore_services.gateway.fleet.replica import Replica
from fastcore_services.gateway.store import journal, usage
from fastcore_services.gateway.store.database import Database
from fastcore_services.gateway.store.journal import Cursor
from fastcore_services.gateway.store.usage import Batch
from fastcore_services.gateway.time_slicing import TimeSlicer

log = logging.getLogger("fastcore.gateway")

TIME_SLICE_SECONDS = 0.0005
COLLECTOR_SECONDS = 3.0  # How long to wait for the `CollectorLock`, which is held for milliseconds.
INLINE_BYTES_MAX = 16_384  # A batch of this size takes a fraction of a millisecond, so it needs no thread.
_METER_ID = b"meter"
_CURSOR = b"usage cursor"  # The position that the meter's counts reflect. Without one, they must be loaded.


class UsageExchange:
    """One worker's part in the exchange. Except for `set_aside`, the caller must hold the `Turn` that has `notes`."""

    def __init__(self, database: Database, replica: Replica, meter: Meter, notes: SharedCache, lock: CollectorLock):
        self._database = database
        self._replica = replica
        self._meter = meter
        self._notes = notes
        self._collector = lock  # Guards `_taken`, the meter's new counts, and additions to the replica's batches.
        self._taken: list[bytes] = []  # Batches that the replica has yet to accept.
        self.may_collect = True
        """Whether rounds may take counts out of the meter. A worker that is about to exit would lose them."""

    def follow_calendar(self) -> None:
        """Start a new day in the meter if the date has changed. This does not need the store."""
        today = datetime.now(UTC).date()
        if today == self._meter.day:
            return
        with self._collector.take(COLLECTOR_SECONDS) as is_collector:
            if is_collector and self.may_collect:
                self._move_to_replica()
                # Load the counts again, since other gateways' batches of the new day may have arrived before it.
                self._notes.delete(_CURSOR)
                in_thread(self._meter.start_day, today)

    def _take_batches(self) -> None:
        with self._collector.take(COLLECTOR_SECONDS) as is_collector:
            if is_collector and self.may_collect:
                self._move_to_replica()

    def _move_to_replica(self) -> None:
        # While the replica is full, the first call fails, and so further counts add up in the meter.
        self._store_taken()
        self._take_from_meter()
        self._store_taken()

    def _take_from_meter(self) -> None:
        if not self._meter.is_empty:
            batches = in_thread(self._meter.take_batches)
            self._taken += [Batch(day, time.time(), entries).encode() for day, entries in batches]

    def _store_taken(self) -> None:
        if self._taken:
            self._replica.add_batches(self._taken)
            self._taken = []

    def set_aside(self, *, of_all_workers: bool) -> list[Backlog]:
        """Return the usage that would end with this worker, or with the gateway. The caller must deliver it.

        This needs neither the store, nor the `Turn`, nor room in the replica.
        """
        backlogs = []
        with self._collector.take(COLLECTOR_SECONDS) as is_collector:
            if not is_collector:
                log.error("store: cannot take the last usage, because another worker has stalled")
                return []
            if of_all_workers:
                self._take_from_meter()
            # The replica is the safest place, because the gateway may only be replacing all its workers.
            with contextlib.suppress(sqlite3.Error):
                self._store_taken()
            if self._taken:
                writer = f"{self._meter_id()}.{secrets.token_hex(8)}"
                backlogs.append(Backlog(writer, 0, list(enumerate(self._taken, 1))))
                self._taken = []
            # The acknowledged batches are included, because an outage may end in a failover that loses them.
            if of_all_workers and (backlogs or self._replica.has_unsent_batches()) and self._replica.has_batches():
                backlogs.append(Backlog(self._writer_id(), self._replica.last_sent(), self._replica.batches_after(0)))
        return backlogs

    def exchange(self) -> None:
        """Send this gateway's usage, and then receive that of the others."""
        # During an outage, today's counts add up in the meter, where they need no more memory.
        if self._replica.has_unsent_batches():
            self._send()
        self._take_batches()
        if self._replica.has_unsent_batches():
            self._send()
        if not self._receive():
            self._load()

    def _send(self) -> None:
        """Append the batches that the store lacks."""
        if not self._replica.has_batches():
            return
        last = append_batches(self._database, self._writer_id(), self._replica.batches_after)
        self._replica.mark_batches_sent(last)

    def _receive(self) -> bool:
        """Add the other gateways' new batches to the meter. Return False if its counts must be loaded instead."""
        noted = self._notes.get(_CURSOR)
        if noted is None:
            return False
        cursor = msgspec.msgpack.decode(noted, type=Cursor)
        while True:
            entries = journal.read(self._database, "usage", cursor, skipped_prefix=self._meter_id())
            if entries is None:
                return False
            if entries:
                # If this worker is killed halfway, the next must load the counts instead of adding these twice.
                self._notes.delete(_CURSOR)
                for entry in entries:
                    self._add(entry.payload)
                cursor = entries[-1].cursor
                self._notes.set(_CURSOR, msgspec.msgpack.encode(cursor))
            if len(entries) < journal.PAGE:
                return True

    def _add(self, payload: bytes) -> None:
        if not payload:  # This gateway has sent the batch, so the meter has counted it.
            return
        batch = Batch.decode(payload)
        if len(payload) <= INLINE_BYTES_MAX:
            self._meter.add_batch(batch.day, batch.entries)
        else:
            in_thread(self._meter.add_batch, batch.day, batch.entries)

    def _load(self) -> None:
        """Replace the meter's counts with the store's, once that has all batches of this gateway."""
        self._notes.delete(_CURSOR)
        self._send()
        maybe_yield = TimeSlicer(TIME_SLICE_SECONDS)
        with self._database.reading() as session:
            cursor = journal.end(session, "usage")
            units = usage.current_units(session, self._meter.day, maybe_yield)
        self._meter.replace_usage(units, maybe_yield)
        self._notes.set(_CURSOR, msgspec.msgpack.encode(cursor))

    def _writer_id(self) -> str:
        return f"{self._meter_id()}.{self._replica.id}"

    def _meter_id(self) -> str:
        """Return the ID of the meter, which begins the IDs of its batches."""
        meter_id = self._notes.get(_METER_ID)
        if meter_id is None:
            meter_id = secrets.token_hex(8).encode()
            self._notes.set(_METER_ID, meter_id)
        return meter_id.decode()
