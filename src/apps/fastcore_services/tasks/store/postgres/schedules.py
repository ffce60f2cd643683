"""Periodic job schedules in PostgreSQL.

Each run is enqueued exactly once, because one transaction inserts its job and updates the schedule's last run time.
"""

import logging
from collections.abc import Callable, Collection

import msgspec

from fastcore_services.tasks.core.cron import Schedule, ScheduleTable, earliest_run
from fastcore_services.tasks.store.interface import RejectedError
from fastcore_services.tasks.store.postgres.committer import Committer
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import ConflictError, ConnectionPool

log = logging.getLogger("fastcore.tasks")

_decode_schedule = msgspec.json.Decoder(Schedule).decode

LOAD = """
SELECT name, schedule, last FROM fastcore.schedules
WHERE %s OR name = ANY(%s::text[]) OR strpos(schedule, '"declarations":') > 0 ORDER BY name
"""

# Compare-and-swap on several rows. A null `expected` creates a schedule, and a null `schedule` deletes one. Nothing
# changes unless all existing rows are as expected. Returns whether every change was made.
SWAP = """
WITH change AS (
    SELECT * FROM json_to_recordset(%s::json)
    AS c (name text, expected text, expected_last bigint, schedule text, last bigint)
), locked AS (
    SELECT * FROM fastcore.schedules WHERE name IN (SELECT name FROM change) ORDER BY name FOR UPDATE
), valid AS (
    SELECT * FROM change WHERE NOT EXISTS (
        SELECT FROM change c LEFT JOIN locked l USING (name)
        WHERE (l.schedule, l.last) IS DISTINCT FROM (c.expected, c.expected_last)
    )
), created AS (
    INSERT INTO fastcore.schedules (name, last, schedule) SELECT name, last, schedule FROM valid WHERE expected IS NULL
    ORDER BY name ON CONFLICT DO NOTHING RETURNING 1
), updated AS (
    UPDATE fastcore.schedules s SET last = v.last, schedule = v.schedule FROM valid v
    WHERE s.name = v.name AND v.expected IS NOT NULL AND v.schedule IS NOT NULL RETURNING 1
), deleted AS (
    DELETE FROM fastcore.schedules s USING valid v WHERE s.name = v.name AND v.schedule IS NULL RETURNING 1
)
SELECT count(*) = (SELECT count(*) FROM change) FROM (TABLE created UNION ALL TABLE updated UNION ALL TABLE deleted) t
"""


class Schedules:
    """Stores the schedules of periodic jobs, and enqueues a job whenever a run is due."""

    def __init__(self, db: ConnectionPool, committer: Committer, membership: Membership):
        self._db = db
        self._committer = committer
        self._membership = membership
        self.next_tick: int | None = None
        """No run is due before this time, unless another broker has changed a schedule since the last `refresh`."""

    def _load(self, names: Collection[str] | None = None) -> tuple[ScheduleTable, dict[str, str]]:
        """Return the schedules, and the JSON from which each was decoded.

        `names` limits the result to those schedules and the declared ones.
        """
        loads_all = names is None
        rows = self._db.run(LOAD, (loads_all, list(names or ())))
        # The time of the last run has a column of its own, which overrides the value in the JSON.
        table = {name: msgspec.structs.replace(_decode_schedule(text), last=last) for name, text, last in rows}
        return table, {name: text for name, text, _ in rows}

    def refresh(self) -> None:
        """Set `next_tick` to the earliest next run time of the schedules in the database."""
        self.next_tick = earliest_run(self._load()[0].values())

    def edit(self, edit: Callable[[ScheduleTable], None], names: Collection[str] | None) -> ScheduleTable:
        """Apply `edit` to the stored schedules, again if they change meanwhile, and return the previous ones."""
        lost_results = self._db.lost_results
        while True:
            before, texts = self._load(names)
            after = dict(before)
            edit(after)
            changes = []
            for name in before | after:
                old = before.get(name)
                new = after.get(name)
                if old == new:
                    continue
                change = {
                    "name": name,
                    # Compare-and-swap: the change applies only if the row still has the expected values.
                    "expected": texts.get(name),
                    "expected_last": old.last if old else None,
                    "schedule": msgspec.json.encode(new).decode() if new else None,
                    "last": new.last if new else None,
                }
                changes.append(change)
            if not changes:
                return before
            [(is_swapped,)] = self._db.run(SWAP, (msgspec.json.encode(changes).decode(),))
            if is_swapped:
                tick = earliest_run(after.values())
                if tick is not None:
                    self.next_tick = min(tick, self.next_tick or tick)
                return before
            # The swap may have failed only because a lost first attempt has succeeded. Do not apply `edit` twice.
            self._db.check_not_resent(lost_results)

    def push_due(self, now: int) -> None:
        """Enqueue a job for each scheduled run that is due. Only the broker that is elected leader may call this."""
        table, _ = self._load()  # Another broker may have just paused or changed a schedule.
        schedules = list(table.values())
        for schedule in schedules:
            due_runs = [] if schedule.paused else schedule.due(now)
            if not due_runs:
                continue
            try:
                self._push(schedule, schedule.to_enqueue(due_runs, now), due_runs[-1], now)
            except RejectedError as error:
                log.error("schedule %r: skipped a run, because the database rejects its job: %s", schedule.name, error)
                self._push(schedule, ticks=[], last=due_runs[-1], now=now)
        self.next_tick = earliest_run(schedules)

    def _push(self, schedule: Schedule, ticks: list[int], last: int, now: int) -> None:
        """Enqueue the runs at `ticks`, and advance the schedule's last run time to `last`."""
        txn = self._committer.begin(now)
        for tick in ticks:
            txn.enqueue_own(schedule.build_run(tick, now))
        txn.change.terms.append(self._membership.condition())
        txn.change.ticks.append({"name": schedule.name, "expected": schedule.last, "last": last})
        # The commit fails if this broker is no longer the leader or the schedule has changed. Ignore that: runs that
        # are still due are enqueued the next time that the leader calls `push_due`.
        try:
            self._committer.commit(txn)
        except ConflictError:
            return
        schedule.last = last
