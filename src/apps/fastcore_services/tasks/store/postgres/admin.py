"""What operators see, and what they change by hand."""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

from fastcore_services.tasks.core.job import Job, check_queue_names
from fastcore_services.tasks.core.limits import Limit, opens_at
from fastcore_services.tasks.core.retry import Random
from fastcore_services.tasks.core.timestamps import text_of
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.store.counters import Counts
from fastcore_services.tasks.store.interface import STATES, Filter, Page, QueueFigures, Rules, State, Track
from fastcore_services.tasks.store.postgres.committer import GROUP_COLUMNS, Turns, group_of
from fastcore_services.tasks.store.postgres.job_counts import Census, Number
from fastcore_services.tasks.store.postgres.lanes import Lanes
from fastcore_services.tasks.store.postgres.limits import Account, Limits
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pagination import WIDTH, page
from fastcore_services.tasks.store.postgres.pool import Connections, Missed
from fastcore_services.tasks.store.postgres.rows import (
    CANCELLED,
    COLUMNS,
    DEAD,
    Found,
    Lookup,
    found,
    job_of,
    limit_name,
)
from fastcore_services.tasks.store.postgres.sessions import Sessions
from fastcore_services.tasks.store.postgres.transaction import Turn

AT_ONCE = 200  # jobs that are dropped in one go: each may have a megabyte
NOBODY = Number(0, 0, None)

_track_of = msgspec.json.Decoder(Track).decode


class Browsing:
    def __init__(
        self,
        db: Connections,
        membership: Membership,
        rules: Rules,
        dice: Random,
        clock: Callable[[], int],
        timer: Callable[[], float],
        ring: Callable[[list[tuple[int, int]], list[str]], None],
    ):
        self._db, self._membership, self._clock = db, membership, clock
        self._lanes = Lanes(db)
        self._limits = Limits(db, self._lanes)
        self._census = Census(db, timer)
        self._turns = Turns(db, self._lanes, self._limits, self._census, rules, dice, ring)
        self._lookup = Lookup(db)
        self._sessions = Sessions(db, membership)
        self.figures = Counts()
        self._removed: set[str] = set()
        """Queues that are not listed until they are used again. Their lanes stay, for brokers go by their numbers."""

    # --- figures ---

    def counts(self, now: int) -> dict[State, int]:
        numbers = self._census.take(now)

        def total(state: str) -> Number:
            its = [number for (one, _), number in numbers.items() if one == state]
            return Number(sum(number.due for number in its), sum(number.later for number in its), None)

        waiting, parked, retries = total("w"), total("p"), total("r").later
        delayed = waiting.later + parked.later - retries
        return dict(
            zip(STATES, (waiting.due + parked.due, delayed, retries, total("l").due, total("d").due), strict=True)
        )

    def queues(self, now: int) -> list[QueueFigures]:
        self._lanes.refresh()
        found = [self._figures_of(name, self._census.take(now)) for name in self._lanes.names()]
        self._removed -= {queue.name for queue in found if _is_used(queue)}
        return [queue for queue in found if queue.name not in self._removed]

    def _figures_of(self, name: str, numbers: dict[tuple[str, int], Number]) -> QueueFigures:
        figures = self.figures
        told = QueueFigures(
            name=name,
            paused=name in self._lanes.paused,
            limit=self._lanes.limits.get(name),
            pushed=figures.pushed[name],
            done=figures.done[name],
            failed=figures.failed[name],
            lost=figures.lost[name],
            service_seconds=figures.service_seconds.get(name, 0.0),
        )
        for lane in self._lanes.of_queue(name):
            waiting = numbers.get(("w", lane.id), NOBODY)
            parked = numbers.get(("p", lane.id), NOBODY)
            told.ready += waiting.due
            told.delayed += waiting.later
            told.held_back += parked.due + parked.later
            told.leased += numbers.get(("l", lane.id), NOBODY).due
            if waiting.due and waiting.oldest is not None:
                told.oldest = waiting.oldest if told.oldest is None else min(told.oldest, waiting.oldest)
        return told

    # --- workers ---

    def list_workers(self, now: int, with_jobs: bool = False) -> list[Worker]:
        workers = {worker.wid: worker for worker in self._sessions.alive(now)}
        if with_jobs:
            for jid, wid in self._db.run("SELECT jid, worker FROM fastcore.leases()"):
                if wid in workers:
                    workers[wid].jobs.add(jid)
        return list(workers.values())

    def find_worker(self, wid: str, now: int) -> Worker | None:
        return self._sessions.find(wid, now)

    def signal_worker(self, wid: str, state: str) -> None:
        self._sessions.signal(wid, state)

    # --- jobs ---

    def job(self, jid: str) -> Job | None:
        row = self._lookup.one(jid)
        return None if row is None else row.job

    def jobs(self, state: State, chosen: Filter, now: int, after: str | None = None, limit: int = 100) -> Page:
        self._lanes.refresh()
        return page(self._db, self._lanes, state, chosen, now, after, limit)

    def requeue(self, jid: str, now: int) -> bool:
        return self._change(jid, now, Turn.requeue)

    def kill(self, jid: str, now: int) -> bool:
        return self._change(jid, now, lambda turn, row: None if row.job.died else turn.bury(row))

    def discard(self, jid: str, now: int) -> bool:
        return self._change(jid, now, lambda turn, row: turn.drop(row, "cancelled"))

    def _change(self, jid: str, now: int, change: Callable[[Turn, Found], None]) -> bool:
        """One that waits or is dead; False: there is none."""
        while (row := self._lookup.one(jid)) is not None and not row.is_leased:
            turn = self._turns.new(now)
            change(turn, row)
            try:
                self._turns.commit(turn)
            except Missed:
                continue
            return True
        return False

    # --- queues ---

    def _named(self, queues: Iterable[str]) -> list[str]:
        names = list(queues)
        check_queue_names(names)
        if "*" in names:
            self._lanes.refresh()
            return self._lanes.names()
        return names

    def pause(self, queues: Iterable[str], paused: bool) -> None:
        self._db.run(
            "INSERT INTO fastcore.queues (name, paused) SELECT DISTINCT unnest(%s::text[]), %s::boolean"
            " ON CONFLICT (name) DO UPDATE SET paused = excluded.paused",
            (self._named(queues), paused),
        )
        self._lanes.refresh()

    def limit_queue(self, queue: str, limit: Limit | None) -> None:
        check_queue_names([queue])
        name = f"queue:{queue}"
        if limit is None:
            self._db.run("DELETE FROM fastcore.limits WHERE name = %s", (name,))
        else:
            self._db.run(
                "INSERT INTO fastcore.limits (name, rule) VALUES (%s, %s)"
                " ON CONFLICT (name) DO UPDATE SET rule = excluded.rule",
                (name, msgspec.json.encode(limit).decode()),
            )
        self._lanes.refresh()

    def remove_queues(self, queues: Iterable[str]) -> None:
        self._lanes.refresh()
        names = self._named(queues)
        lanes = [lane.id for queue in names for lane in self._lanes.of_queue(queue)]
        while rows := self._db.run("SELECT " + COLUMNS + " FROM fastcore.waiting_in(%s, %s)", (lanes, AT_ONCE)):  # noqa: S608
            turn = self._turns.new(self._clock())
            for row in map(found, rows):
                turn.drop(row, "cancelled")
            with contextlib.suppress(Missed):
                self._turns.commit(turn)
        self._forget_queues(names)

    def _forget_queues(self, names: list[str]) -> None:
        self._db.run("DELETE FROM fastcore.queues WHERE name = ANY(%s)", (names,))
        self._db.run("DELETE FROM fastcore.limits WHERE name = ANY(%s)", ([f"queue:{name}" for name in names],))
        self._removed.update(names)
        self._lanes.refresh()

    def flush(self) -> None:
        self._db.run("SELECT fastcore.flush()")
        self._db.run("DELETE FROM fastcore.workflow_steps")
        self._db.run("WITH cleared AS (DELETE FROM fastcore.receipts) DELETE FROM fastcore.idempotency_keys")
        self._forget_queues(self._named(["*"]))

    # --- what becomes of a job ---

    def track(self, jid: str, now: int) -> Track:
        if "\0" in jid:
            return Track(jid, "unknown")
        [(text, ended, until, in_inbox, parent_job, *columns)] = self._db.run(
            "SELECT (track_row).told, (track_row).ended, lease_until, in_inbox, parent_job, j.*, g.*"  # noqa: S608
            " FROM fastcore.track(%s, %s),"
            " LATERAL (SELECT " + COLUMNS + " FROM (SELECT (job_row).*) r) j,"
            " LATERAL (SELECT " + GROUP_COLUMNS + " FROM (SELECT (parent_group).*) r) g",
            (jid, now),
        )
        job_columns, group_columns = tuple(columns[:WIDTH]), tuple(columns[WIDTH:])
        if job_columns[0] is None:
            if in_inbox:
                return Track(jid, "pending")
            parent = job_of(parent_job, now) if parent_job else group_of(group_columns) if group_columns[0] else None
            return Track.of_step(jid, parent) or (_track_of(text) if ended else Track(jid, "unknown"))
        row = found(job_columns)
        told = Track(jid, "unknown") if text is None else _track_of(text)
        told.state = _state_of(row, now)
        if row.is_leased:
            told.wid, told.started_at = row.worker, text_of(row.claimed)
            told.reserve_until = text_of(until or row.reserved_until)
        told.result, told.failure = None, None if row.job.failure is None else row.job.told_failure()
        return told

    def why(self, jid: str, now: int) -> dict[str, Any] | None:
        row = self._lookup.one(jid)
        if row is None:
            return None
        job = row.job
        told = {"jid": jid, "queue": job.queue, "jobtype": job.jobtype}
        if row.state == DEAD:
            why = job.failure.message if job.failure else "it was killed"
            return told | {"state": "dead", "reasons": [f"it is dead since {text_of(job.died)}: {why}"]}
        if row.is_leased:
            return told | {"state": "leased", "reasons": [self._who_has(row, now)]}
        reasons = [*self._obstacles(row, now)]
        if not any(job.queue in worker.queues and not worker.quiet for worker in self.list_workers(now)):
            reasons.append("no living worker fetches from its queue")
        elif not reasons:
            ready = self._figures_of(job.queue, self._census.take(now)).ready
            reasons.append(f"{ready} jobs of its queue are due, and it is among them")
        return told | {"state": "waiting", "reasons": reasons}

    def _who_has(self, row: Found, now: int) -> str:
        until = self.track(row.job.jid, now).reserve_until or text_of(row.reserved_until)
        told = "; it is told to give it up" if row.state == CANCELLED else ""
        return f"worker {row.worker} has it, until {until} at the latest{told}"

    def _obstacles(self, row: Found, now: int) -> Iterator[str]:
        job = row.job
        if job.run_at > now:
            after = f", after failure {job.failures}" if job.failures else ""
            yield f"it is not due before {text_of(job.run_at)}{after}"
        if job.expires is not None and job.expires <= now:
            yield "it has expired, and is dropped when its turn comes"
        self._lanes.refresh()
        if job.queue in self._lanes.paused:
            yield "its queue is paused"
        its = [f"queue:{job.queue}", *([name] if (name := limit_name(job)) else [])]
        for account in self._limits.accounts(its).values():
            if account.room(now) < 1:
                what = "its queue" if account.name.startswith("queue:") else repr(account.limit.key)
                yield f"the limit of {what} is reached: {self._used(account, now)}"

    def _used(self, account: Account, now: int) -> str:
        opens = opens_at(account.limit, account.usage, now)
        when = "until one of them ends" if opens is None else f"until {text_of(opens)}"
        rows = self._db.run(
            "SELECT jid FROM fastcore.jobs WHERE limited = %s AND state IN ('l', 'c') ORDER BY token LIMIT 3",
            (account.name,),
        )
        by = f", by {', '.join(jid for (jid,) in rows)}" if rows else ""
        return f"{account.usage.running} run, {when}{by}"


def _state_of(row: Found, now: int) -> Any:
    if row.state == DEAD:
        return "dead"
    if row.is_leased:
        return "working"
    return "failed" if row.job.failures else "scheduled" if row.job.run_at > now else "enqueued"


def _is_used(queue: QueueFigures) -> bool:
    return bool(queue.ready or queue.delayed or queue.held_back or queue.leased or queue.paused or queue.limit)
