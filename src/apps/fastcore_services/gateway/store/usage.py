"""Reads and writes the consumers' usage.

Gateways do not update a row per consumer, which would cost the database work for nearly every request. Each appends one
batch to the journal of usage, twice per second. The batches are folded into the table once a minute, and before it is
read. The usage is thus the table plus the entries after the counter "usage folded", in any consistent view.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import date
from typing import NamedTuple

import msgspec

from fastcore._internal.proxy.meter import BatchTotals
from fastcore_services.gateway.store import journal
from fastcore_services.gateway.store.database import CHUNK_ROWS, Database, Session, chunks, run_for_rows

FOLDED = "usage folded"
TOTALS_PER_YIELD = 200

YieldCallback = Callable[[], None]


class Batch(msgspec.Struct, array_like=True, frozen=True):
    """What one gateway has counted on `day` since its previous batch. It was taken at the Unix time `taken`."""

    day: date
    taken: float
    entries: bytes
    """In the format of cext/include/fc/shm/meter.h."""

    def encode(self) -> bytes:
        return msgspec.msgpack.encode(self)

    @classmethod
    def decode(cls, payload: bytes) -> Batch:
        return msgspec.msgpack.decode(payload, type=cls)


class Usage(NamedTuple):
    period: str
    """A day, such as 2027-01-31, or a month, such as 2027-01."""
    consumer: str
    units: int
    requests: int


def month_of(day: date) -> str:
    return f"{day:%Y-%m}"


# --- Writing ---


def lock_writer(session: Session, writer: str) -> int:
    """Lock the journal, and return the sequence number of the last batch that it has received from `writer`, or 0."""
    journal.lock(session, "usage")
    rows = session.run("SELECT sequence FROM fastcore.gateway_writers WHERE id = %s", writer)
    return int(rows[0][0]) if rows else 0


def append(session: Session, writer: str, sequence: int, payload: bytes) -> None:
    """Append an encoded Batch. Its `sequence` number must exceed the result of `lock_writer`."""
    journal.append(session, "usage", payload, f"{writer}:{sequence}")
    session.run(
        f"INSERT INTO fastcore.gateway_writers VALUES (%s, %s, {session.now})"
        " ON CONFLICT (id) DO UPDATE SET sequence = excluded.sequence, seen = excluded.seen",
        writer,
        sequence,
    )


def fold(database: Database, maybe_yield: YieldCallback) -> None:
    """Add all batches that have been appended so far to the table. This does not hold up further batches."""
    last = journal.counter_value(database, "usage")
    while journal.counter_value(database, FOLDED) < last:
        with database.writing() as session:
            journal.lock(session, FOLDED)
            folded = journal.counter_value(session, FOLDED)
            # After a failover, the journal may be shorter than it was a moment ago.
            last = min(last, journal.counter_value(session, "usage"))
            if folded >= last:
                return
            for day, totals in sum_by_day(_batches(session, folded, last), maybe_yield).items():
                _add_totals(session, day, totals, maybe_yield)
            journal.set_counter(session, FOLDED, last)


def sum_by_day(batches: Iterable[Batch], maybe_yield: YieldCallback) -> dict[date, BatchTotals]:
    by_day: dict[date, BatchTotals] = defaultdict(BatchTotals)
    for batch in batches:
        by_day[batch.day].add(batch.entries, batch.taken, maybe_yield)
    return by_day


def _batches(session: Session, after: int, last: int) -> Iterator[Batch]:
    while entries := journal.read_after(session, "usage", after, last):
        for entry in entries:
            yield Batch.decode(entry.payload)
        after = entries[-1].cursor.number


def _add_totals(session: Session, day: date, totals: BatchTotals, maybe_yield: YieldCallback) -> None:
    """Add one day's totals to the rows of that day and its month, and record which keys have been used."""
    new = session.rows_of(consumer="text", units="bigint", requests="bigint")
    run_for_rows(
        session,
        "INSERT INTO fastcore.gateway_usage AS known SELECT period, consumer, units, requests"
        f" FROM {new} AS new CROSS JOIN (SELECT '{day}' AS period UNION ALL SELECT '{month_of(day)}') AS periods"
        " WHERE true ON CONFLICT (period, consumer)"
        " DO UPDATE SET units = known.units + excluded.units, requests = known.requests + excluded.requests",
        _counts(totals, maybe_yield),
    )
    new = session.rows_of(consumer="text", slot="integer", used="double precision")
    run_for_rows(
        session,
        f"INSERT INTO fastcore.gateway_key_uses AS known SELECT * FROM {new} AS new WHERE true"
        " ON CONFLICT (consumer, slot) DO UPDATE SET used = excluded.used WHERE known.used < excluded.used",
        _key_uses(totals, maybe_yield),
    )


def _counts(totals: BatchTotals, maybe_yield: YieldCallback) -> Iterator[tuple[str, int, int]]:
    for chunk in chunks(totals, TOTALS_PER_YIELD):
        for consumer, units, requests, _, _ in chunk:
            if units or requests:
                yield consumer, units, requests
        maybe_yield()


def _key_uses(totals: BatchTotals, maybe_yield: YieldCallback) -> Iterator[tuple[str, int, float]]:
    for chunk in chunks(totals, TOTALS_PER_YIELD):
        for consumer, _, _, keys, taken in chunk:
            for slot in range(keys.bit_length()):
                if keys >> slot & 1:
                    yield consumer, slot, taken
        maybe_yield()


# --- Reading ---


def current_units(session: Session, today: date, maybe_yield: YieldCallback) -> dict[str, tuple[int, int]]:
    """Return each consumer's units on this day and in this month. `session` must come from `Database.reading`."""
    month = month_of(today)
    day_units = {row.consumer: row.units for row in _all_of(session, str(today))}
    month_units = {row.consumer: row.units for row in _all_of(session, month)}
    for day, totals in sum_by_day(unfolded_batches(session), maybe_yield).items():
        for consumer, units, *_ in totals if month_of(day) == month else ():
            month_units[consumer] = month_units.get(consumer, 0) + units
            if day == today:
                day_units[consumer] = day_units.get(consumer, 0) + units
            maybe_yield()
    current = {}
    for consumer, units in month_units.items():
        current[consumer] = day_units.get(consumer, 0), units
        maybe_yield()
    return current


def unfolded_batches(session: Session) -> Iterator[Batch]:
    """Yield the batches that the table does not include yet. `session` must come from `Database.reading`."""
    return _batches(session, journal.counter_value(session, FOLDED), journal.counter_value(session, "usage"))


def page(
    session: Session, periods: Sequence[str], consumer: str | None, after: Usage | None, limit: int
) -> list[Usage]:
    """Return the folded usage in the ascending `periods`, by period and consumer, beginning after the row `after`."""
    if consumer is not None:
        wanted = session.rows_of(period="text")
        rows = session.run(
            "SELECT period, consumer, units, requests FROM fastcore.gateway_usage"
            f" WHERE period IN (SELECT period FROM {wanted} AS wanted) AND consumer = %s AND period > %s"
            " ORDER BY period LIMIT %s",
            msgspec.json.encode(list(zip(periods))).decode(),
            consumer,
            after.period if after else "",
            limit,
        )
        return [Usage(*row) for row in rows]
    found: list[Usage] = []
    for period in periods:
        if after and period < after.period:
            continue
        after_consumer = after.consumer if after and period == after.period else ""
        found += _page_of(session, period, after_consumer, limit - len(found))
        if len(found) == limit:
            break
    return found


def last_uses(session: Session, consumers: Iterable[str]) -> dict[tuple[str, int], float]:
    """Return when the keys of these consumers were last used, by consumer and slot, as far as that is folded."""
    wanted = session.rows_of(name="text")
    statement = (
        "SELECT consumer, slot, used FROM fastcore.gateway_key_uses"
        f" WHERE consumer IN (SELECT name FROM {wanted} AS wanted)"
    )
    return {(consumer, slot): used for consumer, slot, used in run_for_rows(session, statement, zip(consumers))}


def _all_of(session: Session, period: str) -> Iterator[Usage]:
    after = ""
    while rows := _page_of(session, period, after, CHUNK_ROWS):
        yield from rows
        after = rows[-1].consumer


def _page_of(session: Session, period: str, after: str, limit: int) -> list[Usage]:
    rows = session.run(
        "SELECT period, consumer, units, requests FROM fastcore.gateway_usage"
        " WHERE period = %s AND consumer > %s ORDER BY consumer LIMIT %s",
        period,
        after,
        limit,
    )
    return [Usage(*row) for row in rows]
