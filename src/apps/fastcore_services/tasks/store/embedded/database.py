"""What is on the disk: keyspaces of one `fastcore.lsm.Store`, and the shape of their values.

| keyspace | key | value |
|---|---|---|
| jobs | jid | Job |
| leases | jid | Lease |
| dead | time of death, 8 bytes; jid | |
| unique | likeness | jid |
| receipts | jid | Receipt |
| idempotency | Idempotency-Key | its record |
| tracks | jid | Tracked |
| steps | jid of a workflow step that is not enqueued yet | JOB_PARENT and a jid, or BATCH_PARENT and a bid |
| groups | bid | Group |
| results | bid, 0, the member's place, 4 bytes | its result |
| schedules | name | Schedule |
| queues | name | QueueSettings |
| starts | "key:" and key of a limit, or "queue:" and a queue's name | its Limit and Starts |
| meta | "token" | the end of the numbers that are reserved |

Values are msgpack. What is only kept for a time expires in the store itself.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from os import PathLike
from typing import Final

import msgspec
from msgspec import Struct

from fastcore import lsm
from fastcore.disk import Disk
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.limits import Limit, Starts
from fastcore_services.tasks.store.duplicates import Receipt
from fastcore_services.tasks.store.interface import Refused, StoreFailed

UNTIL_SYNC: Final = "memory"
"""The durability of all writes. The broker calls `Database.sync` before it replies, so that writes share a sync."""

JOB_PARENT, BATCH_PARENT = b"j", b"b"


class Lease(Struct, array_like=True):
    """A job that a worker has. Times are milliseconds since 1970."""

    jid: str
    queue: str
    worker: str
    token: int
    claimed: int
    until: int
    linked: bool = False
    limit: str = ""
    """Key of the limit it counts for."""
    cancelled: bool = False
    doubtful: bool = False
    """Its worker may never have heard of it."""


class Tracked(Struct, array_like=True):
    """What is said of a job that is tracked."""

    updated: int
    state: str = ""
    """Of one that has ended; empty: the job is there."""
    percent: int | None = None
    desc: str | None = None
    result: bytes = b""
    """JSON."""
    failure: bytes = b""


class QueueSettings(Struct, array_like=True):
    paused: bool = False
    limit: Limit | None = None


encode = msgspec.msgpack.Encoder().encode
job_of = msgspec.msgpack.Decoder(Job).decode
lease_of = msgspec.msgpack.Decoder(Lease).decode
tracked_of = msgspec.msgpack.Decoder(Tracked).decode
receipt_of = msgspec.msgpack.Decoder(Receipt).decode
group_of = msgspec.msgpack.Decoder(Group).decode
settings_of = msgspec.msgpack.Decoder(QueueSettings).decode
started_of = msgspec.msgpack.Decoder(tuple[Limit, Starts]).decode
schedule_of = msgspec.json.Decoder(Schedule).decode  # has a job's JSON in it


class Database:
    """Raises `fastcore.lsm.StoreError` when it cannot be opened, which names the directory."""

    def __init__(self, where: "str | PathLike[str] | Disk", clock: Callable[[], float], segment_bytes: int):
        self.store = lsm.Store(where, clock=clock, segment_bytes=segment_bytes)
        space = self.store.keyspace
        self.jobs, self.leases, self.dead, self.unique = space("jobs"), space("leases"), space("dead"), space("unique")
        self.tracks, self.groups, self.results = space("tracks"), space("groups"), space("results")
        self.receipts, self.idempotency = space("receipts"), space("idempotency")
        self.steps = space("steps")
        self.schedules, self.queues, self.starts, self.meta = (
            space("schedules"),
            space("queues"),
            space("starts"),
            space("meta"),
        )

    def batch(self) -> lsm.WriteBatch:
        return self.store.write_batch()

    @contextmanager
    def errors(self) -> Iterator[None]:
        """Raises Refused when the disk is full, StoreFailed when it failed."""
        try:
            yield
        except lsm.DiskFullError as error:
            raise Refused("FULL", f"the disk is full: {error}") from error
        except lsm.StoreError as error:
            raise StoreFailed(str(error)) from error

    def write(self, batch: lsm.WriteBatch, urgent: bool = False) -> None:
        """All of it or nothing. urgent: also when the disk is full, for as long as its reserve lasts."""
        with self.errors():
            self.store.write(batch, durability=UNTIL_SYNC, urgent=urgent)

    def put(self, space: lsm.Keyspace, key: bytes, value: bytes, ttl: float | None = None) -> None:
        """One small thing; urgent."""
        batch = space.write_batch()
        batch.put(key, value, ttl=ttl)
        self.write(batch, urgent=True)

    def delete(self, space: lsm.Keyspace, key: bytes) -> None:
        with self.errors():
            space.delete(key, durability=UNTIL_SYNC)

    @contextmanager
    def together(self) -> Iterator[None]:
        """What is written inside takes one sync, unless somebody waits for it before."""
        with self.errors():
            self.store.hold()
            try:
                yield
            finally:
                self.store.release()

    def sync(self) -> None:
        with self.errors():
            self.store.sync()

    def clear(self) -> None:
        """Every job, what is known of them, and what was said of queues."""
        batch = self.batch()
        kept = (self.schedules, self.meta)
        for name in self.store.keyspaces():
            if name not in [space.name for space in kept]:
                batch.delete_range(keyspace=self.store.keyspace(name))
        self.write(batch)


def to_store(schedule: Schedule) -> bytes:
    return msgspec.json.encode(schedule)
