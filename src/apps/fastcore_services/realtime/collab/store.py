"""Persistent documents: for each room, a snapshot and a log of the updates that followed it.

A committed write survives the death of any process. It survives a power cut once `log_sync` has synced it.
"""

import contextlib
import errno
import os
import sqlite3
import time
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from fastcore import directories, durable
from fastcore_services.realtime.collab import room_locks
from fastcore_services.realtime.config.collab import CollabLimits

FORMAT = 1
FILE = "collab.sqlite"
LOG_FILE = f"{FILE}-wal"
BUSY_SECONDS = 10.0  # SQLite busy timeout. Other workers hold the write lock for only milliseconds.

TABLES = (
    # IDs are never reused, so a worker cannot mistake its cached copy of a removed room for a new room's document.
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
    # Updates that are stored but may not have been sent to the other editors. If the worker process is killed, its
    # replacement sends them.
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
    """The version of a room's stored document: its row ID, last update number and size in bytes."""

    id: int
    last: int
    bytes: int
    last_compacted: int
    """Number of the last update that is part of the snapshot."""


class Log(NamedTuple):
    """The changes to a stored document since the version that the caller has."""

    room: Room | None
    """None if the room has no document."""
    snapshot: bytes | None
    """None if the caller can apply `updates` to its cached document. Otherwise the caller must rebuild the document
    from this snapshot and then apply `updates`. Empty if the document has never been compacted.
    """
    updates: list[bytes]


class StorageLimitError(Exception):
    """A document update was rejected because it would exceed a storage limit.

    The attribute `limit` is "document" for a document's size or number of client IDs, "rooms" for the number of stored
    documents, or "pending" for the number of updates that are waiting for earlier ones.
    """

    def __init__(self, limit: str, message: str = ""):
        super().__init__(message or f"the update would exceed collab.limits.{limit}")
        self.limit = limit


def check_directory(directory: Path) -> None:
    """Raise OSError if the data directory has an unsupported format, or if a database file has gone missing.

    SQLite would silently recreate a missing file, which would hide the data loss.
    """
    directories.require(directory, directories.Format.DOCUMENTS)
    database, log, index = (directory / f"{FILE}{suffix}" for suffix in ("", "-wal", "-shm"))
    # The -wal, -shm and lock files are created only after the database file is on disk. If any of them exists, a
    # missing or empty database file therefore means that data was lost.
    was_used = any(file.exists() for file in (log, index, directory / room_locks.FILE))
    if was_used and not (database.exists() and database.stat().st_size):
        advice = f"put it back, or delete {FILE}* and {room_locks.FILE} to start without documents"
        raise OSError(
            errno.ENOENT, f"the document database {FILE} is {'empty' if database.exists() else 'missing'}; {advice}"
        )
    # If SQLite's -shm file exists without its -wal file, the write-ahead log was lost. Look for the -wal file twice,
    # because another worker may be creating or deleting both files right now.
    if not log.exists() and index.exists() and not log.exists():
        advice = f"put it back, or delete {index.name} to start without the latest updates"
        raise OSError(errno.ENOENT, f"the write-ahead log {log.name} is missing; {advice}")


class Store:
    """A connection to the SQLite document store, for use by one thread. Each method is one transaction."""

    def __init__(self, directory: str, limits: CollabLimits):
        check_directory(Path(directory))
        durable.make_directory(directory)
        path = Path(directory) / FILE
        # Do not open an existing database file here: closing it would release SQLite's POSIX locks in this process.
        if not path.exists():
            # Create the file with mode 0600. SQLite copies this mode to its -wal and -shm files.
            durable.create(path, b"")
        self._limits, self._worker = limits, os.getpid()
        self._relayed: deque[int] = deque()
        self._db = sqlite3.connect(path, timeout=BUSY_SECONDS, isolation_level=None)
        if (found := self._format()) not in (0, FORMAT):
            self._db.close()
            raise OSError(
                f"the document database {path} has format {found}, but this version of fastcore requires format "
                f"{FORMAT}"
            )
        self._db.execute("PRAGMA journal_mode = WAL")
        self._db.execute("PRAGMA synchronous = NORMAL")
        with self._writing():
            if not self._format():
                for table in TABLES:
                    self._db.execute(table)
                self._db.execute(f"PRAGMA user_version = {FORMAT}")

    def close(self) -> None:
        try:
            with self._writing():
                # Entering `_writing` is enough: it records in the database which updates have been sent to editors.
                pass
        finally:
            self._db.close()

    def read(self, name: str, known: Room | None) -> Log:
        """Return the updates that were stored for room `name` after `known`, the version that the caller has.

        Returns the whole document if `known` is None, or if the document has since been compacted or recreated.
        """
        with self._transaction("BEGIN"):
            room = self._room(name)
            if room is None:
                return Log(None, b"", [])
            snapshot = None
            if known is None or (known.id, known.last_compacted) != (room.id, room.last_compacted):
                row = self._db.execute("SELECT data FROM snapshots WHERE room = ?", (room.id,)).fetchone()
                snapshot, after = row[0] if row else b"", room.last_compacted
            else:
                after = known.last
            rows = self._db.execute(
                "SELECT data FROM updates WHERE room = ? AND number > ? ORDER BY number", (room.id, after)
            )
            return Log(room, snapshot, [data for (data,) in rows])

    def append(self, name: str, known: Room | None, updates: Sequence[tuple[bytes, bool]]) -> tuple[Room, list[int]]:
        """Append Yjs updates to the stored document of room `name`, and create the room if `known` is None.

        Args:
            known: The stored version against which the updates were validated.
            updates: Pairs of an encoded update and whether the caller will send it to the room's editors.

        Returns:
            The room's new version, and the IDs to pass to `mark_relayed` once the updates have been sent.

        Raises:
            StorageLimitError: The room would exceed `limits.rooms`.
            LookupError: The room was removed in the meantime.
        """
        now, receipts = int(time.time()), []
        with self._writing():
            self._check_version(name, known)
            room = known or self._create(name, now)
            for number, (data, is_relayed) in enumerate(updates, room.last + 1):
                self._db.execute("INSERT INTO updates VALUES (?, ?, ?)", (room.id, number, data))
                if is_relayed:
                    statement = "INSERT INTO untold (worker, room, number) VALUES (?, ?, ?)"
                    receipts.append(self._insert(statement, self._worker, room.id, number))
            size = room.bytes + sum(len(data) for data, _ in updates)
            room = Room(room.id, room.last + len(updates), size, room.last_compacted)
            self._db.execute(
                "UPDATE rooms SET last = ?, bytes = ?, used = ? WHERE id = ?", (room.last, room.bytes, now, room.id)
            )
        return room, receipts

    def replace(self, name: str, known: Room, snapshot: bytes, pending: Sequence[bytes]) -> Room:
        """Store a compacted document: replace the update log of room `name` with `snapshot`, and return the new
        version.

        `pending` holds the updates that could not be applied yet, which stay in the log. Raises LookupError if the
        stored document has changed since the version `known`.
        """
        room = Room(known.id, known.last + len(pending), len(snapshot) + sum(map(len, pending)), known.last)
        with self._writing():
            self._check_version(name, known)
            self._db.execute("DELETE FROM updates WHERE room = ?", (room.id,))
            self._db.execute("REPLACE INTO snapshots VALUES (?, ?, ?)", (room.id, room.last_compacted, snapshot))
            self._db.executemany(
                "INSERT INTO updates VALUES (?, ?, ?)",
                [(room.id, number, update) for number, update in enumerate(pending, room.last_compacted + 1)],
            )
            self._db.execute("UPDATE rooms SET last = ?, bytes = ? WHERE id = ?", (room.last, room.bytes, room.id))
        return room

    def listing(self, prefix: str, after: str, limit: int) -> list[tuple[str, int, int]]:
        """Return (name, size in bytes, Unix time of last use) for up to `limit` rooms, in byte order of name.

        Only names that start with `prefix` and sort after `after` are included.
        """
        return self._db.execute(
            "SELECT name, bytes, used FROM rooms WHERE name > ? AND name >= ? AND substr(name, 1, ?) = ?"
            " ORDER BY name LIMIT ?",
            (after, prefix, len(prefix), prefix, limit),
        ).fetchall()

    def unrelayed(self) -> list[tuple[int, str, bytes | None]]:
        """Return the Yjs updates that were stored but have not been marked as sent to the room's editors.

        Each item is (ID to pass to `mark_relayed`, room name, update). The update is None if it has since been
        compacted into the document's snapshot.
        """
        return self._db.execute(
            "SELECT untold.id, name, data FROM untold JOIN rooms ON rooms.id = untold.room"
            " LEFT JOIN updates ON updates.room = untold.room AND updates.number = untold.number ORDER BY untold.id"
        ).fetchall()

    def mark_relayed(self, receipts: Iterable[int]) -> None:
        """Mark updates as sent to editors, given the IDs that `append` or `unrelayed` returned.

        The marks are saved with the next write transaction. Can be called from any thread.
        """
        self._relayed.extend(receipts)

    def touch(self, names: Iterable[str], now: int) -> None:
        """Set the last-use time of the named rooms to `now` (Unix time in seconds), which postpones their expiry."""
        with self._writing():
            self._db.executemany("UPDATE rooms SET used = ? WHERE name = ?", [(now, name) for name in names])

    def remove_unused(self, since: int) -> None:
        """Delete the documents that were last used before the Unix time `since`."""
        with self._writing():
            for (room,) in self._db.execute("SELECT id FROM rooms WHERE used < ?", (since,)).fetchall():
                self._delete(room)

    def remove(self, name: str) -> None:
        with self._writing():
            if (room := self._room(name)) is not None:
                self._delete(room.id)

    @contextlib.contextmanager
    def _transaction(self, begin: str) -> Iterator[None]:
        self._db.execute(begin)
        with self._db:  # Commits, or rolls back if the block or the commit fails.
            yield

    @contextlib.contextmanager
    def _writing(self) -> Iterator[None]:
        with self._transaction("BEGIN IMMEDIATE"):
            while self._relayed:
                self._db.execute("DELETE FROM untold WHERE id = ?", (self._relayed.popleft(),))
            yield

    def _format(self) -> int:
        return int(self._db.execute("PRAGMA user_version").fetchone()[0])

    def _room(self, name: str) -> Room | None:
        found = self._db.execute(
            "SELECT id, last, bytes, ifnull(number, 0) FROM rooms LEFT JOIN snapshots ON room = id WHERE name = ?",
            (name,),
        ).fetchone()
        return Room(*found) if found else None

    def _check_version(self, name: str, known: Room | None) -> None:
        if self._room(name) != known:
            raise LookupError(f"the document of room {name!r} was removed during a write")

    def _create(self, name: str, now: int) -> Room:
        if self._db.execute("SELECT count(*) FROM rooms").fetchone()[0] >= self._limits.rooms:
            raise StorageLimitError("rooms")
        return Room(self._insert("INSERT INTO rooms (name, last, bytes, used) VALUES (?, 0, 0, ?)", name, now), 0, 0, 0)

    def _insert(self, statement: str, *values: object) -> int:
        row = self._db.execute(statement, values).lastrowid
        assert row is not None
        return row

    def _delete(self, room: int) -> None:
        for statement in (
            "DELETE FROM updates WHERE room = ?",
            "DELETE FROM snapshots WHERE room = ?",
            "DELETE FROM untold WHERE room = ?",
            "DELETE FROM rooms WHERE id = ?",
        ):
            self._db.execute(statement, (room,))
