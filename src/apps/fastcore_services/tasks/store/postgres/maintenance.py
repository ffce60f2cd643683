"""Periodic maintenance of the PostgreSQL job store. Only the broker that is elected leader runs it."""

import logging
from collections.abc import Callable
from functools import partial

from fastcore_services.tasks.store.interface import RejectedError, StoreRules
from fastcore_services.tasks.store.postgres.committer import Committer
from fastcore_services.tasks.store.postgres.inbox import POLL_MS, Inbox
from fastcore_services.tasks.store.postgres.leases import AUDIT_MS, Leases
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import ConnectionPool
from fastcore_services.tasks.store.postgres.purges import Purges
from fastcore_services.tasks.store.postgres.rows import COLUMNS, decode_row, select_chunk
from fastcore_services.tasks.store.postgres.schedules import Schedules
from fastcore_services.tasks.store.workflow_changes import WorkflowChanges

log = logging.getLogger("fastcore.tasks")

SWEEP_MS = 1000
PURGE_INTERVAL_MS = 60_000
# Number of rows per maintenance step. It is small because jobs can be large, and the leader broker must send its own
# heartbeat between steps.
CHUNK_SIZE = 200
PRUNED_TURNS = 2000  # Number of fairness keys checked per maintenance step.
WORKFLOWS_PER_STEP = 20


class Maintenance:
    """Runs the leader broker's background work.

    It expires leases, imports jobs that were enqueued through SQL, enqueues periodic jobs and deletes old records.
    """

    def __init__(
        self,
        db: ConnectionPool,
        committer: Committer,
        leases: Leases,
        inbox: Inbox,
        schedules: Schedules,
        purges: Purges,
        membership: Membership,
        rules: StoreRules,
        clock: Callable[[], int],
    ):
        self._db = db
        self._committer = committer
        self._inbox = inbox
        self._rules = rules
        self._clock = clock
        self._leases = leases
        self._schedules = schedules
        self._purges = purges
        self._membership = membership
        # Each `_at` attribute is the time at which one maintenance step is due next. All are due at once.
        self._inbox_at = clock()
        self._sweep_at = self._inbox_at
        self._audit_at = self._inbox_at
        self._expire_at = self._inbox_at
        self._purge_at = self._inbox_at
        self._has_purges = False
        """Whether purged jobs may remain. Discarding them is then due at once."""
        self._limit_cursor = ""
        """Name of the last rate or concurrency limit that `_sweep_limits` checked. The next sweep starts after it."""
        self._turn_cursor = ""
        """The fairness key at which `_prune_turns` continues."""

    def next_at(self) -> int | None:
        """Return when maintenance is next due, in Unix milliseconds, or None if this broker is not the leader."""
        if self._membership.term is None:
            return None
        if self._has_purges:
            return self._clock()
        due = min(self._inbox_at, self._sweep_at, self._audit_at, self._expire_at, self._purge_at)
        return due if self._schedules.next_tick is None else min(due, self._schedules.next_tick)

    def run(self, now: int) -> None:
        """Run the periodic work that is due, such as expiring leases. Does nothing unless this broker is the leader."""
        if self._membership.term is None:
            return
        # Expire workers first, while their heartbeat times are known to be current. If the database stalled during one
        # of the other steps, heartbeats could not be recorded, and live workers would look dead.
        if self._expire_at <= now:
            self._expire_at = now + SWEEP_MS
            # `expire_workers` returns when the next worker may time out, or None if there is no worker.
            self._expire_at = min(self._expire_at, self._leases.expire_workers(now) or self._expire_at)
        # A step that returns True has more to do, so it is due again at once.
        if self._audit_at <= now:
            self._audit_at = now + AUDIT_MS
            if self._leases.audit(now):
                self._audit_at = now
        if self._inbox_at <= now:
            self._inbox_at = now + POLL_MS  # This remains only if the import raises.
            self._inbox_at = self._inbox.import_pending(now)
        if self._sweep_at <= now:
            self._sweep_at = now + SWEEP_MS
            self._schedules.refresh()
            if self._sweep(now):
                self._sweep_at = now
        if self._schedules.next_tick is not None and self._schedules.next_tick <= now:
            self._schedules.push_due(now)
        if self._has_purges:
            self._has_purges = False  # After a failure, the next sweep starts this step again.
            self._has_purges = self._purges.clean_up(now)
        if self._purge_at <= now:
            self._purge_at = now + PURGE_INTERVAL_MS
            more_dead_jobs = self._purge(now)
            more_turns = self._prune_turns()
            more_receipts = self._committer.ids.prune(now)
            if more_dead_jobs or more_turns or more_receipts:
                self._purge_at = now

    def _sweep(self, now: int) -> bool:
        """Run the steps that rarely have work, if one query finds any. Return whether more may remain."""
        if self._db.run_binary("SELECT fastcore.needs_sweep($1)", [now.to_bytes(8)]) != b"\1":
            return False
        self._has_purges = True
        self._sweep_limits()
        more_reservations = self._leases.expire_reservations(now)
        more_workflows = self._maintain_workflows(now)
        return more_reservations or more_workflows

    def _sweep_limits(self) -> None:
        """Requeue jobs that were blocked by a rate or concurrency limit that now has capacity.

        This is a fallback for when a broker crashes after completing a job but before unblocking the next ones.
        """
        rows = self._db.run("SELECT fastcore.limits_with_parked_jobs(%s, %s)", (self._limit_cursor, CHUNK_SIZE))
        names = [name for (name,) in rows]
        self._limit_cursor = names[-1] if len(names) == CHUNK_SIZE else ""  # After the last chunk, start over.
        # Use the current time, not that of the tick. A bulk action selects the jobs that were ready when it started, so
        # an earlier time could add these jobs to one that has started since.
        self._committer.reopen(names, self._clock())

    def _maintain_workflows(self, now: int) -> bool:
        """Continue with interrupted backlogs, and delete expired workflows. Return whether more may remain."""
        query = "SELECT id FROM fastcore.workflows WHERE wake_at <= %s ORDER BY wake_at LIMIT %s"
        rows = self._db.run(query, (now, WORKFLOWS_PER_STEP))
        for (id,) in rows:
            try:
                self._committer.change_workflow(id, now, partial(WorkflowChanges.maintain, id=id))
            except RejectedError as error:
                log.error("workflow %r cannot continue, because the database rejects a step: %s", id, error)
                self._db.run("UPDATE fastcore.workflows SET wake_at = %s WHERE id = %s", (now + PURGE_INTERVAL_MS, id))
        return len(rows) == WORKFLOWS_PER_STEP

    def _prune_turns(self) -> bool:
        """Forget some of the fairness keys whose jobs were removed. Return whether more are likely to remain."""
        [(self._turn_cursor, deleted)] = self._db.run(
            "SELECT * FROM fastcore.prune_turns(%s, %s)", (self._turn_cursor, PRUNED_TURNS)
        )
        return bool(deleted and self._turn_cursor)

    def _purge(self, now: int) -> bool:
        """Delete expired records and old dead jobs. Return whether more may remain."""
        self._committer.history_table.write([], now)  # An empty write deletes the expired history.
        self._db.run("SELECT fastcore.delete_expired(%s)", (now,))
        rows, is_full = select_chunk(
            self._db,
            # For a dead job, `run_at` is the time of death.
            "SELECT " + COLUMNS + " FROM fastcore.jobs"  # noqa: S608
            " WHERE state = :DEAD AND run_at <= %s ORDER BY run_at, id LIMIT %s",
            (now - int(self._rules.dead_days * 86_400_000), CHUNK_SIZE),
        )
        txn = self._committer.begin(now)
        for row in map(decode_row, rows):
            txn.delete(row)
        # The commit fails if one of these dead jobs was requeued meanwhile. The next purge then deletes the others.
        self._committer.try_commit(txn)
        return is_full or len(rows) == CHUNK_SIZE
