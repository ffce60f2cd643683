"""Conditional changes to jobs, batched into calls of the SQL function `fastcore.change`."""

from collections.abc import Callable, Sequence
from itertools import compress
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import astuple

from fastcore_client.job import LARGE_BYTES
from fastcore_services.tasks.core.lifecycle import WAITING
from fastcore_services.tasks.store.interface import RejectedError
from fastcore_services.tasks.store.postgres.batching import CallBatcher
from fastcore_services.tasks.store.postgres.pool import ConflictError, ConnectionPool

BATCH_BYTES_MAX = 16 << 20
"""Approximate maximum bytes of job data when merging changes into one transaction. A larger change is not split."""

ID_TAKEN = "TAKEN"
"""The code with which the database rejects a job whose id is in use.

It is internal: `JobIds.resolve_conflict` converts it to the error that the client receives.
"""

_encode = msgspec.json.Encoder().encode


class End(Struct, omit_defaults=True):
    """An operation in a `Change` that deletes a job from the `jobs` table."""

    jid: str
    expected: str
    """The state that the job's row must still have, or the change fails."""
    token: int
    id: int | None = None
    """The row's id, for a job that has never been leased. A new job with the same jid would have the same token."""


class Move(Struct, omit_defaults=True):
    """An operation in a `Change` that updates a job's row from state `expected` to `state`.

    Optional fields that are None leave their columns unchanged.
    """

    jid: str
    expected: str
    token: int
    state: str
    run_at: int | None = None
    failed: bool | None = None
    job: bytes | None = None
    size: int | None = None
    """The expected `JobRow.size`."""


class Push(Struct, omit_defaults=True):
    """An operation in a `Change` that inserts a new job into the `jobs` table."""

    jid: str
    lane: int
    run_at: int
    state: str
    job: bytes
    limited: str | None = None

    def binary_values(self) -> tuple[bytes, bytes, bytes, bytes]:
        """Return the arguments of `fastcore.insert_job` in PostgreSQL's binary format. The id must be ASCII."""
        return self.jid.encode(), self.lane.to_bytes(4), self.run_at.to_bytes(8), self.job


class Change(Struct):
    """A set of job store updates that PostgreSQL applies atomically.

    Each field is a section. `fastcore.change` passes it to an SQL function of its own, which documents its entries.
    """

    terms: list[dict[str, Any]] = []
    ticks: list[dict[str, Any]] = []
    starts: list[dict[str, Any]] = []
    imported: list[dict[str, Any]] = []
    inbox_snapshot: list[str] = []
    ends: list[End] = []
    moves: list[Move] = []
    released_keys: list[dict[str, Any]] = []
    rules: list[dict[str, Any]] = []
    uniques: list[dict[str, Any]] = []
    guards: list[dict[str, Any]] = []
    pushes: list[Push] = []
    required: list[str] = []
    """The ids of the pushes that must not be refused."""
    receipts: list[dict[str, Any]] = []
    tracks: list[dict[str, Any]] = []
    fairness_keys: list[dict[str, str]] = []
    """The pushed and requeued jobs that have a fairness key."""
    workflows: list[dict[str, Any]] = []
    step_records: list[dict[str, Any]] = []
    reserved_ids: list[str] = []
    """The ids of new workflows, which must still belong to no job."""

    def names(self) -> set[str]:
        """Return identifiers of the rows that this change uses. Changes that share one are not merged."""
        # This method runs for every request. It uses plain loops, which are faster than generators on empty lists.
        names = {"term"} if self.terms else set()
        # Reserve the id of every job that is ended, moved or inserted. Two inserts with the same id must not be merged,
        # because the database reports a duplicate only by id, which would not show which insert failed.
        for jobs in (self.ends, self.moves, self.pushes):
            for job in jobs:
                names.add(job.jid)
        names.update(self.reserved_ids)
        for jid in self.required:
            names.add(f"id {jid}")
        for tick in self.ticks:
            names.add(f"tick {tick['name']}")
        for start in self.starts:
            names.add(f"limit {start['name']}")
        for workflow in self.workflows:
            names.add(f"workflow {workflow['id']}")
        for row in self.imported:
            names.add(f"inbox {row['id']}")
        return names

    @property
    def size(self) -> int:
        """The total size in bytes of the serialized jobs that this change inserts or rewrites."""
        size = sum(len(push.job) for push in self.pushes) + sum(len(move.job or b"") for move in self.moves)
        for step in self.step_records:
            size += len(step["definition"] or b"") + len(step["output"] or b"")
        return size

    def add(self, other: Change) -> None:
        """Merge the database updates of `other` into this change, so that both are committed together."""
        for name in compress(SECTIONS, astuple(other)):
            getattr(self, name).extend(getattr(other, name))


SECTIONS = Change.__struct_fields__


class Outcome(Struct):
    """The database's reply to a committed `Change`: the new jobs that it rejected, and the limits that changed."""

    refused: dict[str, RejectedError]
    """The error for each new job that the database rejected, by job id."""
    limits: list[str]
    """Names of the rate and concurrency limits whose settings were changed."""
    is_handed_over: bool = False
    """Whether the change's only job has gone straight to a worker, so that it does not wait in its queue."""


class ChangeWriter:
    """Writes `Change` objects to the database, merging those of concurrent callers into one SQL statement."""

    def __init__(self, db: ConnectionPool):
        self._db = db
        self._apply_batched = CallBatcher(self._apply_batch)
        self.hand_over: Callable[[Push], bool] = lambda push: False
        """Tries to insert a job with a lease for a waiting worker. It is offered only the pushes that are alone in
        their batch, because those of a larger batch already share their commit and their claim.
        """

    def apply(self, change: Change) -> Outcome:
        """Commit `change`. Raise ConflictError if rows that it depends on were modified after the caller read them."""
        if change.size > LARGE_BYTES:  # Batches are sent one at a time, so all other changes would wait for this one.
            return self._send_guarded(change)
        return self._apply_batched(change)

    def _apply_batch(self, changes: list[Change]) -> Sequence[Outcome | BaseException]:
        """Commit `changes` in as few transactions as their conflicts allow, and return the result of each."""
        if len(changes) == 1:
            return [self._send_guarded(changes[0])]
        results: dict[int, Outcome | BaseException] = {}
        remaining = dict(enumerate(changes))
        while remaining:
            merged = Change()
            used = set[str]()
            included = []
            size = 0
            for index, change in remaining.items():
                names = change.names()
                # Changes to the same job need separate transactions, so that the second sees the first's effect.
                if used.isdisjoint(names) and size < BATCH_BYTES_MAX:
                    used |= names
                    merged.add(change)
                    included.append(index)
                    size += change.size
            try:
                outcome = self._send_guarded(merged)
            except ConflictError as conflict:
                conflicting = [index for index in included if conflict.names & remaining[index].names()]
                # The changes that the conflict does not name stay in `remaining`, and are sent again. If it names none,
                # all fail, so that the loop ends.
                for index in conflicting or included:
                    results[index] = ConflictError(conflict.names)
                    del remaining[index]
            except RejectedError:  # The database cannot store a value of one change, which must not affect the others.
                for index in included:
                    results[index] = self._send_alone(remaining.pop(index))
            else:
                for index in included:
                    results[index] = outcome
                    del remaining[index]
        return [results[index] for index in range(len(changes))]

    def _send_alone(self, change: Change) -> Outcome | BaseException:
        try:
            return self._send_guarded(change)
        except (ConflictError, RejectedError) as error:
            return error

    def _send_guarded(self, change: Change) -> Outcome:
        """Send `change`. If a workflow holds the id of a pushed job, send it again with a guard for that push.

        The guard makes the database refuse only that job, instead of failing the whole change. Guarding every push
        from the start would slow down all of them.
        """
        while True:
            try:
                return self._send(change)
            except ConflictError as conflict:
                held = [jid for jid in _unguarded(change) if f"guard {jid}" in conflict.names]
                if not held:
                    raise
                change.guards += [{"jid": jid, "is_held": True} for jid in held]

    def _send(self, change: Change) -> Outcome:
        """Apply `change` in one statement. A single push, or nothing but ends of leases, takes a cheaper one."""
        used_sections = list(compress(SECTIONS, astuple(change)))  # The names of the sections that are not empty.
        if used_sections == ["pushes"] and len(change.pushes) == 1:
            [push] = change.pushes
            if push.state == WAITING and push.jid.isascii():  # Other text depends on the connection's encoding.
                return self._insert_job(push)
        if used_sections == ["ends"] and all(end.token for end in change.ends):
            # Each row must still have the expected state and fencing token, which are sent as one string.
            expected = {end.jid: f"{end.expected}{end.token}" for end in change.ends}
            self._db.run("SELECT fastcore.delete_jobs(%s)", (_encode(expected).decode(),))
            return Outcome({}, [])
        for track in change.tracks:
            track["status"] = self._db.storable_json(track["status"])
        if not used_sections:
            return Outcome({}, [])
        sections = {name: getattr(change, name) for name in used_sections}
        if change.pushes:
            sections["unguarded"] = _unguarded(change)
        if change.reserved_ids:
            # Leave out the ids that this change itself inserts as jobs. Reserving one would fail on every attempt.
            sections["reserved_ids"] = set(change.reserved_ids).difference(push.jid for push in change.pushes)
        statement = "SELECT * FROM fastcore.change(%s::jsonb)"
        [(taken, not_unique, key_holders, limits)] = self._db.run(statement, (_encode(sections).decode(),))
        refusals = {jid: _id_taken() for jid in taken or ()}
        for jid, holder in zip(not_unique or (), key_holders or (), strict=True):
            refusals[jid] = RejectedError("NOTUNIQUE", f"job is not unique: the unique key is held by job {holder}")
        return Outcome(refusals, limits or [])

    def _insert_job(self, push: Push) -> Outcome:
        """Insert a job that has no options that concern other rows. A producer's latency depends on this call."""
        if self.hand_over(push):
            return Outcome({}, [], is_handed_over=True)
        if self._db.run_binary("SELECT fastcore.insert_job($1, $2, $3, $4)", push.binary_values()) == b"\1":
            return Outcome({}, [])
        return Outcome({push.jid: _id_taken()}, [])


def _unguarded(change: Change) -> list[str]:
    guarded = {guard["jid"] for guard in change.guards if "is_held" in guard}
    return [push.jid for push in change.pushes if push.jid not in guarded]


def _id_taken() -> RejectedError:
    return RejectedError(ID_TAKEN, "the id is in use")
