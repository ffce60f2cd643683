"""The store of jobs in one process: from push to the end of each job.

Invariants
 1. A job is in exactly one of: those that wait, those that are leased, the dead.
 2. What happens is written first, in one batch, and only then true in memory: what could not be written has not
    happened.
 3. Tokens of leases grow, over restarts too.
"""

import contextlib
import random
from collections.abc import Collection, Iterable, Sequence
from contextlib import AbstractContextManager
from os import PathLike
from typing import Any

from fastcore.disk import Disk
from fastcore.jobindex import Job as Place
from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.job import BadJob, Job
from fastcore_services.tasks.core.reports import Done, Failed, Released, Report, lost, overdue, reject_result, took
from fastcore_services.tasks.core.retry import Random
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.store.duplicates import too_many_receipts
from fastcore_services.tasks.store.embedded.admin import Browsing
from fastcore_services.tasks.store.embedded.database import Database, Lease, Tracked, encode, to_store
from fastcore_services.tasks.store.embedded.intake import Intake
from fastcore_services.tasks.store.embedded.queue_index import ONE, QUEUES_MAX
from fastcore_services.tasks.store.embedded.state import CLOSED, Holdings
from fastcore_services.tasks.store.embedded.transaction import Turn
from fastcore_services.tasks.store.interface import Refused, Rules, StoreFailed
from fastcore_services.tasks.store.push import Pushing

BYTES_AT_ONCE = 1 << 20  # about so much of jobs is handed out at one time
FORGET_MS = 60_000  # between two looks at the dead: what died within a minute is forgotten together
AT_ONCE = 1000  # dead jobs that are forgotten, or leases that are over, in one turn
PROGRESS_SECONDS = 86_400


class EmbeddedStore(Browsing, Pushing):
    """A `JobStore`. Raises `fastcore.lsm.StoreError`, which names the directory, when it cannot be
    opened."""

    schema: str | None = None
    waits = False

    def __init__(
        self,
        where: "str | PathLike[str] | Disk",
        rules: Rules | None = None,
        now: int = 0,
        *,
        dice: Random = random.random,
        segment_bytes: int = 64 << 20,
    ):
        """segment_bytes: of the log, of which three are there from the start; what is written at once has a quarter."""
        self._now = now
        db = Database(where, lambda: self._now / 1000, segment_bytes)
        super().__init__(db, Holdings(db, rules or Rules(), now), now, dice)
        self.woken = lambda: None  # nobody changes anything but by this process
        self._intake = Intake(db.jobs, self._held.waiting.ready)
        self.workers, self.ended = self._held.workers, self._held.ended
        self._forget_at = now + FORGET_MS
        self._next_tick = self._first_tick()

    # --- producers ---

    def push(self, jobs: Sequence[Job], now: int) -> list[Refused | None]:
        turn = self._turn(now)
        answers = [turn.admit(job) for job in jobs]
        turn.commit()
        return answers

    def push_texts(self, texts: list[bytes], now: int) -> list[BadJob | Refused | None]:
        answers: list[BadJob | Refused | None] = [None] * len(texts)
        taken = None
        if self._room() >= len(texts):
            try:
                with self._db.errors():
                    taken = self._intake.push(texts, now)
            except Refused as full:
                return [full] * len(texts)
        came, others = taken or ({}, range(len(texts)))
        self.figures.pushed.update(came)
        for place in others:
            try:
                self.push_text(texts[place], now)
            except (BadJob, Refused) as problem:
                answers[place] = problem
        return answers

    def push_array(self, text: bytes, now: int) -> dict[str, str]:
        with self._db.errors():
            taken = self._intake.push_array(text, now, max(0, self._room()))
        if taken is None:
            return super().push_array(text, now)
        came, others = taken
        self.figures.pushed.update(came)
        return self.push_each(others, now) if others else {}

    def _room(self) -> int:
        """Return how many jobs the fast path may take. It cannot check the number of queues."""
        if len(self.figures.pushed) >= QUEUES_MAX:
            return 0
        return self._held.rules.jobs_max - len(self._held.waiting) - len(self._held.leases)

    def cancel(self, jids: Iterable[str], now: int) -> dict[str, str]:
        turn, told = self._turn(now), {}
        leases = []
        for jid in jids:
            lease = self._held.leases.get(jid)
            job = None if lease is not None else self._held.find(jid)
            if lease is not None:
                leases.append(lease)
            elif job is not None and not job.died:
                turn.drop(job, "cancelled")
            told[jid] = "told" if lease is not None else "unknown" if job is None or job.died else "cancelled"
        turn.commit()
        for lease in leases:
            lease.cancelled = True
            self._db.put(self._db.leases, lease.jid.encode(), encode(lease))
            if (worker := self.workers.by_wid.get(lease.worker)) is not None:
                worker.cancelled.add(lease.jid)
        return told

    def swap_idempotency_record(
        self, key: str, expected: bytes | None, record: bytes | None, until: int, now: int
    ) -> bytes | None:
        self._now = now
        current = self._db.idempotency.get(key.encode())
        if current != expected:
            return current
        if record is None:
            self._db.delete(self._db.idempotency, key.encode())
            return None
        if current is None and not self._held.has_room_for_receipt(now):
            raise too_many_receipts(self._held.rules.receipts_max)
        self._db.put(self._db.idempotency, key.encode(), record, max(1, until - now) / 1000)
        if current is None:
            self._held.receipts.add(until, now)
        return record

    # --- workers ---

    def hello(self, wid: str, hello: dict[str, Any], now: int, timeout: int | None = None) -> Worker:
        worker = self.workers.hello(wid, hello, timeout or self._held.rules.worker_timeout, now)
        if "fastcore" in hello:  # it says what it has, and what it has not is given back
            for jid in worker.jobs:
                self._held.trust(self._held.leases[jid])
        return worker

    def release_unheld(self, worker: Worker, holds: Collection[str], epoch: int, now: int) -> bool:
        if 0 < epoch < worker.epoch:
            return False
        self.report(worker, Report(released=[Released(jid) for jid in sorted(worker.jobs.difference(holds))]), now)
        return True

    def claim(self, worker: Worker, queues: Sequence[str], n: int, now: int) -> list[bytes]:
        worker = self._hear(worker, queues, now)
        return [] if worker.quiet else self._claim([worker] * n, queues, now)

    def claim_each(self, asked: Sequence[tuple[Worker, tuple[str, ...]]], now: int) -> list[bytes | None]:
        answers: list[bytes | None] = [None] * len(asked)
        alike: dict[tuple[str, ...], list[tuple[int, Worker]]] = {}
        for place, (worker, queues) in enumerate(asked):
            worker = self._hear(worker, queues, now)
            if not worker.quiet:
                alike.setdefault(queues, []).append((place, worker))
        for queues, takers in alike.items():
            handed = self._claim([worker for _, worker in takers], queues, now)
            for (place, _), text in zip(takers, handed, strict=False):
                answers[place] = text
        return answers

    def _hear(self, worker: Worker, queues: Sequence[str], now: int) -> Worker:
        worker = self.workers.known(worker)
        worker.seen = now
        if not worker.queues.issuperset(queues):
            worker.fetches_from(queues)
        return worker

    def _claim(self, takers: Sequence[Worker], queues: Sequence[str], now: int) -> list[bytes]:
        """A job for each, as far as there are any."""
        handed: list[bytes] = []
        while len(handed) < len(takers):
            asked = len(takers) - len(handed)
            self._held.need_tokens(asked)
            places = self._held.waiting.take(queues, asked, now)
            if places:
                handed += self._lease(places, takers[len(handed) :], now)
            if len(places) < asked or sum(map(len, handed)) > BYTES_AT_ONCE:
                break
        return handed

    def _lease(self, places: list[Place], takers: Sequence[Worker], now: int) -> list[bytes]:
        """Those of them that may start now."""
        held, waiting, turn = self._held, self._held.waiting, self._turn(now)
        handed: list[bytes] = []
        leases: list[tuple[Lease, Job, Worker]] = []
        size = 0
        for place in places:
            if size > BYTES_AT_ONCE:
                waiting.put_back(place)
                continue
            job = held.job(str(place.id))
            if job.expires is not None and job.expires <= now:
                waiting.put_back(place)
                turn.drop(job, "cancelled")
                continue
            limit = waiting.start(job, now)
            if limit is None:
                continue
            token, worker = held.next_token(), takers[len(handed)]
            lease = Lease(job.jid, job.queue, worker.wid, token, now, now + job.reserve * 1000, job.linked, limit)
            turn.lease(lease, job)
            leases.append((lease, job, worker))
            handed.append(job.handed_out(token))
            size += len(handed[-1])
        try:
            turn.commit()
        except BaseException:
            for lease, job, _ in leases:
                waiting.ended(lease.queue, lease.limit, now)
                waiting.add(job, now)
            raise
        for lease, job, worker in leases:
            held.take(lease)
            worker.jobs.add(lease.jid)
            self.figures.started(lease.queue, max(0, now - job.run_at))
        return handed

    def report(self, worker: Worker | None, report: Report, now: int) -> dict[str, Refused]:
        [refused] = self.report_each([(worker, report)], now)
        return refused

    def report_each(self, told: Sequence[tuple[Worker | None, Report]], now: int) -> list[dict[str, Refused]]:
        turn = self._turn(now)
        refused = [self._report(turn, worker, report, now) for worker, report in told]
        turn.commit()
        return refused

    def _report(self, turn: Turn, worker: Worker | None, report: Report, now: int) -> dict[str, Refused]:
        if worker is not None:
            worker.seen = now
        refused: dict[str, Refused] = {}
        figures = self.figures
        for done in report.done:
            if (lease := self._lease_of(done, worker, turn, refused)) is not None:
                if lease.linked and (rejection := reject_result(done)) is not None:
                    turn.failed(lease, rejection)
                    figures.failed[lease.queue] += 1
                    continue
                turn.done(lease, b"" if done.result is None else bytes(done.result))
                figures.done[lease.queue] += 1
                figures.served(lease.queue, took(done, lease.claimed, now))
        for failed in report.failed:
            if (lease := self._lease_of(failed, worker, turn, refused)) is not None:
                turn.failed(lease, failed)
                figures.failed[lease.queue] += 1
                figures.served(lease.queue, took(failed, lease.claimed, now))
        for released in report.released:
            if (lease := self._lease_of(released, worker, turn, refused)) is not None:
                turn.released(lease, released.delay)
        return refused

    def _lease_of(
        self, told: Done | Failed | Released, worker: Worker | None, turn: Turn, refused: dict[str, Refused]
    ) -> Lease | None:
        """None: refused, or done before."""
        jid = told.jid
        lease = self._held.leases.get(jid)
        if lease is None:
            if jid in self._held.waiting:
                refused[jid] = Refused("STALE", f"the lease of {jid} is over: it waits for another worker")
            return None
        if worker is None or lease.worker != worker.wid or told.token not in (None, lease.token):
            refused[jid] = Refused("STALE", f"another worker has the lease of {jid}")
            return None
        return None if turn.settled(lease) else lease

    def left(self, worker: Worker, now: int, gave_notice: bool = False) -> None:
        worker.connections -= 1
        if (gave_notice or worker.connections <= 0) and self.workers.by_wid.get(worker.wid) is worker:
            self._lose(worker, now, gave_notice)

    def _lose(self, worker: Worker, now: int, gave_notice: bool = False) -> None:
        turn = self._turn(now)
        for jid in sorted(worker.jobs):
            lease = self._held.leases[jid]
            if gave_notice:
                turn.released(lease, 0)
            else:
                turn.failed(lease, lost(worker.wid))
                self.figures.lost[lease.queue] += 1
        turn.commit()
        del self.workers.by_wid[worker.wid]

    def doubt(self, worker: Worker, jid: str, now: int) -> None:
        lease = self._held.leases.get(jid)
        if lease is not None and lease.worker == worker.wid:
            self._held.doubt(lease, now)

    def beat(self, worker: Worker, now: int, rss_kb: int = 0) -> list[str]:
        worker.seen, worker.rss_kb = now, rss_kb
        return sorted(worker.cancelled)

    def find_worker(self, wid: str, now: int) -> Worker | None:
        return self.workers.by_wid.get(wid)

    def list_workers(self, now: int, with_jobs: bool = False) -> list[Worker]:
        return list(self.workers.by_wid.values())

    def signal_worker(self, wid: str, state: str) -> None:
        worker = self.workers.by_wid.get(wid)
        if worker is not None and worker.state != "terminate":
            worker.state = state

    # --- time ---

    def next_at(self) -> int | None:
        times = (self.workers.next_death(), self._held.ends.next_run_at(ONE), self._next_tick, self._forget_at)
        return min(time for time in times if time is not None)

    def tick(self, now: int) -> None:
        while dead := self.workers.dead(now):
            for worker in dead:
                self._lose(worker, now)
        turn = self._turn(now)
        for over in self._held.ends.claim(ONE, now, AT_ONCE):
            self._held.ends.add(over.id, ONE, 0, over.run_at)  # until the turn is written
            lease = self._held.leases[str(over.id)]
            if lease.doubtful:
                turn.released(lease, 0)
                continue
            turn.failed(lease, overdue(self._held.job(lease.jid)))
            self.figures.failed[lease.queue] += 1
        is_ticking = self._next_tick is not None and self._next_tick <= now
        if is_ticking:
            turn.push_scheduled()
        if self._forget_at <= now:
            self._forget_dead(turn, now)
        turn.commit()
        if is_ticking:
            self._next_tick = self._first_tick()

    def _forget_dead(self, turn: Turn, now: int) -> None:
        """And finds out when there is one to forget again: those that die from now on come after the others."""
        kept = int(self._held.rules.dead_days * 86_400_000)
        keys = self._db.dead.scan(limit=AT_ONCE, include_value=False)
        ends = [(int.from_bytes(key[:8], "big") + kept, key[8:].decode()) for key in keys]
        over = [jid for end, jid in ends if end <= now]
        for jid in over:
            turn.forget(self._held.job(jid))
        following = ends[len(over)][0] if len(over) < len(ends) else now + kept
        self._forget_at = now if len(over) == AT_ONCE else max(now + FORGET_MS, following)

    def next_due(self, queues: Iterable[str], now: int) -> int | None:
        return self._held.waiting.next_due(queues, now)

    # --- schedules ---

    def set_schedule(self, schedule: Schedule, now: int) -> None:
        old = self._held.schedules.get(schedule.name)
        times = (schedule.cron, schedule.tz, schedule.every)
        same = old is not None and not old.paused and (old.cron, old.tz, old.every) == times
        schedule.last = old.last if same and old is not None else now
        self._keep_schedule(schedule)
        self._next_tick = self._first_tick()

    def remove_schedule(self, name: str) -> bool:
        if self._held.schedules.pop(name, None) is None:
            return False
        self._db.delete(self._db.schedules, name.encode())
        self._next_tick = self._first_tick()
        return True

    def schedules(self) -> list[Schedule]:
        return sorted(self._held.schedules.values(), key=lambda schedule: schedule.name)

    def _keep_schedule(self, schedule: Schedule) -> None:
        self._db.put(self._db.schedules, schedule.name.encode(), to_store(schedule))
        self._held.schedules[schedule.name] = schedule

    def _first_tick(self) -> int | None:
        ticks = [schedule.next(schedule.last) for schedule in self._held.schedules.values() if not schedule.paused]
        return min((tick for tick in ticks if tick is not None), default=None)

    # --- progress and groups ---

    def progress(
        self, jid: str, percent: int | None, desc: str | None, now: int, reserve_until: int | None = None
    ) -> None:
        lease = self._held.leases.get(jid)
        if lease is None:
            return
        self._held.trust(lease)
        self._now = now
        if percent is not None or desc is not None:
            self._db.put(self._db.tracks, jid.encode(), encode(Tracked(now, "", percent, desc)), PROGRESS_SECONDS)
        if reserve_until is not None:
            lease.until = max(now, reserve_until)
            self._db.put(self._db.leases, jid.encode(), encode(lease))
            self._held.ends.move(jid, run_at=lease.until)

    def open_group(self, group: Group, now: int) -> None:
        old = self.group(group.bid)
        if old is not None:
            if old.complete_state or old.success_state:
                raise Refused("ERR", f"batch {group.bid} is over: its callbacks have been pushed")
            old.committed = False
            group = old
        turn = self._turn(now)
        turn.keep_group(group)
        turn.commit()

    def commit_group(self, bid: str, now: int) -> None:
        group = self.group(bid)
        if group is None:
            raise Refused("ERR", f"there is no batch {bid}")
        group.committed = True
        turn = self._turn(now)
        turn.keep_group(group)
        turn.commit()

    # --- life ---

    def is_disk_full(self) -> bool:
        return self._db.store.stats().log.full

    def sync(self) -> None:
        self._db.sync()

    def together(self) -> AbstractContextManager[None]:
        return self._db.together()

    def close(self) -> None:
        with contextlib.suppress(Refused, StoreFailed):
            self._db.put(self._db.meta, CLOSED, b"")
        self._db.store.close()
