"""Jobs for workers. All who ask at the same time get theirs by one statement, whatever queues they name."""

import contextlib
from collections.abc import Iterator, Sequence
from itertools import chain, zip_longest
from typing import Any

import msgspec
from msgspec import Struct

from fastcore_services.tasks.store.interface import StoreFailed
from fastcore_services.tasks.store.postgres.admission import Starts
from fastcore_services.tasks.store.postgres.batching import Combiner
from fastcore_services.tasks.store.postgres.committer import Turns
from fastcore_services.tasks.store.postgres.lanes import Lane, Lanes
from fastcore_services.tasks.store.postgres.leases import Leases
from fastcore_services.tasks.store.postgres.limits import Limits
from fastcore_services.tasks.store.postgres.membership import Membership
from fastcore_services.tasks.store.postgres.pool import Connections, Missed
from fastcore_services.tasks.store.postgres.rows import Found, job_of

BYTES_EACH, BYTES_AT_ONCE = 1 << 20, 16 << 20
"""About so much of jobs for each who asks, and for all of them."""
ROUNDS_MAX = 10
"""Of a claim that finds jobs which may not start; then whoever asked may ask again."""
RAISE_EVERY = 1000
"""Jobs taken from a lane before its floor rises: so many dead rows a claim may have to pass."""
REMEMBER_MS = 10_000
"""How long a lease stays in `Claims.recent`."""
SERVER_MS = 20_000
"""How long the database may keep executing a statement after its connection broke."""
UNCERTAIN_MAX = 10_000

_encode = msgspec.json.Encoder().encode


class Asked(Struct):
    wid: str
    epoch: int
    queues: tuple[str, ...]
    n: int
    now: int


class Lease(Struct):
    """What is needed to acknowledge a job without reading its row."""

    queue: str
    wid: str
    token: int
    claimed: int


class Uncertain(Struct):
    """A claim whose result may have been lost, so that the database has leases that no worker received."""

    delivered: set[int]
    """The tokens of the leases that did arrive."""
    until: int | None = None


class Claims:
    """`claims(Asked(...))`: what was leased to that worker."""

    def __init__(
        self,
        db: Connections,
        lanes: Lanes,
        limits: Limits,
        turns: Turns,
        leases: Leases,
        membership: Membership,
    ):
        self._db, self._lanes, self._limits, self._turns = db, lanes, limits, turns
        self._leases, self._membership = leases, membership
        self._claim = Combiner(self._claim_all)
        self._starts = Starts(limits, turns)
        self._claimed_from: set[Lane] = set()
        self.recent: dict[str, Lease] = {}
        """A cache of this broker's recent leases of unlinked jobs, by jid. The database checks each entry on use."""
        self._number = 0
        self._uncertain: dict[int, Uncertain] = {}
        """By claim number."""

    def __call__(self, asked: Asked) -> list[Found]:
        return self._claim(asked)

    def _claim_all(self, asked: list[Asked]) -> Sequence[list[Found]]:
        now = max(one.now for one in asked)
        got: list[list[Found]] = [[] for _ in asked]
        self._number += 1
        lost_answers = self._db.lost_answers
        try:
            for _ in range(ROUNDS_MAX):
                if not self._claim_more(asked, got, now):
                    break
        except BaseException:
            self._mark_uncertain(set())
            raise
        if self._db.lost_answers != lost_answers:
            self._mark_uncertain({row.token for rows in got for row in rows})
        for row in chain.from_iterable(got):
            job = row.job
            if not job.linked:
                self.recent[job.jid] = Lease(job.queue, row.worker, row.token, now)
        self._raise_floors()
        return got

    def _mark_uncertain(self, delivered: set[int]) -> None:
        if len(self._uncertain) < UNCERTAIN_MAX:  # In an outage, only the first claims can have reached the database.
            self._uncertain[self._number] = Uncertain(delivered)

    def clean_up(self, now: int) -> None:
        """Release the leases that were lost on the way from the database, and evict old entries from `recent`."""
        self.recent = {jid: lease for jid, lease in list(self.recent.items()) if lease.claimed > now - REMEMBER_MS}
        if not (claims := dict(self._uncertain)):
            return
        rows = self._db.run(
            "SELECT jid, token, claim_number FROM fastcore.leases() WHERE broker = %s AND claim_number = ANY (%s)",
            (self._membership.id, list(claims)),
        )
        self._leases.release({jid: token for jid, token, number in rows if token not in claims[number].delivered}, now)
        for number, claim in claims.items():
            claim.until = claim.until or now + SERVER_MS
            if claim.until <= now:
                del self._uncertain[number]

    def _claim_more(self, asked: list[Asked], got: list[list[Found]], now: int) -> bool:
        """Claim the jobs that are still missing. Return whether another round may find more."""
        epochs: dict[str, int] = {}
        for one in asked:
            epochs[one.wid] = max(one.epoch, epochs.get(one.wid, 0))
        wanted = [
            one.n - len(rows) if one.epoch == epochs[one.wid] else 0 for one, rows in zip(asked, got, strict=True)
        ]
        slots, parts = self._distribute(asked, wanted, now)
        if not parts:
            return False
        size = min(BYTES_AT_ONCE, BYTES_EACH * len(asked))
        wids = [asked[number].wid for number in slots]
        try:
            rows = self._ask(wids, {wid: epochs[wid] for wid in wids}, parts, now, size)
        except Missed as rejected:
            for one in asked:
                if f"{one.epoch} {one.wid}" in rejected.names:
                    one.n = 0
            return True
        started = self._starts([row for _, row in rows], now)
        for slot, row in rows:
            if row.job.jid in started:
                got[slots[slot]].append(row)
        return len(started) < len(rows)

    def _distribute(self, asked: list[Asked], wanted: list[int], now: int) -> tuple[list[int], list[dict[str, Any]]]:
        """Who gets which of the jobs that come, and from which lanes they are to come: as `fastcore.claim` wants it."""
        by_queues: dict[tuple[str, ...], list[int]] = {}
        for number, one in enumerate(asked):
            if wanted[number] > 0:
                by_queues.setdefault(one.queues, []).append(number)
        slots: list[int] = []
        parts: list[dict[str, Any]] = []
        for queues, numbers in by_queues.items():
            turns = zip_longest(*([number] * wanted[number] for number in numbers))
            shares = [number for number in chain.from_iterable(turns) if number is not None]
            for lanes, most in self._choose(queues, len(shares), now):
                parts.append({"slot": len(slots), "size": len(shares), "lanes": lanes, "most": most})
            slots += shares
        return slots, parts

    def _choose(self, queues: tuple[str, ...], n: int, now: int) -> Iterator[tuple[list[int], int]]:
        """Lanes in the order in which they are asked, and how many jobs they may give."""
        is_first = True
        for queue in queues:
            ready = self._lanes.ready(queue, now)
            most = min(n, self._limits.queue_room(queue, now)) if ready and queue in self._lanes.limits else n
            if not ready or most < 1:
                continue
            if is_first and len(ready) > 1 and (oldest := self._lanes.fair_share(queue, most)):
                yield [lane.id for lane in sorted(ready, key=lambda lane: lane.due or 0)], oldest
            yield [lane.id for lane in ready], most
            is_first = False

    def _ask(
        self, workers: list[str], epochs: dict[str, int], parts: list[dict[str, Any]], now: int, size: int
    ) -> list[tuple[int, Found]]:
        """Jobs that are leased now, each with its place among the workers; and what is told of lanes is learned."""
        news = {id: self._lanes.by_id[id].news for part in parts for id in part["lanes"]}
        rows = self._db.run(
            "SELECT * FROM fastcore.claim(%s, %s, %s, %s, %s, %s, %s)",
            (workers, _encode(parts).decode(), now, self._membership.id, size, _encode(epochs).decode(), self._number),
        )
        got: list[tuple[int, Found]] = []
        for slot, lane_id, run_at, id, jid, token, state, job in rows:
            lane = self._lanes.by_id[lane_id]
            lane.learn(run_at, news[lane_id])
            if jid is not None:
                self._claimed_from.add(lane)
                lane.taken += 1
                lane.taken_to = max(lane.taken_to, run_at)
                row = Found(state, token, workers[slot], lane_id, run_at, id, job_of(job, run_at), now)
                got.append((slot, row))
        got.sort(key=lambda pair: pair[0])
        return got

    def _raise_floors(self) -> None:
        lanes = [lane for lane in self._claimed_from if lane.taken >= RAISE_EVERY]
        self._claimed_from.clear()
        if lanes:
            with contextlib.suppress(StoreFailed):  # the next claim tries again
                ids, times = [lane.id for lane in lanes], [lane.taken_to for lane in lanes]
                self._db.run("SELECT fastcore.raise_floors(%s, %s)", (ids, times))
                for lane in lanes:
                    lane.taken = 0
