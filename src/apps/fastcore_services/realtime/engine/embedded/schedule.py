"""The schedule of lifecycle events in shared memory. Each entry has two keys in one table:

    NAME, digest            its score
    ORDER, score, digest    its name

The first key decides. A worker that dies between writing the two leaves an ORDER key that `claim` discards.
"""

import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from hashlib import blake2b
from itertools import islice

from fastcore.skiplist import SharedSkipList
from fastcore_services.realtime.engine.base import FIRST_ENTRY, EngineError, ScheduleChange
from fastcore_services.realtime.engine.presence_table import TABLES_MAX, PresenceTable

NAME = b"n"
ORDER = b"o"
BEGUN = b"b"  # This key keeps the table from becoming empty, so only a new table is.
# A score is MILLISECOND times the due time, plus the flag TOUCHED, plus the state.
STATE_MASK = 3
TOUCHED = 4
MILLISECOND = 8
LOCK_SECONDS = 1.0
LEASE_BYTES = 1 << 16


class EmbeddedSchedule:
    """Implements `Schedule`. It may use twice as much memory as the workers' presence tables."""

    def __init__(self, presence: PresenceTable):
        self._presence = presence
        self._table: SharedSkipList[bytes] = SharedSkipList(
            presence.region, "schedule", schedule_bytes(presence.size), key=bytes
        )
        # Only this table's lock is used, which is released when its owner dies.
        self._lease: SharedSkipList[bytes] = SharedSkipList(presence.region, "schedule-lease", LEASE_BYTES, key=bytes)

    def touch(self, delays: Mapping[bytes, int]) -> None:
        """Mark each entry as touched, and make it due within its delay in milliseconds. Raises EngineError if full."""
        size = self._presence.size
        workers = max(1, self._presence.count_workers())
        # The schedule may use twice as much memory as the workers' presence tables, but at most 90% of its own table.
        bytes_max = min(2 * size * workers, 0.9 * schedule_bytes(size))
        if self._table.nbytes > bytes_max:
            raise EngineError("too many events are waiting; check the backend, or raise memory.presence")
        with self._writing() as now:
            for name, delay in delays.items():
                score = self._score(name)  # A score packs the due time, the flag TOUCHED and the state.
                if score & TOUCHED:  # An earlier touch has not been claimed yet, and covers this one.
                    continue
                due = now + delay
                previous_due = score // MILLISECOND
                if previous_due:  # A new entry has the score 0. A touch never postpones an existing one.
                    due = min(due, previous_due)
                state = score & STATE_MASK
                self._store(name, _make_score(due, state) + TOUCHED)

    def lag(self) -> int:
        with self._writing() as now:
            for key, _ in self._table.range(ORDER, ORDER + _pack(now * MILLISECOND)):
                return now - _score_in(key) // MILLISECOND
        return 0

    def claim(self, limit: int) -> tuple[int, list[tuple[bytes, int, bool]]]:
        """Take the lease, and return the time and (name, state, is_touched) of up to `limit` due entries."""
        entries = []
        with self._writing() as now:
            try:
                self._lease.become_writer()
            except TimeoutError:  # Another worker has the lease.
                return now, []
            # The ORDER keys sort the entries by due time.
            end_of_due = _pack(_make_score(due=now + 1, state=0))
            due_items = self._table.range(ORDER, ORDER + end_of_due)
            for key, name in list(islice(due_items, limit)):
                score = self._score(name)  # A score packs the due time, the flag TOUCHED and the state.
                if score == _score_in(key):
                    state = score & STATE_MASK
                    is_touched = bool(score & TOUCHED)
                    entries.append((name, state, is_touched))
                    # Clearing the flag lets `update` see whether the entry is touched again after this claim.
                    self._store(name, score & ~TOUCHED)
                else:  # A worker died while it was changing the entry, and left this outdated key.
                    self._table.pop(key, None)
        if not entries:
            self._lease.release_writer()
        return now, entries

    def update(self, changes: Iterable[ScheduleChange], *, release: bool) -> None:
        with self._writing() as now:
            for name, state, delay in changes:
                score = self._score(name)  # A score packs the due time, the flag TOUCHED and the state.
                if score & TOUCHED:  # The entry was touched again after the claim, so it keeps its due time.
                    self._store(name, (score & ~STATE_MASK) + state)
                elif delay is None:
                    self._store(name, 0)  # This deletes the entry.
                else:
                    self._store(name, _make_score(now + delay, state))
        if release:
            self._lease.release_writer()

    @contextmanager
    def _writing(self) -> Iterator[int]:
        """Lock the table, and yield the Unix time in milliseconds."""
        try:
            self._table.become_writer(timeout=LOCK_SECONDS)
        except TimeoutError as error:
            raise EngineError(str(error)) from None
        try:
            now = time.time_ns() // 10**6
            if not self._table:
                self._store(FIRST_ENTRY % now, _make_score(now, state=0))
                self._table[BEGUN] = b""
            yield now
        finally:
            self._table.release_writer()

    def _score(self, name: bytes) -> int:
        return int.from_bytes(self._table.get(NAME + _digest(name), b""))

    def _store(self, name: bytes, score: int) -> None:
        """Set an entry's score (its packed due time, flag and state), or delete the entry if that is 0.

        An entry has two keys: the NAME key finds its score, and the ORDER key sorts it by due time.
        """
        digest = _digest(name)
        previous = self._score(name)
        if score == previous:
            return
        if score:
            self._table[ORDER + _pack(score) + digest] = name
            self._table[NAME + digest] = _pack(score)
        else:
            del self._table[NAME + digest]
        # The old ORDER key goes last. If this worker dies before that, `claim` recognizes the key as outdated.
        self._table.pop(ORDER + _pack(previous) + digest, None)


def schedule_bytes(presence_bytes: int) -> int:
    """Return the bytes to reserve for the schedule, if each worker's presence table has `presence_bytes`."""
    return min(TABLES_MAX * presence_bytes, 32 << 30)


def _pack(score: int) -> bytes:
    return score.to_bytes(8)


def _make_score(due: int, state: int) -> int:
    """Return the score of an untouched entry that is due at the Unix time `due`, in milliseconds."""
    return due * MILLISECOND + state


def _score_in(order_key: bytes) -> int:
    return int.from_bytes(order_key[1:9])


def _digest(name: bytes) -> bytes:
    return blake2b(name, digest_size=16).digest()
