"""Converts the records of an embedded store to the rows of the PostgreSQL store's tables."""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from fastcore import lsm
from fastcore_client._shared.job_options import Limit
from fastcore_services.tasks.core.job import Job, to_json
from fastcore_services.tasks.core.lifecycle import CANCELLED, DEAD, LEASED, WAITING
from fastcore_services.tasks.core.limits import Starts, Usage, window_end
from fastcore_services.tasks.core.timestamps import TIME_MAX
from fastcore_services.tasks.core.workers import ANONYMOUS
from fastcore_services.tasks.store.embedded import database
from fastcore_services.tasks.store.embedded.changed_limits import ChangedLimits
from fastcore_services.tasks.store.embedded.database import FORMAT, Database, Lease, encode
from fastcore_services.tasks.store.embedded.history import split_record
from fastcore_services.tasks.store.embedded.workflows import decode_step, decode_workflow, split_step_key
from fastcore_services.tasks.store.interface import Track
from fastcore_services.tasks.store.postgres.constants import KEYED
from fastcore_services.tasks.store.postgres.pool import Row
from fastcore_services.tasks.store.postgres.rows import encode_status, limit_name, storable
from fastcore_services.tasks.store.postgres.sessions import Info


class Record(NamedTuple):
    key: bytes
    value: bytes
    version: int
    """Increases with every write to the store, so it gives the order in which records were last written."""
    until: int
    """When the record expires, in Unix milliseconds."""


def _records(space: lsm.Keyspace) -> Iterator[Record]:
    for key in space.scan(include_value=False, fill_cache=False):
        entry = space.get_entry(key)
        if entry is not None:
            until = TIME_MAX if entry.expires is None else round(entry.expires * 1000)
            yield Record(key, entry.value, entry.version, until)


class Source:
    """An embedded store whose clock is stopped at `now`. Each public method yields the rows of one table."""

    def __init__(self, db: Database, now: int, worker_timeout: int):
        self._db = db
        self._now = now
        self._worker_timeout = worker_timeout
        self._leases: dict[str, Lease] = {
            key.decode(): database.decode_lease(value) for key, value in db.leases.scan() if key in db.jobs
        }
        self._lanes: dict[tuple[str, int], int] = {}
        self._changed_limits = ChangedLimits(db)
        self._purges = db.unfinished_purges()

    # --- jobs ---

    def jobs(self) -> Iterator[Row]:
        """Yield a row for each job, and collect the lanes and changed limits that later tables need."""
        for record in _records(self._db.jobs):
            job = self._db.decode_job(record.key, record.value)
            if job.payload_sizes:
                self._db.payloads.attach(job)
                job.payload_sizes = ()
            state = DEAD if job.died else WAITING
            lease_columns: Row = 0, None, None  # The token, the worker and the time of the claim.
            lease = self._leases.get(job.jid)
            if lease is not None:
                state = CANCELLED if lease.cancelled else LEASED
                lease_columns = (lease.token, lease.worker, lease.claimed)
            self._changed_limits.note(job)
            is_purged = state == WAITING and job.spared_by < self._purges.get(job.queue, 0)
            # The record's version serves as the row id, which keeps the jobs in their order of arrival. A purge deletes
            # the rows up to some id, so a purged job gets the id 0.
            id = 0 if is_purged else record.version
            run_at = job.died or job.run_at  # The row of a dead job holds its time of death in this column.
            fairness_key = storable(job.fairness_key) or None
            position_columns = id, run_at, self._lane(job), fairness_key
            yield job.jid, *position_columns, state, job.failures > 0, limit_name(job), encode(job), *lease_columns

    def _lane(self, job: Job) -> int:
        priority = job.priority + (KEYED if job.fairness_key else 0)
        return self._lanes.setdefault((job.queue, priority), len(self._lanes) + 1)

    def lanes(self) -> Iterator[Row]:
        """Yield the lanes that `jobs` has used."""
        return ((id, queue, priority) for (queue, priority), id in self._lanes.items())

    def lease_timers(self) -> Iterator[Row]:
        return ((lease.jid, lease.token, lease.until) for lease in self._leases.values())

    def cancelled(self) -> Iterator[Row]:
        return ((lease.jid,) for lease in self._leases.values() if lease.cancelled)

    def sessions(self) -> Iterator[Row]:
        """Yield a session for each worker with a lease. The first broker to start gives them time to reconnect."""
        now = self._now
        timeout = self._worker_timeout
        for wid in {lease.worker for lease in self._leases.values()} - {ANONYMOUS.wid}:
            yield wid, 0, now, timeout, now + timeout, to_json(Info(now)).decode()

    def tracks(self) -> Iterator[Row]:
        for record in _records(self._db.tracks):
            jid = record.key.decode()
            known = database.decode_tracked(record.value)
            yield jid, record.until, bool(known.state), encode_status(Track.of_record(jid, known), known.details)

    def history(self) -> Iterator[Row]:
        return ((jid.decode(), *split_record(value)) for jid, value in self._db.history.scan(fill_cache=False))

    # --- deduplication ---

    def unique_keys(self) -> Iterator[Row]:
        return ((record.key, record.value.decode(), record.until) for record in _records(self._db.unique))

    def receipts(self) -> Iterator[Row]:
        for jid, packed in self._db.receipts.scan(fill_cache=False):
            receipt = database.decode_receipt(packed)
            yield jid.decode(), receipt.token, receipt.blocks_until, receipt.until

    def idempotency_keys(self) -> Iterator[Row]:
        return ((record.key.decode(), record.until, record.value) for record in _records(self._db.idempotency))

    # --- queues, limits and schedules ---

    def queues(self) -> Iterator[Row]:
        return ((name.decode(), True) for name, packed in self._db.queues if database.decode_settings(packed).paused)

    def purges(self) -> Iterator[Row]:
        """Yield the unfinished purges. `jobs` gives the purged jobs the id 0."""
        return ((queue, 0) for queue in self._purges)

    def limits(self) -> Iterator[Row]:
        """Yield the limits of queues, and those of jobs that have changed or have recent starts.

        Jobs restore the others on demand. `jobs` must be called first.
        """
        changed = {b"key:" + limit.key.encode(): limit for limit in self._changed_limits.current()}
        for name, packed in self._db.starts.scan(prefix=b"key:"):
            started_limit, starts = database.decode_starts(packed)
            yield _limit_row(name, changed.pop(name, started_limit), starts)
        for name, key_limit in changed.items():
            yield _limit_row(name, key_limit, [])
        for name, packed in self._db.queues:
            limit = database.decode_settings(packed).limit
            if limit is None:
                continue
            starts = []
            if record := self._db.starts.get(b"queue:" + name):
                _, starts = database.decode_starts(record)
            yield _limit_row(b"queue:" + name, limit, starts)

    def schedules(self) -> Iterator[Row]:
        return (
            (name.decode(), database.decode_schedule(text).last, text.decode()) for name, text in self._db.schedules
        )

    # --- workflows ---

    def workflows(self) -> Iterator[Row]:
        for _, packed in self._db.workflows.scan(fill_cache=False):
            workflow = decode_workflow(packed)
            yield workflow.id, workflow.created, workflow.wake_at, workflow.blocks_until, packed

    def steps(self) -> Iterator[Row]:
        """Yield a row for each workflow step, which joins its state, definition and output."""
        db = self._db
        for key, packed in db.step_states.scan(fill_cache=False):
            jid = decode_step(packed).jid
            # If several steps share a jid, PostgreSQL finds the one with the highest `arrival`. The step that the
            # embedded index points to gets 0 and the others get -1, because steps created later get 1 or more.
            arrival = 0 if jid and db.step_ids.get(jid.encode()) == key else -1
            records = packed, db.step_definitions.get(key), db.step_outputs.get(key)
            workflow_id, number = split_step_key(key)
            yield workflow_id, number, arrival, jid or None, *records


def _limit_row(name: bytes, limit: Limit, starts: Starts) -> Row:
    until = window_end(limit, Usage(0, starts))
    return storable(name.decode()), to_json(limit).decode(), to_json(starts).decode(), until


class Table(NamedTuple):
    """How a table is filled. It has the name of its `rows` method."""

    rows: Callable[[Source], Iterator[Row]]
    columns: str
    keyspaces: tuple[str, ...] = ()
    """The keyspaces that the table replaces, including those that are only indexes."""

    @property
    def name(self) -> str:
        return self.rows.__name__


TABLES = (
    Table(
        Source.jobs,
        "jid, id, run_at, lane, fairness_key, state, failed, limited, job, token, worker, claimed",
        ("jobs", "payloads", "leases", "dead"),
    ),
    Table(Source.lanes, "id, queue, priority"),
    Table(Source.lease_timers, "jid, token, until"),
    Table(Source.cancelled, "jid"),
    Table(Source.sessions, "wid, broker, seen, timeout, expires, info"),
    Table(Source.tracks, "jid, until, ended, status", ("tracks",)),
    Table(Source.history, "jid, ordinal, record", ("history",)),
    Table(Source.unique_keys, "key, jid, until", ("unique",)),
    Table(Source.receipts, "jid, token, blocks_until, until", ("receipts",)),
    Table(Source.idempotency_keys, "key, until, record", ("idempotency",)),
    Table(Source.queues, "name, paused", ("queues",)),
    Table(Source.purges, "queue, last_id", ("purges",)),
    Table(Source.limits, "name, rule, starts, until", ("limits", "starts")),
    Table(Source.schedules, "name, last, schedule", ("schedules",)),
    Table(
        Source.workflows,
        "id, created, wake_at, blocks_until, record",
        ("workflows", "workflow_order", "workflow_timers"),
    ),
    Table(
        Source.steps,
        "workflow, number, arrival, jid, state, definition, output",
        ("step_states", "step_definitions", "step_outputs", "step_ids"),
    ),
)
KEYSPACES = frozenset({FORMAT, "meta", *(name for table in TABLES for name in table.keyspaces)})
"""The keyspaces that are moved. From `meta`, only the fencing token is needed."""
