"""Typed methods for the broker's commands, independent of the transport.

src/apps/fastcore_services/tasks/PROTOCOL.md specifies the commands.
"""

import asyncio
import re
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Protocol, TypeVar

import msgspec
from msgspec import Struct

from fastcore_client._internal import transactional
from fastcore_client._internal.operation import Operation, run, step
from fastcore_client._shared.job_options import NAME_MAX
from fastcore_client._shared.requests import to_json
from fastcore_client.errors import RejectedError, TooLargeError
from fastcore_client.job import WORKFLOW_JOBTYPE, Job
from fastcore_client.outcome import Done, Failed, Released
from fastcore_client.received_job import ReceivedJob

T = TypeVar("T")

from_json = msgspec.json.decode

FRAME_JOBS = 1000  # Maximum number of jobs in one bulk enqueue request (the PUSHB command).
# A bulk enqueue request larger than this is split, to stay below the broker's request size limit.
FRAME_BYTES = 900_000

# Maximum time for which the broker holds a request that waits for a job to end (the TRACK WAIT command).
WAIT_SECONDS = 2.0
POLL_SECONDS = 0.02  # Seconds between job status polls, when a caller's timeout is too short for a blocking request.


class Transport(Protocol):
    """The minimal broker interface that `App.using` accepts."""

    def call(self, command: str, argument: bytes = b"") -> bytes | None:
        """Execute a broker command and return its reply.

        Raises RejectedError if the broker replies with an error, or UnavailableError if it does not reply.
        """


class JobStatus(Struct):
    """A job's state, progress and result, as reported by the broker."""

    state: str
    percent: int | None = None
    desc: str | None = None
    result: Any = None
    failure: dict[str, Any] | None = None
    waits_for: str | None = None
    workflow: str | None = None
    updated_at: str | None = None
    wid: str | None = None
    """The worker that is running the job."""
    started_at: str | None = None

    @property
    def is_final(self) -> bool:
        """Whether there is nothing left to wait for, because the job has ended or the broker has no record of it."""
        return self.state in ("success", "dead", "cancelled", "unknown")


class StepStatus(Struct, rename={"id": "jid", "task": "jobtype"}):
    """The status of one job of a workflow."""

    state: str
    """One of the states of `Handle.state`, "blocked" by an unsuccessful step, or "skipped" for an unneeded callback."""
    id: str = ""
    task: str = ""
    """The task's name."""
    errtype: str | None = None
    message: str | None = None
    """The type and message of the error, if the step has failed permanently or has expired."""


class _StepPage(Struct):
    size: int
    steps: list[StepStatus]


_STEPS = msgspec.json.Decoder(_StepPage)
_STATUS = msgspec.json.Decoder(JobStatus)
_STATUSES = msgspec.json.Decoder(list[JobStatus])
_JOBS = msgspec.json.Decoder(list[ReceivedJob])
_ERRORS = msgspec.json.Decoder(dict[str, str])
_UNSENDABLE = re.compile(r"[\0\r\n\ud800-\udfff]")


def _sendable(name: str) -> str:
    """Return an id or name to look up. One that cannot exist and would break the request becomes "", which is unknown.

    Ids often come from URLs, so these must get the same reply as any other unknown id.
    """
    if len(name) > NAME_MAX or _UNSENDABLE.search(name):
        return ""
    return name


class Commands:
    """The broker's commands as methods. Subclasses implement `call`, and also `acall` if `call` can block.

    Methods whose names end in `_op` return an operation, which `run` or `arun` of `_internal/operation.py` executes.
    """

    store_schema: str | None = None
    """The PostgreSQL schema of the broker's tables, once a transactional enqueue has looked it up."""

    def call(self, command: str, argument: bytes = b"") -> bytes | None:
        """Execute a broker command and return its reply.

        Raises RejectedError if the broker replies with an error, or UnavailableError if it does not reply.
        """
        raise NotImplementedError

    async def acall(self, command: str, argument: bytes = b"") -> bytes | None:
        """Execute a broker command like `call`, from a coroutine."""
        return self.call(command, argument)

    def call_op(self, command: str, argument: bytes = b"") -> Operation[bytes | None]:
        """Execute a broker command with `call` or `acall`, depending on how the operation is run."""
        return step(self.call, self.acall, command, argument)

    def within_op(self, seconds: float, operation: Operation[T]) -> Operation[T]:
        """Execute an operation. A network client raises TimeoutError if its broker is silent after `seconds`."""
        return operation

    # --- producers ---

    def push(self, job: Job) -> bool:
        """Enqueue a job. Return True once it is stored durably, or False if a job with its id was already enqueued."""
        return self.call("PUSH", to_json(job)) != b"DUPLICATE"

    def push_op(self, job: Job) -> Operation[bool]:
        """Enqueue a job like `push`."""
        if job.jobtype == WORKFLOW_JOBTYPE:  # This command accepts more than `limits.line_bytes`.
            reply = yield from self.call_op("WORKFLOW", b"PUSH " + to_json(job))
        else:
            reply = yield from self.call_op("PUSH", to_json(job))
        return reply != b"DUPLICATE"

    def push_with_op(self, connection: Any, jobs: Sequence[Job], schema: str | None) -> Operation[list[bool]]:
        """Enqueue jobs in the transaction of a database connection, and return whether each was created.

        A broker that does not read jobs from the application's database, such as a test broker, overrides this method.

        Args:
            schema: The PostgreSQL schema of the broker's tables, or None to look it up.
        """
        return transactional.push_op(self, connection, jobs, schema)

    def push_many(self, jobs: Sequence[Job]) -> dict[str, RejectedError]:
        """Enqueue jobs, and return {job id: error} for those that the broker did not create.

        The error code DUPLICATE means that a job with the same id was already enqueued.
        """
        return run(self.push_many_op(jobs))

    def push_many_op(self, jobs: Sequence[Job]) -> Operation[dict[str, RejectedError]]:
        """Enqueue jobs like `push_many`."""
        errors: dict[str, RejectedError] = {}
        for start in range(0, len(jobs), FRAME_JOBS):
            yield from self._push_frame_op(jobs[start : start + FRAME_JOBS], errors)
        return errors

    def _push_frame_op(self, jobs: Sequence[Job], errors: dict[str, RejectedError]) -> Operation[None]:
        """Send `jobs` in one PUSHB, or in two halves if they are too large, and add the rejections to `errors`."""
        frame = to_json(jobs)
        fits = len(frame) <= FRAME_BYTES or len(jobs) == 1
        reply = None
        try:
            if fits:
                reply = yield from self.call_op("PUSHB", frame)
        except TooLargeError as error:
            if len(jobs) == 1:
                [job] = jobs
                errors[job.jid] = error
                if job.jobtype == WORKFLOW_JOBTYPE:  # A workflow's own command has a higher size limit.
                    yield from self._push_large_workflow_op(job, errors)
                return
            fits = False  # The broker's limit is lower than FRAME_BYTES.
        if not fits:
            half = len(jobs) // 2
            yield from self._push_frame_op(jobs[:half], errors)
            yield from self._push_frame_op(jobs[half:], errors)
        if reply is not None and reply != b"{}":
            errors.update({jid: RejectedError.from_reply(reason) for jid, reason in _ERRORS.decode(reply).items()})

    def _push_large_workflow_op(self, workflow: Job, errors: dict[str, RejectedError]) -> Operation[None]:
        """Send a workflow that was too large for PUSHB with its own command, and update its entry in `errors`."""
        try:
            is_created = yield from self.push_op(workflow)
            if is_created:
                del errors[workflow.jid]
            else:
                errors[workflow.jid] = RejectedError.from_reply("DUPLICATE a workflow with this id exists")
        except RejectedError as error:
            errors[workflow.jid] = error

    def cancel(self, *jids: str) -> dict[str, str]:
        """Cancel jobs, and return the outcome by job id.

        The outcome is "cancelled" if the job was waiting, "unknown" if it does not exist or has failed permanently, or
        "told" if it is running and its worker will be notified.
        """
        return run(self.cancel_op(*jids))

    def cancel_op(self, *jids: str) -> Operation[dict[str, str]]:
        """Cancel jobs like `cancel`."""
        sent = {jid: _sendable(jid) for jid in jids}
        reply = yield from self.call_op("CANCEL", to_json(list(sent.values())))
        outcomes = _ERRORS.decode(reply or b"{}")
        return {jid: outcomes[name] for jid, name in sent.items()}

    # --- workers ---

    def fetch(self, queues: Iterable[str], n: int = 1, wait: float = 2.0, *, strict: bool = False) -> list[ReceivedJob]:
        """Lease up to `n` jobs. Return an empty list if none arrives within `wait` seconds (0 to 30).

        Args:
            queues: The queues to serve round-robin. A mapping gives each queue's weight, from 1 to 1000.
            strict: Serve a queue only while those before it are empty. Raises ValueError if `queues` has weights.

        Raises:
            UnavailableError: No reply arrived. If jobs were leased, the broker requeues them once all of this worker's
                connections have closed.
        """
        weights = dict(queues) if isinstance(queues, Mapping) else {}
        if strict and weights:
            raise ValueError("queues must not have weights if strict is set; pass a list of names")
        request = to_json({"n": n, "queues": list(queues), "weights": None if strict else weights, "wait": wait})
        return _JOBS.decode(self.call("FETCHB", request) or b"[]")

    def report(
        self, done: Sequence[Done] = (), failed: Sequence[Failed] = (), released: Sequence[Released] = ()
    ) -> dict[str, str]:
        """Report job outcomes to the broker, and wait until it has stored them durably.

        Returns {job id: error message} for the outcomes that it rejected, for example because the job's lease expired.
        """
        by_kind = {"done": done, "failed": failed, "released": released}
        report = {kind: outcomes for kind, outcomes in by_kind.items() if outcomes}
        reply = self.call("REPORT", to_json(report))
        return _ERRORS.decode(reply or b"{}")

    # --- progress, results, workflows, schedules ---

    def track(self, jid: str) -> JobStatus:
        """Return a job's current status."""
        return run(self.track_op(jid))

    def track_op(self, jid: str) -> Operation[JobStatus]:
        """Return a job's current status like `track`."""
        reply = yield from self.call_op("TRACK", b"GET " + _sendable(jid).encode())
        return _STATUS.decode(reply or b"{}")

    def track_many_op(self, jids: Sequence[str]) -> Operation[list[JobStatus]]:
        """Return the statuses of the first jobs, as many as fit into one reply."""
        request = b"MANY " + to_json([_sendable(jid) for jid in jids])
        reply = yield from self.call_op("TRACK", request)
        return _STATUSES.decode(reply or b"[]")

    def job_op(self, jid: str) -> Operation[ReceivedJob | None]:
        """Return a job that is waiting, running or dead, or None if the broker stores no such job."""
        reply = yield from self.call_op("TRACK", b"JOB " + _sendable(jid).encode())
        return None if reply is None else from_json(reply, type=ReceivedJob)

    def wait(self, jid: str, timeout: float = WAIT_SECONDS) -> JobStatus:
        """Wait for a job to end, for at most `timeout` seconds, and return its status.

        The call may return early, so check the status's `is_final` and call again if needed.
        """
        if timeout < WAIT_SECONDS:  # The broker could hold the request beyond the timeout, so poll instead.
            time.sleep(min(POLL_SECONDS, timeout))
            return self.track(jid)
        reply = self.call("TRACK", b"WAIT " + _sendable(jid).encode())
        return _STATUS.decode(reply or b"{}")

    async def await_job(self, jid: str, timeout: float = WAIT_SECONDS) -> JobStatus:
        """Wait for a job to end like `wait`, from a coroutine."""
        return self.wait(jid, timeout)

    def wait_op(self, jid: str, timeout: float) -> Operation[JobStatus]:
        """Wait for a job to end with `wait` or `await_job`, depending on how the operation is run."""
        return step(self.wait, self.await_job, jid, timeout)

    def progress(self, jid: str, percent: int, desc: str | None) -> None:
        """Update the progress of a running job."""
        run(self.progress_op(jid, percent, desc))

    def progress_op(self, jid: str, percent: int, desc: str | None) -> Operation[None]:
        """Update the progress of a running job like `progress`."""
        yield from self.call_op("TRACK", b"SET " + to_json({"jid": jid, "percent": percent, "desc": desc}))

    def workflow_steps_op(self, id: str) -> Operation[list[StepStatus]]:
        """Return the status of each job of a workflow, or an empty list if the workflow is unknown."""
        steps: list[StepStatus] = []
        id = _sendable(id)
        while True:
            request = to_json({"id": id, "start": len(steps)})
            reply = yield from self.call_op("WORKFLOW", b"GET " + request)
            if not reply:
                break
            page = _STEPS.decode(reply)
            steps += page.steps
            if len(steps) >= page.size:  # `size` counts the steps of all pages.
                break
        return [step for step in steps if step.id]  # The step that ends a group has no job, and so no id.

    def cancel_workflow_op(self, id: str) -> Operation[str]:
        """Cancel a workflow, and return the outcome as `cancel` does."""
        reply = yield from self.call_op("WORKFLOW", b"CANCEL " + _sendable(id).encode())
        return reply.decode() if reply else "unknown"

    def resume_op(self, id: str) -> Operation[int]:
        """Run a workflow's failed steps again, and return their number."""
        reply = yield from self.call_op("WORKFLOW", b"RESUME " + _sendable(id).encode())
        return int(reply or 0)

    def set_schedule(self, schedule: Mapping[str, Any]) -> None:
        """Create or replace a schedule on which the broker enqueues a job periodically.

        `schedule` has a `name`, a `job` template, and either `cron` or `every`. See `App.schedule` for the other keys.
        """
        run(self.set_schedule_op(schedule))

    def set_schedule_op(self, schedule: Mapping[str, Any]) -> Operation[bytes | None]:
        """Create or replace a schedule like `set_schedule`."""
        return self.call_op("CRON", b"SET " + to_json(schedule))

    def declare_schedules(self, manifest: Mapping[str, Any]) -> None:
        """Announce all schedules that an application's code declares, so that the broker can reconcile them."""
        self.call("CRON", b"DECLARE " + to_json(manifest))

    def remove_schedule(self, name: str) -> None:
        """Remove the schedule called `name`."""
        run(self.remove_schedule_op(name))

    def remove_schedule_op(self, name: str) -> Operation[bytes | None]:
        """Remove a schedule like `remove_schedule`."""
        return self.call_op("CRON", b"REMOVE " + _sendable(name).encode())

    def schedules(self) -> list[dict[str, Any]]:
        """Return all schedules on which the broker enqueues periodic jobs."""
        return from_json(self.call("CRON", b"LIST") or b"[]", type=list[dict[str, Any]])

    async def aschedules(self) -> list[dict[str, Any]]:
        """Return all schedules like `schedules`, without blocking the event loop."""
        return from_json(await self.acall("CRON", b"LIST") or b"[]", type=list[dict[str, Any]])


class TransportAdapter(Commands):
    """Provides the broker command methods, such as `push` and `fetch`, on top of an object that has only `call`."""

    def __init__(self, transport: Transport):
        self._transport = transport

    def call(self, command: str, argument: bytes = b"") -> bytes | None:
        return self._transport.call(command, argument)

    async def acall(self, command: str, argument: bytes = b"") -> bytes | None:
        # An application's own transport may block.
        return await asyncio.to_thread(self._transport.call, command, argument)
