"""The store of jobs that brokers share: from push to the end of each job.

Invariants
 1. A job is one row, so it is in one state, whoever looks.
 2. Nothing is decided in the database, and nothing done that was decided on something that has changed since.
 3. What a method did is durable when it returns: `sync` has nothing to do.
"""

import contextlib
import random
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import msgspec

from fastcore_services.tasks.core import reports
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.reports import Done, Failed, Released, Report, took
from fastcore_services.tasks.core.retry import Random
from fastcore_services.tasks.core.times import text_of
from fastcore_services.tasks.core.workers import QUEUES_MAX, Worker
from fastcore_services.tasks.postgres.browsing import Browsing
from fastcore_services.tasks.postgres.claims import Asked, Claims
from fastcore_services.tasks.postgres.connections import Connections, Missed
from fastcore_services.tasks.postgres.duties import Duties
from fastcore_services.tasks.postgres.leases import Lease
from fastcore_services.tasks.postgres.membership import Membership
from fastcore_services.tasks.postgres.migrations import migrate
from fastcore_services.tasks.postgres.rows import COLUMNS, DEAD, PARKED, TAKEN, WAITING, Found, found, storable
from fastcore_services.tasks.postgres.schedules import Schedules
from fastcore_services.tasks.postgres.turn import Turn
from fastcore_services.tasks.postgres.wakeups import News, Wakeups
from fastcore_services.tasks.pushing import Pushing
from fastcore_services.tasks.store import Refused, Rules, StoreFailed, Track

LEASE_MS = 10_000
"""A broker that is not heard of for so long is dead; its workers have as long again to come to another."""
POLL_MS, POLL_OFTEN_MS = 1000, 100
"""Between looks for jobs that somebody waits for and nobody told of: with notifications, and without."""
AWAITED_MS = 10_000
AGAIN_MS = 250
"""After `tick` has failed it is tried again."""
PROGRESS_MS = 86_400_000
GROUP_MS = 30 * 86_400_000
AT_ONCE = 200  # jobs that are changed in one go: each may have a megabyte
LEASES_MAX = 1_000_000  # that are compared
SERVER_MS = 20_000
"""How long a server may go on with what a broken connection sent it."""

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
        self.schema_version = migrate(db)
        membership = Membership(db, lease)
        super().__init__(db, membership, self._rules, dice, clock, timer, self._ring)
        self.ended = self._turns.ended
        self._claims = Claims(db, self._lanes, self._limits, self._turns, self._leases, self._membership)
        self._schedules = Schedules(db, self._turns, self._membership)
        self._duties = Duties(db, self._turns, self._limits, self._schedules, self._membership, self._rules, clock())
        self.woken: Callable[[], None] = lambda: None
        self._awaited: dict[str, int] = {}
        """Queues that somebody wanted a job from, and when."""
        self._poll_at = clock()
        self._not_before = 0
        self._compared, self._compare_until = (0, 0), 0
        """For which number of this broker, and of lost answers, its leases were compared last."""
        self._membership.join(clock())
        self._beat(clock())
        self._lanes.refresh()
        self._wakeups = Wakeups(db, self._membership, self._hear)
        self._wakeups.start()

    # --- producers ---

    def push(self, jobs: Sequence[Job], now: int) -> list[Refused | None]:
        if not self._census.has_room(len(jobs), self._rules.jobs_max, now):
            there = self._lookup([job.jid for job in jobs])
            full = f"there are {self._rules.jobs_max} jobs, as many as may be (limits.jobs)"
            return [None if job.jid in there else Refused("FULL", full) for job in jobs]
        turn = self._turns.new(now)
        refused: dict[str, Refused] = {}
        for job in jobs:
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
        for job in jobs:
            if job.jid not in refused:
                self.figures.pushed[job.queue] += 1
        return [refused.get(job.jid) for job in jobs]

    def cancel(self, jids: Iterable[str], now: int) -> dict[str, str]:
        wanted = list(jids)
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
            self._tell_cancelled(jid for jid, what in told.items() if what == "told")
            return told

    def _tell_cancelled(self, jids: Iterable[str]) -> None:
        for jid in jids:
            if (lease := self._leases.get(jid)) is not None:
                lease.worker.cancelled.add(jid)

    # --- workers ---

    def hello(self, wid: str, hello: dict[str, Any], now: int, timeout: int | None = None) -> Worker:
        worker = self.workers.hello(wid, hello, timeout or self._rules.worker_timeout, now)
        self._take_over([worker], now)
        if "fastcore" in hello:  # it says what it has, and what it has not is given back
            for jid in worker.jobs:
                self._leases.trust(jid)
        return worker

    def claim(self, worker: Worker, queues: Sequence[str], n: int, now: int) -> list[bytes]:
        worker = self.workers.known(worker)
        worker.seen = now
        worker.fetches_from(queues)
        if worker.quiet:
            return []
        rows = self._claims(Asked(worker, tuple(queues), n, now))
        if self.workers.by_wid.get(worker.wid) is not worker:  # it has gone meanwhile, and hears of nothing
            jids = list(self._leases.of(row.job.jid for row in rows))
            for jid in jids:  # for `tick`, should the database be away now
                self._leases.doubt(jid, now + AGAIN_MS)
            self._change_leased(jids, now, self._overdue)
            return []
        for row in rows:
            self.figures.started(row.job.queue, max(0, now - row.run_at))
        return [row.job.handed_out(row.token) for row in rows]

    def report(self, worker: Worker | None, report: Report, now: int) -> dict[str, Refused]:
        if worker is not None:
            worker.seen = now
        told: dict[str, Told] = {}
        for done in report.done:
            told.setdefault(done.jid, done)
        for failed in report.failed:
            told.setdefault(failed.jid, failed)
        for released in report.released:
            told.setdefault(released.jid, released)
        doubtful: set[str] = set()
        """Where the rows say something else than this broker remembers."""
        while True:
            turn, refused = self._turns.new(now), dict[str, Refused]()
            plain = {jid for jid, one in told.items() if jid not in doubtful and self._is_plain(one, worker)}
            leases = self._leases.of(told)
            rows = self._lookup([jid for jid in told if jid not in plain])
            settled: list[tuple[Told, str]] = []
            for jid, one in told.items():
                lease, row = leases.get(jid), rows.get(jid)
                if jid not in plain and (row is None or lease is None or row.token != lease.token):
                    self._leases.give_up(lease)  # somebody has ended it
                if jid in plain and lease is not None:
                    turn.done_plainly(lease)
                    settled.append((one, lease.queue))
                elif row is None or row.state == DEAD:
                    continue  # it was over, and its worker did not hear the answer
                elif problem := _stale(row, one, worker):
                    refused[jid] = problem
                else:
                    settled.append((one, row.job.queue))
                    _settle(turn, row, one)
            try:
                self._turns.commit(turn)
            except Missed as missed:
                doubtful |= missed.names
                continue
            for one, queue in settled:
                self._over(one, leases.get(one.jid), queue, now)
            return refused

    def _is_plain(self, told: Told, worker: Worker | None) -> bool:
        """Nothing hangs on its end, and its worker has it, as far as is remembered."""
        lease = self._leases.get(told.jid)
        return (
            isinstance(told, Done)
            and lease is not None
            and not lease.linked
            and worker is not None
            and lease.worker.wid == worker.wid
            and told.token in (None, lease.token)
        )

    def _over(self, told: Told, lease: Lease | None, queue: str, now: int) -> None:
        self._leases.give_up(lease)
        if isinstance(told, Released):
            return
        (self.figures.done if isinstance(told, Done) else self.figures.failed)[queue] += 1
        if lease is not None:
            self.figures.served(queue, took(told, lease.claimed, now))

    def left(self, worker: Worker, now: int, gave_notice: bool = False) -> None:
        worker.connections -= 1
        if (gave_notice or worker.connections <= 0) and self.workers.by_wid.get(worker.wid) is worker:
            self._lose(worker, now, gave_notice)

    def _lose(self, worker: Worker, now: int, gave_notice: bool = False) -> None:
        def give_back(turn: Turn, row: Found) -> None:
            if gave_notice:
                turn.released(row, 0)
            else:
                turn.failed(row, reports.lost(worker.wid))
                self.figures.lost[row.job.queue] += 1

        # While the database is asked it may come back, and a claim of its own that was under way may bring it more.
        while self.workers.by_wid.get(worker.wid) is worker and (
            gave_notice or worker.connections <= 0 or worker.dies <= now
        ):
            if worker.jobs:
                self._change_leased(sorted(worker.jobs), now, give_back)
            else:
                del self.workers.by_wid[worker.wid]

    def _change_leased(self, jids: Sequence[str], now: int, change: Callable[[Turn, Found], object]) -> None:
        """Of leases of this broker, which then are over."""
        leases = self._leases.of(jids)
        for start in range(0, len(jids), AT_ONCE):
            some = list(jids[start : start + AT_ONCE])
            while True:
                turn = self._turns.new(now)
                for jid, row in self._lookup(some).items():
                    if row.is_leased and jid in leases and row.token == leases[jid].token:
                        change(turn, row)
                try:
                    self._turns.commit(turn)
                except Missed:
                    continue
                break
            for jid in some:
                self._leases.give_up(leases.get(jid))

    def doubt(self, worker: Worker, jid: str, now: int) -> None:
        lease = self._leases.get(jid)
        if lease is not None and lease.worker.wid == worker.wid:
            self._leases.doubt(jid, now + self._rules.worker_timeout)

    def beat(self, worker: Worker, now: int, rss_kb: int = 0) -> list[str]:
        worker.seen, worker.rss_kb = now, rss_kb
        return sorted(worker.cancelled)

    # --- time ---

    def next_at(self) -> int | None:
        times = (
            self.workers.next_death(),
            self._leases.next_end(),
            self._membership.next_beat,
            self._poll_at if self._awaited else None,
            self._duties.next_at(),
        )
        return max(self._not_before, min(time for time in times if time is not None))

    def tick(self, now: int) -> None:
        self._not_before = now + AGAIN_MS
        try:
            self._do_what_is_due(now)
        except BaseException:
            self._membership.next_beat = now
            raise
        self._not_before = 0

    def _do_what_is_due(self, now: int) -> None:
        if self._membership.next_beat <= now:
            self._beat(now)
        for worker in self.workers.dead(now):
            self._lose(worker, now)
        if jids := self._leases.overdue(now, AT_ONCE):
            self._change_leased(jids, now, self._overdue)
        if self._awaited and self._poll_at <= now:
            self._poll(now)
        self._duties.do(now)

    def _overdue(self, turn: Turn, row: Found) -> None:
        if row.job.jid in self._leases.doubtful:
            turn.released(row, 0)
            return
        turn.failed(row, reports.overdue(row.job))
        self.figures.failed[row.job.queue] += 1

    def _beat(self, now: int) -> None:
        """Renews this broker's lease, and learns what others did."""
        for worker in list(self.workers.by_wid.values()):
            if worker.dies <= now:  # the database was away when its time came
                self._lose(worker, now)
        queues = {queue for worker in self.workers.by_wid.values() if not worker.quiet for queue in worker.queues}
        self._tell_cancelled(self._membership.beat(now, sorted(map(storable, queues))[:QUEUES_MAX]))
        self._take_over(list(self.workers.by_wid.values()), now)
        known = self._membership.id, self._db.lost_answers
        if known != self._compared or not self._leases.is_sure:
            self._compared, self._leases.is_sure = known, True
            self._compare_until = now + SERVER_MS
        if now < self._compare_until:
            self._compare(now)
        if self._membership.brokers > 1:
            self._census.keep_up(now)

    def _take_over(self, workers: list[Worker], now: int) -> None:
        """They bring what they got from brokers that are lost. This one may have been lost itself, and knows some."""
        if not workers or not self._membership.lost:
            return
        by_wid = {storable(worker.wid): worker for worker in workers}
        killed = self._db.run("SELECT tokens FROM fastcore.brokers WHERE lost >= until")
        heard_of = min((tokens for (tokens,) in killed), default=None)
        with self._leases.lock:
            rows = self._db.run(
                "SELECT " + COLUMNS + " FROM fastcore.take_over(%s, %s, %s)",  # noqa: S608
                (self._membership.id, self._membership.lost, list(by_wid)),
            )
            for row in map(found, rows):
                jid, worker = row.job.jid, by_wid[row.worker]
                if self._leases.is_known(jid, row.token):
                    continue
                self._leases.take(row, worker, now)
                if worker.holds is None:
                    is_doubtful = heard_of is not None and row.token > heard_of
                else:
                    is_doubtful = jid not in worker.holds
                # The answer with it may have been lost with that broker; or the worker has left this one by now.
                if is_doubtful or self.workers.by_wid.get(worker.wid) is not worker:
                    self.doubt(worker, jid, now)

    def _compare(self, now: int) -> None:
        """What is leased according to the database, and what is known here. They differ when an answer of the database
        was lost, and when this broker was taken for dead: others may have its jobs."""
        with self._leases.lock:
            rows = self._db.run("SELECT jid, token FROM fastcore.held_by(%s, %s)", (self._membership.id, LEASES_MAX))
            held: dict[str, int] = dict(rows)
            known = self._leases.known()
        for jid in known:
            if held.get(jid) != known[jid] and len(held) < LEASES_MAX:
                self._leases.give_up(self._leases.get(jid))
        unknown = [jid for jid in held if held[jid] != known.get(jid)]
        if unknown:  # no worker has heard of them
            turn = self._turns.new(now)
            for jid, row in self._lookup(unknown[:AT_ONCE]).items():
                if row.token == held[jid]:
                    turn.released(row, 0)
            with contextlib.suppress(Missed):  # the next beat looks again
                self._turns.commit(turn)

    def next_due(self, queues: Iterable[str], now: int) -> int | None:
        names = list(queues)
        if not self._awaited:
            self._poll_at = now
        self._awaited.update(dict.fromkeys(names, now))
        return self._lanes.next_due(names)

    def _poll(self, now: int) -> None:
        """What nobody told: a message may be lost, and behind a pooler there are none."""
        self._poll_at = now + (POLL_MS if self._wakeups.listens else POLL_OFTEN_MS)
        self._awaited = {queue: at for queue, at in self._awaited.items() if at > now - AWAITED_MS}
        self._lanes.refresh()
        self._lanes.look(self._awaited)

    def _ring(self, lanes: list[tuple[int, int]], ended: list[str]) -> None:
        """This broker has done something for which others may wait."""
        self._wakeups.ring(lanes, ended)
        self.woken()

    def _hear(self, news: News) -> None:
        """From another broker."""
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
        self._leases.trust(jid)
        if percent is not None or desc is not None:
            told = Track(jid, "working", percent, desc, text_of(now))
            self._db.run(
                "INSERT INTO fastcore.tracks AS t (jid, until, ended, told)"
                " SELECT jid, %s, false, %s FROM fastcore.jobs WHERE jid = %s AND state IN ('l', 'c')"
                " ON CONFLICT (jid) DO UPDATE SET until = excluded.until, told = excluded.told WHERE NOT t.ended",
                (now + PROGRESS_MS, msgspec.json.encode(told).decode(), jid),
            )
        if reserve_until is not None and self._leases.get(jid) is not None:
            self._leases.extend(jid, max(now, reserve_until))

    def open_group(self, group: Group, now: int) -> None:
        rows = self._db.run(
            "INSERT INTO fastcore.groups AS g (bid, until, told, gathers) VALUES (%s, %s, %s, %s)"
            " ON CONFLICT (bid) DO UPDATE SET committed = false WHERE g.complete_state = '' AND g.success_state = ''"
            " RETURNING bid",
            (storable(group.bid), now + GROUP_MS, msgspec.msgpack.encode(group), group.gathers),
        )
        if not rows:
            raise Refused("ERR", f"batch {group.bid} is over: its callbacks have been pushed")

    def commit_group(self, bid: str, now: int) -> None:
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
            self._membership.leave(self._clock())
        self._db.close()


def _stale(row: Found, told: Told, worker: Worker | None) -> Refused | None:
    if row.state in (WAITING, PARKED, TAKEN):
        return Refused("STALE", f"the lease of {told.jid} is over: it waits for another worker")
    if worker is None or row.worker != storable(worker.wid) or told.token not in (None, row.token):
        return Refused("STALE", f"another worker has the lease of {told.jid}")
    return None


def _settle(turn: Turn, row: Found, told: Told) -> None:
    if isinstance(told, Done):
        turn.done(row, b"" if told.result is None else bytes(told.result))
    elif isinstance(told, Failed):
        turn.failed(row, told)
    else:
        turn.released(row, told.delay)
