"""Periodic job schedules in PostgreSQL.

Each run is enqueued exactly once, because one transaction inserts its job and updates the schedule's last run time.
"""

import msgspec

from fastcore_services.tasks.core.cron import Schedule, earliest_run
from fastcore_services.tasks.core.job import build_job
from fastcore_services.tasks.store.postgres.committer import Committer
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import ConnectionPool

_decode_schedule = msgspec.json.Decoder(Schedule).decode


class Schedules:
    """Stores the schedules of periodic jobs, and enqueues a job whenever a run is due."""

    def __init__(self, db: ConnectionPool, committer: Committer, membership: Membership):
        self._db, self._committer, self._membership = db, committer, membership
        self._known: list[Schedule] = []
        self.next_tick: int | None = None
        """The earliest next run time, as of the last `refresh`."""

    def all(self) -> list[Schedule]:
        found = []
        for text, last in self._db.run("SELECT schedule, last FROM fastcore.schedules ORDER BY name"):
            found.append(_decode_schedule(text))
            found[-1].last = last
        return found

    def refresh(self) -> None:
        """Reload the periodic jobs' schedules from the database, and set `next_tick` to the earliest next run time."""
        self._known = self.all()
        self.next_tick = earliest_run(self._known)

    def save(self, schedule: Schedule, now: int) -> None:
        """Create or replace a periodic job's schedule.

        If this resumes a paused schedule or changes when the job runs, runs missed before `now` are skipped.
        """
        text = msgspec.json.encode(schedule).decode()
        while True:
            old = next((stored for stored in self.all() if stored.name == schedule.name), None)
            if old is None:
                done = self._db.run(
                    "INSERT INTO fastcore.schedules (name, last, schedule) VALUES (%s, %s, %s)"
                    " ON CONFLICT DO NOTHING RETURNING last",
                    (schedule.name, now, text),
                )
            else:
                # If the schedule's last run time has changed since it was read above, this updates nothing and the loop
                # retries.
                done = self._db.run(
                    "UPDATE fastcore.schedules SET last = %s, schedule = %s"
                    " WHERE name = %s AND last = %s RETURNING last",
                    (old.last if schedule.continues(old) else now, text, schedule.name, old.last),
                )
            if done:
                schedule.last = done[0][0]
                break
        self.refresh()

    def remove(self, name: str) -> bool:
        deleted = self._db.run("DELETE FROM fastcore.schedules WHERE name = %s RETURNING name", (name,))
        self.refresh()
        return bool(deleted)

    def push_due(self, now: int) -> None:
        """Enqueue a job for each scheduled run that is due. Only the broker that is elected leader may call this."""
        for schedule in self._known:
            if schedule.paused or not (ticks := schedule.due(now)):
                continue
            txn = self._committer.begin(now)
            for tick in ticks:
                txn.admit_or_dead_letter(build_job(schedule.job_at(tick), now))
            txn.change.terms.append(self._membership.condition())
            txn.change.ticks.append({"name": schedule.name, "was": schedule.last, "last": ticks[-1]})
            # The commit fails if this broker is no longer the leader or the schedule has changed. Ignore that: runs
            # that are still due are enqueued the next time that the leader calls this method.
            self._committer.try_commit(txn)
        self.refresh()
