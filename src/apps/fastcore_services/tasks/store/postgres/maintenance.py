"""What one broker does for all, the one that leads."""

import contextlib

from fastcore_services.tasks.store.interface import Rules
from fastcore_services.tasks.store.postgres.committer import Turns
from fastcore_services.tasks.store.postgres.inbox import Inbox
from fastcore_services.tasks.store.postgres.leases import AUDIT_MS, Leases
from fastcore_services.tasks.store.postgres.limits import Limits
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import Connections, Missed
from fastcore_services.tasks.store.postgres.rows import COLUMNS, found
from fastcore_services.tasks.store.postgres.schedules import Schedules

INBOX_MS = 50
"""How long a job from a transaction of others waits at most before it is seen. They do not notify: that would make all
commits of the database wait for one another."""
SWEEP_MS = 1000
FORGET_MS = 60_000
AT_ONCE = 200  # jobs in one go: each may have a megabyte, and the broker has to say in between that it lives


class Duties:
    def __init__(
        self,
        db: Connections,
        turns: Turns,
        limits: Limits,
        leases: Leases,
        inbox: Inbox,
        schedules: Schedules,
        membership: Membership,
        rules: Rules,
        now: int,
    ):
        self._db, self._turns, self._limits, self._rules = db, turns, limits, rules
        self._leases, self._schedules, self._membership = leases, schedules, membership
        self._inbox = inbox
        self._inbox_at = self._sweep_at = self._audit_at = self._expire_at = self._forget_at = now
        self._crowded = ""
        """The name of the limit that was looked at last."""

    def next_at(self) -> int | None:
        if self._membership.term is None:
            return None
        times = (
            self._inbox_at,
            self._sweep_at,
            self._audit_at,
            self._expire_at,
            self._forget_at,
            self._schedules.next_tick,
        )
        return min(time for time in times if time is not None)

    def do(self, now: int) -> None:
        if self._membership.term is None:
            return
        # This comes first, right after the caller has checked that heartbeats were not interrupted.
        if self._expire_at <= now:
            self._expire_at = now + SWEEP_MS
            self._expire_at = min(self._expire_at, self._leases.expire_workers(now) or self._expire_at)
        if self._audit_at <= now:
            self._audit_at = now + AUDIT_MS
            if self._leases.audit(now):
                self._audit_at = now
        if self._inbox_at <= now:
            self._inbox_at = now + INBOX_MS
            if self._inbox.take_in(now):
                self._inbox_at = now
        if self._sweep_at <= now:
            self._sweep_at = now + SWEEP_MS
            self._schedules.refresh()
            self._open_limits(now)
            if self._leases.expire_reservations(now):
                self._sweep_at = now
        if self._schedules.next_tick is not None and self._schedules.next_tick <= now:
            self._schedules.push_due(now)
        if self._forget_at <= now:
            self._forget_at = now + FORGET_MS
            if self._forget(now) | self._turns.ids.prune(now):
                self._forget_at = now

    def _open_limits(self, now: int) -> None:
        """Whoever ends a job lets in those that wait for that; this is for those whose broker was killed just then."""
        names = [name for (name,) in self._db.run("SELECT fastcore.crowded(%s, %s)", (self._crowded, AT_ONCE))]
        self._crowded = names[-1] if len(names) == AT_ONCE else ""
        self._turns.reopen(names, now)

    def _forget(self, now: int) -> bool:
        """True: there is more."""
        self._db.run("SELECT fastcore.forget(%s)", (now,))
        self._db.run("DELETE FROM fastcore.workflow_steps WHERE until <= %s", (now,))
        rows = self._db.run(
            "SELECT " + COLUMNS + " FROM fastcore.jobs WHERE state = 'd' AND run_at <= %s ORDER BY run_at, id LIMIT %s",  # noqa: S608
            (now - int(self._rules.dead_days * 86_400_000), AT_ONCE),
        )
        turn = self._turns.new(now)
        for row in map(found, rows):
            turn.drop(row, "dead")
        with contextlib.suppress(Missed):  # somebody requeued one: another time
            self._turns.commit(turn)
        return len(rows) == AT_ONCE
