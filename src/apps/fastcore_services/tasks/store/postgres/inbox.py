"""Moves the jobs that applications enqueued in their own transactions (`SELECT fastcore.push(...)`) to the queues."""

from typing import LiteralString

from fastcore_services.tasks.core.duplicates import DUPLICATE, dead_letter_under_new_id
from fastcore_services.tasks.core.job import InvalidJobError, Job, read_job
from fastcore_services.tasks.core.unreadable import build_dead_job
from fastcore_services.tasks.core.workflow_plan import read_plan
from fastcore_services.tasks.store.interface import RejectedError
from fastcore_services.tasks.store.postgres.committer import Committer
from fastcore_services.tasks.store.postgres.ids import Holder, JobIds
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import ConflictError, ConnectionPool, Row
from fastcore_services.tasks.store.postgres.purges import Purges
from fastcore_services.tasks.store.postgres.transaction import Transaction
from fastcore_services.tasks.store.trace_log import log_pushed

POLL_MS = 50
IDLE_POLL_MS = 250
"""Milliseconds between polls for new jobs. IDLE_POLL_MS applies until the first one, and after IDLE_MS without any.

Polling is used because NOTIFY takes a global lock at commit, which would slow down the applications' transactions.
"""
IDLE_MS = 600_000
BATCH_JOBS = 200  # Maximum number of jobs imported per transaction.
BYTES_MAX = 16 << 20
"""Maximum size of one imported job in bytes, and the approximate maximum for all jobs of one import."""
_COLUMNS = (
    "xid::text, id, jid,"
    " CASE WHEN sum(octet_length(job)) OVER imported - octet_length(job) >= 16 << 20 THEN NULL"
    " WHEN octet_length(job) > 16 << 20 THEN left(job, 1000) ELSE job END, octet_length(job)"
)
"""The SQL columns to select from `inbox`, the staging table for jobs that are enqueued through SQL.

To bound memory use, a job's JSON is returned as NULL once the preceding rows total BYTES_MAX, and is truncated if that
job alone is larger. The query must define the window `imported` with the order of its rows.
"""
_IN_ORDER = " WINDOW imported AS (ORDER BY id) ORDER BY id"
_BEFORE_ALL_SHARES = -(1 << 32)


class Inbox:
    """Moves jobs that applications enqueued through SQL from the `inbox` staging table to their queues."""

    def __init__(self, db: ConnectionPool, committer: Committer, purges: Purges, membership: Membership):
        self._db = db
        self._committer = committer
        self._purges = purges
        self._membership = membership
        self._last_share = _BEFORE_ALL_SHARES
        self._has_backlog = False
        self._busy_until = 0
        """When the inbox begins to count as idle."""

    def import_pending(self, now: int) -> int:
        """Move a batch of jobs from the `inbox` table to their queues, and return when to poll next.

        Only a backlog is continued at once. Jobs that were committed meanwhile share the next import.
        Only the leader may call this.
        """
        pending = self._count_pending()
        had_backlog = self._has_backlog
        self._has_backlog = pending == BATCH_JOBS
        if not pending:
            if had_backlog:
                # The backlog has just been cleared. Record a snapshot, so that later polls look only at newer rows.
                # They would otherwise scan all the deleted rows until those are vacuumed.
                self._db.run(
                    "SELECT fastcore.record_inbox_snapshot(pg_current_snapshot())"
                    " WHERE NOT EXISTS (SELECT FROM fastcore.new_inbox_rows(1))"
                )
            return now + (POLL_MS if now < self._busy_until else IDLE_POLL_MS)
        self._busy_until = now + IDLE_MS
        txn = self._committer.begin(now)
        # The transaction commits only if this broker is still the leader.
        txn.change.terms.append(self._membership.condition())
        # A backlog is imported share by share, so that one producer's large transaction does not delay the others.
        rows = self._read_in_order(txn) if pending < BATCH_JOBS else self._read_in_turns()
        has_moved = bool(rows) and self._move(rows, txn, now)
        # The snapshot is recorded only if the batch has held every job that was committed before it was read.
        may_have_more = has_moved and not txn.change.inbox_snapshot
        return now if may_have_more else now + POLL_MS

    def _count_pending(self) -> int:
        """Return the number of new rows, up to BATCH_JOBS.

        The inbox is usually empty, so this query is most of what an idle broker costs. PostgreSQL takes several times
        as long to plan the queries that read the jobs.
        """
        count = self._db.run_binary("SELECT count(*) FROM fastcore.new_inbox_rows($1)", [BATCH_JOBS.to_bytes(4)])
        assert count is not None
        return int.from_bytes(count)

    def _read_in_order(self, txn: Transaction) -> list[Row]:
        """Return the new rows. If that is all of them, `txn` records that later polls can skip their transactions."""
        rows = self._db.run(
            "SELECT " + _COLUMNS + ", snapshot FROM fastcore.new_inbox_rows(%s) c,"  # noqa: S608
            " LATERAL (SELECT jid FROM fastcore.inbox i WHERE i.xid = c.xid::xid8 AND i.id = c.id LIMIT 1) j"
            + _IN_ORDER,
            (BATCH_JOBS,),
        )
        if rows:
            *_, last_text, _, snapshot = rows[-1]
            # The snapshot is None if more rows remain, and the text is None if the byte limit has cut it off.
            if snapshot is not None and last_text is not None:
                txn.change.inbox_snapshot.append(snapshot)
        return rows

    def _read_in_turns(self) -> list[Row]:
        """Return the oldest rows of the next shares. A share is the jobs of one queue, priority and fairness key."""
        # Continue after the share at which the last import stopped, or start over if there is none after it.
        for after in (self._last_share, _BEFORE_ALL_SHARES):
            rows = self._db.run(
                "SELECT " + _COLUMNS + ", share FROM fastcore.inbox_turns(%s, %s)"  # noqa: S608
                " WINDOW imported AS (ORDER BY turn, share) ORDER BY turn, share",
                (after, BATCH_JOBS),
            )
            if rows:
                # A row's text is None if the earlier rows have used up the byte limit. It is not imported yet.
                self._last_share = max(share for *_, text, _, share in rows if text is not None)
                break
        return rows

    def import_jobs(self, jids: list[str], now: int) -> None:
        """Move these jobs, or their workflows, from the `inbox` table to their queues now, so that they can be changed.

        Normally, the leader broker moves them in the background.
        """
        jids = [jid for jid in jids if "\0" not in jid]
        self._move_matching("jid = ANY (%s)", jids, now)
        # Also move the workflows that contain one of these ids. The cheap `strpos` test for the end of the workflow job
        # type saves parsing the other jobs, and `&&` tests whether two arrays overlap.
        self._move_matching("strpos(job, '.workflow\"') > 0 AND fastcore.workflow_jids(job) && %s::text[]", jids, now)

    def _move_matching(self, condition: LiteralString, value: object, now: int) -> None:
        query = "SELECT " + _COLUMNS + " FROM fastcore.inbox WHERE " + condition + _IN_ORDER + " LIMIT %s"  # noqa: S608
        while rows := self._db.run(query, (value, BATCH_JOBS)):
            self._move(rows, self._committer.begin(now), now)

    def _move(self, rows: list[Row], base: Transaction, now: int) -> bool:
        """Delete the inbox rows and enqueue their jobs in one transaction. Return whether it committed.

        Invalid jobs are moved to the dead set. If the database rejects a job, each gets a transaction of its own.
        """
        try:
            return self._move_together(rows, base.copy(), now)
        except RejectedError as error:
            if len(rows) == 1:
                return self._move_together(rows, base.copy(), now, rejection=str(error))
        # Later polls must find the remaining rows if one of these transactions fails.
        base.change.inbox_snapshot.clear()
        return all(self._move([row], base, now) for row in rows)

    def _move_together(self, rows: list[Row], base: Transaction, now: int, rejection: str = "") -> bool:
        """Move inbox `rows` to their queues in one transaction. Return False if another broker has interfered.

        If `rejection` is not empty, the jobs are stored as dead with that message.
        """
        jobs: list[Job] = []
        for xid, id, jid, text, size, *_ in rows:
            if text is None:  # The earlier rows have used up BYTES_MAX, so the next import takes the rest.
                break
            try:
                if rejection:
                    raise InvalidJobError(rejection)
                if size > BYTES_MAX:
                    raise InvalidJobError(f"a job must not have more than {BYTES_MAX} bytes")
                job = read_job(text.encode(), now)
                if job.is_workflow:
                    base.committed_workflows.append(read_plan(job))
                else:
                    jobs.append(job)
            except InvalidJobError as error:
                # The application that inserted this invalid job has already committed and cannot receive an error.
                # Store the job as dead, with the error message, so that an operator can see it.
                jobs.append(build_dead_job(jid, text, str(error), now))
            base.change.imported.append({"xid": xid, "id": id})
        # A purged job that is still stored must not keep a new job from its id or its uniqueness key.
        self._purges.finish((job.jid for job in jobs), (job.unique for job in jobs), now)
        while True:
            txn = base.copy()
            for job in jobs:
                txn.enqueue_own(job)
                txn.require(job)
            try:
                self._committer.commit(txn)
            except ConflictError as conflict:
                refused = {job.jid: job for job in jobs if f"id {job.jid}" in conflict.names}
                # This broker is no longer the leader, or another broker has already imported one of these jobs.
                if not refused:
                    return False
                self._committer.ids.suspected.difference_update(refused)
                holders = self._committer.ids.holders(list(refused.values()), now)
                # Try again, with each refused job either dropped as a duplicate or marked as dead.
                jobs = [job for job in jobs if job.jid not in refused or _dead_letter(job, holders.get(job.jid), now)]
            else:
                live = [job for job in jobs if not job.died]
                log_pushed(live, refusals=[None] * len(live))
                return True


def _dead_letter(job: Job, holder: Holder | None, now: int) -> bool:
    """Decide whether to keep a job that was enqueued through SQL but could not be inserted into its queue.

    A duplicate is dropped, and False is returned. Any other job is marked as permanently failed, so that an operator
    can inspect it, and True is returned.

    Args:
        holder: The existing record with the same id, if there is one.
    """
    reply = JobIds.resolve_conflict(job, holder)
    if reply is None or reply.code == DUPLICATE:
        return False
    dead_letter_under_new_id(job, str(reply), now)
    return True
