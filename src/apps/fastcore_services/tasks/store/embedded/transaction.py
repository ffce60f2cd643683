"""What one call changes: written in one batch, and only then true in memory."""

from typing import TYPE_CHECKING

import msgspec

from fastcore_services.tasks.core import chains, limits, reports
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.job import Custom, Job, made_job, to_json
from fastcore_services.tasks.core.reports import Failed
from fastcore_services.tasks.core.retry import Random
from fastcore_services.tasks.core.timestamps import time_after
from fastcore_services.tasks.store import duplicates
from fastcore_services.tasks.store.embedded.database import (
    BATCH_PARENT,
    JOB_PARENT,
    Lease,
    Tracked,
    encode,
    group_of,
    receipt_of,
    to_store,
)
from fastcore_services.tasks.store.embedded.queue_index import QUEUES_MAX, Line
from fastcore_services.tasks.store.interface import Refused

if TYPE_CHECKING:
    from fastcore_services.tasks.store.embedded.state import Holdings

GROUP_SECONDS = 30 * 86_400


class Turn:
    """Used once. What it was told is not done before `commit`, which does all of it or nothing."""

    def __init__(self, held: "Holdings", now: int, dice: Random):
        self._held, self._now, self._dice = held, now, dice
        self._batch = held.db.batch()
        self._come: dict[str, Job] = {}
        """They wait from now on."""
        self._gone: list[Job] = []
        """They waited."""
        self._buried: dict[str, Job] = {}
        self._over: dict[str, Lease] = {}
        self._groups: dict[str, Group] = {}
        self._likes: dict[bytes, str] = {}
        self._results: dict[bytes, bytes] = {}
        self._ticked: dict[str, Schedule] = {}
        self._dead = 0
        self._ended: list[str] = []
        self._pushed: list[str] = []

    def settled(self, lease: Lease) -> bool:
        """Whether this turn has ended it already."""
        return lease.jid in self._over

    # --- jobs that come ---

    def admit(self, job: Job, *, forced: bool = False, heir: bool = False) -> Refused | None:
        """forced: nobody is there to be refused, so it comes however many there are, and whatever became of its group.
        heir: it has the place of the one before it in its group."""
        held, key = self._held, job.jid.encode()
        if (existing := self._holder_of_id(job)) is not None:
            return duplicates.judge_push(job, existing, job.jid in held.leases)
        like = self._alike(job) if job.unique else ""
        if like == job.jid:  # It has ended, and has `unique_until: end`.
            return duplicates.judge_push(job, None)
        if like:
            return Refused("NOTUNIQUE", f"a job like it is there: {like}")
        if not forced and len(held.waiting) + len(held.leases) + len(self._come) >= held.rules.jobs_max:
            return Refused("FULL", f"there are {held.rules.jobs_max} jobs, as many as may be (limits.jobs)")
        if not forced and len(held.figures.pushed) >= QUEUES_MAX and job.queue not in held.figures.pushed:
            return Refused("FULL", f"at most {QUEUES_MAX} different queues can be used until the broker restarts")
        if job.linked and (refused := self._link(job, forced, heir)) is not None:
            return refused
        self._batch.put(key, encode(job), keyspace=held.db.jobs)
        self._come[job.jid] = job
        self._pushed.append(job.queue)
        return None

    def push_scheduled(self) -> None:
        """Ticks and their jobs in one: neither is there without the other."""
        for schedule in self._held.schedules.values():
            if not schedule.paused and (ticks := schedule.due(self._now)):
                for tick in ticks:
                    self.admit(made_job(schedule.job_at(tick), self._now), forced=True)
                ticked = msgspec.structs.replace(schedule, last=ticks[-1])
                self._batch.put(schedule.name.encode(), to_store(ticked), keyspace=self._held.db.schedules)
                self._ticked[schedule.name] = ticked

    def _holder_of_id(self, job: Job) -> Job | duplicates.Receipt | None:
        existing = self._come.get(job.jid) or self._buried.get(job.jid) or self._held.find(job.jid)
        if existing is None and job.linked and (packed := self._held.db.receipts.get(job.jid.encode())) is not None:
            receipt, options = receipt_of(packed), job.options
            return receipt if options.uses_receipts and receipt.applies_to(options, self._now) else None
        return existing

    def _alike(self, job: Job) -> str:
        """The jid of one that is like it; empty: none."""
        like = self._likes.get(job.unique)
        return (self._held.db.unique.get(job.unique) or b"").decode() if like is None else like

    def _link(self, job: Job, forced: bool, heir: bool) -> Refused | None:
        options = job.options
        if options.uses_receipts and not forced and not self._held.has_room_for_receipt(self._now):
            return duplicates.too_many_receipts(self._held.rules.receipts_max)
        group = self._group(options.bid) if options.bid else None
        if options.bid and not forced and (group is None or group.committed):
            return Refused("ERR", f"there is no open batch {options.bid}")
        if job.unique:
            self._likes[job.unique] = job.jid
            self._batch.put(job.unique, job.jid.encode(), ttl=options.unique_for, keyspace=self._held.db.unique)
        if not heir:
            self._join(job, options)
        self._index_steps(job, options)
        return None

    def _index_steps(self, job: Job, options: Custom) -> None:
        for jid in options.later_steps:
            self._batch.put(jid.encode(), JOB_PARENT + job.jid.encode(), keyspace=self._held.db.steps)

    def _unindex_steps(self, job: Job, options: Custom) -> None:
        for jid in options.later_steps:
            if self._held.db.steps.get(jid.encode()) == JOB_PARENT + job.jid.encode():
                self._batch.delete(jid.encode(), keyspace=self._held.db.steps)

    def _join(self, job: Job, options: Custom) -> None:
        if options.bid and (group := self._group(options.bid)) is not None:
            job.place = group.total
            group.total += 1

    def _follow(self, job: Job, heir: bool = False) -> None:
        if (existing := self._holder_of_id(job)) is not None:
            if duplicates.is_repeated_step(job, existing):
                return
            duplicates.dead_letter_under_new_id(job, "the id is in use", self._now)
        elif self.admit(job, forced=True, heir=heir) is None:
            return
        else:
            reports.not_unique(job, self._alike(job), self._now)
        if not heir:
            self._join(job, job.options)
        self.bury(job)

    # --- jobs that end ---

    def done(self, lease: Lease, result: bytes) -> None:
        """result: JSON, or empty."""
        key, db = lease.jid.encode(), self._held.db
        if lease.linked:
            job = self._held.job(lease.jid)
            options = job.options
            self._unlink(job, options, "success", result)
            if options.then:  # which may be like it
                following = made_job(chains.following(options.then, result or b"null", options.bid), self._now)
                following.place = job.place
                self._follow(following, heir=bool(options.bid))
        self._batch.delete(key, keyspace=db.jobs)
        self._batch.delete(key, keyspace=db.leases)
        self._over[lease.jid] = lease

    def failed(self, lease: Lease, told: Failed) -> reports.Fate:
        job = self._held.job(lease.jid)
        fate = reports.fail(job, told, self._now, self._dice, self._held.rules.crashes_max)
        if lease.cancelled:
            fate = "gone"
        self._batch.delete(lease.jid.encode(), keyspace=self._held.db.leases)
        self._over[lease.jid] = lease
        if fate == "waiting":
            self._wait(job)
        elif fate == "dead":
            self.bury(job)
        else:
            self._remove(job, "cancelled" if lease.cancelled else "dead")
        return fate

    def released(self, lease: Lease, seconds: float) -> None:
        """It waits again, and nothing has happened."""
        job = self._held.job(lease.jid)
        self._batch.delete(lease.jid.encode(), keyspace=self._held.db.leases)
        self._over[lease.jid] = lease
        if lease.cancelled:
            self._remove(job, "cancelled")
        else:
            job.run_at = time_after(self._now, seconds)
            self._wait(job)

    def bury(self, job: Job) -> None:
        """One that was leased, waited, or was to come, is dead."""
        job.died = self._now
        self._buried[job.jid] = job
        db, key = self._held.db, job.jid.encode()
        self._batch.put(key, encode(job), keyspace=db.jobs)
        self._batch.put(self._now.to_bytes(8, "big") + key, b"", keyspace=db.dead)
        self._dead += 1
        if job.linked:
            options = job.options
            self._free_likeness(job, options)
            self._count(options, ended=1)
            self._index_steps(job, options)
            self._ended += options.later_steps
            if options.track_seconds:
                self._ended.append(job.jid)

    def drop(self, job: Job, state: str) -> None:
        """One that waits is gone; state: what is said of it when it is tracked."""
        self._gone.append(job)
        self._remove(job, state)

    def kill(self, job: Job) -> None:
        """One that waits is dead."""
        self._gone.append(job)
        self.bury(job)

    def forget(self, job: Job) -> None:
        """A dead one is gone."""
        db, key = self._held.db, job.jid.encode()
        self._batch.delete(key, keyspace=db.jobs)
        self._batch.delete(job.died.to_bytes(8, "big") + key, keyspace=db.dead)
        self._dead -= 1
        if job.linked:
            self._unindex_steps(job, job.options)

    def requeue(self, job: Job) -> None:
        """One that waits or is dead waits for nothing but its turn."""
        if job.died:
            self._batch.delete(job.died.to_bytes(8, "big") + job.jid.encode(), keyspace=self._held.db.dead)
            job.died = job.failures = job.crashes = 0
            self._dead -= 1
            if job.linked:
                self._count(job.options, ended=-1)
        else:
            self._gone.append(job)
        job.run_at = job.enqueued = self._now
        self._wait(job)

    def _wait(self, job: Job) -> None:
        self._batch.put(job.jid.encode(), encode(job), keyspace=self._held.db.jobs)
        self._come[job.jid] = job

    def _remove(self, job: Job, state: str) -> None:
        self._batch.delete(job.jid.encode(), keyspace=self._held.db.jobs)
        if job.linked:
            self._unlink(job, job.options, state, b"")

    # --- leases ---

    def lease(self, lease: Lease, job: Job) -> None:
        db = self._held.db
        self._batch.put(lease.jid.encode(), encode(lease), keyspace=db.leases)
        waiting = self._held.waiting
        if lease.limit:
            self._remember_starts("key:" + lease.limit, waiting.lines[lease.limit])
        if (whole := waiting.queue_limits.get(lease.queue)) is not None:
            self._remember_starts("queue:" + lease.queue, whole)
        if job.unique and job.options.unique_until == "start":
            self._free_likeness(job, job.options, started=True)

    def _remember_starts(self, name: str, line: Line) -> None:
        if line.limit.rate is not None:
            seconds = (limits.remembered_until(line.limit, line.usage) - self._now) / 1000
            started = encode((line.limit, line.usage.starts))
            self._batch.put(name.encode(), started, ttl=seconds, keyspace=self._held.db.starts)

    # --- what hangs on jobs ---

    def _unlink(self, job: Job, options: Custom, state: str, result: bytes) -> None:
        self._free_likeness(job, options)
        self._unindex_steps(job, options)
        abandoned = [] if state == "success" else options.later_steps
        self._ended += abandoned
        if (receipt := duplicates.make_receipt(options, state == "success", self._now)) is not None:
            seconds = (receipt.until - self._now) / 1000
            self._batch.put(job.jid.encode(), encode(receipt), ttl=seconds, keyspace=self._held.db.receipts)
            self._held.receipts.add(receipt.until, self._now)
        if state != "success" or not options.then:  # else its place in the group is the next one's
            self._count(options, ended=1, done=int(state == "success"))
            self._keep_result(job, options, result)
        if options.track_seconds:
            self._ended.append(job.jid)
            failure = b"" if job.failure is None or state == "success" else to_json(job.told_failure())
            told = Tracked(self._now, state, 100 if state == "success" else None, None, result, failure)
            for jid in (job.jid, *abandoned):
                self._batch.put(jid.encode(), encode(told), ttl=options.track_seconds, keyspace=self._held.db.tracks)

    def _keep_result(self, job: Job, options: Custom, result: bytes) -> None:
        if options.bid and result and (group := self._group(options.bid)) is not None and group.gathers:
            place = options.bid.encode() + b"\0" + job.place.to_bytes(4, "big")
            self._results[place] = result
            self._batch.put(place, result, ttl=GROUP_SECONDS, keyspace=self._held.db.results)

    def _free_likeness(self, job: Job, options: Custom, started: bool = False) -> None:
        """Others may be like it again."""
        if not job.unique or (options.unique_until == "end" and not started):
            return
        if (self._held.db.unique.get(job.unique) or b"").decode() == job.jid:
            self._batch.delete(job.unique, keyspace=self._held.db.unique)
            self._likes[job.unique] = ""

    def _group(self, bid: str) -> Group | None:
        group = self._groups.get(bid)
        if group is None and (packed := self._held.db.groups.get(bid.encode())) is not None:
            group = self._groups[bid] = group_of(packed)
        return group

    def keep_group(self, group: Group) -> None:
        self._groups[group.bid] = group
        for jid in group.pending_steps():
            parent = BATCH_PARENT + group.bid.encode()
            self._batch.put(jid.encode(), parent, ttl=GROUP_SECONDS, keyspace=self._held.db.steps)

    def _count(self, options: Custom, *, ended: int = 0, done: int = 0) -> None:
        if options.bid and (group := self._group(options.bid)) is not None:
            group.ended += ended
            group.done += done
            if ended > done:
                self._ended.append(group.bid)

    def _settle_groups(self) -> None:
        called = True
        while called:
            called = False
            for group in list(self._groups.values()):
                for text in group.callbacks():
                    called = True
                    self._follow(made_job(chains.callback(text, self._gathered(group)), self._now))
        for bid, group in self._groups.items():
            self._batch.put(bid.encode(), encode(group), ttl=GROUP_SECONDS, keyspace=self._held.db.groups)

    def _gathered(self, group: Group) -> bytes:
        """The results of its members; null of one that has none."""
        if not group.gathers:
            return b"null"
        prefix = group.bid.encode() + b"\0"
        found = dict(self._held.db.results.scan(prefix=prefix))
        found |= {place: result for place, result in self._results.items() if place.startswith(prefix)}
        results = [found.get(prefix + place.to_bytes(4, "big"), b"null") for place in range(group.total)]
        return msgspec.json.encode([msgspec.Raw(result) for result in results])

    # --- the end ---

    def commit(self) -> None:
        """Raises Refused (the disk is full) and StoreFailed; then nothing has changed."""
        if self._groups:
            self._settle_groups()
        held, now = self._held, self._now
        if len(self._batch):
            # What goes on with jobs that are there leads to their end: a full disk stops producers, not workers.
            held.db.write(self._batch, urgent=not self._pushed or bool(self._over))
        for lease in self._over.values():
            held.give_up(lease, now)
        # Those held back first: where one makes room in a limit the next is let in, which must not be gone as well.
        for job in sorted(self._gone, key=lambda job: job.jid in held.waiting.ready):
            held.waiting.discard(job, now)
        for job in self._come.values():
            held.waiting.add(job, now)
        held.schedules.update(self._ticked)
        held.dead += self._dead
        held.ended.update(self._ended)
        for queue in self._pushed:
            held.figures.pushed[queue] += 1
