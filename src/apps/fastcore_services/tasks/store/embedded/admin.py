"""What operators see of an embedded store, and change in it by hand."""

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any

import msgspec

from fastcore.jobindex import JobIndex
from fastcore_services.tasks.core.groups import Group
from fastcore_services.tasks.core.job import Job, check_queue_names
from fastcore_services.tasks.core.limits import Limit, opens_at
from fastcore_services.tasks.core.retry import Random
from fastcore_services.tasks.core.timestamps import text_of
from fastcore_services.tasks.store.embedded.database import (
    JOB_PARENT,
    Database,
    Lease,
    QueueSettings,
    encode,
    group_of,
    tracked_of,
)
from fastcore_services.tasks.store.embedded.queue_index import ONE, Line
from fastcore_services.tasks.store.embedded.state import Holdings
from fastcore_services.tasks.store.embedded.transaction import Turn
from fastcore_services.tasks.store.interface import STATES, Filter, Page, QueueFigures, State, Track

LOOKED_AT = 200  # jobs for one page: the broker does nothing else for some 4 ms
AT_ONCE = 1000  # in one turn


class Browsing:
    def __init__(self, db: Database, held: Holdings, now: int, dice: Random):
        self._db, self._held, self._now, self._dice = db, held, now, dice
        self.figures = held.figures

    def _turn(self, now: int) -> Turn:
        self._now = now
        return Turn(self._held, now, self._dice)

    # --- figures ---

    def counts(self, now: int) -> dict[State, int]:
        waiting = self._held.waiting
        retries = waiting.retries.depth(ONE, now).delayed
        delayed = sum(index.depth(queue, now).delayed for index, queue in self._lines())
        return dict(
            zip(
                STATES,
                (len(waiting) - delayed, delayed - retries, retries, len(self._held.leases), self._held.dead),
                strict=True,
            )
        )

    def queues(self, now: int) -> list[QueueFigures]:
        held = self._held
        leased = Counter(lease.queue for lease in held.leases.values())
        held_back = +held.waiting.held_back
        names = {*held.waiting.ready.queues(), *held.queues, *leased, *held_back}
        found = {name: self._figures_of(name, now) for name in names}
        for name, told in found.items():
            told.leased, told.held_back = leased[name], held_back[name]
        return [found[name] for name in sorted(found)]

    def _figures_of(self, name: str, now: int) -> QueueFigures:
        held, figures = self._held, self.figures
        depth = held.waiting.ready.depth(name, now)
        settings = held.queues.get(name, QueueSettings())
        oldest = held.waiting.ready.next_run_at(name)
        return QueueFigures(
            name=name,
            ready=depth.ready,
            delayed=depth.delayed,
            paused=settings.paused,
            oldest=oldest if depth.ready else None,
            limit=settings.limit,
            pushed=figures.pushed[name],
            done=figures.done[name],
            failed=figures.failed[name],
            lost=figures.lost[name],
            service_seconds=figures.service_seconds.get(name, 0.0),
        )

    # --- jobs ---

    def job(self, jid: str) -> Job | None:
        return self._held.find(jid)

    def jobs(self, state: State, chosen: Filter, now: int, after: str | None = None, limit: int = 100) -> Page:
        found: list[Job] = []
        mark: str | None = None
        for looked_at, (jid, mark) in enumerate(self._in_state(state, chosen, now, after or ""), 1):
            job = self._held.find(jid)
            if job is not None and self._is(job, state, now) and chosen.matches(job):
                found.append(job)
            if len(found) == limit or looked_at == LOOKED_AT:
                return Page(found, mark)
        return Page(found, None)

    def _is(self, job: Job, state: State, now: int) -> bool:
        if job.died or job.jid in self._held.leases:
            return state == ("dead" if job.died else "leased")
        return state == ("ready" if job.run_at <= now else "retries" if job.failures else "scheduled")

    def _in_state(self, state: State, chosen: Filter, now: int, after: str) -> Iterator[tuple[str, str]]:
        """jids that may be in it, each with a mark behind which to go on."""
        if state == "dead":
            mark, newest = bytes.fromhex(after), chosen.newest_first
            start, stop = (None, mark or None) if newest else (mark + b"\0" if mark else None, None)
            for key in self._db.dead.scan(start, stop, reverse=newest, include_value=False):
                yield key[8:].decode(), key.hex()
        elif state == "leased":
            leases = sorted(self._held.leases.values(), key=lambda lease: lease.token)
            for lease in leases:
                if lease.token > int(after or 0):
                    yield lease.jid, str(lease.token)
        elif state == "retries":
            yield from self._places([(self._held.waiting.retries, ONE)], after)
        else:
            waiting, queue = self._held.waiting, chosen.queue
            lines = [line for line in self._lines() if queue is None or line[0] is waiting.behind or line[1] == queue]
            yield from self._places(lines, after, **{"due" if state == "ready" else "not_due": now})

    def _lines(self) -> Iterator[tuple[JobIndex, str]]:
        waiting = self._held.waiting
        for index in (waiting.ready, waiting.behind):
            for queue in sorted(index.queues()):
                yield index, queue

    def _places(self, lines: list[tuple[JobIndex, str]], after: str, **when: int) -> Iterator[tuple[str, str]]:
        """The jobs of these lines. A mark is the number of a line and a place in it: where lines came or went, some
        jobs may be seen twice or not at all."""
        number, _, text = after.partition(":")
        place = bytes.fromhex(text) if text else None
        for at, (index, queue) in enumerate(lines[int(number or 0) :], int(number or 0)):
            while True:
                page, behind = index.page(queue, place, 1, **when)
                for found in page:
                    yield str(found.id), f"{at}:{behind.hex()}" if behind is not None else f"{at + 1}:"
                place = behind
                if behind is None:
                    break

    def requeue(self, jid: str, now: int) -> bool:
        return self._change(jid, now, lambda turn, job: turn.requeue(job))

    def kill(self, jid: str, now: int) -> bool:
        return self._change(jid, now, lambda turn, job: None if job.died else turn.kill(job))

    def discard(self, jid: str, now: int) -> bool:
        return self._change(jid, now, lambda turn, job: turn.forget(job) if job.died else turn.drop(job, "cancelled"))

    def _change(self, jid: str, now: int, change: Any) -> bool:
        job = None if jid in self._held.leases else self._held.find(jid)
        if job is not None:
            turn = self._turn(now)
            change(turn, job)
            turn.commit()
        return job is not None

    # --- queues ---

    def pause(self, queues: Iterable[str], paused: bool) -> None:
        for queue in self._named(queues):
            limit = self._held.queues.get(queue, QueueSettings()).limit
            self._settle_queue(queue, QueueSettings(paused, limit))

    def limit_queue(self, queue: str, limit: Limit | None) -> None:
        check_queue_names([queue])
        self._settle_queue(queue, QueueSettings(self._held.queues.get(queue, QueueSettings()).paused, limit))

    def _settle_queue(self, queue: str, settings: QueueSettings) -> None:
        self._db.put(self._db.queues, queue.encode(), encode(settings))
        self._held.settle_queue(queue, settings)

    def _named(self, queues: Iterable[str]) -> list[str]:
        names = list(queues)
        check_queue_names(names)
        return sorted({*self._held.waiting.ready.queues(), *self._held.queues}) if "*" in names else names

    def remove_queues(self, queues: Iterable[str]) -> None:
        names = set(self._named(queues))
        behind = [line for line in self._lines() if line[0] is self._held.waiting.behind]
        lines = [(self._held.waiting.ready, name) for name in names]
        jids = [jid for jid, _ in self._places(lines, "")]
        held_back = [jid for jid, _ in self._places(behind, "")]
        jids += [jid for jid in held_back if self._held.job(jid).queue in names]
        each = iter(jids)
        while some := list(islice(each, AT_ONCE)):
            turn = self._turn(self._now)
            for jid in some:
                turn.drop(self._held.job(jid), "cancelled")
            turn.commit()
        for name in names:
            self._db.delete(self._db.queues, name.encode())
            self._held.forget_queue(name)

    def flush(self) -> None:
        self._db.clear()
        self._held.clear()

    # --- what becomes of a job ---

    def group(self, bid: str) -> Group | None:
        packed = self._db.groups.get(bid.encode())
        return None if packed is None else group_of(packed)

    def track(self, jid: str, now: int) -> Track:
        self._now = now
        packed = self._db.tracks.get(jid.encode())
        told = Track(jid, "unknown")
        job = self._held.find(jid)
        if job is None and (link := self._db.steps.get(jid.encode())) is not None:
            find = self._held.find if link[:1] == JOB_PARENT else self.group
            if (step := Track.of_step(jid, find(link[1:].decode()))) is not None:
                return step
        if job is not None:
            told.state = self._state_of(job, now)
            if (lease := self._held.leases.get(jid)) is not None:
                told.wid, told.started_at, told.reserve_until = (
                    lease.worker,
                    text_of(lease.claimed),
                    text_of(lease.until),
                )
            if job.failure is not None:
                told.failure = job.told_failure()
        if packed is not None:
            known = tracked_of(packed)
            if job is None and not known.state:
                return told  # it was done, and only its progress was kept
            told.percent, told.desc, told.updated_at = known.percent, known.desc, text_of(known.updated)
            if job is None:
                told.state = known.state  # type: ignore[assignment]
                told.result = msgspec.Raw(known.result) if known.result else None
                told.failure = msgspec.json.decode(known.failure) if known.failure else None
        return told

    def _state_of(self, job: Job, now: int) -> Any:
        if job.died:
            return "dead"
        if job.jid in self._held.leases:
            return "working"
        return "failed" if job.failures else "scheduled" if job.run_at > now else "enqueued"

    def why(self, jid: str, now: int) -> dict[str, Any] | None:
        job = self._held.find(jid)
        if job is None:
            return None
        told: dict[str, Any] = {"jid": jid, "queue": job.queue, "jobtype": job.jobtype}
        if job.died:
            why = job.failure.message if job.failure else "it was killed"
            return told | {"state": "dead", "reasons": [f"it is dead since {text_of(job.died)}: {why}"]}
        if (lease := self._held.leases.get(jid)) is not None:
            return told | {"state": "leased", "reasons": [_who_has(lease)]}
        reasons = list(self._reasons(job, now))
        return told | {"state": "waiting", "reasons": reasons}

    def _reasons(self, job: Job, now: int) -> Iterator[str]:
        held, waiting = self._held, self._held.waiting
        count = 0
        if job.run_at > now:
            after = f", after failure {job.failures}" if job.failures else ""
            yield f"it is not due before {text_of(job.run_at)}{after}"
            count += 1
        if job.expires is not None and job.expires <= now:
            yield "it has expired, and is dropped when its turn comes"
            count += 1
        if held.queues.get(job.queue, QueueSettings()).paused:
            yield "its queue is paused"
            count += 1
        if (line := waiting.queue_limits.get(job.queue)) is not None and line.room(now) < 1:
            yield f"the limit of its queue is reached: {_used(line, now)}"
            count += 1
        key = job.options.limit.key if job.linked and job.options.limit else ""
        if key and (line := waiting.lines.get(key)) is not None and line.room(now) < 1:
            holders = sorted(lease.jid for lease in held.leases.values() if lease.limit == key)[:3]
            by = f", by {', '.join(holders)}" if holders else ""
            yield f"the limit of {key!r} is reached: {_used(line, now)}{by}"
            count += 1
        if not any(job.queue in worker.queues and not worker.quiet for worker in held.workers.by_wid.values()):
            yield "no living worker fetches from its queue"
        elif not count:
            ready = waiting.ready.depth(job.queue, now).ready
            yield f"{ready} jobs of its queue are due, and it is among them"


def _who_has(lease: Lease) -> str:
    told = "; it is told to give it up" if lease.cancelled else ""
    return f"worker {lease.worker} has it, until {text_of(lease.until)} at the latest{told}"


def _used(line: Line, now: int) -> str:
    opens = opens_at(line.limit, line.usage, now)
    when = "until one of them ends" if opens is None else f"until {text_of(opens)}"
    return f"{line.usage.running} run, {when}"
