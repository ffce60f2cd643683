"""The list of keys to import, in a temporary SQLite database because it may not fit in memory."""

import sqlite3
from collections.abc import Iterable, Iterator
from enum import IntEnum
from pathlib import Path
from typing import NamedTuple

BATCH_ROWS = 2000


class Action(IntEnum):
    """What the import does with a key, depending on what the target has under its name."""

    CREATE = 0
    REPLACE = 1
    NONE = 2
    """The target already has the same value and expiry time."""
    SKIP = 3
    """The target has a different value, and keeps it."""


class Row(NamedTuple):
    """A key, with its position in the source, its database in the target, and the size of its payload."""

    number: int
    db: int
    name: bytes
    checksum: int
    expires_ms: int = 0
    size: int = 0
    action: int = Action.CREATE


class KeyIndex:
    """The keys of the source, and a journal of the keys that unfinished imports of that source were going to write.

    A live source may change between an interruption and the next attempt. The journal then tells outdated keys of the
    first attempt from keys that clients have written to the target.

    Args:
        journal: The journal's file, or None if it need not outlive this object.
    """

    def __init__(self, journal: Path | None) -> None:
        self._journal = journal
        self._db = sqlite3.connect("")
        self._db.execute("PRAGMA cache_size = -32768")
        self._db.execute("ATTACH ? AS journal", (str(journal or ""),))
        self._db.execute(
            "CREATE TABLE keys (number INTEGER PRIMARY KEY, db, name, checksum, expires_ms, size, action,"
            " UNIQUE (db, name))"
        )
        self._db.execute("CREATE TABLE IF NOT EXISTS journal.written (db, name, checksum, UNIQUE (db, name, checksum))")

    def add(self, row: Row) -> int | None:
        """Add a key and return None. If the index already has one with that database and name, return its number."""
        if self._db.execute("INSERT OR IGNORE INTO keys VALUES (?, ?, ?, ?, ?, ?, ?)", row).rowcount == 1:
            return None
        return int(self._db.execute("SELECT number FROM keys WHERE db = ? AND name = ?", row[1:3]).fetchone()[0])

    def batches(self) -> Iterator[list[Row]]:
        """Yield all keys in order of `number`. Actions may be changed between batches."""
        return self._batches("SELECT * FROM keys WHERE number > ? ORDER BY number LIMIT ?")

    def set_actions(self, actions: Iterable[tuple[Action, int]]) -> None:
        """Set the action of each key, given as (action, number)."""
        self._db.executemany("UPDATE keys SET action = ? WHERE number = ?", actions)

    def was_written(self, row: Row, checksum: int) -> bool:
        """Return whether an earlier attempt was going to write the key with this checksum."""
        query = "SELECT 1 FROM written WHERE db = ? AND name = ? AND checksum = ?"
        return self._db.execute(query, (row.db, row.name, checksum)).fetchone() is not None

    def obsolete_batches(self) -> Iterator[list[Row]]:
        """Yield the keys of earlier attempts that the source no longer has."""
        return self._batches(
            "SELECT rowid, * FROM written w WHERE rowid > ? AND NOT EXISTS"
            " (SELECT 1 FROM keys k WHERE k.db = w.db AND k.name = w.name) ORDER BY rowid LIMIT ?"
        )

    def save_journal(self) -> None:
        """Record the keys that are about to be written."""
        if self._journal:
            query = "INSERT OR IGNORE INTO written SELECT db, name, checksum FROM keys WHERE action IN (?, ?)"
            self._db.execute(query, (Action.CREATE, Action.REPLACE))
            self._db.commit()

    def delete_journal(self) -> None:
        if self._journal:
            self._journal.unlink(missing_ok=True)

    def close(self) -> None:
        self._db.close()

    def _batches(self, query: str) -> Iterator[list[Row]]:
        last = 0
        while rows := [Row(*row) for row in self._db.execute(query, (last, BATCH_ROWS))]:
            last = rows[-1].number
            yield rows
