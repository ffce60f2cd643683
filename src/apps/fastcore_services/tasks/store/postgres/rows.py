"""Encoding, decoding and lookup of rows in the `jobs` table."""

import threading
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, LiteralString

import msgspec

from fastcore_client.job import LARGE_BYTES
from fastcore_services.tasks.core import unreadable
from fastcore_services.tasks.core.job import Job, to_json
from fastcore_services.tasks.core.lifecycle import DEAD, StoredJob
from fastcore_services.tasks.store.interface import Track
from fastcore_services.tasks.store.jobs import CHUNK_BYTES
from fastcore_services.tasks.store.postgres.batching import CallBatcher, isolate_rejected
from fastcore_services.tasks.store.postgres.pool import ConnectionPool, Row

encode_job = msgspec.msgpack.Encoder().encode

COLUMNS = "jid, state, token, worker, lane, run_at, id, job, claimed"
_SMALL_COLUMNS = COLUMNS.replace(" job,", " CASE WHEN octet_length(job) <= %s THEN job END,")
_JOB_COLUMN = COLUMNS.split(", ").index("job")
LARGE_JOBS_MAX = 2
"""The number of large jobs whose state is changed at once. Each needs several copies, and a pooled connection."""


class JobRow(StoredJob, gc=False):
    """A row of `fastcore.jobs`."""

    lane: int = 0
    size: int | None = None
    """The bytes of the stored job. It changes when a checkpoint is added."""

    @property
    def reserved_until(self) -> int:
        """The original expiry time of the job's lease, in Unix milliseconds. Later extensions are not included."""
        return self.claimed + self.job.reserve * 1000


def decode_job(jid: str, packed: bytes, state: str, run_at: int) -> Job:
    """Decode a msgpack job and set its due time to `run_at`, the database column, which is more up to date."""
    job = unreadable.decode_job(jid, packed)
    job.run_at = run_at
    if job.fault and state == DEAD:  # The damage may have cost the time of death.
        job.died = run_at
    return job


def decode_row(row: Row) -> JobRow:
    """Decode a result row that has the columns in COLUMNS."""
    jid, state, token, worker, lane, run_at, id, packed, claimed = row
    job = decode_job(jid, packed, state, run_at)
    return JobRow(job, state, run_at, token, worker or "", claimed or 0, id, lane, len(packed))


def encode_status(status: Track, details: bytes) -> str:
    """Return the `status` column of the `tracks` table. `details` is the encoded `FinishedJob`, or empty.

    The details are an extra member of the status, which brokers ignore when they decode a `Track`.
    """
    text = to_json(status)
    return (b'%b,"details":%b}' % (text[:-1], details) if details else text).decode()


def decode_details(text: str) -> bytes:
    """Return the `details` that `encode_status` was given."""
    return bytes(msgspec.json.decode(text, type=dict[str, msgspec.Raw]).get("details", b""))


def storable(text: str) -> str:
    """Replace NUL characters with U+FFFD, because PostgreSQL fails any statement that has NUL in a text value."""
    return text.replace("\0", "\N{REPLACEMENT CHARACTER}")


def limit_name(job: Job) -> str | None:
    """Return the name of the job's own rate or concurrency limit in the `limits` table, or None if it has none."""
    limit = job.limit
    return None if limit is None else f"key:{storable(limit.key)}"


def select_chunk(
    db: ConnectionPool, query: LiteralString, parameters: Sequence[Any] | Mapping[str, Any]
) -> tuple[list[Row], bool]:
    """Run a query whose columns begin with COLUMNS. Return its rows up to CHUNK_BYTES, and whether it reached that.

    `octet_length` does not read a large value, so the rows that are left out cost little.
    """
    rows = db.run(
        "SELECT * FROM (SELECT *, sum(octet_length(job)) OVER (ROWS UNBOUNDED PRECEDING) AS total"  # noqa: S608
        f" FROM ({query}) found) summed WHERE total - octet_length(job) < {CHUNK_BYTES}",
        parameters,
    )
    is_full = bool(rows) and rows[-1][-1] >= CHUNK_BYTES
    return [row[:-1] for row in rows], is_full


class JobLookup:
    """Reads job rows from the database, combining concurrent lookups into one query.

    Calling an instance with job ids returns a dict from id to row. Unknown ids are omitted. A large job is read by a
    query of its own, for which the other lookups do not wait.
    """

    def __init__(self, db: ConnectionPool):
        self._db = db
        self._lookup = CallBatcher(self._lookup_batch)
        self._large_permits = threading.BoundedSemaphore(LARGE_JOBS_MAX)

    def __call__(self, jids: list[str]) -> dict[str, JobRow]:
        rows, large_jids = self._read_small(jids)
        for jid in large_jids:
            rows |= self._read_large(jid)
        return rows

    def one(self, jid: str) -> JobRow | None:
        return self([jid]).get(jid)

    def in_groups(self, jids: list[str]) -> Iterator[dict[str, JobRow]]:
        """Yield the rows of all small jobs, even if there are none, and then each large job alone.

        A large job counts towards LARGE_JOBS_MAX until the next group is requested, so calls must not be nested.
        """
        rows, large_jids = self._read_small(jids)
        yield rows
        for jid in large_jids:
            with self._large_permits:
                yield self._read_large(jid)

    def _read_small(self, jids: list[str]) -> tuple[dict[str, JobRow], list[str]]:
        """Return the rows of the small jobs by id, and the ids of the large jobs."""
        return self._lookup(jids) if jids else ({}, [])

    def _read_large(self, jid: str) -> dict[str, JobRow]:
        rows = self._db.run("SELECT " + COLUMNS + " FROM fastcore.jobs WHERE jid = %s", (jid,))  # noqa: S608
        return {jid: decode_row(rows[0])} if rows else {}

    def _lookup_batch(self, requests: list[list[str]]) -> list[tuple[dict[str, JobRow], list[str]]]:
        """Look up the job ids of all requests with one query, and return the result of `_read_small` for each."""
        # An id that PostgreSQL rejects cannot belong to a stored job, so it is simply reported as missing. Ids with NUL
        # are filtered out here, and `isolate_rejected` finds any others.
        requested: set[str] = set().union(*requests)
        jids = [jid for jid in requested if "\0" not in jid]
        rows = isolate_rejected(self._select, jids, lambda jid, error: None)
        small = {row[0]: row for row in rows if row[_JOB_COLUMN] is not None}  # The first column is the job's id.
        large = {row[0] for row in rows if row[_JOB_COLUMN] is None}
        results = []
        for request in requests:
            found = {jid: decode_row(small[jid]) for jid in request if jid in small}
            results.append((found, [jid for jid in request if jid in large]))
        return results

    def _select(self, jids: list[str]) -> list[Row]:
        query = "SELECT " + _SMALL_COLUMNS + " FROM fastcore.jobs WHERE jid = ANY (%s)"  # noqa: S608
        return self._db.run(query, (LARGE_BYTES, jids))
