"""Takes jobs back when their worker has died, their lease has expired, or they never reached their worker.

A lease is recorded in the job's database row, so any broker can end it, not only the one that granted it.
"""

import logging
from collections.abc import Callable, Collection, Iterator
from functools import partial
from itertools import islice

from fastcore_services.tasks.core.job import RESERVE_RANGE
from fastcore_services.tasks.core.lifecycle import TAKEN
from fastcore_services.tasks.core.workers import ANONYMOUS
from fastcore_services.tasks.store.interface import RejectedError
from fastcore_services.tasks.store.postgres.batching import isolate_rejected
from fastcore_services.tasks.store.postgres.committer import Committer
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import ConnectionPool
from fastcore_services.tasks.store.postgres.rows import JobLookup, JobRow
from fastcore_services.tasks.store.postgres.transaction import Transaction

log = logging.getLogger("fastcore.tasks")

BATCH_JOBS = 200  # Maximum number of jobs updated per transaction.
# Maximum number of job leases that one maintenance step processes. The limit keeps the step short, so that the leader
# broker does not miss its own heartbeat.
PASS_JOBS = 5000
AUDIT_MS = RESERVE_RANGE[0] * 1000 // 3
"""Milliseconds between scans for leases that need an expiry timer, and the age at which a lease gets one.

Timers are created lazily, so that short jobs avoid the write. At a third of the minimum lease duration, every lease
still gets its timer before it expires.
"""

Tokens = dict[str, int]
"""A set of leases, as a mapping from job id to fencing token."""


class Leases:
    """Takes leased jobs back from workers that have disconnected, timed out or held a job for too long."""

    def __init__(self, db: ConnectionPool, committer: Committer, lookup: JobLookup, membership: Membership):
        self._db = db
        self._committer = committer
        self._lookup = lookup
        self._membership = membership

    def release(self, leases: Tokens, now: int) -> None:
        """Requeue the jobs in `leases`, which maps job ids to fencing tokens. This does not count as a failure."""
        self._end(leases, now, Transaction.release)

    def release_unheld(self, wid: str, holds: Collection[str], now: int, epoch: int = 0, departs: bool = False) -> bool:
        """Requeue the jobs that are leased to worker `wid` but that the worker does not have.

        Args:
            holds: Ids of the jobs that the worker reports having.
            epoch: The sequence number of the worker's connection, which increases when it reconnects.
            departs: Whether the worker is shutting down.

        Returns:
            False, without changing anything, if the worker has already connected with a higher `epoch`.
        """
        # The fence stops older connections from leasing jobs, and returns the last token that they can have got.
        [(last_token,)] = self._db.run("SELECT fastcore.fence(%s, %s, %s)", (wid, epoch, departs))
        if last_token is None:
            return False
        rows = self._db.run(
            "SELECT jid, token FROM fastcore.leases() WHERE worker = %s AND token <= %s", (wid, last_token)
        )
        unheld = {jid: token for jid, token in rows if jid not in holds}
        # A departing worker may have started these jobs, so `take_back` also marks them as redelivered.
        self._end(unheld, now, Transaction.take_back if departs else Transaction.release)
        return True

    def were_ended_by(self, txn: Transaction) -> bool:
        """Return whether the jobs are as `txn`, which only ends leases, would leave them."""
        ends = txn.change.ends
        moves = txn.change.moves
        return not self._lookup([end.jid for end in ends]) and not self._current({m.jid: m.token for m in moves})

    def set_timers(self, ends: list[tuple[JobRow, int]], *, replace: bool) -> None:
        """Store when the leases of running jobs expire.

        Args:
            ends: Pairs of a job's row and its lease's expiry time, in Unix milliseconds.
            replace: Whether to overwrite an expiry time that is already stored for the same lease.
        """
        self._db.run(
            "INSERT INTO fastcore.lease_timers AS t SELECT * FROM unnest(%s::text[], %s::bigint[], %s::bigint[])"
            " ON CONFLICT (jid) DO UPDATE SET token = excluded.token, until = excluded.until"
            " WHERE t.token < excluded.token OR (t.token = excluded.token AND %s)",
            ([row.job.jid for row, _ in ends], [row.token for row, _ in ends], [end for _, end in ends], replace),
        )

    # --- the leader's maintenance ---

    def expire_workers(self, now: int) -> int | None:
        """Requeue the jobs of workers that have timed out. Return when the next worker may time out."""
        db_now = self._membership.at(now)
        earliest = self._db.run_binary("SELECT min(expires) FROM fastcore.worker_expiries", ())
        if earliest is None:
            return None
        expires = int.from_bytes(earliest, signed=True)
        if expires > db_now:
            return now + expires - db_now  # Convert to this broker's clock.
        # A changed clock could make live workers look dead. If the offset has moved, start over with the new one.
        self._membership.follow_clock()
        if self._membership.at(now) != db_now:
            return now
        rows = self._db.run(
            "SELECT jid, token FROM fastcore.leases()"
            " WHERE worker IN (SELECT wid FROM fastcore.worker_expiries WHERE expires <= %s) LIMIT %s",
            (db_now, PASS_JOBS),
        )
        self._end(dict(rows), now, Transaction.lose_worker)
        # Delete the workers' rows only once all their jobs are requeued, because the query finds the jobs by them.
        if len(rows) < PASS_JOBS:
            self._db.run("SELECT fastcore.prune_workers(%s)", (db_now,))
        return now

    def expire_reservations(self, now: int) -> bool:
        """Fail the jobs whose lease duration (`reserve_for`) has elapsed. Return whether more such jobs may remain."""
        rows = self._db.run("SELECT jid, token FROM fastcore.lease_timers WHERE until <= %s LIMIT %s", (now, PASS_JOBS))
        if rows:
            self._end(dict(rows), now, Transaction.expire_lease)
            self._db.run(
                "DELETE FROM fastcore.lease_timers WHERE jid = ANY (%s) AND until <= %s",
                ([jid for jid, _ in rows], now),
            )
        return len(rows) == PASS_JOBS

    def audit(self, now: int) -> bool:
        """Check the jobs that have been leased for at least AUDIT_MS. Return whether more may remain to be checked.

        A job is taken back if it was never sent to its worker, or if the worker is no longer registered. Otherwise, its
        lease's expiry time is stored, so that `expire_reservations` can enforce it.
        """
        rows = self._db.run(
            # Select the old leases whose worker has no session, or that have no timer yet. The anonymous worker never
            # has a session, so it is added to `alive`.
            "WITH alive AS (SELECT wid FROM fastcore.sessions UNION ALL SELECT %s)"
            " SELECT jid, token, worker IN (TABLE alive) FROM fastcore.leases() l"
            " WHERE claimed <= %s AND (worker NOT IN (TABLE alive)"
            " OR NOT EXISTS (SELECT FROM fastcore.lease_timers t WHERE t.jid = l.jid AND t.token = l.token)) LIMIT %s",
            (ANONYMOUS.wid, now - AUDIT_MS, PASS_JOBS),
        )
        abandoned = {jid: token for jid, token, has_session in rows if not has_session}
        for current in self._in_groups({jid: token for jid, token, has_session in rows if has_session}):
            # A job is normally TAKEN only briefly, between leaving its queue and being sent to a worker. These jobs
            # left their queues at least AUDIT_MS ago, so any that are still TAKEN were never sent and must be requeued.
            abandoned |= {row.job.jid: row.token for row in current if row.state == TAKEN}
            self.set_timers([(row, row.reserved_until) for row in current if row.is_leased], replace=False)
        self._end(abandoned, now, Transaction.lose_worker)
        self._db.run("SELECT fastcore.prune_workers(%s)", (self._membership.at(now) - AUDIT_MS,))
        return len(rows) == PASS_JOBS

    def _current(self, leases: Tokens) -> list[JobRow]:
        """Return the database rows of the jobs in `leases` that are still leased under the same fencing token."""
        return _still_held(self._lookup(list(leases)), leases)

    def _in_groups(self, leases: Tokens) -> Iterator[list[JobRow]]:
        """Yield the same rows as `_current`, in groups that fit into one transaction."""
        for batch in _batches(leases):
            for rows in self._lookup.in_groups(list(batch)):
                if current := _still_held(rows, batch):
                    yield current

    def _end(self, leases: Tokens, now: int, end: Callable[[Transaction, JobRow], None]) -> None:
        """Call `end` with each job in `leases` whose lease has not ended yet, and commit the changes."""
        for rows in self._in_groups(leases):
            batch = [(row.job.jid, row.token) for row in rows]
            rows.clear()  # `end` changes a row, so each attempt reads its own.
            isolate_rejected(partial(self._commit, now, end), batch, _log_rejected)

    def _commit(
        self, now: int, end: Callable[[Transaction, JobRow], None], leases: list[tuple[str, int]]
    ) -> list[JobRow]:
        """Call `end` with the row of each (job id, fencing token) lease that is still held, and return those rows.

        The changes are committed together. After a conflict, the rows are read again and the whole step is repeated.
        """
        while True:
            txn = self._committer.begin(now)
            rows = self._current(dict(leases))
            for row in rows:
                end(txn, row)
            if self._committer.try_commit(txn):
                return rows


def _still_held(rows: dict[str, JobRow], leases: Tokens) -> list[JobRow]:
    held = []
    for jid, row in rows.items():
        is_held = row.is_leased or row.state == TAKEN
        if is_held and row.token == leases[jid]:
            held.append(row)
    return held


def _log_rejected(lease: tuple[str, int], error: RejectedError) -> None:
    log.error("the lease of job %r cannot end, because the database rejects a job that follows: %s", lease[0], error)


def _batches(leases: Tokens) -> Iterator[Tokens]:
    """Yield `leases` in batches of BATCH_JOBS, in the order of their fencing tokens."""
    items = iter(sorted(leases.items(), key=lambda lease: lease[1]))
    while batch := dict(islice(items, BATCH_JOBS)):
        yield batch
