"""A gateway's copy of the consumers and revocations, and its batches of usage, in memory that its workers share.

It is an SQLite file in the gateway's shared directory, which is in memory. It therefore outlives workers but not the
gateway, needs no sync, and stays consistent when a worker is killed. Reads take microseconds and never wait for a
writer, so they run on the event loop. Writes run in a thread, and need the `Turn`, except that adding batches
needs the `CollectorLock` instead.

All methods raise sqlite3.Error.
"""

import functools
import json
import secrets
import sqlite3
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from pathlib import Path
from typing import Concatenate, NamedTuple

import gevent.lock

from fastcore.shm import Region
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.gateway.store.journal import Cursor
from fastcore_services.gateway.store.records import Consumer, Revocation

# Batches that the store has acknowledged are kept for so long, in case a failover loses them.
SENT_SECONDS_MAX = 600
SENT_BYTES_MAX = 8 << 20

# There may be no writable directory for SQLite's temporary files.
_SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA temp_store = MEMORY;
CREATE TABLE IF NOT EXISTS state (name PRIMARY KEY, value) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS consumers (name PRIMARY KEY, plan, groups, scopes, is_suspended) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS keys (sha256 PRIMARY KEY, consumer, slot, created, expires) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS keys_by_consumer ON keys (consumer);
CREATE TABLE IF NOT EXISTS revocations (mark PRIMARY KEY, revoked, expires) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS batches (sequence INTEGER PRIMARY KEY AUTOINCREMENT, sent, payload);
CREATE TABLE IF NOT EXISTS plans (name PRIMARY KEY, consumers) WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS added AFTER INSERT ON consumers BEGIN
    INSERT INTO plans VALUES (new.plan, 1) ON CONFLICT (name) DO UPDATE SET consumers = consumers + 1;
END;
CREATE TRIGGER IF NOT EXISTS removed AFTER DELETE ON consumers BEGIN
    UPDATE plans SET consumers = consumers - 1 WHERE name = old.plan;
END;
"""


class Access(NamedTuple):
    """What decides a consumer's access. `groups` and `scopes` are separated by spaces."""

    name: str
    plan: str
    groups: str
    scopes: str
    is_suspended: bool


class KeyAccess(NamedTuple):
    consumer: Access
    slot: int
    created: float
    expires: float | None


def _transaction[**P, T](method: Callable[Concatenate[Replica, P], T]) -> Callable[Concatenate[Replica, P], T]:
    """Run a method in a thread, as one transaction."""

    def transact(replica: Replica, /, *arguments: P.args, **keywords: P.kwargs) -> T:
        with replica._writer:
            return method(replica, *arguments, **keywords)

    @functools.wraps(method)
    def call(replica: Replica, /, *arguments: P.args, **keywords: P.kwargs) -> T:
        with replica._writing:
            return in_thread(transact, replica, *arguments, **keywords)

    return call


class Replica:
    """One worker's access to the replica. Only one worker at a time may call the constructor.

    Attributes:
        id: Identifies this run of the gateway.
        has_revocations: One byte, which is 0 as long as there is no revocation, so that lookups can be skipped.
    """

    def __init__(self, path: Path, region: Region):
        self.has_revocations = region.section("gateway.revocations", 64)[:1]
        self._writing = gevent.lock.Semaphore()
        self._writer = sqlite3.connect(path, check_same_thread=False)
        self._writer.executescript(f"PRAGMA synchronous = OFF; PRAGMA journal_size_limit = {4 << 20}; {_SCHEMA}")
        with self._writer:
            self._writer.execute("INSERT OR IGNORE INTO state VALUES ('id', ?)", (secrets.token_hex(8),))
        self._reader = sqlite3.connect(path, isolation_level=None)
        self.id: str = self._reader.execute("SELECT value FROM state WHERE name = 'id'").fetchall()[0][0]

    # --- Deciding access ---

    def find_consumer(self, name: str) -> Access | None:
        if not name.isascii():  # No consumer has such a name, and SQLite cannot encode a lone surrogate.
            return None
        rows = self._reader.execute("SELECT * FROM consumers WHERE name = ?", (name,)).fetchall()
        return Access(*rows[0]) if rows else None

    def find_key(self, sha256: bytes) -> KeyAccess | None:
        query = (
            "SELECT consumers.*, slot, created, expires FROM keys JOIN consumers ON name = consumer WHERE sha256 = ?"
        )
        rows = self._reader.execute(query, (sha256,)).fetchall()
        if not rows:
            return None
        *consumer, slot, created, expires = rows[0]
        return KeyAccess(Access(*consumer), slot, created, expires)

    def is_revoked(self, marks: Sequence[bytes], subjects: Sequence[bytes], issued: float | None) -> bool:
        """Return whether a credential is revoked, either itself or because its subject was revoked after it was issued.

        Args:
            marks: The `verification.tag` of the credential and of its ID.
            subjects: The tags of its subject.
            issued: Its Unix time of issue. A credential of unknown age counts as older than any revocation.
        """
        placeholders = ",".join("?" * (len(marks) + len(subjects)))
        query = f"SELECT mark, revoked FROM revocations WHERE mark IN ({placeholders}) AND expires > ?"
        rows = self._reader.execute(query, (*marks, *subjects, time.time())).fetchall()
        return any(mark in marks or issued is None or issued <= revoked for mark, revoked in rows)

    def consumers_by_plan(self) -> dict[str, int]:
        return dict(self._reader.execute("SELECT name, consumers FROM plans WHERE consumers > 0"))

    # --- Following the changes ---

    def position(self) -> tuple[Cursor | None, bool]:
        """Return the position in the journal of changes, and whether the auth caches are known to agree with it."""
        state = dict(self._reader.execute("SELECT name, value FROM state"))
        cursor = json.loads(state.get("cursor", "null"))
        return Cursor(*cursor) if cursor else None, not state.get("is_changing")

    def store_identity(self) -> int | None:
        """Return the identity of the store from which the replica was loaded."""
        rows = self._reader.execute("SELECT value FROM state WHERE name = 'store'").fetchall()
        return rows[0][0] if rows else None

    @_transaction
    def set_store_identity(self, identity: int) -> None:
        self._writer.execute("REPLACE INTO state VALUES ('store', ?)", (identity,))

    @_transaction
    def begin_change(self) -> None:
        """Record that the auth caches may be outdated until `end_change`."""
        self._writer.execute("REPLACE INTO state VALUES ('is_changing', 1)")

    @_transaction
    def end_change(self, cursor: Cursor) -> None:
        self._writer.execute("REPLACE INTO state VALUES ('is_changing', 0), ('cursor', ?)", (json.dumps(cursor),))

    @_transaction
    def put_consumers(self, consumers: Collection[Consumer], deleted: Iterable[str] = ()) -> None:
        names = [*zip(deleted), *((consumer.name,) for consumer in consumers)]
        self._writer.executemany("DELETE FROM keys WHERE consumer = ?", names)
        self._writer.executemany("DELETE FROM consumers WHERE name = ?", names)
        self._writer.executemany(
            "INSERT INTO consumers VALUES (?, ?, ?, ?, ?)",
            [
                (each.name, each.plan, " ".join(each.groups), " ".join(each.scopes), each.is_suspended)
                for each in consumers
            ],
        )
        self._writer.executemany(
            "REPLACE INTO keys VALUES (?, ?, ?, ?, ?)",
            [
                (bytes.fromhex(key.sha256), consumer.name, key.slot, key.created, key.expires)
                for consumer in consumers
                for key in consumer.keys
            ],
        )

    def names_between(self, after: str, last: str | None) -> set[str]:
        """Return the names of the consumers after `after`, and up to `last` unless that is None."""
        query = "SELECT name FROM consumers WHERE name > ? AND name <= ?"
        return {name for (name,) in self._reader.execute(query, (after, last or "\x7f"))}

    @_transaction
    def put_revocations(self, revocations: Collection[Revocation]) -> None:
        """Add revocations, and drop the expired ones. None ends early, even if the store has lost it."""
        if not revocations:
            return
        self.has_revocations[0] = 1
        self._writer.execute("DELETE FROM revocations WHERE expires < ?", (time.time(),))
        self._writer.executemany(
            "INSERT INTO revocations VALUES (?, ?, ?) ON CONFLICT (mark)"
            " DO UPDATE SET revoked = max(revoked, excluded.revoked), expires = max(expires, excluded.expires)",
            [(bytes.fromhex(each.mark), each.revoked, each.expires) for each in revocations],
        )

    # --- Batches of usage ---

    def has_batches(self) -> bool:
        return bool(self._reader.execute("SELECT 1 FROM batches LIMIT 1").fetchall())

    def has_unsent_batches(self) -> bool:
        # Batches are sent in order, so the last one tells.
        rows = self._reader.execute("SELECT sent FROM batches ORDER BY sequence DESC LIMIT 1").fetchall()
        return bool(rows) and rows[0][0] is None

    def last_sent(self) -> int:
        """Return the sequence number up to which the store has acknowledged the batches."""
        [(sequence,)] = self._reader.execute("SELECT max(sequence) FROM batches WHERE sent IS NOT NULL").fetchall()
        return sequence or 0

    def batches_after(self, sequence: int) -> list[tuple[int, bytes]]:
        """Return the sequence number and payload of each batch after `sequence`, in order."""
        query = "SELECT sequence, payload FROM batches WHERE sequence > ? ORDER BY sequence"
        return self._reader.execute(query, (sequence,)).fetchall()

    @_transaction
    def add_batches(self, payloads: Iterable[bytes]) -> None:
        self._writer.executemany("INSERT INTO batches (payload) VALUES (?)", zip(payloads))

    @_transaction
    def mark_batches_sent(self, last: int) -> None:
        """Record that the store has all batches up to the sequence number `last`, and drop the oldest."""
        now = time.monotonic()
        self._writer.execute("UPDATE batches SET sent = ? WHERE sent IS NULL AND sequence <= ?", (now, last))
        self._writer.execute(
            "DELETE FROM batches WHERE sequence IN (SELECT sequence FROM"
            " (SELECT sequence, sent, sum(length(payload)) OVER (ORDER BY sequence DESC) AS size FROM batches)"
            " WHERE sent < ? OR (sent IS NOT NULL AND size > ?))",
            (now - SENT_SECONDS_MAX, SENT_BYTES_MAX),
        )
