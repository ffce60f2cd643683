"""The journals through which gateways follow the store: one of changes and one of usage.

A writer locks a journal's counter, and appends its entry in the same transaction as its other writes. Entries are thus
numbered without gaps, in the order of their commits. Only old entries are pruned, and never the last.

Each entry also has a unique ID. A reader's cursor names the last entry that it has read. If that entry is gone or has
another ID, the reader is too far behind, or the database has lost commits in a failover or been restored. It then loads
the tables instead.
"""

import secrets
from typing import Literal, NamedTuple

from fastcore_services.gateway.store.database import Session

PAGE = 32
IDENTITY = "identity"  # The counter whose value identifies the store.

Journal = Literal["changes", "usage"]


class Cursor(NamedTuple):
    number: int
    id: str


class Entry(NamedTuple):
    cursor: Cursor
    payload: bytes


def lock(session: Session, counter: str) -> None:
    """Lock a counter, such as that of a journal, until the end of the transaction."""
    session.run("UPDATE fastcore.gateway_counters SET value = value WHERE name = %s", counter)


def counter_value(session: Session, counter: str) -> int:
    [(value,)] = session.run("SELECT value FROM fastcore.gateway_counters WHERE name = %s", counter)
    return int(value)


def set_counter(session: Session, counter: str, value: int) -> None:
    session.run("UPDATE fastcore.gateway_counters SET value = %s WHERE name = %s", value, counter)


def append(session: Session, journal: Journal, payload: bytes, entry_id: str = "") -> None:
    """Append an entry, by default with a random ID. This locks the journal."""
    session.run("UPDATE fastcore.gateway_counters SET value = value + 1 WHERE name = %s", journal)
    session.run(
        "INSERT INTO fastcore.gateway_journals"
        " SELECT name, value, %s, %s FROM fastcore.gateway_counters WHERE name = %s",
        entry_id or secrets.token_hex(8),
        payload,
        journal,
    )


def end(session: Session, journal: Journal) -> Cursor:
    """Return the cursor after the last entry."""
    [row] = session.run(
        "SELECT number, id FROM fastcore.gateway_journals WHERE journal = %s ORDER BY number DESC LIMIT 1", journal
    )
    return Cursor(*row)


def read(session: Session, journal: Journal, cursor: Cursor, skipped_prefix: str = "-") -> list[Entry] | None:
    """Return up to PAGE entries after `cursor`, or None if the reader must load the tables.

    Entries whose ID starts with `skipped_prefix` have an empty payload. No ID starts with the default.
    """
    rows = session.run(
        "SELECT number, id, CASE WHEN number > %s AND substr(id, 1, %s) <> %s THEN payload END"
        " FROM fastcore.gateway_journals WHERE journal = %s AND number >= %s ORDER BY number LIMIT %s",
        cursor.number,
        len(skipped_prefix),
        skipped_prefix,
        journal,
        cursor.number,
        PAGE + 1,
    )
    entries = [Entry(Cursor(number, entry_id), payload or b"") for number, entry_id, payload in rows]
    if not entries or entries[0].cursor != cursor:
        return None
    return entries[1:]


def read_after(session: Session, journal: Journal, number: int, last: int) -> list[Entry]:
    """Return up to PAGE entries after `number`, and up to `last`."""
    rows = session.run(
        "SELECT number, id, payload FROM fastcore.gateway_journals"
        " WHERE journal = %s AND number > %s AND number <= %s ORDER BY number LIMIT %s",
        journal,
        number,
        last,
        PAGE,
    )
    return [Entry(Cursor(number, entry_id), payload) for number, entry_id, payload in rows]


def prune(session: Session, journal: Journal, before: int) -> None:
    """Delete the entries whose number is less than `before`."""
    session.run("DELETE FROM fastcore.gateway_journals WHERE journal = %s AND number < %s", journal, before)
