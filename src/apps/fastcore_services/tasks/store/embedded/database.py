"""The on-disk layout: the keyspaces of one `fastcore.lsm.Store` and their record types.

| keyspace | key | value |
|---|---|---|
| jobs | jid | Job |
| payloads | time of creation, 8 bytes; jid, 0; part, 1 byte; offset, 4 bytes | a chunk of a large job |
| leases | jid | Lease |
| dead | time of death, 8 bytes; jid | |
| unique | uniqueness key | jid |
| receipts | jid | Receipt |
| idempotency | Idempotency-Key | its record |
| tracks | jid | Tracked |
| history | jid | its position, 8 bytes; FinishedJob |
| workflows | id | Workflow |
| workflow_order | time of creation, 8 bytes; id | |
| workflow_timers | the workflow's `wake_at`, 8 bytes; id | |
| step_states | workflow id, 0, the step's number, 4 bytes | Step |
| step_definitions | as in step_states | Definition |
| step_outputs | as in step_states | the step's result or failure |
| step_ids | jid | the step's key in step_states |
| schedules | name | Schedule |
| queues | name | QueueSettings |
| purges | name of a queue whose purged jobs are not all deleted yet | the number of the purge, 8 bytes |
| limits | key of a limit whose values have changed while it was in use | Limit |
| starts | "key:" and key of a limit, or "queue:" and a queue's name | its Limit and Starts |
| format-1 | | |
| meta | "token" | the highest reserved fencing token |
| meta | "restored" | |
| meta | "moved" | Moved |

Records are msgpack, except for schedules, outputs and the history, which are JSON. Temporary records use the
engine's TTLs.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager
from os import PathLike
from typing import Any, Final

import msgspec
from msgspec import Struct

from fastcore import lsm
from fastcore.disk import Disk
from fastcore_client._shared.job_options import Limit
from fastcore_client.job import LARGE_BYTES
from fastcore_services.tasks.core import retired_batches, unreadable
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.duplicates import Receipt
from fastcore_services.tasks.core.finished import Tracked
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.limits import Starts
from fastcore_services.tasks.store.embedded.payloads import Payloads
from fastcore_services.tasks.store.interface import RejectedError, StoreUnavailableError

UNTIL_SYNC: Final = "memory"
"""Durability level of all writes: they are buffered until the broker calls `Database.sync` before it replies."""

SEGMENT_BYTES = 66 << 20
"""The size of the log's segments. One write can use half of it, and must hold the largest workflow with a copy of its
first step."""

FORMAT = "format-1"
"""An empty keyspace whose name is the version of this layout. Unlike a record, a name survives a repair."""

TOKEN = b"token"
MOVED = b"moved"
RESTORED = b"restored"
"""Metadata key that marks a copy of a store whose original may since have issued more fencing tokens."""


class Lease(Struct, array_like=True, gc=False):
    """A worker's lease on a job. Times are Unix milliseconds."""

    jid: str
    queue: str
    worker: str
    token: int
    claimed: int
    until: int
    linked: bool = False
    limit: str = ""
    """Key of the rate or concurrency limit (`custom.limit`) that the job counts against, or empty if it has none."""
    cancelled: bool = False
    unconfirmed: bool = False
    """Whether the fetch reply may have been lost before it reached the worker."""


class QueueSettings(Struct, array_like=True):
    paused: bool = False
    limit: Limit | None = None


class Moved(Struct):
    """Marks a store whose contents have been, or may have been, moved to PostgreSQL."""

    id: str
    destination: str
    is_done: bool = False

    def describe(self) -> str:
        """Return why the store must not be used, and what to do instead."""
        problem = (
            f"the jobs in this directory were moved to {self.destination}; start the broker with --store"
            if self.is_done
            else f"a move to {self.destination} was interrupted; run the same `fastcore tasks migrate` again"
        )
        return f"{problem}. To abandon that database instead, run `fastcore tasks migrate --unlock`"


encode = msgspec.msgpack.Encoder().encode
decode_lease = msgspec.msgpack.Decoder(Lease).decode
decode_tracked = msgspec.msgpack.Decoder(Tracked).decode
decode_receipt = msgspec.msgpack.Decoder(Receipt).decode
decode_settings = msgspec.msgpack.Decoder(QueueSettings).decode
decode_limit = msgspec.msgpack.Decoder(Limit).decode
decode_starts = msgspec.msgpack.Decoder(tuple[Limit, Starts]).decode
encode_schedule = msgspec.json.encode
decode_schedule = msgspec.json.Decoder(Schedule).decode  # Schedules use JSON because they embed a job's raw JSON.


class Database:
    """The LSM store that holds the broker's data.

    Raises:
        fastcore.lsm.StoreError: The store cannot be opened.
        StoreUnavailableError: Its records have another layout. They are left unchanged.
    """

    def __init__(
        self, location: str | PathLike[str] | Disk, clock: Callable[[], float], segment_bytes: int, **options: Any
    ):
        # Jobs are mostly scanned or found in memory, so larger blocks with their smaller index are the better choice.
        options.setdefault("block_bytes", 8192)
        # Half a segment is the most for which the log reserves disk space.
        options.setdefault("record_bytes_max", segment_bytes // 2)
        options.setdefault("buffer_bytes_max", segment_bytes // 2)
        self.store = lsm.Store(location, clock=clock, segment_bytes=segment_bytes, **options)
        names = self.store.keyspaces()
        # An empty keyspace with the name FORMAT marks the version of the storage format.
        if "jobs" in names and FORMAT not in names:
            self.store.close()
            raise StoreUnavailableError(
                "the data directory was written by a version of fastcore whose format this one cannot read; finish its "
                "jobs with that version, and then use an empty directory"
            )
        keyspace = self.store.keyspace
        keyspace(FORMAT)  # It is created first, so that an interrupted first start leaves a usable store.
        self.jobs = keyspace("jobs")
        self.payloads = Payloads(keyspace("payloads"))
        self.leases = keyspace("leases")
        self.dead = keyspace("dead")
        self.unique = keyspace("unique")
        self.tracks = keyspace("tracks")
        self.receipts = keyspace("receipts")
        self.idempotency = keyspace("idempotency")
        self.history = keyspace("history")
        self.workflows = keyspace("workflows")
        self.workflow_order = keyspace("workflow_order")
        self.workflow_timers = keyspace("workflow_timers")
        self.step_ids = keyspace("step_ids")
        self.step_states = keyspace("step_states")
        self.step_definitions = keyspace("step_definitions")
        self.step_outputs = keyspace("step_outputs")
        self.schedules = keyspace("schedules")
        self.queues = keyspace("queues")
        self.purges = keyspace("purges")
        self.limits = keyspace("limits")
        self.starts = keyspace("starts")
        self.meta = keyspace("meta")
        self._is_full = False
        self._full_checked_at: int | None = None
        try:
            self._retire_batches(round(clock() * 1000))
        except BaseException:
            self.store.close()
            raise

    def _retire_batches(self, now: int) -> None:
        """Dead-letter the pending callbacks of the batches that release 0.1.0 has left, and drop their keyspaces."""
        names = self.store.keyspaces()
        if "groups" in names:
            for _, record in self.store.keyspace("groups").scan(fill_cache=False):
                batch = self.store.write_batch()
                for job in retired_batches.pending_callbacks(retired_batches.decode_batch(record), now):
                    key = job.jid.encode()
                    if key not in self.jobs:  # An interrupted start may have stored it already.
                        batch.put(key, encode(job), keyspace=self.jobs)
                        batch.put(job.died.to_bytes(8, "big") + key, b"", keyspace=self.dead)
                if len(batch):
                    self.write(batch, urgent=True)
            self.sync()
        for name in ("groups", "results", "callbacks"):
            if name in names:
                self.store.drop_keyspace(name)

    def is_full(self, now: int) -> bool:
        """Return whether the disk is full. The check is slow, so it runs only once per second or after a rejection."""
        if self._full_checked_at != now // 1000:
            self._is_full = self.store.stats().log.full
            self._full_checked_at = now // 1000
        return self._is_full

    def decode_job(self, key: bytes, record: bytes) -> Job:
        """Decode a record of `jobs`, or return a substitute for it. For a large job, the result is only a stub."""
        job = unreadable.decode_job(key.decode(), record)
        if job.fault and job.jobtype == unreadable.JOBTYPE:  # The damage may have cost the time of death.
            deaths = (entry[:8] for entry in self.dead.scan(include_value=False) if entry[8:] == key)
            job.died = int.from_bytes(next(deaths, b""), "big")
        return job

    def put_job(self, batch: lsm.WriteBatch, job: Job) -> None:
        batch.put(job.jid.encode(), encode(self.payloads.detach(job, batch)), keyspace=self.jobs)

    def moved(self) -> Moved | None:
        packed = self.meta.get(MOVED)
        return None if packed is None else msgspec.msgpack.decode(packed, type=Moved)

    def unfinished_purges(self) -> dict[str, int]:
        return {queue.decode(): int.from_bytes(number, "big") for queue, number in self.purges.scan()}

    def highest_token(self, now: int) -> int:
        """Return an upper bound on the fencing tokens that have been issued. `now` is in Unix milliseconds.

        For a restored store, that is the time in microseconds. No broker issues a million tokens per second, so it
        exceeds every token issued since the backup, also by earlier restores of it. It stays below 2**53, so clients
        that parse JSON numbers as doubles read it exactly.
        """
        stored = int.from_bytes(self.meta.get(TOKEN, b""), "big")
        if RESTORED in self.meta:
            return max(stored, now * 1000)
        return stored

    def errors(self) -> AbstractContextManager[None]:
        """Translate a full disk or oversized write into RejectedError, and other errors into StoreUnavailableError."""
        return _Errors(self)

    def translate(self, error: lsm.StoreError) -> Exception:
        """Return the exception that `errors` raises in place of `error`."""
        if isinstance(error, lsm.DiskFullError):
            self._full_checked_at = None  # The cached result of the disk check is now out of date.
            return RejectedError("FULL", f"the disk is full: {error}")
        if isinstance(error, lsm.TooLargeError):
            return RejectedError(
                "TOOLARGE",
                "the embedded store writes at most 33 MB at once, which includes the results that a later step "
                "receives; store large data elsewhere and pass a reference to it",
            )
        return StoreUnavailableError(str(error))

    def write(self, batch: lsm.WriteBatch, urgent: bool = False) -> None:
        """Apply a write batch atomically. If the disk is full, an `urgent` batch may use the emergency space
        reserve.
        """
        # The engine's pause is proportional to a write's size, and would be a pause of all clients.
        throttle = batch.bytes <= LARGE_BYTES
        with self.errors():
            self.store.write(batch, durability=UNTIL_SYNC, urgent=urgent, throttle=throttle)

    def put(self, space: lsm.Keyspace, key: bytes, value: bytes, ttl: float | None = None) -> None:
        """Write one small record. If the disk is full, the write uses the storage engine's emergency space reserve."""
        batch = space.write_batch()
        batch.put(key, value, ttl=ttl)
        self.write(batch, urgent=True)

    def delete(self, space: lsm.Keyspace, key: bytes) -> None:
        with self.errors():
            space.delete(key, durability=UNTIL_SYNC)

    def group_commit(self) -> AbstractContextManager[None]:
        """Combine all writes inside the `with` block into one fsync. Calling `sync` can force one earlier."""
        return _GroupCommit(self)

    def sync(self) -> None:
        with self.errors():
            self.store.sync()

    def flush(self) -> None:
        """Write the memtables to table files."""
        with self.errors():
            for name in self.store.keyspaces():
                self.store.keyspace(name).flush()

    def clear(self) -> None:
        """Delete all records except schedules and metadata."""
        batch = self.store.write_batch()
        for name in self.store.keyspaces():
            if name not in (FORMAT, self.schedules.name, self.meta.name):
                batch.delete_range(keyspace=self.store.keyspace(name))
        self.write(batch)


# Every request enters these context managers, and `contextlib.contextmanager` costs several times as much as a class.


class _Errors:
    __slots__ = ("_db",)

    def __init__(self, db: Database):
        self._db = db

    def __enter__(self) -> None:
        return None

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, lsm.StoreError):
            raise self._db.translate(error) from error


class _GroupCommit(_Errors):
    __slots__ = ()

    def __enter__(self) -> None:
        try:
            self._db.store.hold()
        except lsm.StoreError as error:
            raise self._db.translate(error) from error

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        try:
            self._db.store.release()
        except lsm.StoreError as failure:
            error = failure
        super().__exit__(kind, error, traceback)
