"""Schedules, and their ticks: each is pushed by whoever first moves the schedule's `last` past it, in the same
transaction."""

import msgspec

from fastcore_services.tasks.core.cron import Schedule
from fastcore_services.tasks.core.job import made_job
from fastcore_services.tasks.store.interface import Refused
from fastcore_services.tasks.store.postgres.committer import Turns
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import Connections, Missed

_schedule_of = msgspec.json.Decoder(Schedule).decode


class Schedules:
    def __init__(self, db: Connections, turns: Turns, membership: Membership):
        self._db, self._turns, self._membership = db, turns, membership
        self._known: list[Schedule] = []
        self.next_tick: int | None = None
        """Of those that were known when they were last read."""

    def all(self) -> list[Schedule]:
        found = []
        for text, last in self._db.run("SELECT schedule, last FROM fastcore.schedules ORDER BY name"):
            found.append(_schedule_of(text))
            found[-1].last = last
        return found

    def refresh(self) -> None:
        self._known = self.all()
        ticks = [schedule.next(schedule.last) for schedule in self._known if not schedule.paused]
        self.next_tick = min((tick for tick in ticks if tick is not None), default=None)

    def keep(self, schedule: Schedule, now: int) -> None:
        """Ticks are counted on unless its times have changed, or it was paused."""
        text = msgspec.json.encode(schedule).decode()
        while True:
            old = next((one for one in self.all() if one.name == schedule.name), None)
            if old is None:
                done = self._db.run(
                    "INSERT INTO fastcore.schedules (name, last, schedule) VALUES (%s, %s, %s)"
                    " ON CONFLICT DO NOTHING RETURNING last",
                    (schedule.name, now, text),
                )
            else:
                is_same = not old.paused and (old.cron, old.tz, old.every) == (
                    schedule.cron,
                    schedule.tz,
                    schedule.every,
                )
                done = self._db.run(  # unless a tick was pushed since it was read
                    "UPDATE fastcore.schedules SET last = %s, schedule = %s"
                    " WHERE name = %s AND last = %s RETURNING last",
                    (old.last if is_same else now, text, schedule.name, old.last),
                )
            if done:
                schedule.last = done[0][0]
                break
        self.refresh()

    def remove(self, name: str) -> bool:
        gone = self._db.run("DELETE FROM fastcore.schedules WHERE name = %s RETURNING name", (name,))
        self.refresh()
        return bool(gone)

    def push_due(self, now: int) -> None:
        """For the leader."""
        for schedule in self._known:
            if schedule.paused or not (ticks := schedule.due(now)):
                continue
            turn = self._turns.new(now)
            for tick in ticks:
                job = made_job(schedule.job_at(tick), now)
                try:
                    turn.admit(job)
                except Refused:
                    turn.admit(job, follows=True)  # This dead-letters it.
            turn.change.terms.append(self._membership.condition())
            turn.change.ticks.append({"name": schedule.name, "was": schedule.last, "last": ticks[-1]})
            try:
                self._turns.commit(turn)
            except Missed:  # another leads, or has changed it: see below
                continue
        self.refresh()
