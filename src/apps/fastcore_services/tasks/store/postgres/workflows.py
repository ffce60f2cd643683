"""Reads and writes the workflow records of the PostgreSQL store.

Records are read without locks. A change commits only if each workflow that it writes still has the version that was
read first, so the steps that were read afterwards were consistent too.
"""

import secrets
from collections.abc import Sequence
from typing import LiteralString

import msgspec

from fastcore_services.tasks.core.workflow_records import Definition, Step, Workflow
from fastcore_services.tasks.store.postgres.changes import Change
from fastcore_services.tasks.store.postgres.pool import ConflictError, ConnectionPool
from fastcore_services.tasks.store.postgres.rows import storable
from fastcore_services.tasks.store.workflow_changes import WorkflowChanges

_encode = msgspec.msgpack.Encoder().encode
_decode_workflow = msgspec.msgpack.Decoder(Workflow).decode
_decode_step = msgspec.msgpack.Decoder(Step).decode
_decode_definition = msgspec.msgpack.Decoder(Definition).decode


class WorkflowRecords:
    """A `WorkflowReader` for one attempt of an operation. It raises ConflictError if it notices a concurrent change."""

    def __init__(self, db: ConnectionPool):
        self._db = db
        self._stored: dict[str, tuple[int, bytes] | None] = {}
        """The version and record of each workflow that was read."""
        self._missing_jobs: set[str] = set()
        """The ids for which `job_states` has found no job."""

    def workflow(self, id: str) -> Workflow | None:
        """Return a workflow, or None. Its row is read once, so that `write` can require the version that was seen."""
        if id not in self._stored:
            rows = self._db.run("SELECT version, record FROM fastcore.workflows WHERE id = %s", (storable(id),))
            self._stored[id] = rows[0] if rows else None
        stored = self._stored[id]
        if stored is None:
            return None
        _, record = stored
        return _decode_workflow(record)

    def steps(self, id: str, numbers: Sequence[int]) -> list[Step]:
        return [_decode_step(packed) for packed in self._read("state", id, numbers)]

    def definitions(self, id: str, numbers: Sequence[int]) -> list[Definition]:
        return [_decode_definition(packed) for packed in self._read("definition", id, numbers)]

    def outputs(self, id: str, numbers: Sequence[int]) -> list[bytes]:
        return self._read("output", id, numbers)

    def _read(self, column: LiteralString, id: str, numbers: Sequence[int]) -> list[bytes]:
        """Return one column of these steps, in order. Raise ConflictError if one of the steps is gone."""
        if not numbers:
            return []
        rows = self._db.run(
            "SELECT (SELECT " + column + " FROM fastcore.steps s WHERE s.workflow = %s AND s.number = n.number)"  # noqa: S608
            " FROM unnest(%s::integer[]) WITH ORDINALITY AS n (number, position) ORDER BY position",
            (id, list(numbers)),
        )
        if any(value is None for (value,) in rows):  # The workflow was deleted or replaced.
            raise ConflictError(frozenset([f"workflow {id}"]))
        return [value for (value,) in rows]

    def find_steps(self, jids: Sequence[str]) -> dict[str, tuple[str, int, Step]]:
        rows = self._db.run(
            "SELECT s.* FROM unnest(%s::text[]) AS j (jid), LATERAL (SELECT jid, workflow, number, state"
            " FROM fastcore.steps WHERE jid = j.jid ORDER BY arrival DESC LIMIT 1) s",
            ([storable(jid) for jid in jids],),
        )
        return {jid: (id, number, _decode_step(packed)) for jid, id, number, packed in rows}

    def job_states(self, jids: Sequence[str], now: int) -> dict[str, str]:
        """Return the states of the jobs that exist, and remember the other ids, which a new workflow may reserve."""
        rows = self._db.run(
            "SELECT jid, CASE WHEN state = :DEAD THEN 'dead' WHEN state IN :RUNNING THEN 'working'"
            " WHEN failed THEN 'failed' WHEN run_at > %s THEN 'scheduled' ELSE 'enqueued' END"
            " FROM fastcore.jobs WHERE jid = ANY (%s)",
            (now, list(jids)),
        )
        states: dict[str, str] = dict(rows)
        self._missing_jobs.update(set(jids) - states.keys())
        return states

    def page(self, before: tuple[int, str] | None, limit: int) -> list[Workflow]:
        created, id = before or (1 << 62, "")  # The first page starts at a time later than any workflow's.
        rows = self._db.run(
            "SELECT record FROM fastcore.workflows WHERE (created, id) < (%s, %s) ORDER BY created DESC, id DESC"
            " LIMIT %s",
            (created, storable(id), limit),
        )
        return [_decode_workflow(record) for (record,) in rows]

    def write(self, change: Change, changes: WorkflowChanges) -> None:
        """Add the changed records to `change`."""
        # An entry without a record deletes the workflow. `clears` removes its steps.
        for id in changes.deleted.keys() - changes.runs.keys():
            change.workflows.append({"id": id, "expected": self._version(id), "clears": True})
        for id, run in changes.runs.items():
            workflow = run.workflow
            # Only a new workflow has a plan. No job had its id when that was checked, and the commit checks again.
            if run.plan is not None and id in self._missing_jobs:
                change.reserved_ids.append(id)
            times = {"created": workflow.created, "wake_at": workflow.wake_at, "blocks_until": workflow.blocks_until}
            # Versions are random, so that they also differ between successive workflows with the same id.
            versions = {"expected": self._version(id), "version": secrets.randbits(62)}
            change.workflows.append(
                {"id": id, "clears": id in changes.deleted, "record": _encode(workflow), **versions, **times}
            )
            for number, step in run.changed_steps.items():
                definition = None if run.plan is None else _encode(run.plan.definitions[number])
                key = {"workflow": id, "number": number, "jid": step.jid or None}
                change.step_records.append(
                    {**key, "state": _encode(step), "definition": definition, "output": run.outputs.get(number)}
                )

    def _version(self, id: str) -> int | None:
        stored = self._stored.get(id)
        return None if stored is None else stored[0]
