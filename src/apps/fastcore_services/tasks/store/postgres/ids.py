"""Detects duplicate job ids, and stores the records of HTTP Idempotency-Key headers, in PostgreSQL."""

import time
from collections.abc import Sequence

import msgspec

from fastcore_services.tasks.core.duplicates import IdHolder, Receipt, resolve_id_conflict
from fastcore_services.tasks.core.job import Job, to_json
from fastcore_services.tasks.core.workflow_records import Workflow
from fastcore_services.tasks.store.interface import RejectedError
from fastcore_services.tasks.store.postgres.job_counts import count_interval
from fastcore_services.tasks.store.postgres.pool import ConnectionPool
from fastcore_services.tasks.store.postgres.rows import JobLookup, JobRow, limit_name, storable

PRUNE_MAX = 10_000  # Maximum number of expired records that one cleanup statement deletes.
CANCEL_RECEIPT_PREFIX = "cancel\t"
"""Starts the id of a cancellation's receipt. No job can have such an id, because a tab is not printable."""

Holder = JobRow | Receipt | Workflow


class JobIds:
    """Detects duplicate enqueue requests, by job id or by HTTP Idempotency-Key header.

    If a new job's id is already in use, this class finds the earlier job and chooses the reply for the client.
    """

    def __init__(self, db: ConnectionPool):
        self._db = db
        self.lookup = JobLookup(db)
        self.suspected: set[str] = set()
        """Ids of workflow jobs that made a commit fail because the id was already in use.

        When the transaction is retried, only these ids are checked for duplicates, which saves a query for all others.
        """
        self.receipts = 0
        """The number of job deduplication records and Idempotency-Key records, as of the last `count_receipts`."""
        self._count_at = 0

    def count_receipts(self, now: int) -> None:
        """Count the records that are kept to detect duplicate enqueue requests, and store the total in `receipts`.

        Does nothing if the last count was too recent; see `count_interval`.
        """
        if now >= self._count_at:
            started = time.monotonic()
            # The LIKE pattern leaves out the receipts of cancellations, which share the table.
            [(self.receipts,)] = self._db.run(_COUNT, {"now": now, "cancellations": f"{CANCEL_RECEIPT_PREFIX}%"})
            self._count_at = now + round(count_interval(time.monotonic() - started, self.receipts) * 1000)

    def holders(self, jobs: Sequence[Job], now: int) -> dict[str, Holder]:
        """Return a dict that maps each id of `jobs` that is already in use to the record that uses it.

        That record is a `JobRow` for an existing job, a `Receipt`, which reserves an id after its job has ended, or a
        `Workflow`. Job rows are read before receipts, so that a job that ends between the queries is not missed.
        """
        found: dict[str, Holder] = {**self.lookup([job.jid for job in jobs])}
        receipt_users = {job.jid: job for job in jobs if job.jid not in found and job.options.uses_receipts}
        if receipt_users:
            query = "SELECT jid, token, blocks_until, until FROM fastcore.receipts WHERE jid = ANY (%s)"
            for jid, *columns in self._db.run(query, (list(receipt_users),)):
                receipt = Receipt(*columns)
                if receipt.applies_to(receipt_users[jid].options, now):
                    found[jid] = receipt
        free = [job.jid for job in jobs if job.jid not in found]
        if free:
            query = "SELECT id, record FROM fastcore.workflows JOIN fastcore.held_ids USING (id) WHERE id = ANY (%s)"
            for id, record in self._db.run(query, (free,)):
                found[id] = msgspec.msgpack.decode(record, type=Workflow)
        return found

    def unique_holder(self, key: bytes, now: int) -> str:
        """Return the id of the job that holds the uniqueness lock `key`, or "" if it is free."""
        rows = self._db.run("SELECT jid FROM fastcore.unique_keys WHERE key = %s AND until > %s", (key, now))
        return rows[0][0] if rows else ""

    def check_keys(self, job: Job) -> None:
        """Raise RejectedError if the database cannot store the fairness key or the limit key of `job`."""
        self._db.check_storable(storable(job.fairness_key) + (limit_name(job) or ""))

    def remove_unstorable_limit(self, job: Job) -> None:
        """Remove the limit from `job` if the database cannot store its key."""
        try:
            self._db.check_storable(limit_name(job) or "")
        except RejectedError:
            custom = msgspec.json.decode(b"{%b}" % job.custom, type=dict[str, msgspec.Raw])
            del custom["limit"]
            job.custom = to_json(custom)[1:-1]  # `custom` is stored without its braces.

    def reject_new(self, jobs: Sequence[Job], error: RejectedError, now: int) -> dict[str, RejectedError | None]:
        """Return the replies, by job id, to a request to enqueue `jobs` in a store that is full.

        New jobs get `error`. A job whose id is already in use gets the same reply as if the store had space.
        """
        holders = self.holders(jobs, now)
        replies: dict[str, RejectedError | None] = {}
        for job in jobs:
            if job.jid in holders:
                replies[job.jid] = self.resolve_conflict(job, holders[job.jid])
            else:
                replies[job.jid] = error
        return replies

    def holder_of_step(self, job: Job, now: int) -> IdHolder | None:
        """Check whether the id of `job`, the next job of a workflow, is already in use.

        Returns the record that has the id, or None. Duplicates are rare, so this returns None without a query unless
        the database rejected the id in an earlier commit.
        """
        if job.jid not in self.suspected:
            return None
        self.suspected.discard(job.jid)
        holder = self.holders([job], now).get(job.jid)
        return holder.job if isinstance(holder, JobRow) else holder

    @staticmethod
    def resolve_conflict(job: Job, holder: Holder | None, was_resent: bool = False) -> RejectedError | None:
        """Choose the reply to a client that enqueues `job` with an id that is already in use.

        Args:
            holder: The existing record with that id.
            was_resent: Whether this broker may have sent the INSERT twice, after a connection failure.

        Returns:
            The error to send, or None for success if an earlier attempt of the same request created the existing job.
        """
        if not isinstance(holder, JobRow):
            return resolve_id_conflict(job, holder)
        # The same enqueue time and the same JSON identify the row that this broker's first INSERT has created.
        if was_resent and (holder.job.enqueued, holder.job.members) == (job.enqueued, job.members):
            return None
        return resolve_id_conflict(job, holder.job, holder.is_leased)

    def swap_idempotency_record(
        self, key: str, expected: bytes | None, record: bytes | None, until: int, now: int
    ) -> bytes | None:
        """Atomically replace the record stored for an HTTP Idempotency-Key if it equals `expected`.

        Returns the record that is stored afterwards. None stands for no record.
        """
        values = {"key": key, "expected": expected, "record": record, "until": until, "now": now}
        if record is None:
            self._db.run("DELETE FROM fastcore.idempotency_keys WHERE key = %(key)s AND record = %(expected)s", values)
        elif self._db.run(_INSERT if expected is None else _UPDATE, values):
            return record
        return self.idempotency_record(key, now)

    def idempotency_record(self, key: str, now: int) -> bytes | None:
        rows = self._db.run("SELECT record FROM fastcore.idempotency_keys WHERE key = %s AND until > %s", (key, now))
        return rows[0][0] if rows else None

    def prune(self, now: int) -> bool:
        """Delete a batch of expired deduplication and Idempotency-Key records. Return whether more may remain."""
        return max(len(self._db.run(query, {"now": now, "max_rows": PRUNE_MAX})) for query in _PRUNE) == PRUNE_MAX


_COUNT = (
    "SELECT (SELECT count(*) FROM fastcore.receipts WHERE until > %(now)s)"
    " + (SELECT count(*) FROM fastcore.idempotency_keys WHERE until > %(now)s)"
    # Receipts of cancellations do not count. Subtracting them keeps the first count within the index on `until`.
    " - (SELECT count(*) FROM fastcore.receipts WHERE jid LIKE %(cancellations)s AND until > %(now)s)"
)
_INSERT = (
    "INSERT INTO fastcore.idempotency_keys AS k VALUES (%(key)s, %(until)s, %(record)s) ON CONFLICT (key)"
    " DO UPDATE SET until = excluded.until, record = excluded.record WHERE k.until <= %(now)s RETURNING 1"
)
_UPDATE = (
    "UPDATE fastcore.idempotency_keys SET until = %(until)s, record = %(record)s"
    " WHERE key = %(key)s AND record = %(expected)s RETURNING 1"
)
_PRUNE = (
    "DELETE FROM fastcore.receipts WHERE until <= %(now)s AND jid = ANY (ARRAY("
    "SELECT jid FROM fastcore.receipts WHERE until <= %(now)s LIMIT %(max_rows)s)) RETURNING 1",
    "DELETE FROM fastcore.idempotency_keys WHERE until <= %(now)s AND key = ANY (ARRAY("
    "SELECT key FROM fastcore.idempotency_keys WHERE until <= %(now)s LIMIT %(max_rows)s)) RETURNING 1",
)
