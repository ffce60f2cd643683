"""Copies a store to a file, and from there into an empty store in either database.

A backup is in JSON Lines. The first line names the format, its version and the store. Each further line is a row, as an
object with the name of its table and its columns. The last line has the SHA-256 hash of all others, so a file that is
cut off or damaged is refused.

PostgreSQL ends a transaction that is idle for a few seconds, so both directions work in small steps, and do everything
that may take long before or after their transaction.
"""

import collections
import hashlib
import io
import itertools
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, BinaryIO, NamedTuple

import msgspec

from fastcore._internal.proxy.meter import pack_batch
from fastcore_services.gateway.store import changes, journal, usage
from fastcore_services.gateway.store.database import Database, Row, Session, run_for_rows
from fastcore_services.gateway.store.records import Change

FORMAT = "fastcore gateway backup"
VERSION = 1
STEP_BYTES = 1 << 20  # How much of the file is restored with one statement, or written between reports of progress.

TEXT = "text"
INTEGER = "bigint"
REAL = "double precision"


class RestoreError(Exception):
    """The backup is damaged, or the store is not empty. Nothing has changed."""


class Table(NamedTuple):
    """The columns of a table with their types. The first `key_length` of them are its primary key."""

    columns: Mapping[str, str]
    key_length: int = 1
    page_rows: int = 2000


# The tables by their names without the prefix "gateway_". The others describe only the running gateways.
TABLES = {
    "versions": Table(
        {"number": INTEGER, "created": REAL, "author": TEXT, "source": TEXT, "document": TEXT, "plans": TEXT},
        page_rows=4,  # A version can have megabytes.
    ),
    "consumers": Table({"name": TEXT, "plan": TEXT, "groups": TEXT, "document": TEXT}),
    "keys": Table({"sha256": TEXT, "consumer": TEXT, "is_revoked": INTEGER}),
    "revocations": Table({"mark": TEXT, "revoked": REAL, "expires": REAL}),
    "usage": Table({"period": TEXT, "consumer": TEXT, "units": INTEGER, "requests": INTEGER}, key_length=2),
    "key_uses": Table({"consumer": TEXT, "slot": INTEGER, "used": REAL}, key_length=2),
    # A gateway that outlives its store sends its recent usage again. These rows keep that from being counted twice.
    "writers": Table({"id": TEXT, "sequence": INTEGER, "seen": REAL}),
    "imports": Table({"source": TEXT, "state": TEXT}),
}


# --- Backing up ---


def write(database: Database, file: BinaryIO, progress: Callable[[int], None]) -> Mapping[str, int]:
    """Write one snapshot of the store to `file`, and return the number of rows by table.

    `progress` receives the number of bytes written so far. Raises StoreUnavailableError or OSError.
    """
    counts = collections.Counter[str]()
    checksum = hashlib.sha256()
    identity = journal.counter_value(database, journal.IDENTITY)
    pending = bytearray(_line({"format": FORMAT, "version": VERSION, "created": datetime.now(UTC), "store": identity}))
    usage.fold(database, _no_yield)
    with database.reading() as session:
        for name, rows in _snapshot(session).items():
            for row in rows:
                pending += _line({"table": name, **dict(zip(TABLES[name].columns, row, strict=True))})
                counts[name] += 1
                if len(pending) >= STEP_BYTES:
                    checksum.update(pending)
                    file.write(pending)
                    pending.clear()
                    progress(file.tell())
    checksum.update(pending)
    file.write(pending + _end_marker(checksum.hexdigest()))
    return counts


def _snapshot(session: Session) -> dict[str, Iterator[Row]]:
    """Return the rows of each table, including the usage that has reached the journal since it was folded."""
    counts: dict[Row, tuple[int, int]] = {}
    key_uses: dict[Row, float] = {}
    for day, totals in usage.sum_by_day(usage.unfolded_batches(session), _no_yield).items():
        for consumer, units, requests, keys, taken in totals:
            for period in (str(day), usage.month_of(day)) if units or requests else ():
                known_units, known_requests = counts.get((period, consumer), (0, 0))
                counts[period, consumer] = known_units + units, known_requests + requests
            for slot in range(keys.bit_length()):
                if keys >> slot & 1:
                    key_uses[consumer, slot] = max(taken, key_uses.get((consumer, slot), 0))
    rows = {name: _read_table(session, name) for name in TABLES}
    rows["usage"] = _add_counts(rows["usage"], counts)
    rows["key_uses"] = _add_key_uses(rows["key_uses"], key_uses)
    return rows


def _add_counts(rows: Iterable[Row], unfolded: dict[Row, tuple[int, int]]) -> Iterator[Row]:
    for period, consumer, units, requests in rows:
        more_units, more_requests = unfolded.pop((period, consumer), (0, 0))
        yield period, consumer, units + more_units, requests + more_requests
    for key, count in unfolded.items():
        yield *key, *count


def _add_key_uses(rows: Iterable[Row], unfolded: dict[Row, float]) -> Iterator[Row]:
    for consumer, slot, used in rows:
        yield consumer, slot, max(used, unfolded.pop((consumer, slot), used))
    for key, used in unfolded.items():
        yield *key, used


def _read_table(session: Session, name: str) -> Iterator[Row]:
    table = TABLES[name]
    key = ", ".join(list(table.columns)[: table.key_length])
    placeholders = ", ".join(["%s"] * table.key_length)
    select = f"SELECT {', '.join(table.columns)} FROM fastcore.gateway_{name}"
    order = f"ORDER BY {key} LIMIT {table.page_rows}"
    page = session.run(f"{select} {order}")
    while page:
        yield from page
        page = session.run(f"{select} WHERE ({key}) > ({placeholders}) {order}", *page[-1][: table.key_length])


def _line(document: Mapping[str, Any]) -> bytes:
    return msgspec.json.encode(document) + b"\n"


def _end_marker(checksum: str) -> bytes:
    return _line({"end": True, "sha256": checksum})


def _no_yield() -> None:
    """Do nothing, because a command has no other greenlets to yield to."""


# --- Restoring ---


def restore(database: Database, file: BinaryIO, progress: Callable[[int, int], None]) -> Mapping[str, int]:
    """Verify the backup in `file`, and copy it into an empty store in one transaction. Return the rows by table.

    `progress` receives the number of bytes restored and their total. Raises RestoreError, StoreUnavailableError or
    OSError.
    """
    total = file.seek(0, io.SEEK_END)
    for _ in _read_steps(file):
        pass  # This pass only verifies the file, before the store is created or locked.
    counts = collections.Counter[str]()
    with database.writing() as session:
        _lock_empty_store(session)
        for lines in _read_steps(file):
            records = map(msgspec.json.decode, lines)
            for name, group in itertools.groupby(records, lambda record: record["table"]):
                columns = TABLES[name].columns
                rows = [[record[column] for column in columns] for record in group]
                insert = f"INSERT INTO fastcore.gateway_{name} ({', '.join(columns)})"
                run_for_rows(session, f"{insert} SELECT * FROM {session.rows_of(**columns)} AS new", rows)
                counts[name] += len(rows)
            progress(file.tell(), total)
        _restart_journals(session)
        # The gateways that ran on the original accept this store in its place.
        file.seek(0)
        journal.set_counter(session, journal.IDENTITY, msgspec.json.decode(file.readline())["store"])
    return counts


def _read_steps(file: BinaryIO) -> Iterator[list[bytes]]:
    """Yield the lines of the rows, about STEP_BYTES at a time. Raises RestoreError, at the latest after the last."""
    file.seek(0)
    first_line = file.readline(STEP_BYTES)
    _check_format(first_line)
    checksum = hashlib.sha256(first_line)
    last_line = b""  # It is held back, because it may be the end marker.
    while lines := file.readlines(STEP_BYTES):
        if last_line:
            lines.insert(0, last_line)
        last_line = lines.pop()
        checksum.update(b"".join(lines))
        yield lines
    if not last_line.startswith(b'{"end":'):
        raise RestoreError("the file is incomplete, because its end marker is missing")
    if last_line != _end_marker(checksum.hexdigest()):
        raise RestoreError("the file is damaged or has been edited, because its checksum does not match")


def _check_format(first_line: bytes) -> None:
    try:
        header = msgspec.json.decode(first_line, type=dict)
    except msgspec.DecodeError, UnicodeDecodeError:
        header = {}
    if header.get("format") != FORMAT:
        raise RestoreError("the file was not written by `fastcore gateway backup`")
    if header.get("version") != VERSION:
        raise RestoreError(f"the file has format version {header.get('version')}, but this release reads {VERSION}")


def _lock_empty_store(session: Session) -> None:
    """Exclude all other writers until the end of the transaction. Raises RestoreError if the store has any data."""
    changes.lock(session)
    journal.lock(session, "usage")
    journal.lock(session, usage.FOLDED)
    last_batch = journal.counter_value(session, "usage")
    last_folded = journal.counter_value(session, usage.FOLDED)
    # Even on a new store, a gateway notes here that it has looked for the state of version 0.1.
    session.run("DELETE FROM fastcore.gateway_imports")
    used = [name for name in TABLES if session.run(f"SELECT 1 FROM fastcore.gateway_{name} LIMIT 1")]
    if last_folded < last_batch and "usage" not in used:
        used.append("usage")
    if used:
        raise RestoreError(f"the store must be empty, but it has {', '.join(used)}; restore into a new database")


def _restart_journals(session: Session) -> None:
    """Leave each journal with only a new, empty entry. No gateway then finds its cursor, so all load the tables."""
    changes.publish(session, Change())
    journal.prune(session, "changes", journal.counter_value(session, "changes"))
    empty_batch = usage.Batch(datetime.now(UTC).date(), time.time(), pack_batch([]))
    journal.append(session, "usage", empty_batch.encode())
    number = journal.counter_value(session, "usage")
    journal.prune(session, "usage", number)
    journal.set_counter(session, usage.FOLDED, number)
