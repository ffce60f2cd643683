"""Where documents are kept: updates as they came, and from time to time all of them folded into one.

SQLite with a write-ahead log that is not synced: what is written outlives every process here, but not the machine's
last moment. That is enough, for an editor who comes back brings what the document lacks.
"""

import contextlib
import os
import sqlite3
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from fastcore_services.realtime.collab.protocol import only_deletes
from fastcore_services.realtime.config_collab import CollabLimits

FORMAT = 1
FILE = "collab.sqlite"
BUSY_SECONDS = 10.0  # for other workers, each of which writes for milliseconds
DELETIONS = 2  # times the limit of a document that deletions may fill it, for folding them makes it smaller

TABLES = (
    # AUTOINCREMENT: no id is used again, so nobody takes a removed room's document in his memory for that of a new one
    """CREATE TABLE rooms (
        id INTEGER PRIMARY KEY AUTOINCREMENT,
        name TEXT NOT NULL UNIQUE,
        last INTEGER NOT NULL,  -- number of its last update
        bytes INTEGER NOT NULL,  -- of everything that is kept
        used INTEGER NOT NULL  -- seconds since 1970: written, or seen to be open
    )""",
    """CREATE TABLE updates (
        room INTEGER NOT NULL, number INTEGER NOT NULL, data BLOB NOT NULL, PRIMARY KEY (room, number)
    ) WITHOUT ROWID""",
    # What was kept last by each worker: one that is killed may not have told anybody of it.
    """CREATE TABLE untold (
        id INTEGER PRIMARY KEY AUTOINCREMENT,
        worker INTEGER NOT NULL,  -- its process
        room INTEGER NOT NULL,
        number INTEGER NOT NULL
    )""",
    """CREATE TABLE snapshots (
        room INTEGER PRIMARY KEY,
        number INTEGER NOT NULL,  -- of the last update in it
        data BLOB NOT NULL
    )""",
)


class Room(NamedTuple):
    id: int
    last: int
    bytes: int
    folded: int
    """Number of the last update that is part of the snapshot."""


class Full(Exception):
    """No room for it, by the limit of this name."""

    def __init__(self, limit: str):
        super().__init__(f"collab.limits.{limit} is reached")
        self.limit = limit


class Store:
    """One connection, for one thread."""

    def __init__(self, folder: str, limits: CollabLimits):
        Path(folder).mkdir(mode=0o700, parents=True, exist_ok=True)
        (Path(folder) / FILE).touch(0o600)  # SQLite gives its other files the same mode.
        self._limits, self._worker = limits, os.getpid()
        self._db = sqlite3.connect(Path(folder) / FILE, timeout=BUSY_SECONDS, isolation_level=None)
        self._db.execute("PRAGMA journal_mode = WAL")
        self._db.execute("PRAGMA synchronous = NORMAL")
        with self.writing():
            (found,) = self._db.execute("PRAGMA user_version").fetchone()
            if not found:
                for table in TABLES:
                    self._db.execute(table)
                self._db.execute(f"PRAGMA user_version = {FORMAT}")
        if found not in (0, FORMAT):
            raise OSError(f"{folder}/{FILE} has format {found}, and this version reads {FORMAT}")

    def close(self) -> None:
        self._db.close()

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """All of it, or nothing."""
        self._db.execute("BEGIN IMMEDIATE")
        try:
            yield
        except BaseException:
            self._db.execute("ROLLBACK")
            raise
        self._db.execute("COMMIT")

    def room(self, name: str) -> Room | None:
        found = self._db.execute(
            "SELECT id, last, bytes, ifnull(number, 0) FROM rooms LEFT JOIN snapshots ON room = id WHERE name = ?",
            (name,),
        ).fetchone()
        return Room(*found) if found else None

    def since(self, room: Room, number: int) -> tuple[bytes, list[bytes], int]:
        """What came behind this update: a snapshot if some of it has been folded (else nothing), the updates, and the
        number of the last."""
        # In this order: what is folded between the two queries is in both of their answers, and not in neither.
        updates = self._db.execute(
            "SELECT number, data FROM updates WHERE room = ? AND number > ? ORDER BY number", (room.id, number)
        ).fetchall()
        folded, snapshot = self._db.execute(
            "SELECT number, data FROM snapshots WHERE room = ? AND number > ?", (room.id, number)
        ).fetchone() or (number, b"")
        return snapshot, [data for _, data in updates], updates[-1][0] if updates else folded

    def listing(self, prefix: str, after: str, limit: int) -> list[tuple[str, int, int]]:
        """Name, bytes and last use of rooms that begin so, in the order of their names' bytes."""
        found: list[tuple[str, int, int]] = self._db.execute(
            "SELECT name, bytes, used FROM rooms WHERE name > ? AND name >= ? AND substr(name, 1, ?) = ?"
            " ORDER BY name LIMIT ?",
            (after, prefix, len(prefix), prefix, limit),
        ).fetchall()
        return found

    def untold(self) -> tuple[int, list[tuple[str, bytes | None]]]:
        """Rooms and updates that others may not have been told of; None for one that has been folded. And a number for
        `told`."""
        rows = self._db.execute(
            "SELECT untold.id, name, data FROM untold JOIN rooms ON rooms.id = untold.room"
            " LEFT JOIN updates ON updates.room = untold.room AND updates.number = untold.number ORDER BY untold.id"
        ).fetchall()
        return (rows[-1][0] if rows else 0), [(name, data) for _, name, data in rows]

    def told(self, number: int) -> None:
        self._db.execute("DELETE FROM untold WHERE id <= ?", (number,))

    # --- inside `writing` ---

    def begin_batch(self) -> None:
        """Of updates that others will be told of before the next begins."""
        self._db.execute("DELETE FROM untold WHERE worker = ?", (self._worker,))

    def add(self, name: str, update: bytes) -> Room:
        """The room as it is then; it is made for its first update. Raises Full, and nothing was written."""
        room = self.room(name)
        left = self._limits.document - (room.bytes if room else 0) - len(update)
        if left < 0 and not (only_deletes(update) and left >= -self._limits.document * (DELETIONS - 1)):
            raise Full("document")
        now = int(time.time())
        if room is None:
            if self._db.execute("SELECT count(*) FROM rooms").fetchone()[0] >= self._limits.rooms:
                raise Full("rooms")
            made = self._db.execute("INSERT INTO rooms (name, last, bytes, used) VALUES (?, 0, 0, ?)", (name, now))
            assert made.lastrowid is not None
            room = Room(made.lastrowid, 0, 0, 0)
        room = Room(room.id, room.last + 1, room.bytes + len(update), room.folded)
        self._db.execute("INSERT INTO updates VALUES (?, ?, ?)", (room.id, room.last, update))
        self._db.execute(
            "INSERT INTO untold (worker, room, number) VALUES (?, ?, ?)", (self._worker, room.id, room.last)
        )
        self._db.execute(
            "UPDATE rooms SET last = ?, bytes = ?, used = ? WHERE id = ?", (room.last, room.bytes, now, room.id)
        )
        return room

    def fold(self, name: str, folded: Room, number: int, snapshot: bytes, waiting: Sequence[bytes]) -> None:
        """The snapshot takes the place of the updates up to this number; those that wait are written again behind the
        last. Nothing happens when another worker was quicker, or the room is not there any more."""
        room = self.room(name)
        if room is None or room.id != folded.id or room.folded >= number:
            return
        self._db.execute("DELETE FROM updates WHERE room = ? AND number <= ?", (room.id, number))
        self._db.execute("REPLACE INTO snapshots VALUES (?, ?, ?)", (room.id, number, snapshot))
        self._db.executemany(
            "INSERT INTO updates VALUES (?, ?, ?)",
            [(room.id, at, update) for at, update in enumerate(waiting, room.last + 1)],
        )
        (left,) = self._db.execute("SELECT total(length(data)) FROM updates WHERE room = ?", (room.id,)).fetchone()
        self._db.execute(
            "UPDATE rooms SET last = ?, bytes = ? WHERE id = ?",
            (room.last + len(waiting), len(snapshot) + int(left), room.id),
        )

    def use(self, names: Iterable[str], now: int) -> None:
        """They are open."""
        self._db.executemany("UPDATE rooms SET used = ? WHERE name = ?", [(now, name) for name in names])

    def unused(self, since: int) -> list[str]:
        return [name for (name,) in self._db.execute("SELECT name FROM rooms WHERE used < ?", (since,))]

    def remove(self, name: str) -> None:
        if (room := self.room(name)) is not None:
            for statement in (
                "DELETE FROM updates WHERE room = ?",
                "DELETE FROM snapshots WHERE room = ?",
                "DELETE FROM rooms WHERE id = ?",
            ):
                self._db.execute(statement, (room.id,))
