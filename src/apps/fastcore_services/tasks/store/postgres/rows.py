"""Jobs as the database has them."""

import msgspec
from msgspec import Struct

from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.store.postgres.batching import Combiner
from fastcore_services.tasks.store.postgres.pool import Connections, Row

encode_job = msgspec.msgpack.Encoder().encode
_job_of = msgspec.msgpack.Decoder(Job).decode

WAITING, PARKED, TAKEN, LEASED, CANCELLED, DEAD = "w", "p", "t", "l", "c", "d"
"""States of a row; migrations/0001_tables.sql says what they mean."""

COLUMNS = "jid, state, token, worker, lane, run_at, id, job, claimed"


class Found(Struct):
    """A row of `fastcore.jobs`."""

    state: str
    token: int
    worker: str
    lane: int
    run_at: int
    id: int
    job: Job
    claimed: int
    """When the last lease began."""

    @property
    def reserved_until(self) -> int:
        """When the lease expires, unless it was extended."""
        return self.claimed + self.job.reserve * 1000

    @property
    def is_leased(self) -> bool:
        return self.state in (LEASED, CANCELLED)


def job_of(packed: bytes, run_at: int) -> Job:
    """run_at: of its row, which may have changed since the job was packed."""
    job = _job_of(packed)
    job.run_at = run_at
    return job


def found(row: Row) -> Found:
    """Of COLUMNS."""
    _, state, token, worker, lane, run_at, id, packed, claimed = row
    return Found(state, token, worker or "", lane, run_at, id, job_of(packed, run_at), claimed or 0)


def storable(text: str) -> str:
    """PostgreSQL has no NUL in its texts. What users may name freely could have one, and would fail others in the same
    call."""
    return text.replace("\0", "\N{REPLACEMENT CHARACTER}")


def limit_name(job: Job) -> str | None:
    """Of the limit that it names itself, as fastcore.limits has it."""
    limit = job.options.limit if job.linked else None
    return None if limit is None else f"key:{storable(limit.key)}"


class Lookup:
    """`lookup(jids)` is what there is of them, by jid; those who ask at the same time share a statement."""

    def __init__(self, db: Connections):
        self._db = db
        self._look = Combiner(self._look_all)

    def __call__(self, jids: list[str]) -> dict[str, Found]:
        return self._look(jids) if jids else {}

    def one(self, jid: str) -> Found | None:
        return self([jid]).get(jid)

    def _look_all(self, asked: list[list[str]]) -> list[dict[str, Found]]:
        jids = list({jid for some in asked for jid in some if "\0" not in jid})  # A NUL would fail every caller.
        rows = self._db.run("SELECT " + COLUMNS + " FROM fastcore.jobs WHERE jid = ANY (%s)", (jids,))  # noqa: S608
        by_jid = {row[0]: row for row in rows}
        return [{jid: found(by_jid[jid]) for jid in some if jid in by_jid} for some in asked]
