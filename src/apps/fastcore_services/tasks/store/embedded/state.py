"""What the broker has in memory, and how it comes back after a restart."""

import contextlib
import logging

from fastcore import lsm
from fastcore.jobindex import JobIndex
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.limits import Usage
from fastcore_services.tasks.core.workers import Workers
from fastcore_services.tasks.store.counters import Counts
from fastcore_services.tasks.store.embedded.database import (
    Database,
    Lease,
    QueueSettings,
    encode,
    job_of,
    lease_of,
    schedule_of,
    settings_of,
    started_of,
)
from fastcore_services.tasks.store.embedded.expiry_counter import ExpiryCounter
from fastcore_services.tasks.store.embedded.queue_index import ONE, Waiting
from fastcore_services.tasks.store.interface import Refused, Rules, StoreFailed

TOKEN = b"token"
TOKENS_AHEAD = 100_000  # reserved in the store at one time
CLOSED = b"closed"
"""There when the last broker ended in order, so that every answer was sent."""
DOUBTFUL_MS = 1000
"""Of the leases before a crash: the answers to the last ones may not have been sent."""

log = logging.getLogger("fastcore.tasks")


class Holdings:
    """A job is in exactly one of `waiting`, `leases`, and the dead, of which there are `dead`."""

    def __init__(self, db: Database, rules: Rules, now: int):
        self.db, self.rules = db, rules
        self.workers = Workers()
        self.waiting = Waiting(self.job)
        self.leases: dict[str, Lease] = {}
        self.ends = JobIndex()
        """Leases by when they are over. An index, for a heap would keep those that ended early behind a long one."""
        self.schedules: dict[str, Schedule] = {}
        self.queues: dict[str, QueueSettings] = {}
        self.ended: set[str] = set()
        """Tracked jobs, until somebody has looked."""
        self.figures = Counts()
        self.receipts = ExpiryCounter()
        """Counts receipts and idempotency records."""
        self.dead = 0
        self._token = self._tokens_end = int.from_bytes(db.meta.get(TOKEN) or b"\0", "big")
        self._recover(now)

    def _recover(self, now: int) -> None:
        db = self.db
        for key, value in db.queues.scan():
            self.queues[key.decode()] = settings_of(value)
        for key, value in db.schedules.scan():
            self.schedules[key.decode()] = schedule_of(value)
        for _, value in db.starts.scan(prefix=b"key:"):
            self.waiting.remember(*started_of(value), now)
        for space in (db.receipts, db.idempotency):
            for key in space.scan(include_value=False):
                if (entry := space.get_entry(key)) is not None and entry.expires is not None:
                    self.receipts.add(round(entry.expires * 1000), now)
        for key, value in db.leases.scan():
            lease = lease_of(value)
            if key not in db.jobs:
                self._remove_orphan(db.leases, key, lease.jid)
                continue
            self.take(lease)
            worker = self.workers.recovered(lease.worker, self.rules.worker_timeout, now)
            worker.jobs.add(lease.jid)
            if lease.limit:
                limit = self.job(lease.jid).options.limit
                if limit is not None:
                    self.waiting.recovered(limit)
        in_order = db.meta.get(CLOSED) is not None
        newest = max((lease.claimed for lease in self.leases.values()), default=0)
        for lease in self.leases.values():
            if lease.doubtful or (not in_order and lease.claimed > newest - DOUBTFUL_MS):
                self.doubt(lease, now)
        if in_order:
            with contextlib.suppress(Refused):  # Even the reserve is used up, so no lease can be written either.
                db.delete(db.meta, CLOSED)
        leases, add = self.leases, self.waiting.add
        for _, value in db.jobs.scan(fill_cache=False):
            job = job_of(value)
            if job.died:
                self.dead += 1
            elif job.jid not in leases:
                add(job, now)
        for key in db.dead.scan(include_value=False, fill_cache=False):
            if key[8:] not in db.jobs:
                self._remove_orphan(db.dead, key, key[8:].decode())
        for queue, settings in self.queues.items():
            self.settle_queue(queue, settings)

    def _remove_orphan(self, space: lsm.Keyspace, key: bytes, jid: str) -> None:
        """Delete a reference to a job that `fastcore store repair` could not recover."""
        log.warning("job %s is missing from the store, probably after a repair; removing the reference to it", jid)
        with contextlib.suppress(Refused):
            self.db.delete(space, key)

    def settle_queue(self, queue: str, settings: QueueSettings) -> None:
        """As its settings say."""
        self.queues[queue] = settings
        (self.waiting.ready.pause if settings.paused else self.waiting.ready.resume)(queue)
        running = sum(lease.queue == queue for lease in self.leases.values()) if settings.limit else 0
        started = self.db.starts.get(b"queue:" + queue.encode())
        self.waiting.limit_queue(queue, settings.limit, Usage(running, started_of(started)[1] if started else []))

    def forget_queue(self, queue: str) -> None:
        """One without jobs that wait."""
        self.queues.pop(queue, None)
        self.waiting.limit_queue(queue, None, Usage())
        self.waiting.ready.drop(queue)

    def job(self, jid: str) -> Job:
        """One that is known to be there."""
        job = self.find(jid)
        if job is None:
            raise StoreFailed(f"job {jid!r} is known and not in the store")
        return job

    def find(self, jid: str) -> Job | None:
        packed = self.db.jobs.get(jid.encode())
        return None if packed is None else job_of(packed)

    def has_room_for_receipt(self, now: int) -> bool:
        return self.receipts.count(now) < self.rules.receipts_max

    def take(self, lease: Lease) -> None:
        self.leases[lease.jid] = lease
        self.ends.add(lease.jid, ONE, 0, lease.until)

    def doubt(self, lease: Lease, now: int) -> None:
        """An answer was lost. Unless it is heard of within the time that a worker may be silent, it is over."""
        self._keep_doubt(lease, True)
        self.ends.move(lease.jid, run_at=min(lease.until, now + self.rules.worker_timeout))

    def trust(self, lease: Lease) -> None:
        """Its worker has it."""
        if lease.doubtful:
            self._keep_doubt(lease, False)
            self.ends.move(lease.jid, run_at=lease.until)

    def _keep_doubt(self, lease: Lease, doubtful: bool) -> None:
        if lease.doubtful != doubtful:
            lease.doubtful = doubtful
            with contextlib.suppress(Refused):  # a full disk: it matters only to the next broker
                self.db.put(self.db.leases, lease.jid.encode(), encode(lease))

    def give_up(self, lease: Lease, now: int) -> None:
        del self.leases[lease.jid]
        self.ends.remove(lease.jid)
        if (worker := self.workers.by_wid.get(lease.worker)) is not None:
            worker.jobs.discard(lease.jid)
            worker.cancelled.discard(lease.jid)
        self.waiting.ended(lease.queue, lease.limit, now)

    def need_tokens(self, n: int) -> None:
        """Before jobs are taken out of `waiting`: then nothing can go wrong any more."""
        if self._token + n > self._tokens_end:
            end = self._tokens_end + n + TOKENS_AHEAD
            self.db.put(self.db.meta, TOKEN, end.to_bytes(8, "big"))
            self._tokens_end = end

    def next_token(self) -> int:
        """One of those that were needed."""
        self._token += 1
        return self._token

    def clear(self) -> None:
        """Every job is gone, and what was said of queues; workers and schedules stay."""
        self.queues.clear()
        self.waiting.queue_limits.clear()
        self.waiting.clear()
        self.leases.clear()
        self.ends.clear()
        self.receipts = ExpiryCounter()
        self.dead = 0
        for worker in self.workers.by_wid.values():
            worker.jobs.clear()
            worker.cancelled.clear()
