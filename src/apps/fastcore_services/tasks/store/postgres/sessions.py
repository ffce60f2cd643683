"""Workers' heartbeats and state, which all brokers share through the database.

Each broker stores a session row for every worker that is connected to it. A worker counts as alive while at least one
of its sessions has not expired. It can therefore switch brokers without losing its jobs.
"""

from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec import Struct

from fastcore_services.tasks.core.nesting import is_too_deep
from fastcore_services.tasks.core.workers import DESCRIPTION_FIELDS, Worker
from fastcore_services.tasks.store.interface import RejectedError
from fastcore_services.tasks.store.postgres.batching import CallBatcher, isolate_rejected
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import ConnectionPool, Row

FLUSH_MS = 250
"""Milliseconds for which updates to workers' last-seen times are buffered before they are written to the database."""
RESOLUTION = 60
"""Maximum number of times per heartbeat timeout that a worker's requests update its last-seen time in the database."""
RECONNECT_MS_MIN = 5000
HELLO_BYTES_MAX = 4096

_encode = msgspec.json.Encoder().encode


class Info(Struct):
    """Descriptive data about a worker's session, shown in the admin API and web console."""

    started: int
    connections: int = 0
    rss_kb: int = 0
    hello: dict[str, Any] = {}
    queues: list[str] = []


_decode_info = msgspec.json.Decoder(Info).decode


def reconnect_ms(timeout: int) -> int:
    """Return the milliseconds that a disconnected worker has to reconnect, given its heartbeat `timeout` in ms.

    The grace period is needed because a proxy may close a healthy worker's connection, and the worker only notices when
    it sends its next heartbeat.
    """
    return min(timeout, max(RECONNECT_MS_MIN, timeout // 3))


def _is_small(hello: dict[str, Any]) -> bool:
    """Return whether a worker's self-reported details (`hello`) are within the size and nesting limits for storage."""
    text = _encode(hello)
    return len(text) <= HELLO_BYTES_MAX and not is_too_deep(text)


def check_accepted(worker: Worker) -> None:
    """Raise RejectedError if the database cannot store the worker's session."""
    if worker.rejection:
        raise RejectedError("ERR", f"the database cannot store the worker {worker.wid!r}: {worker.rejection}")


class Sessions:
    """Tracks this broker's workers, and writes their heartbeats to the database in batches."""

    def __init__(self, db: ConnectionPool, membership: Membership):
        self._db = db
        self._membership = membership
        self._connected: dict[str, Worker] = {}
        self._unrecorded: dict[str, Worker] = {}
        """The workers whose latest heartbeat has not been written yet."""
        self._greeted: set[str] = set()
        """The ids of the workers that have sent HELLO since the last write."""
        self._disconnected: set[str] = set()
        """The ids of the workers that have closed their last connection since the last write."""
        self._write = CallBatcher(self._write_unrecorded)
        self.flush_at: int | None = None

    def connect(self, wid: str, hello: dict[str, Any], timeout: int, now: int) -> Worker:
        """Register a new connection of the worker with id `wid`, and return the worker.

        Args:
            hello: The fields of the worker's HELLO command, such as its hostname and pid.
            timeout: Milliseconds without a heartbeat after which the worker is considered dead.
        """
        worker = self._connected.setdefault(wid, Worker(wid, timeout, now, started=now))
        described: dict[str, Any] = {name: hello[name] for name in DESCRIPTION_FIELDS if name in hello}
        worker.hello = described if _is_small(described) else {}
        worker.timeout = timeout
        worker.recorded = 0  # The next fetch must first write the session.
        worker.connections += 1
        self._greeted.add(wid)
        self._disconnected.discard(wid)
        self.touch(worker, now, force=True)
        return worker

    def disconnect(self, worker: Worker, now: int) -> None:
        """Record that one of a worker's connections has closed.

        A worker with no connection left is considered dead unless it reconnects in time (see `reconnect_ms`).
        """
        worker.connections -= 1
        if self._connected.get(worker.wid) is worker:
            self.touch(worker, now, force=True)  # Write the new number of connections, even after a recent heartbeat.
            if worker.connections <= 0:
                del self._connected[worker.wid]
                self._disconnected.add(worker.wid)

    def touch(self, worker: Worker, now: int, *, force: bool = False) -> None:
        """Count a worker's request as a heartbeat, to be written by a later `flush`.

        The write is skipped if a heartbeat was written recently, unless `force` is set.
        """
        worker.seen = now
        needs_write = force or now - worker.recorded >= worker.timeout // RESOLUTION
        if needs_write and self._connected.get(worker.wid) is worker:
            self._schedule(worker, now)

    def beat(self, worker: Worker, now: int) -> None:
        """Record a heartbeat now, and refresh the worker's state. The worker need not be connected to this broker."""
        worker.seen = now
        self._disconnected.discard(worker.wid)
        self._schedule(worker, now)
        self.flush()
        check_accepted(worker)

    def _schedule(self, worker: Worker, now: int) -> None:
        self._unrecorded[worker.wid] = worker
        if self.flush_at is None:
            self.flush_at = now + FLUSH_MS

    def flush(self) -> None:
        """Write the pending heartbeats. If that raises StoreUnavailableError, they are kept for the next call.

        A heartbeat that the database rejects is dropped; see `check_accepted`.
        """
        self._write(None)

    def _write_unrecorded(self, callers: list[None]) -> Sequence[None]:
        """Write the pending heartbeats in one statement. If that fails, they stay pending.

        `CallBatcher` expects one result per caller. These calls have neither arguments nor results, so `callers`, a
        list of None, is returned as it is.
        """
        self._membership.follow_clock_if_set()
        workers = self._unrecorded
        greeted = self._greeted
        disconnected = self._disconnected
        flush_at = self.flush_at
        if not workers:
            return callers
        self._unrecorded = {}
        self._greeted = set()
        self._disconnected = set()
        self.flush_at = None
        beats = {wid: self._session(worker, wid in greeted, wid in disconnected) for wid, worker in workers.items()}

        def reject(beat: dict[str, Any], error: RejectedError) -> None:
            workers[beat["wid"]].rejection = str(error)

        try:
            rows = isolate_rejected(self._write_beats, [*beats.values()], reject)
        except BaseException:
            # Put the heartbeats back. What was recorded during the write is newer, and takes precedence.
            self._greeted |= greeted
            self._disconnected |= disconnected - self._unrecorded.keys()
            self._unrecorded = workers | self._unrecorded
            self.flush_at = flush_at
            raise
        for wid, state, cancelled in rows:
            worker = workers[wid]
            worker.recorded = beats[wid]["seen"]
            worker.state = state
            worker.cancelled = set(cancelled)
            worker.rejection = ""
        return callers

    def _write_beats(self, beats: list[dict[str, Any]]) -> list[Row]:
        return self._db.run("SELECT * FROM fastcore.heartbeat(%s, %s)", (self._membership.id, _encode(beats).decode()))

    def _to_json(self, value: object) -> str:
        return self._db.storable_json(_encode(value).decode())

    def _session(self, worker: Worker, greeted: bool, disconnected: bool) -> dict[str, Any]:
        """Return a worker's entry for `fastcore.heartbeat`. A disconnected worker's session expires sooner."""
        hello = worker.hello
        queues = list(worker.queues)
        lifetime = reconnect_ms(worker.timeout) if disconnected else worker.timeout
        return {
            "wid": worker.wid,
            "seen": worker.seen,
            "timeout": worker.timeout,
            "expires": self._membership.at(worker.seen) + lifetime,
            # The host name and process ID tell apart the processes that use the same worker id.
            "process": self._to_json([hello.get("hostname"), hello["pid"]]) if "pid" in hello else None,
            "info": self._to_json(Info(worker.started, worker.connections, worker.rss_kb, hello, queues)),
            "greeted": greeted,
        }

    def signal(self, wid: str, state: str) -> None:
        """Tell worker `wid` to stop fetching jobs (`state` is "quiet") or to exit ("terminate").

        Does nothing if the worker is unknown or has already been told to exit.
        """
        self.flush()
        self._db.run(
            "INSERT INTO fastcore.workers AS w (wid, state, process)"
            " SELECT wid, %s, process FROM fastcore.sessions WHERE wid = %s ORDER BY seen DESC LIMIT 1"
            " ON CONFLICT (wid) DO UPDATE SET state = excluded.state, process = excluded.process"
            " WHERE w.state <> 'terminate'",
            (state, wid),
        )

    def find(self, wid: str, now: int) -> Worker | None:
        """Return the worker if it is connected to this broker, or alive according to the database."""
        worker = self._connected.get(wid)
        if worker is not None:
            return worker
        for worker in self.alive(now):
            if worker.wid == wid:
                worker.connections = 0  # The worker has no connection to this broker.
                return worker
        return None

    def alive(self, now: int) -> list[Worker]:
        """Return the living workers of all brokers, without their jobs."""
        self.flush()
        rows = self._db.run(
            "SELECT wid, s.timeout, s.seen, s.info, coalesce(w.state, ''), b.id IS NOT NULL"
            " FROM fastcore.sessions s JOIN fastcore.worker_expiries e USING (wid)"
            " LEFT JOIN fastcore.workers w USING (wid) LEFT JOIN fastcore.brokers b ON b.id = s.broker"
            " WHERE e.expires > %s AND w.departed IS NOT TRUE ORDER BY wid, s.seen DESC",
            (self._membership.at(now),),
        )
        # A worker has one session per broker that it has used. They are merged, and the newest comes first.
        workers: dict[str, Worker] = {}
        for wid, timeout, seen, text, state, is_broker_alive in rows:
            info = _decode_info(text)
            worker = workers.setdefault(wid, Worker(wid, timeout, seen, started=info.started, state=state))
            worker.started = min(worker.started, info.started)
            worker.hello = worker.hello or info.hello
            worker.rss_kb = worker.rss_kb or info.rss_kb
            worker.connections += info.connections if is_broker_alive else 0
            worker.queues.update(info.queues)
        return list(workers.values())
