"""Reads and writes the workflow records of the embedded store. See `database.py` for their keyspaces."""

from collections.abc import Sequence

import msgspec

from fastcore import lsm
from fastcore_services.tasks.core.workflow_records import Definition, Step, Workflow
from fastcore_services.tasks.core.workflow_run import WorkflowRun
from fastcore_services.tasks.store.embedded.database import encode
from fastcore_services.tasks.store.embedded.state import MemoryState
from fastcore_services.tasks.store.interface import StoreUnavailableError
from fastcore_services.tasks.store.jobs import track_state

decode_workflow = msgspec.msgpack.Decoder(Workflow).decode
decode_step = msgspec.msgpack.Decoder(Step).decode
decode_definition = msgspec.msgpack.Decoder(Definition).decode


def _step_key(id: str, number: int) -> bytes:
    return b"%b\0%b" % (id.encode(), number.to_bytes(4, "big"))


def split_step_key(key: bytes) -> tuple[str, int]:
    """Return the workflow id and the step number, which `_step_key` has joined with a NUL byte."""
    return key[:-5].decode(), int.from_bytes(key[-4:], "big")


def _time_key(time: int, id: str) -> bytes:
    return time.to_bytes(8, "big") + id.encode()


class WorkflowRecords:
    """A `WorkflowReader` that can also add changes to a write batch."""

    def __init__(self, memory: MemoryState):
        self._memory = memory
        self._db = memory.db

    def workflow(self, id: str) -> Workflow | None:
        packed = self._db.workflows.get(id.encode())
        return None if packed is None else decode_workflow(packed)

    def steps(self, id: str, numbers: Sequence[int]) -> list[Step]:
        return [decode_step(packed) for packed in self._read(self._db.step_states, id, numbers)]

    def definitions(self, id: str, numbers: Sequence[int]) -> list[Definition]:
        return [decode_definition(packed) for packed in self._read(self._db.step_definitions, id, numbers)]

    def outputs(self, id: str, numbers: Sequence[int]) -> list[bytes]:
        return self._read(self._db.step_outputs, id, numbers)

    def _read(self, space: lsm.Keyspace, id: str, numbers: Sequence[int]) -> list[bytes]:
        """Return the records of these steps from the keyspace `space`. A missing one means a damaged store."""
        values = []
        for number in numbers:
            value = space.get(_step_key(id, number))
            if value is None:
                raise StoreUnavailableError(f"a step of workflow {id!r} is missing from the store")
            values.append(value)
        return values

    def find_steps(self, jids: Sequence[str]) -> dict[str, tuple[str, int, Step]]:
        """Return the workflow id, number and state of the most recent step with each of these job ids, if any."""
        found = {}
        for jid in jids:
            key = self._db.step_ids.get(jid.encode())
            if key is None:
                continue
            if packed := self._db.step_states.get(key):
                id, number = split_step_key(key)
                found[jid] = id, number, decode_step(packed)
        return found

    def job_states(self, jids: Sequence[str], now: int) -> dict[str, str]:
        jobs = filter(None, map(self._memory.find, jids))
        return {job.jid: track_state(job, job.jid in self._memory.leases, now) for job in jobs}

    def page(self, before: tuple[int, str] | None, limit: int) -> list[Workflow]:
        stop = None if before is None else _time_key(*before)
        keys = self._db.workflow_order.scan(None, stop, reverse=True, limit=limit, include_value=False)
        workflows = [self.workflow(key[8:].decode()) for key in keys]  # The id follows the time.
        return [workflow for workflow in workflows if workflow is not None]

    def timers(self, limit: int) -> list[tuple[int, str]]:
        """Return the (`wake_at`, id) of the first workflows that need maintenance."""
        keys = self._db.workflow_timers.scan(limit=limit, include_value=False)
        return [(int.from_bytes(key[:8], "big"), key[8:].decode()) for key in keys]

    def write(self, batch: lsm.WriteBatch, run: WorkflowRun) -> None:
        """Add the changes of `run` to `batch`. Only a new workflow has a `plan`, whose definitions are written once."""
        db = self._db
        workflow = run.workflow
        id = run.workflow.id
        batch.put(id.encode(), encode(workflow), keyspace=db.workflows)
        if run.stored_wake_at is not None:
            batch.delete(_time_key(run.stored_wake_at, id), keyspace=db.workflow_timers)
        if workflow.wake_at is not None:
            batch.put(_time_key(workflow.wake_at, id), b"", keyspace=db.workflow_timers)
        if run.plan is not None:
            batch.put(_time_key(workflow.created, id), b"", keyspace=db.workflow_order)
            for number, definition in enumerate(run.plan.definitions):
                batch.put(_step_key(id, number), encode(definition), keyspace=db.step_definitions)
        for number, step in run.changed_steps.items():
            batch.put(_step_key(id, number), encode(step), keyspace=db.step_states)
            # Index the step by its job's id, if that id is new: the workflow is new, or the job was renamed.
            if step.jid and (run.plan is not None or number in run.renamed):
                batch.put(step.jid.encode(), _step_key(id, number), keyspace=db.step_ids)
        for number, jid in run.renamed.items():
            # The id may have been taken by a step of another workflow, whose entry must stay.
            if db.step_ids.get(jid.encode()) == _step_key(id, number):
                batch.delete(jid.encode(), keyspace=db.step_ids)
        for number, output in run.outputs.items():
            batch.put(_step_key(id, number), output, keyspace=db.step_outputs)

    def delete(self, batch: lsm.WriteBatch, workflow: Workflow) -> None:
        """Add the deletion of a workflow and all its steps to `batch`."""
        db = self._db
        id = workflow.id
        batch.delete(id.encode(), keyspace=db.workflows)
        batch.delete(_time_key(workflow.created, id), keyspace=db.workflow_order)
        batch.delete(_time_key(workflow.wake_at or 0, id), keyspace=db.workflow_timers)
        for key, packed in db.step_states.scan(prefix=id.encode() + b"\0"):
            for space in (db.step_states, db.step_definitions, db.step_outputs):
                batch.delete(key, keyspace=space)
            jid = decode_step(packed).jid.encode()
            if jid and db.step_ids.get(jid) == key:  # A later workflow may have reused the job's id.
                batch.delete(jid, keyspace=db.step_ids)
