"""What a call makes of jobs, put together as a change."""

from collections.abc import Callable

import msgspec

from fastcore_services.tasks.core import chains, limits, reports
from fastcore_services.tasks.core.job import PRIORITY, Custom, Failure, Job, made_job
from fastcore_services.tasks.core.reports import Failed
from fastcore_services.tasks.core.retry import Random
from fastcore_services.tasks.core.timestamps import text_of, time_after
from fastcore_services.tasks.store import duplicates
from fastcore_services.tasks.store.interface import Refused, Rules, Track
from fastcore_services.tasks.store.postgres.changes import Change, End, Move, Push
from fastcore_services.tasks.store.postgres.ids import Ids
from fastcore_services.tasks.store.postgres.lanes import Lanes
from fastcore_services.tasks.store.postgres.limits import Account
from fastcore_services.tasks.store.postgres.rows import (
    CANCELLED,
    DEAD,
    LEASED,
    WAITING,
    Found,
    encode_job,
    limit_name,
    storable,
)

_json = msgspec.json.Encoder().encode


class Turn:
    """Used once: `change` is what comes of it."""

    def __init__(
        self, lanes: Lanes, rules: Rules, now: int, dice: Random, holder: Callable[[bytes, int], str], ids: Ids
    ):
        """holder: the jid of the job like which no other may be, at that time; empty: none."""
        self.change = Change()
        self.ended: list[str] = []
        """Tracked jobs."""
        self.reopened: set[str] = set()
        """Limits in which there may be room."""
        self.awaited: list[tuple[int, int]] = []
        """Lanes in which a job waits now, and from when on it is due."""
        self.now = now
        self._lanes, self._rules, self._dice = lanes, rules, dice
        self._holder, self._ids = holder, ids
        self._steps: dict[str, Job] = {}

    def copy(self) -> "Turn":
        """To which more can be added."""
        made = Turn(self._lanes, self._rules, self.now, self._dice, self._holder, self._ids)
        made.change.add(self.change)
        made._steps = {**self._steps}
        made.ended, made.reopened, made.awaited = [*self.ended], {*self.reopened}, [*self.awaited]
        return made

    # --- jobs that come ---

    def admit(self, job: Job, *, follows: bool = False) -> None:
        """Add a job. `follows` means that it has no producer to refuse.

        Raises:
            Refused: It needs a new lane, and there are too many. A job without a producer is dead-lettered instead.
        """
        try:
            lane = self._lanes.lane(job.queue, job.priority)
        except Refused as full:
            if not follows and not job.died:
                raise
            job.failure, job.died = job.failure or Failure.cut(self.now, "BadJob", str(full)), self.now
            job.queue, job.priority = "default", PRIORITY
            lane = self._lanes.lane(job.queue, job.priority, beyond_limit=True)
        push = Push(job.jid, lane.id, job.died or job.run_at, DEAD if job.died else WAITING, encode_job(job))
        self.change.pushes.append(push)
        self.awaited.append((lane.id, push.run_at))
        if job.linked:
            options = job.options
            self.change.added_steps += _steps_of(job, options)
            if job.died:
                self.ended += [job.jid, *options.later_steps]
            else:
                self._link(job, options, push, follows)

    def follow(self, job: Job) -> None:
        """One that comes because of others. Raises as `admit`."""
        existing = self._steps.get(job.jid) or self._ids.holder_of_step(job, self.now)
        if existing is not None:
            if duplicates.is_repeated_step(job, existing):
                return
            duplicates.dead_letter_under_new_id(job, "the id is in use", self.now)
        elif like := self._alike(job) if job.unique else "":
            reports.not_unique(job, like, self.now)
        self.admit(job, follows=True)
        self._steps[job.jid] = job
        self.require(job)

    def require(self, job: Job) -> None:
        """Make the whole change fail if this admitted job's id is in use or its batch is closed.

        A dead job counts as a failed member of its batch, whether or not that is closed.
        """
        self.change.steps.append(job.jid)
        if job.died:
            options = job.options
            self._join(job, options, follows=True)
            self._count(job.place, options, b"", ended=1)

    def _alike(self, job: Job) -> str:
        """Return the jid that holds this job's unique key once this change is applied, or an empty string."""
        for one in self.change.uniques:
            if one["key"] == job.unique:
                return str(one["jid"])
        like = self._holder(job.unique, self.now)
        return "" if {"key": job.unique, "jid": like} in self.change.frees else like

    def _join(self, job: Job, options: Custom, follows: bool) -> None:
        if options.bid and not job.place:
            self.change.members.append({"jid": job.jid, "bid": storable(options.bid), "follows": follows})

    def _link(self, job: Job, options: Custom, push: Push, follows: bool) -> None:
        change = self.change
        if options.uses_receipts:
            change.guards.append({"jid": job.jid, "token": options.enqueue_token, "now": self.now})
        if job.unique:
            until = self.now + (options.unique_for or 0) * 1000
            unique = {"jid": job.jid, "key": job.unique, "now": self.now, "until": until, "follows": follows}
            change.uniques.append(unique)
        self._join(job, options, follows)
        if options.limit is not None:
            push.limited = limit_name(job)
            change.rules.append({"name": push.limited, "rule": _json(options.limit).decode()})

    # --- jobs that end ---

    def done(self, row: Found, result: bytes) -> None:
        """result: JSON, or empty."""
        if row.job.linked:
            options = row.job.options
            self._unlink(row, "success", result)
            if options.then:  # which may be like it
                following = made_job(chains.following(options.then, result or b"null", options.bid), self.now)
                following.place = _place(row) if options.bid else 0
                self.follow(following)
        self._end(row)

    def failed(self, row: Found, told: Failed) -> reports.Fate:
        job = row.job
        fate = reports.fail(job, told, self.now, self._dice, self._rules.crashes_max)
        if row.state == CANCELLED:
            fate = "gone"
        if fate == "waiting":
            self._leave(job)
            self._move(row, WAITING, job.run_at, changed=True)
        elif fate == "dead":
            self.bury(row)
        else:
            self.drop(row, "cancelled" if row.state == CANCELLED else "dead")
        return fate

    def released(self, row: Found, seconds: float) -> None:
        """It waits again, and nothing has happened."""
        if row.state == CANCELLED:
            self.drop(row, "cancelled")
        else:
            self._leave(row.job)
            self._move(row, WAITING, time_after(self.now, seconds))

    def bury(self, row: Found) -> None:
        row.job.died = self.now
        self._leave(row.job)
        self._move(row, DEAD, self.now, changed=True)
        if row.job.linked:
            self._free(row.job, row.job.options)
            self._count(_place(row), row.job.options, b"", ended=1)
            self.ended += [row.job.jid, *row.job.options.later_steps]

    def drop(self, row: Found, state: str) -> None:
        """It is gone; state: what is said of it when it is tracked."""
        if row.job.linked and not row.job.died:
            self._unlink(row, state, b"")
        elif row.job.linked:
            self.change.removed_steps += _steps_of(row.job, row.job.options)
        self._end(row)

    def requeue(self, row: Found) -> None:
        """One that waits or is dead waits for nothing but its turn."""
        job = row.job
        if job.died:
            job.died = job.failures = job.crashes = 0
            if job.linked:
                self._count(_place(row), job.options, b"", ended=-1)
        job.run_at = job.enqueued = self.now
        self._move(row, WAITING, self.now, changed=True)

    def _leave(self, job: Job) -> None:
        """It runs no more, or waits in line no more."""
        if job.queue in self._lanes.limits:
            self.reopened.add(f"queue:{job.queue}")
        if name := limit_name(job):
            self.reopened.add(name)

    def done_plainly(self, jid: str, queue: str, token: int) -> None:
        """Complete a leased job that is not linked to anything, which does not require its row."""
        if queue in self._lanes.limits:
            self.reopened.add(f"queue:{queue}")
        self.change.ends.append(End(jid, LEASED, token))

    def _end(self, row: Found) -> None:
        self._leave(row.job)
        self.change.ends.append(End(row.job.jid, row.state, row.token))

    def _move(self, row: Found, state: str, run_at: int | None = None, *, changed: bool = False) -> None:
        move = Move(row.job.jid, row.state, row.token, state, run_at)
        if changed:
            move.failed, move.job = row.job.failures > 0, encode_job(row.job)
        self.change.moves.append(move)
        if state == WAITING:
            self.awaited.append((row.lane, row.run_at if run_at is None else run_at))

    def call_off(self, row: Found) -> None:
        """Its worker is to give it up."""
        self._move(row, CANCELLED)

    # --- jobs that were claimed ---

    def start(self, row: Found) -> None:
        """Its limits let it."""
        self._move(row, LEASED)

    def count_start(self, account: Account) -> None:
        """Jobs have started within that limit."""
        usage, until = account.usage, limits.remembered_until(account.limit, account.usage)
        used = {"starts": _json(usage.starts).decode(), "until": until, "since": account.since}
        self.change.starts.append({"name": account.name, "was": account.version, **used})

    def put_back(self, row: Found, state: str) -> None:
        self._move(row, state)

    # --- what hangs on jobs ---

    def _unlink(self, row: Found, state: str, result: bytes) -> None:
        job, options = row.job, row.job.options
        self._free(job, options)
        self.change.removed_steps += _steps_of(job, options)
        abandoned = [] if state == "success" else options.later_steps
        self.ended += abandoned
        if (receipt := duplicates.make_receipt(options, state == "success", self.now)) is not None:
            self.change.receipts.append({"jid": job.jid, **msgspec.structs.asdict(receipt)})
        if state != "success" or not options.then:  # else its place in the group is the next one's
            self._count(_place(row), options, result, ended=1, done=int(state == "success"))
        if seconds := options.track_seconds:
            self.ended.append(job.jid)
            told = Track(job.jid, state, updated_at=text_of(self.now))  # type: ignore[arg-type]
            if state == "success":
                told.percent = 100
                told.result = msgspec.Raw(result) if result else None
            elif job.failure is not None:
                told.failure = job.told_failure()
            until = self.now + seconds * 1000
            for jid in (job.jid, *abandoned):
                told.jid = jid
                self.change.tracks.append({"jid": jid, "until": until, "told": _json(told).decode()})

    def free(self, job: Job) -> None:
        """Others may be like it again."""
        self.change.frees.append({"key": job.unique, "jid": job.jid})

    def _free(self, job: Job, options: Custom) -> None:
        if job.unique and options.unique_until != "end":
            self.free(job)

    def _count(self, place: int, options: Custom, result: bytes, *, ended: int = 0, done: int = 0) -> None:
        if options.bid:
            bid = storable(options.bid)
            self.change.counts.append({"bid": bid, "ended": ended, "done": done})
            if ended > done:
                self.ended.append(bid)
            if place:  # else it has none yet
                self.change.results.append({"bid": bid, "member": place, "result": (result or b"null").decode()})


def _steps_of(job: Job, options: Custom) -> list[dict[str, str]]:
    return [{"jid": jid, "parent": job.jid} for jid in options.later_steps]


def _place(row: Found) -> int:
    """In its group: that of the first of those that follow one another."""
    return row.job.place or row.id
