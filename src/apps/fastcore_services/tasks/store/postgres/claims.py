"""Leases jobs to workers. Concurrent fetches share one SQL statement, even if they name different queues."""

import contextlib
import struct
from collections.abc import Iterator, Sequence
from itertools import chain, count, islice, zip_longest
from typing import Any

import msgspec
from msgspec import Struct

from fastcore_services.tasks.core.finished import trimmed
from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.core.lifecycle import LEASED
from fastcore_services.tasks.core.workers import Worker
from fastcore_services.tasks.store.history import LEASED_JOBS_MAX
from fastcore_services.tasks.store.interface import CLAIM_BYTES_MAX, StoreUnavailableError
from fastcore_services.tasks.store.postgres.admission import Admission
from fastcore_services.tasks.store.postgres.batching import CallBatcher
from fastcore_services.tasks.store.postgres.changes import Push
from fastcore_services.tasks.store.postgres.committer import Committer
from fastcore_services.tasks.store.postgres.lanes import Lane, Lanes
from fastcore_services.tasks.store.postgres.leases import Leases
from fastcore_services.tasks.store.postgres.limits import Limits
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import ConflictError, ConnectionPool
from fastcore_services.tasks.store.postgres.rows import JobRow, decode_job

BATCH_BYTES_MAX = 16 << 20
"""Approximate maximum total bytes of the jobs leased by one SQL statement."""
ROUNDS_MAX = 10
"""Maximum number of queries per fetch. The query is repeated if some jobs that it found are expired or throttled."""
FLOOR_UPDATE_JOBS = 1000
"""Number of jobs fetched from a queue and priority between updates of the position at which its index scans start.

Fetched jobs leave dead index entries until PostgreSQL vacuums them. Starting after those entries keeps scans fast.
"""
LEASE_CACHE_MS = 10_000
"""Milliseconds for which a new lease is cached, so that its job can be acknowledged without reading its row."""
SERVER_MS = 20_000
"""Milliseconds for which the database is assumed to keep executing a statement after its connection broke."""
UNCERTAIN_MAX = 10_000

_encode = msgspec.json.Encoder().encode
_LEASE = struct.Struct(">qq")  # The result of `fastcore.insert_leased_job`.


class ClaimRequest(Struct):
    """A worker's request for up to `n` jobs."""

    wid: str
    epoch: int
    queues: tuple[str, ...]
    n: int
    now: int


class UncertainClaim(Struct):
    """A query for leasing jobs whose reply was lost. It may have leased jobs that no worker received."""

    delivered: set[int]
    """Fencing tokens of the leases that this broker did receive. Any other lease from the query must be released."""
    until: int | None = None


class Claims:
    """Leases jobs to workers.

    Calling `claim` with the `ClaimRequest`s of one fetch returns the database rows of the jobs leased for each.
    """

    def __init__(
        self,
        db: ConnectionPool,
        lanes: Lanes,
        limits: Limits,
        committer: Committer,
        leases: Leases,
        membership: Membership,
    ):
        self._db = db
        self._lanes = lanes
        self._limits = limits
        self._leases = leases
        self._membership = membership
        self.claim = CallBatcher(self._claim_all)
        self._admission = Admission(limits, committer)
        self._claimed_from: set[Lane] = set()
        self.recent: dict[str, JobRow] = {}
        """The `trimmed` jobs that this broker has leased recently, by id. They save a database read when they succeed.

        Stale entries are harmless, because the database checks the lease's fencing token.
        """
        self._numbers = count(1)
        """Yields the sequence numbers of the job-leasing queries."""
        self._uncertain: dict[int, UncertainClaim] = {}
        """Job-leasing queries whose results may have been lost with their connection, by query sequence number."""

    def _claim_all(self, fetches: list[list[ClaimRequest]]) -> Sequence[list[list[JobRow]]]:
        """Serve concurrent fetches with shared queries. Return, for each fetch, the rows of each of its requests."""
        requests = list(chain.from_iterable(fetches))
        max_bytes = min(BATCH_BYTES_MAX, CLAIM_BYTES_MAX * len(fetches))
        now = max(request.now for request in requests)
        claimed: list[list[JobRow]] = [[] for _ in requests]
        claim_number = next(self._numbers)
        lost_results = self._db.lost_results
        partial_parks = self._limits.partial_parks
        try:
            for _ in range(ROUNDS_MAX):
                may_find_more = self._claim_more(requests, claimed, now, max_bytes, claim_number)
                if not may_find_more:
                    break
                # Stop if a limit's backlog was too large to park in one round. Parking the rest is slow, and meanwhile
                # the jobs that are already leased would take up their limit without running.
                if self._limits.partial_parks != partial_parks and any(claimed):
                    break
        except BaseException:  # The query may have leased jobs that no worker will receive.
            self._mark_uncertain(claim_number, delivered=set())
            raise
        if self._db.lost_results != lost_results:
            # A query was sent again, and its lost first attempt may have leased other jobs than these.
            self._mark_uncertain(claim_number, delivered={row.token for row in chain.from_iterable(claimed)})
        for row in chain.from_iterable(claimed):
            self._cache_lease(row)
        self._raise_floors()
        results = iter(claimed)
        return [list(islice(results, len(fetch))) for fetch in fetches]

    def insert_leased(self, push: Push, job: Job, worker: Worker, now: int) -> JobRow | None:
        """Insert a new job with a lease for `worker`, and return its row.

        Returns None, and inserts nothing, unless the database confirms that a claim would have chosen this job next.
        """
        claim_number = next(self._numbers)
        lost_results = self._db.lost_results
        values = (
            *push.binary_values(),
            worker.wid.encode(),
            worker.epoch.to_bytes(8),
            now.to_bytes(8),
            self._membership.id.to_bytes(4),
            claim_number.to_bytes(8),
        )
        try:
            lease = self._db.run_binary("SELECT fastcore.insert_leased_job($1, $2, $3, $4, $5, $6, $7, $8, $9)", values)
        except BaseException:
            self._mark_uncertain(claim_number, delivered=set())
            raise
        if lease is None:
            if self._db.lost_results != lost_results:  # The lost first attempt may have inserted the job.
                self._mark_uncertain(claim_number, delivered=set())
            return None
        id, token = _LEASE.unpack(lease)
        row = JobRow(job, LEASED, push.run_at, token, worker.wid, now, id, push.lane)
        self._cache_lease(row)
        self._count_claimed(self._lanes.by_id[push.lane], push.run_at)
        self._raise_floors()
        return row

    def _cache_lease(self, row: JobRow) -> None:
        """Remember a new lease, so that the job's success can be recorded without reading its row."""
        job = row.job
        if not job.linked and len(self.recent) < LEASED_JOBS_MAX:
            self.recent[job.jid] = JobRow(trimmed(job), LEASED, row.run_at, row.token, row.worker, row.claimed, row.id)

    def _mark_uncertain(self, claim_number: int, delivered: set[int]) -> None:
        # A query's result was lost, so the database may have leased jobs that no worker will receive. Record the
        # fetch's sequence number, which `clean_up` uses to find and requeue those jobs. UNCERTAIN_MAX bounds memory use
        # during a long database outage, when every fetch fails.
        if len(self._uncertain) < UNCERTAIN_MAX:
            self._uncertain[claim_number] = UncertainClaim(delivered)

    def clean_up(self, now: int) -> None:
        """Requeue jobs that were leased but never sent to a worker, and evict old entries from the lease cache.

        Such jobs are left behind if the database connection breaks after a query has leased them, but before its result
        arrives.
        """
        self.recent = {jid: lease for jid, lease in list(self.recent.items()) if lease.claimed > now - LEASE_CACHE_MS}
        claims = dict(self._uncertain)
        if not claims:
            return
        rows = self._db.run(
            "SELECT jid, token, claim_number FROM fastcore.leases() WHERE broker = %s AND claim_number = ANY (%s)",
            (self._membership.id, list(claims)),
        )
        undelivered = {jid: token for jid, token, number in rows if token not in claims[number].delivered}
        self._leases.release(undelivered, now)
        for number, claim in claims.items():
            # The database may still be executing the query, so keep looking for its leases for SERVER_MS.
            # That period starts at the first search.
            claim.until = claim.until or now + SERVER_MS
            if claim.until <= now:
                del self._uncertain[number]

    def _claim_more(
        self, requests: list[ClaimRequest], claimed: list[list[JobRow]], now: int, size: int, claim_number: int
    ) -> bool:
        """Lease jobs for the requests that have fewer than they asked for, and append them to `claimed`.

        `size` is the approximate maximum of their total bytes. Returns whether calling again may find more jobs.
        """
        # A worker's epoch increases when it reconnects. Only its newest connection may get jobs.
        epochs: dict[str, int] = {}
        for request in requests:
            epochs[request.wid] = max(request.epoch, epochs.get(request.wid, 0))
        wanted = []
        for request, leased in zip(requests, claimed, strict=True):
            is_current = request.epoch == epochs[request.wid]  # Otherwise the worker has reconnected since.
            wanted.append(request.n - len(leased) if is_current else 0)
        slots, parts = self._distribute(requests, wanted, now)
        if not parts:
            return False
        try:
            rows = self._execute_claim(requests, slots, parts, now, size, claim_number)
        except ConflictError as rejected:
            # The database names the workers that must not get jobs, as "EPOCH WID". Try again without their requests.
            for request in requests:
                if f"{request.epoch} {request.wid}" in rejected.names:
                    request.n = 0
            return True
        started = self._admission([row for _, row in rows], now)
        for slot, row in rows:
            if row.job.jid in started:
                claimed[slots[slot]].append(row)
        return len(started) < len(rows)  # Jobs that could not start have left slots that other jobs may fill.

    def _distribute(
        self, requests: list[ClaimRequest], wanted: list[int], now: int
    ) -> tuple[list[int], list[dict[str, Any]]]:
        """Plan one SQL query that leases `wanted[i]` jobs for each `requests[i]`.

        Returns:
            Two lists. The first has one entry per job to lease: the index of the request that receives the job. The
            second tells the SQL function `fastcore.claim` which queues and priorities to take the jobs from.
        """
        by_queues: dict[tuple[str, ...], list[int]] = {}
        for number, request in enumerate(requests):
            if wanted[number] > 0:
                by_queues.setdefault(request.queues, []).append(number)
        slots: list[int] = []
        parts: list[dict[str, Any]] = []
        for queues, numbers in by_queues.items():
            dealt_slots = _deal([[number] * wanted[number] for number in numbers])
            for lanes, maximum in self._choose_lanes(queues, len(dealt_slots), now):
                parts.append({"slot": len(slots), "size": len(dealt_slots), "lanes": lanes, "max_rows": maximum})
            slots += dealt_slots
        return slots, parts

    def _choose_lanes(self, queues: tuple[str, ...], n: int, now: int) -> Iterator[tuple[list[int], int]]:
        """Yield (lane ids, maximum number of jobs) in the order in which to claim up to `n` jobs from `queues`.

        A lane holds the jobs of one queue with one priority.
        """
        is_first = True
        for queue in queues:
            ready = self._lanes.ready(queue, now)
            if not ready:
                continue
            maximum = n
            if queue in self._lanes.limits:
                maximum = min(n, self._limits.queue_capacity(queue, now))
            if maximum < 1:
                continue
            # A share of the first queue's jobs is chosen by age, so that low priorities do not starve.
            by_age = Lanes.oldest_first(ready) if is_first and len(ready) > 1 else []
            if by_age:
                share = self._lanes.fair_share(queue, maximum)
                if share:
                    yield [lane.id for lane in by_age], share
            yield [lane.id for lane in ready], maximum
            is_first = False

    def _execute_claim(
        self,
        requests: list[ClaimRequest],
        slots: list[int],
        parts: list[dict[str, Any]],
        now: int,
        size: int,
        claim_number: int,
    ) -> list[tuple[int, JobRow]]:
        """Lease jobs with the SQL function `fastcore.claim`, and return (index into `slots`, row) for each job.

        A slot stands for one job to lease, and `slots[slot]` is the index of the request that receives it.
        Also updates the cached time at which each queue's next job is due.
        """
        versions = {}
        for part in parts:
            for lane_id in part["lanes"]:
                versions[lane_id] = self._lanes.by_id[lane_id].version
        served = {number: requests[number] for number in set(slots)}
        epochs = {request.wid: request.epoch for request in served.values()}  # Only a worker's newest epoch has slots.
        positions = {wid: position.to_bytes(2) for position, wid in enumerate(epochs)}
        owner_by_request = {number: positions[request.wid] for number, request in served.items()}
        owners = b"".join(map(owner_by_request.__getitem__, slots))
        rows = self._db.run(
            "SELECT * FROM fastcore.claim(%s::bytea, %s, %s, %s, %s, %s, %s)",
            (owners, _encode(parts).decode(), now, self._membership.id, size, _encode(epochs).decode(), claim_number),
        )
        claimed: list[tuple[int, JobRow]] = []
        for slot, lane_id, run_at, id, jid, token, state, packed in rows:
            # A keyed lane also yields the jobs of its plain lane, which this broker may not have asked for or know.
            if lane_id not in self._lanes.by_id:
                self._lanes.refresh()
            lane = self._lanes.by_id[lane_id]
            lane.update_due(run_at, versions.get(lane_id, lane.version))
            # A row without a job only reports when its lane is next due.
            if jid is not None:
                self._count_claimed(lane, run_at)
                job = decode_job(jid, packed, state, run_at)
                row = JobRow(job, state, run_at, token, requests[slots[slot]].wid, now, id, lane_id)
                claimed.append((slot, row))
        claimed.sort(key=lambda pair: pair[0])  # By slot.
        return claimed

    def _count_claimed(self, lane: Lane, run_at: int) -> None:
        """Count a job towards the next `_raise_floors`."""
        self._claimed_from.add(lane)
        lane.claimed += 1
        lane.claimed_until = max(lane.claimed_until, run_at)

    def _raise_floors(self) -> None:
        """Move the start of the index scans forward in the lanes that have yielded FLOOR_UPDATE_JOBS jobs."""
        lanes = [lane for lane in self._claimed_from if lane.claimed >= FLOOR_UPDATE_JOBS]
        self._claimed_from.clear()
        if lanes:
            # Record how far each queue has been consumed, so that later index scans can start from there. This only
            # saves time, so a failure is ignored and a later fetch tries again.
            with contextlib.suppress(StoreUnavailableError):
                ids = [lane.id for lane in lanes]
                times = [lane.claimed_until for lane in lanes]
                self._db.run("SELECT fastcore.raise_floors(%s, %s)", (ids, times))
                for lane in lanes:
                    lane.claimed = 0


def _deal(slots_by_request: list[list[int]]) -> list[int]:
    """Interleave the slots of several requests, so that they share the jobs if there are too few.

    For example, requests 0 and 1 that want three jobs and one job give the order 0, 1, 0, 0.
    """
    if len(slots_by_request) == 1:  # One worker can offer thousands of slots for each job that it gets.
        return slots_by_request[0]
    rounds = zip_longest(*slots_by_request)
    return [number for number in chain.from_iterable(rounds) if number is not None]
