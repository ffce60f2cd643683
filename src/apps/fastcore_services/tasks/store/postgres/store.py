"""The store of jobs that brokers share: from push to the end of each job.

Invariants
 1. A job is one row, so it is in one state, whoever looks.
 2. Nothing is decided in the database, and nothing done that was decided on something that has changed since.
 3. What a method did is durable when it returns: `sync` has nothing to do.
"""

import contextlib
import random
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any

import msgspec

from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.reports import Done, Failed, Released, Report, reject_result, took
from fastcore_services.tasks.core.retry import Random
from fastcore_services.tasks.core.timestamps import text_of
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.store.duplicates import judge_push, too_many_receipts
from fastcore_services.tasks.store.interface import Refused, Rules, StoreFailed, Track
from fastcore_services.tasks.store.postgres.admin import Browsing
from fastcore_services.tasks.store.postgres.changes import ID_TAKEN
from fastcore_services.tasks.store.postgres.claims import Asked, Claims, Lease
from fastcore_services.tasks.store.postgres.inbox import Inbox
from fastcore_services.tasks.store.postgres.leases import Leases
from fastcore_services.tasks.store.postgres.maintenance import Duties
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.migrations import migrate
from fastcore_services.tasks.store.postgres.pool import Connections, Missed
from fastcore_services.tasks.store.postgres.rows import DEAD, PARKED, TAKEN, WAITING, Found, storable
from fastcore_services.tasks.store.postgres.schedules import Schedules
from fastcore_services.tasks.store.postgres.transaction import Turn
from fastcore_services.tasks.store.postgres.wakeups import News, Wakeups
from fastcore_services.tasks.store.push import Pushing

LEASE_MS = 10_000
"""A leader that does not renew its membership for this long is replaced."""
POLL_MS, POLL_OFTEN_MS = 1000, 100
"""Between looks for jobs that somebody waits for and nobody told of: with notifications, and without."""
AWAITED_MS = 10_000
AGAIN_MS = 250
"""After `tick` has failed it is tried again."""
PROGRESS_MS = 86_400_000
GROUP_MS = 30 * 86_400_000

Told = Done | Failed | Released


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class PostgresStore(Browsing, Pushing):
    """A `JobStore`. Raises StoreFailed when the database cannot be used, ValueError for a name of a
    schema that is none."""

    waits = True

    def __init__(
        self,
        dsn: str,
        rules: Rules | None = None,
        *,
        schema: str = "fastcore",
        clock: Callable[[], int] = now_ms,
        timer: Callable[[], float] = time.monotonic,
        dice: Random = random.random,
        lease: int = LEASE_MS,
    ):
        """clock: for what has no time from its caller. timer: seconds, to measure how long the database takes.
        lease: milliseconds, see LEASE_MS."""
        self._rules = rules or Rules()
        db = Connections(dsn, schema)
        self.schema: str | None = schema
        self.schema_version = migrate(db)
        membership = Membership(db, lease, timer)
        super().__init__(db, membership, self._rules, dice, clock, timer, self._ring)
        self.ended = self._turns.ended
        self._leases = Leases(db, self._turns, self._lookup, membership, self.figures)
        self._claims = Claims(db, self._lanes, self._limits, self._turns, self._leases, self._membership)
        self._schedules = Schedules(db, self._turns, self._membership)
        self._inbox = Inbox(db, self._turns, membership)
        self._duties = Duties(
            db, self._turns, self._limits, self._leases, self._inbox, self._schedules, membership, self._rules, clock()
        )
        self.woken: Callable[[], None] = lambda: None
        self._awaited: dict[str, int] = {}
        """Queues that somebody wanted a job from, and when."""
        self._poll_at = clock()
        self._not_before = 0
        self._watched: set[str] = set()
        """Unfinished jobs that a client has asked about while this broker receives no notifications."""
        self._membership.join(clock())
        self._lanes.refresh()
        self._wakeups = Wakeups(db, self._membership, self._hear)
        self._wakeups.start()

    # --- producers ---

    def push(self, jobs: Sequence[Job], now: int) -> list[Refused | None]:
        if len(jobs) == 1:
            return self._push_distinct(jobs, now)
        first: dict[str, Job] = {}
        for job in jobs:
            first.setdefault(job.jid, job)
        replies = self._push_distinct(list(first.values()), now)
        if len(first) == len(jobs):
            return replies
        by_jid = dict(zip(first, replies, strict=True))
        return [by_jid[job.jid] or (None if job is first[job.jid] else judge_push(job, first[job.jid])) for job in jobs]

    def _push_distinct(self, jobs: Sequence[Job], now: int) -> list[Refused | None]:
        ids = self._turns.ids
        if not self._census.has_room(len(jobs), self._rules.jobs_max, now):
            holders = ids.holders(jobs, now)
            full = f"there are {self._rules.jobs_max} jobs, as many as may be (limits.jobs)"
            return [ids.judge(job, holders[job.jid]) if job.jid in holders else Refused("FULL", full) for job in jobs]
        turn, lost_answers = self._turns.new(now), self._db.lost_answers
        refused: dict[str, Refused | None] = {}
        admitted = jobs
        if ids.receipts >= self._rules.receipts_max:
            admitted = [job for job in jobs if not job.options.uses_receipts]
            others = [job for job in jobs if job.options.uses_receipts]
            holders, no_room = ids.holders(others, now), too_many_receipts(self._rules.receipts_max)
            refused = {job.jid: ids.judge(job, holders[job.jid]) if job.jid in holders else no_room for job in others}
        for job in admitted:
            try:
                turn.admit(job)
            except Refused as problem:
                refused[job.jid] = problem
        while True:
            try:
                refused |= self._turns.commit(turn).refused
                break
            except Missed:  # one like it has ended just now
                continue
        taken = []
        for job in admitted:
            if (reply := refused.get(job.jid)) is None:
                self.figures.pushed[job.queue] += 1
            elif reply.code == ID_TAKEN:
                taken.append(job)
        holders = ids.holders(taken, now) if taken else {}
        for job in taken:
            refused[job.jid] = ids.judge(job, holders.get(job.jid), self._db.lost_answers != lost_answers)
        return [refused.get(job.jid) for job in jobs]

    def swap_idempotency_record(
        self, key: str, expected: bytes | None, record: bytes | None, until: int, now: int
    ) -> bytes | None:
        ids = self._turns.ids
        if expected is None and ids.receipts >= self._rules.receipts_max:
            if (current := ids.idempotency_record(key, now)) is None:
                raise too_many_receipts(self._rules.receipts_max)
            return current
        return ids.swap_idempotency_record(key, expected, record, until, now)

    def cancel(self, jids: Iterable[str], now: int) -> dict[str, str]:
        wanted = list(jids)
        self._inbox.take_in_now(wanted, now)
        while True:
            rows, turn, told = self._lookup(wanted), self._turns.new(now), dict.fromkeys(wanted, "unknown")
            for jid, row in rows.items():
                if row.is_leased:
                    told[jid] = "told"
                    turn.call_off(row)
                elif row.state != DEAD:
                    told[jid] = "cancelled"
                    turn.drop(row, "cancelled")
            try:
                self._turns.commit(turn)
            except Missed:
                continue
            return told

    def track(self, jid: str, now: int) -> Track:
        track = super().track(jid, now)
        if not track.is_final and not self._wakeups.listens:
            if not self._watched:
                self._poll_at = min(self._poll_at, now + POLL_OFTEN_MS)
            self._watched.add(jid)
        return track

    # --- workers ---

    def hello(self, wid: str, hello: dict[str, Any], now: int, timeout: int | None = None) -> Worker:
        worker = self._sessions.connect(wid, hello, timeout or self._rules.worker_timeout, now)
        with contextlib.suppress(StoreFailed):  # The next tick or claim records the session.
            self._sessions.flush()
        return worker

    def release_unheld(self, worker: Worker, holds: Collection[str], epoch: int, now: int) -> bool:
        return self._leases.release_unheld(worker.wid, holds, now, epoch)

    def claim(self, worker: Worker, queues: Sequence[str], n: int, now: int) -> list[bytes]:
        epoch = worker.epoch
        has_new_queues = not worker.queues.issuperset(queues)
        if has_new_queues:
            worker.fetches_from(queues)
        self._sessions.touch(worker, now, force=has_new_queues)
        if now - worker.recorded > worker.timeout // 2:  # The leader must not find a new lease on an expired session.
            self._sessions.flush()
        if worker.quiet:
            return []
        rows = self._claims(Asked(worker.wid, epoch, tuple(queues), n, now))
        for row in rows:
            self.figures.started(row.job.queue, max(0, now - row.run_at))
        return [row.job.handed_out(row.token) for row in rows]

    def report(self, worker: Worker | None, report: Report, now: int) -> dict[str, Refused]:
        if worker is not None:
            self._sessions.touch(worker, now)
        told: dict[str, Told] = {}
        for done in report.done:
            told.setdefault(done.jid, done)
        for failed in report.failed:
            told.setdefault(failed.jid, failed)
        for released in report.released:
            told.setdefault(released.jid, released)
        plain: dict[str, Lease] = {}
        for jid, one in told.items():
            lease = self._claims.recent.pop(jid, None)
            if (
                lease
                and worker
                and lease.wid == worker.wid
                and isinstance(one, Done)
                and one.token in (None, lease.token)
            ):
                plain[jid] = lease
        while True:
            turn, refused = self._turns.new(now), dict[str, Refused]()
            rows = self._lookup([jid for jid in told if jid not in plain])
            settled: list[tuple[Told, str, int]] = []
            for jid, one in told.items():
                if (lease := plain.get(jid)) is not None:
                    turn.done_plainly(jid, lease.queue, lease.token)
                    settled.append((one, lease.queue, lease.claimed))
                elif (row := rows.get(jid)) is None or row.state == DEAD:
                    continue  # The worker repeats a report whose reply was lost.
                elif problem := _stale(row, one, worker):
                    refused[jid] = problem
                else:
                    outcome = (isinstance(one, Done) and row.job.linked and reject_result(one)) or one
                    settled.append((outcome, row.job.queue, row.claimed))
                    _settle(turn, row, outcome)
            try:
                self._turns.commit(turn)
            except Missed as missed:
                plain = {jid: lease for jid, lease in plain.items() if jid not in missed.names}
                continue
            for one, queue, claimed in settled:
                if not isinstance(one, Released):
                    (self.figures.done if isinstance(one, Done) else self.figures.failed)[queue] += 1
                    self.figures.served(queue, took(one, claimed, now))
            return refused

    def left(self, worker: Worker, now: int, gave_notice: bool = False) -> None:
        if gave_notice:
            self._sessions.flush()  # A HELLO that was recorded later would undo the departure.
            self._leases.release_unheld(worker.wid, (), now, departs=True)
        self._sessions.disconnect(worker, now)

    def beat(self, worker: Worker, now: int, rss_kb: int = 0) -> list[str]:
        worker.rss_kb = rss_kb
        self._sessions.beat(worker, now)
        return sorted(worker.cancelled)

    # --- time ---

    def next_at(self) -> int | None:
        times = (
            self._sessions.flush_at,
            self._membership.next_beat,
            self._poll_at if self._awaited or self._watched else None,
            self._duties.next_at(),
        )
        return max(self._not_before, min(time for time in times if time is not None))

    def tick(self, now: int) -> None:
        self._not_before = now + AGAIN_MS
        if (flush_at := self._sessions.flush_at) is not None and flush_at <= now:
            self._sessions.flush()
        if (self._awaited or self._watched) and self._poll_at <= now:
            self._poll(now)
        if self._membership.next_beat <= now:
            self._membership.beat(now)
            self._claims.clean_up(now)
            self._turns.ids.count_receipts(now)
            if self._membership.brokers > 1:
                self._census.keep_up(now)
        self._duties.do(now)
        self._not_before = 0

    def next_due(self, queues: Iterable[str], now: int) -> int | None:
        names = list(queues)
        if not self._awaited:
            self._poll_at = now
        self._awaited.update(dict.fromkeys(names, now))
        return self._lanes.next_due(names)

    def _poll(self, now: int) -> None:
        """Look for changes of other brokers. A notification may be lost, and behind a pooler there are none."""
        self._poll_at = now + (POLL_MS if self._wakeups.listens else POLL_OFTEN_MS)
        self._awaited = {queue: at for queue, at in self._awaited.items() if at > now - AWAITED_MS}
        self._lanes.refresh()
        self._lanes.look(self._awaited)
        self.ended |= self._watched
        self._watched = set()
        self.woken()

    def _ring(self, lanes: list[tuple[int, int]], ended: list[str]) -> None:
        """This broker has done something for which others may wait."""
        self._wakeups.ring(lanes, ended)
        self.woken()

    def _hear(self, news: News) -> None:
        """From another broker."""
        if news.broker:  # It may have joined since this broker last counted.
            self._membership.brokers = max(2, self._membership.brokers)
        if not news.is_all or any(id not in self._lanes.by_id for id in news.lanes):
            with contextlib.suppress(StoreFailed):
                self._poll(self._clock())
        self._lanes.expect(news.lanes.items())
        self.ended.update(news.ended)
        self.woken()

    # --- schedules, progress, groups ---

    def set_schedule(self, schedule: Schedule, now: int) -> None:
        self._schedules.keep(schedule, now)

    def remove_schedule(self, name: str) -> bool:
        return self._schedules.remove(name)

    def schedules(self) -> list[Schedule]:
        return self._schedules.all()

    def progress(
        self, jid: str, percent: int | None, desc: str | None, now: int, reserve_until: int | None = None
    ) -> None:
        if percent is not None or desc is not None:
            told = Track(jid, "working", percent, desc, text_of(now))
            self._db.run(
                "INSERT INTO fastcore.tracks AS t (jid, until, ended, told)"
                " SELECT jid, %s, false, %s FROM fastcore.jobs WHERE jid = %s AND state IN ('l', 'c')"
                " ON CONFLICT (jid) DO UPDATE SET until = excluded.until, told = excluded.told WHERE NOT t.ended",
                (now + PROGRESS_MS, msgspec.json.encode(told).decode(), jid),
            )
        if reserve_until is not None and (row := self._lookup.one(jid)) is not None and row.is_leased:
            self._leases.set_timers([(row, max(now, reserve_until))], replace=True)

    def open_group(self, group: Group, now: int) -> None:
        bid, until = storable(group.bid), now + GROUP_MS
        rows = self._db.run(
            "WITH steps AS (INSERT INTO fastcore.workflow_steps SELECT unnest(%s::text[]), %s, %s"
            " ON CONFLICT (jid) DO UPDATE SET parent = excluded.parent, until = excluded.until)"
            " INSERT INTO fastcore.groups AS g (bid, until, told, gathers) VALUES (%s, %s, %s, %s)"
            " ON CONFLICT (bid) DO UPDATE SET committed = false WHERE g.complete_state = '' AND g.success_state = ''"
            " RETURNING bid",
            (list(group.pending_steps()), bid, until, bid, until, msgspec.msgpack.encode(group), group.gathers),
        )
        if not rows:
            raise Refused("ERR", f"batch {group.bid} is over: its callbacks have been pushed")

    def commit_group(self, bid: str, now: int) -> None:
        self._inbox.take_in_members(bid, now)
        self._turns.commit(self._turns.new(now), closed=storable(bid))

    def group(self, bid: str) -> Group | None:
        return self._turns.group(storable(bid))

    # --- life ---

    def sync(self) -> None:
        """Each change was durable when it was made."""

    def health(self) -> dict[str, Any]:
        """For a page: `failure` is empty when the database could be asked the last time."""
        membership = self._membership
        return {
            "failure": self._db.failure,
            "schema": self._db.schema,
            "schema_version": self.schema_version,
            "broker": membership.id,
            "brokers": membership.brokers,
            "leads": membership.term is not None,
            "is_notified": self._wakeups.listens,
            "clock_behind_ms": membership.ahead,
        }

    def close(self) -> None:
        self._wakeups.close()
        with contextlib.suppress(StoreFailed):  # then others notice when its lease is over
            self._sessions.flush()
            self._membership.leave()
        self._db.close()


def _stale(row: Found, told: Told, worker: Worker | None) -> Refused | None:
    if row.state in (WAITING, PARKED, TAKEN):
        return Refused("STALE", f"the lease of {told.jid} is over: it waits for another worker")
    if worker is None or row.worker != worker.wid or told.token not in (None, row.token):
        return Refused("STALE", f"another worker has the lease of {told.jid}")
    return None


def _settle(turn: Turn, row: Found, told: Told) -> None:
    if isinstance(told, Done):
        turn.done(row, b"" if told.result is None else bytes(told.result))
    elif isinstance(told, Failed):
        turn.failed(row, told)
    else:
        turn.released(row, told.delay)
