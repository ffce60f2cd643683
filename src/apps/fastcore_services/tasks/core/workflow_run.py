"""The state transitions of one workflow within one transaction. Shared by both stores."""

from collections import deque
from collections.abc import Container, Sequence
from typing import Literal, Protocol

import msgspec
from msgspec import Struct

from fastcore_client.job import WORKFLOW_BYTES_MAX
from fastcore_services.tasks.core.finished import Ending, FinishedJob
from fastcore_services.tasks.core.job import Failure, InvalidJobError, Job, read_job, to_json
from fastcore_services.tasks.core.nesting import TOO_DEEP, is_too_deep
from fastcore_services.tasks.core.timestamps import format_time
from fastcore_services.tasks.core.workflow_plan import Plan, step_job
from fastcore_services.tasks.core.workflow_records import BROKEN, Definition, Step, StepState, Workflow, WorkflowReader

FAN_OUT_BYTES_MAX = 128 << 20
"""Maximum size of a result, multiplied by the number of steps that follow it."""
START_COST = 2000
CANCEL_COST = 10_000
"""What starting and cancelling a step take from a transaction's budget, in addition to the bytes that they write."""
READ_AHEAD_AFTER = 8
READ_AHEAD_STEPS = 250
"""After this many consecutive records have been read, the next read includes this many further ones."""


class StepEvent(Struct):
    """A change of the job of a workflow step."""

    job: Job
    state: Literal["active", "success", "failed", "cancelled"]
    result: bytes = b""
    finished: FinishedJob | None = None

    @classmethod
    def of_deleted(cls, ending: Ending, result: bytes, finished: FinishedJob | None) -> StepEvent:
        """Return the event for a job that is deleted. `finished` is the description to keep with the step."""
        if ending.outcome == "success":
            return cls(ending.job, "success", result, finished)
        return cls(ending.job, "failed" if ending.outcome == "failed" else "cancelled", result, finished)


class StepJobs(Protocol):
    """The operations on jobs that workflows need from a store's transaction."""

    def enqueue_step(self, job: Job) -> None:
        """Enqueue a job. If its id or unique key is taken, store it as dead, possibly under a new id."""

    def retry_step(self, jid: str, workflow_id: str) -> Job | None:
        """Requeue and return the workflow's dead job with this id. Return None if there is none."""

    def cancel_steps(self, jids: list[str], workflow_id: str) -> None:
        """Delete those of the workflow's jobs with these ids that are waiting or dead, and tell those that run."""


class WorkflowRun:
    """Applies changes to a workflow in memory. The store then writes `workflow`, `changed_steps` and `outputs`."""

    def __init__(self, workflow: Workflow, reader: WorkflowReader, jobs: StepJobs, now: int):
        self.workflow = workflow
        self._reader = reader
        self._jobs = jobs
        self._now = now
        self.stored_wake_at = workflow.wake_at
        self.plan: Plan | None = None
        """Set if this transaction creates the workflow. The store must then write its definitions too."""
        self.changed_steps: dict[int, Step] = {}
        self.outputs: dict[int, bytes] = {}
        self.renamed: dict[int, str] = {}
        """The previous job ids of the steps that were dead-lettered under a new one."""
        self.ended: list[str] = []
        """The ids whose waiting clients must be woken."""
        self._steps: dict[int, Step] = {}
        self._definitions: dict[int, Definition] = {}
        self._stored_outputs: dict[int, bytes] = {}
        self._backlog = deque(workflow.backlog)

    # --- requests ---

    def create(self, plan: Plan, error: tuple[str, str] | None = None) -> None:
        """Start a new workflow. With `error`, an error type and a message, its first steps fail instead of running."""
        self.plan = plan
        self._steps = dict(enumerate(plan.steps))
        self._definitions = dict(enumerate(plan.definitions))
        self.changed_steps = dict(self._steps)
        for number in [number for number, step in self._steps.items() if not step.waits]:
            if error is not None:
                self._fail(number, *error)
            elif number in plan.jobs and plan.jobs[number].unique:
                self._start(number)  # Take the unique key in the transaction that has checked it.
            else:
                self._backlog.append(number)

    def apply(self, events: Sequence[StepEvent]) -> None:
        """Record what has happened to the jobs of steps."""
        # A step number beyond the size belongs to an earlier, larger workflow with the same id.
        events = [event for event in events if event.job.step < self.workflow.size]
        self._load_definitions([event.job.step for event in events])
        for event, step in zip(events, self._load([event.job.step for event in events]), strict=True):
            number = event.job.step
            if step.jid != event.job.jid:  # The job belongs to an earlier workflow with the same id.
                continue
            if event.state == "active":
                # An operator has retried the step's dead job, so the steps that it has blocked can run again.
                if step.state in BROKEN and not self.workflow.is_cancelled:
                    self._reopen(number)
                if step.state == "pending":
                    self._set_state(number, "active")
            elif step.state == "active":
                output = event.result if event.state == "success" else self._describe_failure(event)
                self._end(number, event.state, output)
                step.finished = event.finished

    def cancel(self) -> None:
        """Cancel the pending steps, and put the steps that have jobs into the backlog, which cancels those."""
        self.workflow.is_cancelled = True
        self._backlog.clear()
        for number, step in enumerate(self._load(range(self.workflow.size))):
            # In these states, the step's job may still be stored: as waiting, running or dead.
            if step.was_enqueued and step.state in ("pending", "active", "failed"):
                # Workers take jobs from the front. Starting at the back avoids competing with them for the same jobs.
                self._backlog.appendleft(number)
            if step.state in ("pending", "blocked"):
                self._set_state(number, "cancelled")

    def cancel_step(self, number: int) -> bool:
        """Cancel a step that is not enqueued yet, which blocks the steps after it. Return whether it was pending."""
        if number >= self.workflow.size or self._load([number])[0].state != "pending":
            return False
        self._end(number, "cancelled")
        return True

    def resume(self) -> int:
        """Run the failed and cancelled steps again, and return their number."""
        broken = [number for number, step in enumerate(self._load(range(self.workflow.size))) if step.state in BROKEN]
        self._load_definitions(broken)
        for number in broken:
            self._reopen(number)
        self._backlog += broken
        self.workflow.resumed = self._now
        return len(broken)

    def advance(self, budget: int) -> int:
        """Start the steps of the backlog until about `budget` bytes are written. Return the remaining budget."""
        while self._backlog and budget > 0 and not self.workflow.is_cancelled:
            # Load at once as many steps as the budget could pay for. Those that it does not reach are put back.
            count = min(len(self._backlog), 1 + budget // START_COST)
            numbers = [self._backlog.popleft() for _ in range(count)]
            self._load_definitions(numbers)
            for index, step in enumerate(self._load(numbers)):
                if budget <= 0:
                    self._backlog.extendleft(reversed(numbers[index:]))
                    break
                if step.state == "pending" and not step.waits:
                    budget -= START_COST + self._start(numbers[index])
        return budget

    def cancel_jobs(self, budget: int) -> None:
        """Cancel some of the jobs in the backlog of a cancelled workflow."""
        numbers = [self._backlog.popleft() for _ in range(min(len(self._backlog), budget // CANCEL_COST))]
        self._jobs.cancel_steps([step.jid for step in self._load(numbers)], self.workflow.id)

    def finish(self, dead_ms: int) -> None:
        """Prepare `workflow` for writing. While it can be resumed, it is kept at least `dead_ms`, like a dead job."""
        workflow = self.workflow
        workflow.backlog = list(self._backlog)
        workflow.updated = self._now
        # At `wake_at`, maintenance deletes a finished workflow, or continues with the backlog of a running one.
        if workflow.is_finished:
            workflow.wake_at = self._now + max(workflow.keep, dead_ms if workflow.is_resumable else 0)
        else:
            workflow.wake_at = self._now if workflow.backlog else None
        if workflow.state != "running":  # Wake the clients that wait for the workflow.
            self.ended.append(workflow.id)

    # --- transitions ---

    def _start(self, number: int) -> int:
        """Run, block or skip a step whose predecessors have all ended. Return the number of bytes that this writes."""
        definition = self._definitions[number]
        inputs = self._load(definition.after)
        unsuccessful = [other for other, step in zip(definition.after, inputs, strict=True) if step.state != "success"]
        if unsuccessful:
            # The step is blocked if a failure or cancellation lies behind it, and skipped if only skipped steps do.
            causes = [cause for cause in map(self._cause, unsuccessful) if cause is not None]
            self._end(number, "blocked" if causes else "skipped", cause=min(causes, default=None))
            return 0
        cause = None
        if definition.on_failure and definition.watches is not None:
            cause = self._cause(definition.watches)
        # A failure callback has nothing to handle if the step that it watches has not failed.
        if definition.on_failure and cause is None:
            self._end(number, "skipped")
            return 0
        if not definition.job:  # A step without a job is a join.
            return self._join(number, [] if definition.is_empty_join else definition.after)
        error_argument = None if cause is None else self._error_argument(cause)
        return self._enqueue(number, error_argument)

    def _join(self, number: int, members: list[int]) -> int:
        """End the join `number` with the array of its members' results. Return the number of bytes that this writes."""
        size = sum(step.output_bytes for step in self._load(members))
        if size > WORKFLOW_BYTES_MAX:
            message = f"the results of a group must have at most {WORKFLOW_BYTES_MAX} bytes in total, not {size}"
            return self._fail(number, "ResultTooLarge", message + "; store large results elsewhere")
        result = b"[%b]" % b",".join(self._load_outputs(members))
        if is_too_deep(result):
            return self._fail(number, "BadResult", TOO_DEEP)
        self._end(number, "success", result)
        return len(result)

    def _enqueue(self, number: int, argument: bytes | None) -> int:
        """Enqueue a step's job, and return the number of bytes written. `argument` replaces the preceding result."""
        workflow = self.workflow
        step = self._steps[number]
        definition = self._definitions[number]
        # When a workflow is resumed, the step's dead job is retried if it still exists.
        if step.was_enqueued:
            retried = self._jobs.retry_step(step.jid, workflow.id)
            if retried is not None:
                self._set_state(number, "active")
                return len(retried.members) + len(retried.custom)
        if argument is None and definition.takes_result:
            [source] = self._load(definition.after)
            [source_definition] = self._load_definitions(definition.after)
            # Each successor of the source gets its own copy of the result.
            total = source.output_bytes * len(source_definition.successors)
            if total > FAN_OUT_BYTES_MAX:
                message = f"the copies of a result for a group must have at most {FAN_OUT_BYTES_MAX} bytes, not {total}"
                return self._fail(number, "ResultTooLarge", message + "; store large results elsewhere")
            [argument] = self._load_outputs(definition.after)
        text = step_job(definition, step.jid, workflow.id, argument or b"null")
        if len(text) > WORKFLOW_BYTES_MAX:
            message = f"a step and the result that it receives must have at most {WORKFLOW_BYTES_MAX} bytes"
            return self._fail(number, "ResultTooLarge", f"{message}, not {len(text)}")
        try:
            job = read_job(text, self._now)
        except InvalidJobError as error:
            return self._fail(number, "BadResult", str(error))
        job.workflow = workflow.id
        job.step = number
        job.linked = True
        job.run_at = max(job.run_at, workflow.starts)
        # An expiry time that had passed before the workflow was resumed would make resuming it futile.
        if job.expires is not None and job.expires <= workflow.resumed:
            job.expires = None
        self._jobs.enqueue_step(job)
        if job.jid != step.jid:  # The id was in use, so the job was stored as dead under a new one.
            self.renamed[number] = step.jid
        step.jid = job.jid
        step.was_enqueued = True
        self._set_state(number, "active")
        if job.died:  # The job could not be enqueued, and was stored as dead.
            self._end(number, "failed", to_json(job.failure_info()))
        return len(text)

    def _fail(self, number: int, errtype: str, message: str) -> int:
        failure = Failure.truncated(self._now, errtype, message)
        self._end(number, "failed", self._encode_failure(failure.errtype, failure.message))
        return self._steps[number].output_bytes

    def _end(self, number: int, state: StepState, output: bytes = b"", cause: int | None = None) -> None:
        """Put a step in a final state, and queue the successors that wait for nothing else."""
        step = self._set_state(number, state)
        step.cause = cause
        step.output_bytes = len(output)
        if output:
            self.outputs[number] = output
        if self.workflow.is_cancelled:
            return
        if state == "success" and number == self.workflow.result_step:
            self.workflow.has_result = True
        [definition] = self._load_definitions([number])
        successors = definition.successors
        for other, successor in zip(successors, self._load(successors), strict=True):
            self.changed_steps[other] = successor
            successor.waits -= 1
            if not successor.waits and successor.state == "pending":
                self._backlog.append(other)

    def _reopen(self, number: int) -> None:
        """Make an unsuccessful step pending again, together with the steps that it has blocked."""
        to_visit = [number]
        self._set_state(number, "pending")
        while to_visit:
            successors = self._load_definitions([to_visit.pop()])[0].successors
            for other, successor in zip(successors, self._load(successors), strict=True):
                self.changed_steps[other] = successor
                successor.waits += 1
                if successor.state in ("blocked", "skipped"):
                    self._set_state(other, "pending")
                    to_visit.append(other)

    def _count(self, step: Step, state: StepState, change: int) -> None:
        """Add `change` to the workflow's counter that includes `step` while it is in `state`, if there is one."""
        workflow = self.workflow
        if state == "active":
            workflow.active += change
        elif state == "success" and step.jid:  # Only jobs are counted, and a join has no `jid`.
            workflow.succeeded += change
        elif state == "failed" and step.is_required:
            workflow.failed += change
        elif state == "cancelled" and step.is_required:
            workflow.removed += change

    def _set_state(self, number: int, state: StepState) -> Step:
        """Change a step's state, reset what describes its end, and keep the workflow's counters in line."""
        step = self._steps[number]
        self._count(step, step.state, -1)
        self._count(step, state, +1)
        step.state = state
        step.updated = self._now
        step.cause = None
        step.output_bytes = 0
        step.finished = None
        self.changed_steps[number] = step
        # The step has ended, so wake the clients that wait for its job. A join has no job.
        if step.jid and state not in ("pending", "active"):
            self.ended.append(step.jid)
        return step

    # --- failures ---

    def _cause(self, number: int) -> int | None:
        [step] = self._load([number])
        return number if step.state in BROKEN else step.cause

    def _describe_failure(self, event: StepEvent) -> bytes:
        """Return the JSON output of a step whose job did not succeed. It is empty for a plain cancellation."""
        job = event.job
        if event.state == "cancelled":
            has_expired = job.expires is not None and job.expires <= self._now
            return self._encode_failure("Expired", f"job {job.jid} expired before it started") if has_expired else b""
        if job.failure is None:
            return self._encode_failure("Killed", f"job {job.jid} was killed by an operator")
        # `next_at` is the time of the next retry, and this job has none.
        return to_json({name: value for name, value in job.failure_info().items() if name != "next_at"})

    def _encode_failure(self, errtype: str, message: str) -> bytes:
        return to_json({"errtype": errtype, "message": message, "failed_at": format_time(self._now)})

    def _error_argument(self, cause: int) -> bytes:
        """Return the argument for an `on_failure` callback, which describes the step number `cause`."""
        [step] = self._load([cause])
        [output] = self._load_outputs([cause])
        failure = msgspec.json.decode(output) or {"errtype": "Cancelled", "message": f"job {step.jid} was cancelled"}
        ids = {"workflow_id": self.workflow.id, "jid": step.jid, "jobtype": step.jobtype}
        return to_json(ids | {"errtype": failure["errtype"], "message": failure["message"]})

    # --- cached reads ---

    def _to_read(self, numbers: Sequence[int], cached: Container[int]) -> list[int]:
        """Return the numbers to read. Reading ahead saves a query for each step when a long chain is blocked."""
        missing = sorted({number for number in numbers if number not in cached})
        if not missing:
            return missing
        preceding = range(missing[0] - READ_AHEAD_AFTER, missing[0])
        is_sequential = all(number in cached for number in preceding)
        if is_sequential:
            ahead = range(missing[-1] + 1, self.workflow.size)[:READ_AHEAD_STEPS]
            missing += [number for number in ahead if number not in cached]
        return missing

    def _load(self, numbers: Sequence[int]) -> list[Step]:
        if missing := self._to_read(numbers, self._steps):
            self._steps.update(zip(missing, self._reader.steps(self.workflow.id, missing), strict=True))
        return [self._steps[number] for number in numbers]

    def _load_definitions(self, numbers: Sequence[int]) -> list[Definition]:
        if missing := self._to_read(numbers, self._definitions):
            self._definitions.update(zip(missing, self._reader.definitions(self.workflow.id, missing), strict=True))
        return [self._definitions[number] for number in numbers]

    def _load_outputs(self, numbers: Sequence[int]) -> list[bytes]:
        """Return the outputs of steps that are loaded already, with JSON null for a step that has none."""
        present = {number for number in numbers if self._steps[number].output_bytes}
        stored = self._stored_outputs
        missing = list(present.difference(self.outputs).difference(stored))
        if missing:
            stored.update(zip(missing, self._reader.outputs(self.workflow.id, missing), strict=True))
        outputs = []
        for number in numbers:
            if number in present:
                outputs.append(self.outputs.get(number) or stored[number])
            else:
                outputs.append(b"null")
        return outputs
