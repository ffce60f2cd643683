"""Keyset pagination of the jobs in a state, as a sequence of index scans."""

from collections.abc import Iterator
from typing import LiteralString

import msgspec
from msgspec import Struct

from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.store.interface import Filter, Page, State
from fastcore_services.tasks.store.jobs import CHUNK_BYTES
from fastcore_services.tasks.store.postgres.lanes import Lanes
from fastcore_services.tasks.store.postgres.pool import ConnectionPool
from fastcore_services.tasks.store.postgres.rows import COLUMNS, decode_row, select_chunk

SCAN_MAX = 10_000  # Maximum number of jobs scanned per page.
CHUNK_SIZE = 100  # Maximum number of jobs read per SQL statement.
COLUMN_COUNT = COLUMNS.count(",") + 1
KEY: tuple[LiteralString, ...] = ("key1", "key2", "key3", "key4")


class IndexScan(Struct):
    """The condition and sort order of one scan of the `jobs` table."""

    where: LiteralString
    order: LiteralString
    lane: int = 0
    backwards: bool = False


IS_PARKED = "state = :PARKED AND run_at <= %(now)s"
IS_UNPARKED_EARLY = "limited IS NOT NULL AND state = :WAITING AND run_at > %(now)s AND run_at = unparked_at"
"""The two kinds of held-back jobs. The second is back in its queue, and due when its rate limit lets it start."""
DELAYED = "run_at > %(now)s AND (state = :PARKED OR run_at IS DISTINCT FROM unparked_at)"
SCHEDULED = DELAYED + " AND NOT failed"
READY = "run_at <= %(now)s AND (limited IS NULL OR token <= %(token)s)"
"""Omits jobs that were unparked after the first page was read, which a bulk action must spare.

Their time does not identify them, because a delayed call or another broker can unpark them with an earlier one.
"""


def plan_scans(state: State, job_filter: Filter, lanes: Lanes) -> list[IndexScan]:
    """Return the queries, one `IndexScan` each, that must be run in order to list the jobs in `state`."""
    match state:
        case "dead":
            return [IndexScan("state = :DEAD", "run_at, id", backwards=job_filter.newest_first)]
        case "leased":
            return [IndexScan("state IN :CLAIMED", "token, id")]
        case "retries":
            return [IndexScan("failed AND state IN :QUEUED AND " + DELAYED, "run_at, id")]
        case "held_back":
            return [IndexScan(IS_UNPARKED_EARLY, "run_at, id"), IndexScan(IS_PARKED, "limited, lane, run_at, id")]
    queues = lanes.names() if job_filter.queue is None else [job_filter.queue]
    when = READY if state == "ready" else SCHEDULED
    condition = "state = :WAITING AND lane = %(lane)s AND " + when
    scans = []
    for queue in queues:
        scans += [IndexScan(condition, "run_at, id", lane.id) for lane in lanes.of_queue(queue)]
    if state != "ready":  # A scheduled job may also be parked.
        scans.append(IndexScan("state = :PARKED AND " + when, "limited, lane, run_at, id"))
    return scans


def page(
    db: ConnectionPool, lanes: Lanes, state: State, job_filter: Filter, now: int, after: str | None, limit: int
) -> Page:
    """Return a page of up to `limit` jobs that are in `state` and match `job_filter`.

    `after` is the cursor from the previous page, or None for the first page. Raises ValueError if it is invalid.
    """
    jobs: list[Job] = []
    size = 0
    # The view `unpurged` hides the waiting jobs of removed queues that have not been deleted yet.
    table_name: LiteralString = "unpurged" if lanes.has_purges and state not in ("leased", "dead") else "jobs"
    for scanned, (job, cursor) in enumerate(_scan(db, table_name, plan_scans(state, job_filter, lanes), now, after), 1):
        if job_filter.matches(job):
            jobs.append(job)
        size += job.size
        if len(jobs) == limit or scanned == SCAN_MAX or size > CHUNK_BYTES:
            return Page(jobs, cursor)
    return Page(jobs, None)


def _scan(
    db: ConnectionPool, table: LiteralString, scans: list[IndexScan], now: int, after: str | None
) -> Iterator[tuple[Job, str]]:
    """Run `scans` in order, starting after the cursor `after`, and yield (job, pagination cursor) pairs.

    A cursor holds a position in `scans`, the last token that was issued before the first page, and the job's sort key.
    Jobs can be repeated or skipped if a new queue or priority changes `scans` between pages.
    """
    if after:
        scan_index, token, *sort_key = msgspec.json.decode(after, type=list[int | str])
    else:
        [(scan_index, token, *sort_key)] = db.run("SELECT 0, last_value FROM fastcore.tokens")
    if not isinstance(scan_index, int) or not isinstance(token, int) or scan_index < 0:
        raise ValueError(f"invalid pagination cursor {after!r}; pass the cursor from the previous page unchanged")
    while scan_index < len(scans):
        scan = scans[scan_index]
        after_key: LiteralString = ""
        operator: LiteralString = "<" if scan.backwards else ">"
        order = scan.order.replace(", ", " DESC, ") + " DESC" if scan.backwards else scan.order
        if sort_key:
            # The cursor comes from the client, so check its types. `limited` is the only text column.
            key_types = [str if column == "limited" else int for column in scan.order.split(", ")]
            if [type(value) for value in sort_key] != key_types:
                raise ValueError(f"pagination cursor {after!r} does not fit this listing; start from the first page")
            placeholders = ", ".join(f"%({name})s" for name in KEY[: len(sort_key)])
            after_key = f" AND ({scan.order}) {operator} ({placeholders})"
        statement = "SELECT " + COLUMNS + ", " + scan.order + " FROM fastcore." + table  # noqa: S608
        rows, is_full = select_chunk(
            db,
            statement + " WHERE " + scan.where + after_key + " ORDER BY " + order + " LIMIT %(max_rows)s",
            dict(zip(KEY, sort_key, strict=False), now=now, lane=scan.lane, token=token, max_rows=CHUNK_SIZE),
        )
        for row in rows:
            sort_key = list(row[COLUMN_COUNT:])
            cursor = msgspec.json.encode([scan_index, token, *sort_key]).decode()
            yield decode_row(row[:COLUMN_COUNT]).job, cursor
        if len(rows) < CHUNK_SIZE and not is_full:  # This scan is exhausted.
            scan_index += 1
            sort_key = []
