"""Sends what this gateway's meter has counted to the store, and adds what the other gateways have counted.

A batch moves from the meter to the replica, where it gets a sequence number, and from there to the store, which knows
the last number that it has from each gateway. So a batch is never counted twice, however often it is sent. It stays in
the replica for a while, and is sent again if a failover has lost it.
"""

import logging
import secrets
import time
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from fastcore._internal.proxy.meter import Meter
from fastcore.sharedcache import SharedCache
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.gateway.fleet import saved_usage
from fastcore_services.gateway.fleet.replica import Replica
from fastcore_services.gateway.fleet.saved_usage import SavedUsage
from fastcore_services.gateway.store import journal, usage
from fastcore_services.gateway.store.database import Database
from fastcore_services.gateway.store.journal import Cursor
from fastcore_services.gateway.store.usage import Batch
from fastcore_services.gateway.time_slicing import TimeSlicer

log = logging.getLogger("fastcore.gateway")

TIME_SLICE_SECONDS = 0.0005
INLINE_BYTES_MAX = 16_384  # A batch of this size takes a fraction of a millisecond, so it needs no thread.
_METER_ID = b"meter"
_CURSOR = b"usage cursor"  # The position that the meter's counts reflect. Without one, they must be loaded.


class UsageExchange:
    """One worker's part in the exchange. The caller must hold the `Turn`, whose notes are `notes`."""

    def __init__(self, database: Database, replica: Replica, meter: Meter, notes: SharedCache):
        self._database = database
        self._replica = replica
        self._meter = meter
        self._notes = notes
        self._taken: list[bytes] = []  # Batches that the replica has yet to accept.

    def follow_calendar(self) -> None:
        """Start a new day in the meter if the date has changed. This does not need the store."""
        today = datetime.now(UTC).date()
        if today != self._meter.day:
            self.take_batches()
            # Load the counts again, since batches that other gateways took on the new day may have arrived before it.
            self._notes.delete(_CURSOR)
            in_thread(self._meter.start_day, today)

    def take_batches(self) -> None:
        """Move the meter's new counts to the replica."""
        if not self._meter.is_empty:
            batches = in_thread(self._meter.take_batches)
            self._taken += [Batch(day, time.time(), entries).encode() for day, entries in batches]
        if self._taken:
            self._replica.add_batches(self._taken)
            self._taken = []

    def exchange(self) -> None:
        """Send this gateway's usage, and then receive that of the others."""
        # During an outage, today's counts add up in the meter, where they need no more memory.
        if self._replica.has_unsent_batches():
            self.send()
        self.take_batches()
        if self._replica.has_unsent_batches():
            self.send()
        if not self._receive():
            self._load()

    def send(self) -> None:
        """Append the batches that the store lacks."""
        if not self._replica.has_batches():
            return
        self._append(self._writer_id(), self._replica.batches_after)
        self._replica.mark_batches_sent()

    def _append(self, writer: str, batches_after: Callable[[int], list[tuple[int, bytes]]]) -> None:
        with self._database.writing() as session:
            last_received = usage.lock_writer(session, writer)
            batches = batches_after(last_received)
            for sequence, payload in batches:
                usage.append(session, writer, sequence, payload)
        if batches and last_received and batches[0][0] > last_received + 1:
            log.error(
                "store: the database has lost %d batches of this gateway's usage, which are too old to be sent again",
                batches[0][0] - last_received - 1,
            )

    def has_unsent_usage(self) -> bool:
        """Return whether this gateway has counts that the store may lack. This does not need the `Turn`."""
        return not self._meter.is_empty or bool(self._taken) or self._replica.has_unsent_batches()

    def save(self) -> Path:
        """Write all batches to a file for the next start, and return its path. Raises OSError and sqlite3.Error."""
        self.take_batches()
        # The sent batches are included, because the outage may end in a failover that loses them.
        saved = SavedUsage(self._writer_id(), self._replica.batches_after(0))
        return in_thread(saved_usage.save, self._store_identity(), saved)

    def send_saved(self) -> None:
        """Send and delete the files that `save` has written in earlier runs."""
        for path, saved in saved_usage.find(self._store_identity()):
            self._append(saved.writer, saved.batches_after)
            log.info("store: sent the usage that a gateway had saved in %s during an outage", path)
            saved_usage.remove(path)

    def write_unsent_to_log(self) -> None:
        saved_usage.write_to_log([*self._replica.unsent_batches(), *self._taken])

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
        self.send()
        maybe_yield = TimeSlicer(TIME_SLICE_SECONDS)
        with self._database.reading() as session:
            cursor = journal.end(session, "usage")
            units = usage.current_units(session, self._meter.day, maybe_yield)
        self._meter.replace_usage(units, maybe_yield)
        self._notes.set(_CURSOR, msgspec.msgpack.encode(cursor))

    def _store_identity(self) -> int:
        return self._replica.store_identity() or 0

    def _writer_id(self) -> str:
        return f"{self._meter_id()}.{self._replica.id}"

    def _meter_id(self) -> str:
        """Return the ID of the meter, which begins the IDs of its batches."""
        meter_id = self._notes.get(_METER_ID)
        if meter_id is None:
            meter_id = secrets.token_hex(8).encode()
            self._notes.set(_METER_ID, meter_id)
        return meter_id.decode()
