"""The SQLite database of the local document store. `base` describes the methods.

A committed write survives the death of any process. It survives a power cut once `log_sync` has synced it.
"""

import contextlib
import errno
import secrets
import sqlite3
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from fastcore._internal import directories, durable
from fastcore_services.common.runtime.gitignore import make_ignored_directory
from fastcore_services.realtime.collab.store import room_locks
from fastcore_services.realtime.collab.store.base import Log, Notification, Position, StorageLimitError, Version
from fastcore_services.realtime.config.collab import Collab

FORMAT = 2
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
    # WITHOUT ROWID would make SQLite read a large update whenever it compares a key with that update's.
    """CREATE TABLE updates (
        room INTEGER NOT NULL, number INTEGER NOT NULL, data BLOB NOT NULL, PRIMARY KEY (room, number)
    )""",
    """CREATE TABLE snapshots (
        room INTEGER PRIMARY KEY,
        number INTEGER NOT NULL,  -- of the last update in it
        data BLOB NOT NULL
    )""",
    # Documents whose latest change has not been reported to the application. Times are Unix times in seconds.
    """CREATE TABLE notifications (
        room INTEGER PRIMARY KEY,
        change INTEGER NOT NULL,  -- A random number that is replaced with each change.
        due REAL NOT NULL,
        deadline REAL,  -- The limit for postponing `due`. NULL if nothing has changed since the last claim.
        hidden_until REAL NOT NULL DEFAULT 0,  -- The end of a lease or of a retry delay.
        attempts INTEGER NOT NULL DEFAULT 0
    )""",
)
EPOCH = 0  # The database loses commits only in a power cut, which no worker survives.


def check_directory(directory: Path) -> None:
    """Raise OSError if the data directory has an unsupported format, or if a database file has gone missing.

    SQLite would silently recreate a missing file, which would hide the data loss.
    """
    directories.require(directory, directories.Format.DOCUMENTS)
    database = directory / FILE
    log = directory / f"{FILE}-wal"
    index = directory / f"{FILE}-shm"
    # The -wal, -shm and lock files are created only after the database file is on disk. If any of them exists, a
    # missing or empty database file therefore means that data was lost.
    was_used = any(file.exists() for file in (log, index, directory / room_locks.FILE))
    if was_used and not (database.exists() and database.stat().st_size):
        advice = f"put it back, or delete {FILE}* and {room_locks.FILE} to start without documents"
        problem = "empty" if database.exists() else "missing"
        raise OSError(errno.ENOENT, f"the document database {FILE} is {problem}; {advice}")
    # If SQLite's -shm file exists without its -wal file, the write-ahead log was lost. Look for the -wal file twice,
    # because another worker may be creating or deleting both files right now.
    if not log.exists() and index.exists() and not log.exists():
        advice = f"put it back, or delete {index.name} to start without the latest updates"
        raise OSError(errno.ENOENT, f"the write-ahead log {log.name} is missing; {advice}")


class Database:
    """A connection to the SQLite document store, for use by one thread. Each method is one transaction."""

    def __init__(self, settings: Collab, *, notifies: bool = False):
        directory = settings.directory
        assert directory is not None
        check_directory(Path(directory))
        make_ignored_directory(directory)
        path = Path(directory) / FILE
        # Do not open an existing database file here: closing it would release SQLite's POSIX locks in this process.
        if not path.exists():
            # Create the file with mode 0600. SQLite copies this mode to its -wal and -shm files.
            durable.create(path, b"")
        self._settings = settings
        self._notifies = notifies
        self._db = sqlite3.connect(path, timeout=BUSY_SECONDS, isolation_level=None)
        found_format = self._format()
        if found_format not in (0, FORMAT):  # A new database has the format 0.
            self._db.close()
            raise OSError(
                f"the document database {path} has format {found_format}, but this version of fastcore requires format "
                f"{FORMAT}"
            )
        self._db.execute("PRAGMA journal_mode = WAL")
        self._db.execute("PRAGMA synchronous = NORMAL")
        with self._writing():
            if not self._format():  # The database is new, and no other worker has created the tables meanwhile.
                for table in TABLES:
                    self._db.execute(table)
                self._db.execute(f"PRAGMA user_version = {FORMAT}")

    def close(self) -> None:
        self._db.close()

    def read(self, name: str, known: Version | None) -> Log:
        """Return the updates after the version `known`, or the whole document if those do not suffice."""
        with self._transaction("BEGIN"):
            current = self._version(name)
            snapshot = None
            # The caller's copy is useless if it is of another document, or if updates that it lacks were compacted.
            if known is None or not current.id or known.id != current.id or known.last < current.last_compacted:
                row = self._db.execute("SELECT data FROM snapshots WHERE room = ?", (current.id,)).fetchone()
                snapshot = row[0] if row else b""
                after_number = current.last_compacted
            else:
                after_number = known.last
            rows = self._db.execute(
                "SELECT data FROM updates WHERE room = ? AND number > ? ORDER BY number", (current.id, after_number)
            )
            return Log(current, snapshot, [data for (data,) in rows])

    def append(self, name: str, known: Version, updates: Sequence[bytes]) -> Version:
        """Append `updates` to the version `known`, record a notification if required, and return the new version."""
        now = time.time()
        with self._writing():
            if self._version(name) != known:
                raise LookupError(f"the document of room {name!r} was removed during a write")
            previous = known
            if not known.id:  # The room has no document yet.
                previous = known._replace(id=self._create(name))
            version = previous.appended(updates)
            rows = [(version.id, number, update) for number, update in enumerate(updates, known.last + 1)]
            self._db.executemany("INSERT INTO updates VALUES (?, ?, ?)", rows)
            self._db.execute(
                "UPDATE rooms SET last = ?, bytes = ?, used = ? WHERE id = ?",
                (version.last, version.bytes, int(now), version.id),
            )
            if self._notifies:
                # Each change postpones the notification by `debounce`, but not beyond the first change's deadline.
                debounce = self._settings.change_debounce / 1000
                max_delay = self._settings.change_max_delay / 1000
                self._db.execute(
                    "INSERT INTO notifications (room, change, due, deadline) VALUES (?, ?, ?, ?)"
                    " ON CONFLICT (room) DO UPDATE SET change = excluded.change,"
                    " due = min(excluded.due, ifnull(deadline, excluded.deadline)),"
                    " deadline = ifnull(deadline, excluded.deadline)",
                    (version.id, secrets.randbits(63), now + debounce, now + max_delay),
                )
        return version

    def replace(self, name: str, known: Version, snapshot: bytes) -> None:
        """Replace the updates up to `known` with `snapshot`, unless the document was compacted or removed since."""
        with self._writing():
            current = self._version(name)
            if (current.id, current.last_compacted) == (known.id, known.last_compacted):
                size = current.bytes - known.bytes + len(snapshot)
                self._db.execute("DELETE FROM updates WHERE room = ? AND number <= ?", (current.id, known.last))
                self._db.execute("REPLACE INTO snapshots VALUES (?, ?, ?)", (current.id, known.last, snapshot))
                self._db.execute("UPDATE rooms SET bytes = ? WHERE id = ?", (size, current.id))

    def positions(self, names: Sequence[str]) -> list[Position]:
        with self._transaction("BEGIN"):
            return [self._version(name).position for name in names]

    def listing(self, prefix: str, after: str, limit: int) -> list[tuple[str, int, int]]:
        return self._db.execute(
            "SELECT name, bytes, used FROM rooms WHERE name > ? AND name >= ? AND substr(name, 1, ?) = ?"
            " ORDER BY name LIMIT ?",
            (after, prefix, len(prefix), prefix, limit),
        ).fetchall()

    def touch(self, names: Iterable[str], now: int) -> None:
        with self._writing():
            self._db.executemany("UPDATE rooms SET used = ? WHERE name = ?", [(now, name) for name in names])

    def remove_unused(self, since: int) -> None:
        with self._writing():
            statement = "SELECT id FROM rooms WHERE used < ? AND NOT (? AND id IN (SELECT room FROM notifications))"
            for (room,) in self._db.execute(statement, (since, self._notifies)).fetchall():
                self._delete(room)

    def remove(self, name: str) -> None:
        with self._writing():
            self._delete(self._version(name).id)

    def claim_notifications(self, limit: int, lease: float) -> list[Notification]:
        """Return up to `limit` due notifications, and hide them from all workers for `lease` seconds."""
        now = time.time()
        select_due = (
            "SELECT id, name, change, attempts + 1 FROM notifications JOIN rooms ON id = room"
            " WHERE max(due, hidden_until) <= ? ORDER BY max(due, hidden_until) LIMIT ?"
        )
        if not self._db.execute(select_due, (now, 1)).fetchall():  # An idle worker must not take the write lock.
            return []
        with self._writing():
            rows = self._db.execute(select_due, (now, limit)).fetchall()
            self._db.executemany(
                "UPDATE notifications SET hidden_until = ?, deadline = NULL, attempts = attempts + 1 WHERE room = ?",
                [(now + lease, room) for room, *_ in rows],
            )
        return [Notification(*fields) for _, *fields in rows]

    def complete_notification(self, notification: Notification) -> None:
        with self._writing():
            room = self._version(notification.room).id
            self._db.execute("DELETE FROM notifications WHERE room = ? AND change = ?", (room, notification.change))
            self._db.execute("UPDATE notifications SET hidden_until = 0, attempts = 0 WHERE room = ?", (room,))

    def postpone_notification(self, notification: Notification, delay: float) -> None:
        with self._writing():
            room = self._version(notification.room).id
            self._db.execute("UPDATE notifications SET hidden_until = ? WHERE room = ?", (time.time() + delay, room))

    @contextlib.contextmanager
    def _transaction(self, begin: str) -> Iterator[None]:
        self._db.execute(begin)
        with self._db:  # Commits, or rolls back if the block or the commit fails.
            yield

    def _writing(self) -> contextlib.AbstractContextManager[None]:
        return self._transaction("BEGIN IMMEDIATE")

    def _format(self) -> int:
        return int(self._db.execute("PRAGMA user_version").fetchone()[0])

    def _version(self, name: str) -> Version:
        found = self._db.execute(
            "SELECT id, last, bytes, ifnull(number, 0) FROM rooms LEFT JOIN snapshots ON room = id WHERE name = ?",
            (name,),
        ).fetchone()
        return Version(EPOCH, *found or (0, 0, 0, 0))

    def _create(self, name: str) -> int:
        if self._db.execute("SELECT count(*) FROM rooms").fetchone()[0] >= self._settings.limits.rooms:
            raise StorageLimitError("rooms")
        room = self._db.execute("INSERT INTO rooms (name, last, bytes, used) VALUES (?, 0, 0, 0)", (name,)).lastrowid
        assert room is not None
        return room

    def _delete(self, room: int) -> None:
        for statement in (
            "DELETE FROM updates WHERE room = ?",
            "DELETE FROM snapshots WHERE room = ?",
            "DELETE FROM notifications WHERE room = ?",
            "DELETE FROM rooms WHERE id = ?",
        ):
            self._db.execute(statement, (room,))
