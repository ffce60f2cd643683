"""The document store of several machines: a PostgreSQL schema that all nodes share.

A writer holds a transaction-level advisory lock on its room, which also works through PgBouncer. PostgreSQL grants the
lock in request order, so a large update or a compaction is not starved by keystrokes on other nodes.
"""

import contextlib
import hashlib
import logging
import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, LiteralString

import gevent
from gevent.event import Event
from gevent.lock import Semaphore

from fastcore_services.common.clients.postgres.migrations import apply_migrations
from fastcore_services.common.clients.postgres.pool import ConnectionPool, Row
from fastcore_services.common.clients.postgres.sql_files import read_sql
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.realtime.collab.store.base import (
    LARGE_BYTES,
    Log,
    Notification,
    Position,
    StorageLimitError,
    Version,
    Writer,
)
from fastcore_services.realtime.config.collab import Collab

log = logging.getLogger("fastcore.realtime")

CONNECTIONS_MAX = 4  # For each worker. A greenlet that holds a connection must not wait for another.
LARGE_WRITERS = 2  # Writers that parse more than LARGE_BYTES hold their connection for long, so only a few may run.
STATEMENT_SECONDS = 30.0  # Time after which a database that does not respond counts as unavailable.
# PostgreSQL releases the lock of a writer that is silent for this long, such as one whose machine has lost power. A
# writer that is busy parsing sends heartbeats.
LOCK_IDLE_SECONDS = 10
HEARTBEAT_SECONDS = 2.0
EXPIRY_BATCH = 100
# An outage ends after this long without an error. Otherwise a database that fails only writes would flood the log.
RECOVERY_SECONDS = 5.0

# The idle timeout does not apply in the middle of a large statement or result, so TCP must detect the silence then.
# A session that waits for a lock does not notice that its client has given up, so it needs its own timeout.
# Every statement runs in a transaction that begins with these settings, because PgBouncer does not keep a session's.
TIMEOUTS = """
    SET LOCAL idle_in_transaction_session_timeout = '{seconds}s'; SET LOCAL tcp_user_timeout = '{seconds}s';
    SET LOCAL tcp_keepalives_idle = 5; SET LOCAL tcp_keepalives_interval = 1; SET LOCAL lock_timeout = '{wait}s';
"""
# Commits must be synchronous, because crash recovery loses asynchronous ones without necessarily changing the epoch.
LOCK = """
    SELECT set_config('synchronous_commit', 'local', true) WHERE current_setting('synchronous_commit') = 'off';
    SELECT pg_advisory_xact_lock({key})
"""
# The server's start time changes with each restart and failover, which are the events that can lose commits.
EPOCH = "(SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint AS epoch) AS server"
READ = f"""
    SELECT epoch, coalesce(id, 0), coalesce(last, 0), coalesce(bytes, 0), coalesce(last_compacted, 0),
        CASE WHEN is_cached THEN NULL ELSE coalesce(snapshot, '') END,
        ARRAY(
            SELECT data FROM fastcore.collab_updates
            WHERE room = id AND number > CASE WHEN is_cached THEN %(last)s ELSE last_compacted END ORDER BY number
        )
    FROM {EPOCH} LEFT JOIN fastcore.collab_rooms ON name = %(name)s,
        LATERAL (SELECT (epoch, id) = (%(epoch)s, %(id)s) AND last_compacted <= %(last)s AS is_cached) AS cache
"""  # noqa: S608
POSITIONS = f"""
    SELECT epoch, coalesce(id, 0), coalesce(last, 0)
    FROM {EPOCH}, unnest(%(names)s::bytea[]) WITH ORDINALITY AS wanted (name, index)
        LEFT JOIN fastcore.collab_rooms USING (name)
    ORDER BY index
"""  # noqa: S608
CREATE = """
    INSERT INTO fastcore.collab_rooms (name, used)
    SELECT %(name)s, 0 WHERE (SELECT count(*) FROM fastcore.collab_rooms) < %(limit)s RETURNING id
"""
APPEND = """
    WITH room AS (
        UPDATE fastcore.collab_rooms SET last = %(last)s, bytes = %(bytes)s, used = %(now)s
        WHERE id = %(id)s RETURNING id
    ), updates AS (
        INSERT INTO fastcore.collab_updates
        SELECT id, %(after)s + index, data FROM room, unnest(%(updates)b::bytea[]) WITH ORDINALITY AS new (data, index)
    ), notification AS (
        INSERT INTO fastcore.collab_notifications AS old (room, change, due, deadline)
        SELECT id, %(change)s, statement_timestamp() + make_interval(secs => %(debounce)s),
            statement_timestamp() + make_interval(secs => %(max_delay)s)
        FROM room WHERE %(notifies)s
        ON CONFLICT (room) DO UPDATE SET change = excluded.change, due = least(excluded.due, old.deadline),
            deadline = coalesce(old.deadline, excluded.deadline)
    )
    SELECT id FROM room
"""
REPLACE = f"""
    WITH room AS (
        UPDATE fastcore.collab_rooms
        SET bytes = bytes - %(bytes)s + %(size)s, last_compacted = %(last)s, snapshot = %(snapshot)s FROM {EPOCH}
        WHERE (epoch, id, last_compacted) = (%(epoch)s, %(id)s, %(last_compacted)s) RETURNING id
    )
    DELETE FROM fastcore.collab_updates USING room WHERE room = room.id AND number <= %(last)s
"""  # noqa: S608
# A row that another transaction has locked is being written, touched or removed, so both statements can skip it.
TOUCH = """
    UPDATE fastcore.collab_rooms SET used = %(now)s WHERE id IN (
        SELECT id FROM fastcore.collab_rooms WHERE name = ANY(%(names)s::bytea[]) AND used < %(now)s
        FOR NO KEY UPDATE SKIP LOCKED
    )
"""
REMOVE_UNUSED = """
    DELETE FROM fastcore.collab_rooms WHERE id IN (
        SELECT id FROM fastcore.collab_rooms
        WHERE used < %(since)s AND NOT (%(notifies)s AND id IN (SELECT room FROM fastcore.collab_notifications))
        LIMIT %(limit)s FOR UPDATE SKIP LOCKED
    ) RETURNING id
"""
CLAIM = """
    WITH claimed AS MATERIALIZED (
        SELECT room AS id FROM fastcore.collab_notifications WHERE greatest(due, hidden_until) <= now()
        ORDER BY greatest(due, hidden_until) LIMIT %(limit)s FOR UPDATE SKIP LOCKED
    )
    UPDATE fastcore.collab_notifications
    SET hidden_until = now() + make_interval(secs => %(lease)s), deadline = NULL, attempts = attempts + 1
    FROM claimed JOIN fastcore.collab_rooms USING (id) WHERE room = id RETURNING name, change, attempts
"""
OF_ROOM = "room = (SELECT id FROM fastcore.collab_rooms WHERE name = %(name)s)"
COMPLETE = f"DELETE FROM fastcore.collab_notifications WHERE {OF_ROOM} AND change = %(change)s RETURNING room"  # noqa: S608
RELEASE = f"""
    UPDATE fastcore.collab_notifications
    SET hidden_until = now() + make_interval(secs => %(delay)s), attempts = %(attempts)s WHERE {OF_ROOM}
"""  # noqa: S608

Run = Callable[[LiteralString, Mapping[str, Any]], list[Row]]


class PostgresStore:
    """Implements `Store`. It connects and migrates on first use, so that a worker can start during an outage."""

    failure = None

    def __init__(self, settings: Collab, *, notifies: bool = False, on_failure: Callable[[], None] = lambda: None):
        """Raise StoreUnavailableError if the URL is malformed. `on_failure` is called for each failed operation."""
        assert settings.store is not None
        self._settings = settings
        self._notifies = notifies
        self._on_failure = on_failure
        self._pool = ConnectionPool(settings.store.get_secret_value(), settings.store_schema, CONNECTIONS_MAX)
        self._large_writers = Semaphore(LARGE_WRITERS)
        self._migration = Semaphore()
        self._is_migrated = False
        self._failed_at: float | None = None

    def close(self) -> None:
        self._pool.close()

    @contextlib.contextmanager
    def locking(self, name: str, size: int = 0) -> Iterator[Writer]:
        """Yield a writer in a transaction that holds the room's advisory lock, and commit it after the block."""
        lock_statements = _timeouts() + LOCK.format(key=_lock_key(self._pool.schema, name))
        with contextlib.ExitStack() as stack:
            if size > LARGE_BYTES:  # Such a writer holds its connection for long, so only a few may run at once.
                stack.enter_context(self._large_writers)
            with self._operation():
                connection = stack.enter_context(self._pool.transaction(lock_statements))

            def run(statement: LiteralString, parameters: Mapping[str, Any]) -> list[Row]:
                with self._operation():
                    return self._pool.run_on(connection, statement, parameters)

            try:
                with _heartbeats(run):
                    yield _Writer(run, self._settings, self._notifies)
            except StorageLimitError:
                run("ROLLBACK", {})  # Keep the connection, because any editor can cause this error.
                raise
            run("COMMIT", {})

    def sync(self) -> None:
        """Do nothing, because PostgreSQL syncs each transaction when it commits."""

    def read(self, name: str, known: Version | None) -> Log:
        return _read(self._run, name, known)

    def positions(self, names: Sequence[str]) -> list[Position]:
        rows = self._run(POSITIONS, {"names": [name.encode() for name in names]})
        return [Position(*row) for row in rows]

    def listing(self, prefix: str, after: str, limit: int) -> list[tuple[str, int, int]]:
        rows = self._run(
            "SELECT name, bytes, used FROM fastcore.collab_rooms"
            " WHERE name > %(after)s AND name >= %(prefix)s AND name < %(end)s ORDER BY name LIMIT %(limit)s",
            # UTF-8 never contains the byte 0xFF, so `end` sorts after every name that has the prefix.
            {"after": after.encode(), "prefix": prefix.encode(), "end": prefix.encode() + b"\xff", "limit": limit},
        )
        return [(name.decode(), size, used) for name, size, used in rows]

    def touch(self, names: Iterable[str], now: int) -> None:
        self._run(TOUCH, {"names": [name.encode() for name in names], "now": now})

    def remove_unused(self, since: int) -> None:
        parameters = {"since": since, "notifies": self._notifies, "limit": EXPIRY_BATCH}
        while len(self._run(REMOVE_UNUSED, parameters)) == EXPIRY_BATCH:
            pass

    def claim_notifications(self, limit: int, lease: float) -> list[Notification]:
        rows = self._run(CLAIM, {"limit": limit, "lease": lease})
        return [Notification(name.decode(), change, attempts) for name, change, attempts in rows]

    def complete_notification(self, notification: Notification) -> None:
        if not self._run(COMPLETE, {"name": notification.room.encode(), "change": notification.change}):
            self.postpone_notification(notification._replace(attempts=0), 0)

    def postpone_notification(self, notification: Notification, delay: float) -> None:
        self._run(RELEASE, {"name": notification.room.encode(), "delay": delay, "attempts": notification.attempts})

    def _run(self, statement: LiteralString, parameters: Mapping[str, Any]) -> list[Row]:
        with self._operation(), self._pool.transaction(_timeouts()) as connection:
            rows = self._pool.run_on(connection, statement, parameters)
            self._pool.run_on(connection, "COMMIT", {})
            return rows

    @contextlib.contextmanager
    def _operation(self) -> Iterator[None]:
        """Migrate the schema if necessary, limit the duration of the block, and log the start and end of an outage."""
        timeout_error = StoreUnavailableError(f"the database has not responded within {STATEMENT_SECONDS:g} s")
        try:
            with gevent.Timeout(STATEMENT_SECONDS, timeout_error):
                with self._migration:
                    if not self._is_migrated:
                        apply_migrations(self._pool, read_sql(__package__, "migrations"), "collab_migrations")
                        self._is_migrated = True
                yield
        except StoreUnavailableError as error:
            self._on_failure()
            if self._failed_at is None:
                log.error("collab.store: documents are unavailable: %s", error)
            self._failed_at = time.monotonic()
            raise
        if self._failed_at is not None and time.monotonic() > self._failed_at + RECOVERY_SECONDS:
            log.info("collab.store: documents are available again")
            self._failed_at = None


class _Writer:
    """Implements `Writer` in the transaction that holds a room's lock."""

    def __init__(self, run: Run, settings: Collab, notifies: bool):
        self._run = run
        self._settings = settings
        self._notifies = notifies

    def read(self, name: str, known: Version | None) -> Log:
        return _read(self._run, name, known)

    def append(self, name: str, known: Version, updates: Sequence[bytes]) -> Version:
        """Append `updates` to the version `known`, and return the new version. Raises LookupError if it is gone."""
        previous = known
        if not known.id:  # The room has no document yet.
            previous = known._replace(id=self._create(name))
        version = previous.appended(updates)
        parameters = {
            "after": known.last,
            "updates": list(updates),
            "now": int(time.time()),
            "notifies": self._notifies,
            "change": secrets.randbits(63),  # It identifies this change in the room's notification.
            "debounce": self._settings.change_debounce / 1000,
            "max_delay": self._settings.change_max_delay / 1000,
        }
        if not self._run(APPEND, {**version._asdict(), **parameters}):
            raise LookupError(f"the document of room {name!r} was removed during a write")
        return version

    def replace(self, name: str, known: Version, snapshot: bytes) -> None:
        self._run(REPLACE, {**known._asdict(), "snapshot": snapshot, "size": len(snapshot)})

    def remove(self, name: str) -> None:
        self._run("DELETE FROM fastcore.collab_rooms WHERE name = %(name)s", {"name": name.encode()})

    def _create(self, name: str) -> int:
        # Create one document at a time, so that nodes cannot exceed the limit together. No room's name is empty.
        self._run("SELECT pg_advisory_xact_lock(%(key)s)", {"key": _lock_key(self._settings.store_schema, "")})
        rows = self._run(CREATE, {"name": name.encode(), "limit": self._settings.limits.rooms})
        if not rows:
            raise StorageLimitError("rooms")
        return int(rows[0][0])


def _read(run: Run, name: str, known: Version | None) -> Log:
    [(*version, snapshot, updates)] = run(READ, {"name": name.encode(), **(known or Version(0, 0, 0, 0, 0))._asdict()})
    return Log(Version(*version), snapshot, updates)


def _timeouts() -> str:
    return TIMEOUTS.format(seconds=LOCK_IDLE_SECONDS, wait=STATEMENT_SECONDS)


def _lock_key(schema: str, name: str) -> int:
    return int.from_bytes(hashlib.blake2b(f"{schema} {name}".encode(), digest_size=8).digest()) >> 1


@contextlib.contextmanager
def _heartbeats(run: Run) -> Iterator[None]:
    """Keep a transaction from being idle for LOCK_IDLE_SECONDS during the `with` block."""

    def send() -> None:
        with contextlib.suppress(StoreUnavailableError):  # The transaction's next statement fails too.
            while not is_done.wait(HEARTBEAT_SECONDS):
                run("SELECT", {})  # PostgreSQL accepts this as the shortest possible query.

    is_done = Event()
    sender = gevent.spawn(send)
    try:
        yield
    finally:
        is_done.set()
        sender.join()
