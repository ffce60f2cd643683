"""The SQLite database of consumers and keys. With Redis, it is this machine's replica.

Each consumer and each key is a record of its own, so that adding a key on one gateway cannot undo the revocation of
another key elsewhere. A stored record is its version in 20 digits, followed by JSON. Of two versions, the greater
string wins. Deleted records stay as tombstones, so that an outdated replica cannot bring them back.

Methods block, and raise OSError or sqlite3.Error. Any number of processes may open the database.
"""

import contextlib
import fcntl
import os
import sqlite3
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from fastcore._internal import durable
from fastcore_services.common.runtime.gitignore import make_ignored_directory

FORMAT = 1
BUSY_SECONDS = 10.0
VERSION_DIGITS = 20
KEY_PREFIX = "#"  # It sorts before the names of consumers.

# `shared` is the version that Redis is known to have. `stale` lists the consumers whose cached results are outdated,
# each with the number of the last transaction that made them so.
_SCHEMA = f"""
BEGIN IMMEDIATE;
CREATE TABLE records (id TEXT PRIMARY KEY, owner TEXT, live INT, data TEXT, shared TEXT DEFAULT '') WITHOUT ROWID;
CREATE INDEX by_owner ON records (owner);
CREATE INDEX unsent ON records (id) WHERE data != shared;
CREATE TABLE stale (owner TEXT PRIMARY KEY, change INT) WITHOUT ROWID;
CREATE INDEX by_change ON stale (change);
CREATE TABLE state (change INT, cursor BLOB, loaded INT);
INSERT INTO state VALUES (0, x'', 0);
CREATE TRIGGER replaced AFTER UPDATE OF data ON records WHEN old.live BEGIN
  INSERT INTO stale SELECT old.owner, change FROM state WHERE true ON CONFLICT (owner)
    DO UPDATE SET change = excluded.change;
END;
PRAGMA user_version = {FORMAT};
COMMIT;
"""  # noqa: S608


class Record(msgspec.Struct, array_like=True, frozen=True):
    """A consumer, whose `id` and `owner` are its name, or a key, whose `id` is KEY_PREFIX and its SHA-256 hash."""

    id: str
    owner: str
    live: bool = True
    created: int = 0
    plan: str = ""
    groups: tuple[str, ...] = ()
    scopes: tuple[str, ...] = ()
    key_id: str = ""
    """A key's public name. It is random, because part of the hash would help to guess a weak key."""


def decode(data: str) -> Record:
    """Parse a stored record. Raises ValueError if it is malformed."""
    int(data[:VERSION_DIGITS])
    return msgspec.json.decode(data[VERSION_DIGITS:], type=Record)


class Database:
    """One connection. Only one thread at a time may use it."""

    def __init__(self, path: Path):
        make_ignored_directory(path.parent)
        with contextlib.ExitStack() as stack:
            directory = os.open(path.parent, os.O_RDONLY)
            stack.callback(os.close, directory)
            fcntl.flock(directory, fcntl.LOCK_EX)  # SQLite does not wait for others when it changes the journal mode.
            # Create the file here, so that it gets a private mode, which the journal inherits. An existing file must
            # not be opened, because closing it would release the locks that SQLite holds in this process.
            if not path.exists():
                durable.create(path, b"")
            self._db = sqlite3.connect(path, timeout=BUSY_SECONDS, isolation_level=None, check_same_thread=False)
            stored_format = self._value("PRAGMA user_version")
            if stored_format not in (0, FORMAT):
                raise OSError(
                    f"the database has format {stored_format}, but this version of fastcore requires {FORMAT}"
                )
            # A new database has format 0.
            schema = "" if stored_format else _SCHEMA
            self._db.executescript(f"PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; {schema}")

    @contextlib.contextmanager
    def writing(self, *, commit: bool = True) -> Iterator[None]:
        """Run a transaction, which is on disk when the block ends."""
        with self._db:
            self._db.execute("BEGIN IMMEDIATE")
            # Number the transaction, so that workers can ask which consumers have changed since the last one that they
            # saw.
            self._db.execute("UPDATE state SET change = change + 1")
            yield
            if not commit:
                self._db.rollback()

    def get(self, record_id: str) -> Record | None:
        """Return a record, even if it is deleted."""
        data = self._value("SELECT data FROM records WHERE id = ?", record_id)
        return decode(data) if data else None

    def put(self, record: Record) -> None:
        """Store `record` with a version that exceeds the current one, even if another machine's clock is ahead."""
        old = self._value("SELECT data FROM records WHERE id = ?", record.id) or "0"
        version = max(time.time_ns(), int(old[:VERSION_DIGITS]) + 1)
        text = msgspec.json.encode(record).decode()
        self._store(record, f"{version:0{VERSION_DIGITS}}{text}")

    def owner_of(self, digest: str) -> Record | None:
        """Return the consumer that has the key with this hash."""
        query = "SELECT c.data FROM records k JOIN records c ON c.id = k.owner WHERE k.id = ? AND k.live AND c.live"
        data = self._value(query, KEY_PREFIX + digest)
        return decode(data) if data else None

    def keys_of(self, name: str) -> list[Record]:
        """Return a consumer's valid keys, oldest first."""
        return self._records("owner = ?1 AND id != ?1 ORDER BY data", name)

    def search(self, text: str, after: str, limit: int) -> list[Record]:
        """Return the consumers after the name `after` whose name contains `text`, or that have it as plan or group."""
        matches = "instr(lower(id), lower(?1)) OR instr(data, '\"' || ?1 || '\"')"
        # The IDs of keys start with "#", which sorts before "$", so this selects only consumers.
        return self._records(f"id > max(?2, '$') AND ({matches}) ORDER BY id LIMIT ?3", text, after, limit)

    def changes(self, after: int | None) -> tuple[int, list[str]]:
        """Return the number of the last transaction, and the consumers that those after `after` have changed."""
        last = self._value("SELECT change FROM state")
        return last, [name for (name,) in self._db.execute("SELECT owner FROM stale WHERE change > ?", (after,))]

    # --- Replication ---

    def replication(self, limit: int) -> tuple[bytes, bool, list[str]]:
        """Return the position in Redis's log, whether its end was ever reached, and `limit` records that it lacks."""
        cursor, loaded = self._db.execute("SELECT cursor, loaded FROM state").fetchone()
        unsent = self._db.execute("SELECT data FROM records INDEXED BY unsent WHERE data != shared LIMIT ?", (limit,))
        return cursor, bool(loaded), [data for (data,) in unsent]

    def merge(self, old: bytes, new: bytes, found: list[str], *, missed: bool, at_end: bool) -> list[str] | None:
        """Store the records that are in Redis between the positions `old` and `new`.

        Args:
            missed: Redis may have lost the records that it had before.

        Returns:
            The versions that Redis no longer needs, or None if another process has moved the position meanwhile.
        """
        obsolete = []
        with self.writing():
            # The position advances only if it still is `old`.
            update = "UPDATE state SET cursor = ?, loaded = loaded OR ? WHERE cursor = ?"
            if not self._db.execute(update, (new, at_end, old)).rowcount:
                return None
            # The column `shared` has the version that Redis is known to have. A newer version sorts after an older one.
            if missed:
                self._db.execute("UPDATE records SET shared = ''")
            for data in found:
                self._store(record := decode(data), data)
                shared_version = self._value("SELECT shared FROM records WHERE id = ?", record.id)
                # Redis has two versions of this record, and needs only the newer one.
                if shared_version not in ("", data):
                    obsolete.append(min(shared_version, data))
                self._db.execute("UPDATE records SET shared = ?1 WHERE id = ?2 AND shared < ?1", (data, record.id))
        return obsolete

    def _store(self, record: Record, data: str) -> None:
        self._db.execute(
            "INSERT INTO records (id, owner, live, data) VALUES (?1, ?2, ?3, ?4) "
            "ON CONFLICT (id) DO UPDATE SET owner = ?2, live = ?3, data = ?4 WHERE data < ?4",
            (record.id, record.owner, record.live, data),
        )

    def _records(self, condition: str, *arguments: object) -> list[Record]:
        rows = self._db.execute(f"SELECT data FROM records WHERE live AND {condition}", arguments)  # noqa: S608
        return [decode(data) for (data,) in rows]

    def _value(self, query: str, *arguments: object) -> Any:
        """Return the first column of the query's first row, or None if it has no rows."""
        rows = self._db.execute(query, arguments).fetchall()
        return rows[0][0] if rows else None
