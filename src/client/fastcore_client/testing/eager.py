"""Eager mode: runs each job before the call that enqueued it returns. See `App.eager`."""

import functools
import heapq
import itertools
import math
import threading
import time
from collections import deque
from collections.abc import Callable
from contextvars import ContextVar, copy_context
from datetime import datetime
from typing import TYPE_CHECKING, Any

import msgspec

from fastcore_client._internal.execution import outcome_from_error
from fastcore_client._internal.failures import DEFAULT_RETRIES
from fastcore_client._shared.job_options import DEFAULT_PRIORITY, Custom
from fastcore_client._shared.requests import check_long_request, to_json
from fastcore_client.commands import JobStatus, from_json
from fastcore_client.context import Retry, active_contexts
from fastcore_client.errors import JobFailedError, RejectedError
from fastcore_client.job import JOB_BYTES_MAX, TIMEOUT_ERRORS, WORKFLOW_JOBTYPE, Job, format_time
from fastcore_client.outcome import Done, Failed, Outcome
from fastcore_client.received_job import Checkpoint, Failure, ReceivedJob
from fastcore_client.testing._eager_jobs import EagerJob, EagerWorkflow
from fastcore_client.testing._threads import await_off_loop, call_off_loop
from fastcore_client.testing.local_broker import LocalBroker

if TYPE_CHECKING:
    from fastcore_client.app import App

# Limits that end loops. They apply to one line of descent: a job, its later attempts, and the jobs that it enqueues.
DELAYS_MAX = 100
GENERATIONS_MAX = 10_000
# Limits on memory use, for development servers that stay in eager mode.
HISTORY_JOBS_MAX = 10_000
HISTORY_BYTES_MAX = 32 << 20


class _Run:
    """One call by the application, such as `enqueue`, and the jobs that it runs."""

    def __init__(self) -> None:
        self.queue: list[tuple[float, int, int, EagerJob]] = []
        """A heap by start time, which is 0 without a delay, then by priority and arrival."""
        self.error: BaseException | None = None


_current_run: ContextVar[_Run | None] = ContextVar("fastcore_client.eager.run", default=None)
_parent: ContextVar[EagerJob | None] = ContextVar("fastcore_client.eager.parent", default=None)


class EagerMode(LocalBroker):
    """The broker that `App.eager` yields. It keeps real time and skips all waits."""

    def __init__(self, app: "App", run: bool, raises: bool):
        super().__init__(app)
        self._runs_jobs = run
        self._raises = raises
        self.jobs: list[ReceivedJob] = []
        """The enqueued jobs, in order. At most the last 10,000 jobs or 32 MiB are kept."""
        self._history: deque[tuple[EagerJob, int]] = deque()
        self._history_bytes = 0
        self._by_id: dict[str, EagerJob] = {}
        self._unique: dict[bytes, tuple[EagerJob, float]] = {}
        """The latest job with each unique key, and the time at which its lock expires."""
        self._held = _Run()
        """The jobs that wait for `run_until_idle`."""
        self._runs: set[_Run] = set()
        self._mutex = threading.Condition()
        self._sequence = itertools.count(1)

    # --- commands ---

    def call(self, command: str, argument: bytes = b"") -> bytes | None:
        """Execute a protocol command, run the jobs that it enqueues, and return the broker's reply."""
        if self._starts_run(command):
            return call_off_loop(functools.partial(self._call_in_run, command, argument))
        request = b"%b %b" % (command.encode(), argument)
        _check_size(request)
        has_subcommand = argument[:1].isalpha()  # JSON starts with a bracket instead.
        words = request.decode().split(" ", maxsplit=2 if has_subcommand else 1)
        with self._mutex:
            reply = self._execute(words)
        if reply is None or isinstance(reply, bytes):
            return reply
        return to_json(reply)

    async def acall(self, command: str, argument: bytes = b"") -> bytes | None:
        """Execute a command like `call`, without blocking the event loop."""
        if self._starts_run(command):
            return await await_off_loop(functools.partial(self._call_in_run, command, argument))
        return self.call(command, argument)

    def _execute(self, words: list[str]) -> Any:
        """Execute one command of the broker's protocol, and return its reply."""
        match words:
            case ["PUSH", text] | ["WORKFLOW", "PUSH", text]:
                return b"OK" if self._push(from_json(text)) else b"DUPLICATE"
            case ["PUSHB", text]:
                errors = {}
                for job in from_json(text):
                    if error := self._try_push(job):
                        errors[job["jid"]] = error
                return errors
            case ["CANCEL", text]:
                return {jid: self._cancel(self._by_id.get(jid)) for jid in from_json(text)}
            case ["TRACK", "GET", jid]:
                return self._status(jid)
            case ["TRACK", "MANY", text]:
                return [self._status(jid) for jid in from_json(text)]
            case ["TRACK", "JOB", jid]:
                if self._status(jid).state in ("unknown", "success", "cancelled"):
                    return None
                return self._by_id[jid].job
            case ["TRACK", "SET", text]:
                update = from_json(text)
                status = self._status(update["jid"])
                status.percent = update["percent"]
                status.desc = update["desc"]
            case ["CHECKPOINT", text]:
                jid = from_json(text)["jid"]
                if self._status(jid).state != "working":
                    raise RejectedError.from_reply(f"STALE job {jid} is not running")
                self._by_id[jid].job.checkpoints.append(from_json(text, type=Checkpoint))
                self._by_id[jid].has_progressed = True
            case ["WORKFLOW", "GET", text]:
                workflow = self._workflow(from_json(text)["id"])
                return workflow.describe_steps() if workflow else None
            case ["WORKFLOW", "CANCEL", id]:
                target = self._by_id[id] if self._workflow(id) else None
                return self._cancel(target).encode()
            case ["WORKFLOW", "RESUME", id]:
                return self._resume(id)
            case ["CRON", *_]:  # Schedules do not fire in eager mode.
                pass
            case _:
                raise RejectedError(f"unknown command {words[0]} in eager mode")
        return None

    def _status(self, jid: str) -> JobStatus:
        return self._by_id[jid].status if jid in self._by_id else JobStatus("unknown")

    def _workflow(self, id: str) -> EagerWorkflow | None:
        found = self._by_id.get(id)
        if found is None or found.job.jobtype != WORKFLOW_JOBTYPE:
            return None
        return found.workflow

    def _is_duplicate(self, job: Job) -> bool:
        command = b"WORKFLOW PUSH" if job.jobtype == WORKFLOW_JOBTYPE else b"PUSH"
        _check_size(b"%b %b" % (command, to_json(job)))
        return self._holds_id(job)

    def _holds_id(self, job: Job | ReceivedJob) -> bool:
        """Return whether an earlier job still holds the id of `job`."""
        other = self._by_id.get(job.jid)
        if other is None or other.status.state == "cancelled":
            return False
        dedupe_for = _read_options(other.job).dedupe_for or 0
        return other.status.state != "success" or time.time() < other.ended_at + dedupe_for

    def _try_push(self, fields: dict[str, Any]) -> str:
        try:
            return "" if self._push(fields) else "DUPLICATE a job with this id exists"
        except RejectedError as error:
            return f"{error.code} {error}"

    def _push(self, fields: dict[str, Any]) -> bool:
        """Enqueue the job or workflow with these protocol fields. Return False if it is a duplicate."""
        job = msgspec.convert(fields, ReceivedJob)
        _check_options(job.custom)
        if job.jobtype == WORKFLOW_JOBTYPE:
            for step in job.args:
                _check_options(step.get("job", {}).get("custom", {}))
        if self._status(job.jid).state == "dead":
            raise RejectedError.from_reply(
                f"IDINUSE job {job.jid} is dead; retry it, or delete it before you reuse its id"
            )
        if self._holds_id(job):
            return False
        start = _unix_time(fields.get("at"), 0.0)
        if job.jobtype == WORKFLOW_JOBTYPE:
            workflow = EagerWorkflow(job)
            for eager_job in (workflow.whole, *workflow.jobs):
                self._by_id[eager_job.job.jid] = eager_job
            self._advance(workflow, start)
        else:
            new_job = EagerJob(job)
            self._lock(new_job)
            self._by_id[job.jid] = new_job
            self._start(new_job, start)
        return True

    def _lock(self, new: EagerJob) -> None:
        """Take the uniqueness lock of a job that has `unique_for`, or raise NotUniqueError."""
        if (unique_for := _read_options(new.job).unique_for) is None:
            return
        key = _unique_key(new.job)
        # A key that no job holds counts as a lock that has expired.
        holder, lock_expires_at = self._unique.get(key, (new, 0.0))
        unique_until = _read_options(holder.job).unique_until
        state = holder.status.state
        if unique_until == "start":
            is_released = state not in ("scheduled", "enqueued")
        else:
            is_released = unique_until == "success" and state in ("success", "cancelled")
        if time.time() < lock_expires_at and not is_released:
            raise RejectedError.from_reply(
                f"NOTUNIQUE job is not unique: the unique key is held by job {holder.job.jid}"
            )
        self._unique[key] = new, time.time() + unique_for

    def _cancel(self, target: EagerJob | None) -> str:
        """Cancel a job or a workflow. Return "cancelled", "told" if a job is running, or "unknown" if none is left."""
        if target is None:
            return "unknown"
        workflow = target.workflow
        outcome = "cancelled"
        steps = workflow.jobs if workflow and target is workflow.whole else []
        # A dead workflow can still be cancelled, because it may have steps that are waiting or running.
        final_states = ("success", "cancelled") if steps else ("success", "cancelled", "dead")
        if target.status.state in final_states:
            return "unknown"
        for eager_job in (target, *steps):
            eager_job.is_cancelled = True
            context = active_contexts.get(eager_job.job.jid)
            if context is not None:
                context.cancelled = True
                outcome = "told"
            elif eager_job.status.state not in final_states:
                eager_job.status.state = "cancelled"
        self._advance(workflow)
        return outcome

    def _resume(self, id: str) -> int:
        """Run the failed and cancelled steps of a workflow again, and return their number. Raises RejectedError."""
        workflow = self._workflow(id)
        if workflow is None or workflow.whole.is_cancelled:
            raise RejectedError(f"workflow {id} is unknown or was cancelled")
        # A step with a `cause` has not failed itself. It is only blocked by the failure of that other step.
        failed = [step for step in workflow.jobs if step.status.state in ("dead", "cancelled") and not step.cause]
        for step in failed:
            step.is_cancelled = False
            step.job.failure = None
            step.job.custom.pop("expires_at", None)
            if step.is_started:  # `_advance` starts the others.
                self._enqueue(step, 0.0)
        self._advance(workflow)
        return len(failed)

    # --- waiting jobs ---

    def _advance(self, workflow: EagerWorkflow | None, start: float = 0.0) -> None:
        if workflow is not None:
            for step in workflow.advance():
                self._start(step, start)
            workflow.whole.ended_at = time.time()

    def _start(self, new: EagerJob, start: float) -> None:
        """Enqueue a job for the first time, and forget the oldest ones."""
        new.is_started = True
        new.job.created_at = format_time(time.time())
        self._enqueue(new, start if start > time.time() else 0.0)
        text = to_json(new.job)  # `jobs` gets a copy, which later attempts do not change.
        self.jobs.append(from_json(text, type=ReceivedJob))
        self._history.append((new, len(text)))
        self._history_bytes += len(text)
        while len(self._history) > HISTORY_JOBS_MAX or self._history_bytes > HISTORY_BYTES_MAX:
            old, size = self._history.popleft()
            self._history_bytes -= size
            if old.status.is_final:
                self._forget(old)
        del self.jobs[: -len(self._history)]  # Keep only the newest ones, as many as the history has.

    def _forget(self, old: EagerJob) -> None:
        """Drop a finished job's id and uniqueness lock, and the id of its workflow if that has finished too."""
        forgotten = [old]
        if old.workflow and old.workflow.whole.status.is_final:
            forgotten.append(old.workflow.whole)
        for eager_job in forgotten:
            if self._by_id.get(eager_job.job.jid) is eager_job:
                del self._by_id[eager_job.job.jid]
        if _read_options(old.job).unique_for is not None:
            self._unique.pop(_unique_key(old.job), None)

    def _enqueue(self, waiting: EagerJob, start: float, state: str = "") -> None:
        """Queue a job for its next attempt. `start` is its Unix start time, or 0 if it has no delay.

        `state` replaces the usual state, "scheduled" or "enqueued".
        """
        # A job inherits both counts from the job that has enqueued it, so that `_process` can stop an endless chain.
        parent = _parent.get() or waiting
        waiting.generations = parent.generations + 1
        waiting.delays = parent.delays + 1 if start else parent.delays
        waiting.status.state = state or ("scheduled" if start else "enqueued")
        waiting.job.enqueued_at = format_time(time.time())
        if self._has_task(waiting.job.jobtype):  # Another program's job keeps waiting.
            priority = _read_options(waiting.job).priority
            if priority is None:
                priority = DEFAULT_PRIORITY
            # The heap yields the earliest start first, then the highest priority, and then the oldest entry.
            entry = start, -priority, next(self._sequence), waiting
            run = self._run() or self._held
            heapq.heappush(run.queue, entry)

    # --- running jobs ---

    def _run(self) -> _Run | None:
        run = _current_run.get()
        return run if run in self._runs else None

    def _starts_run(self, command: str) -> bool:
        return self._runs_jobs and command not in ("TRACK", "CHECKPOINT") and self._run() is None

    def _call_in_run(self, command: str, argument: bytes) -> bytes | None:
        replies = []
        self._drain(lambda: replies.append(self.call(command, argument)))
        return replies[0]

    def _drain(self, start: Callable[[], None] = lambda: None) -> int:
        """Call `start`, run jobs until none is left, and then raise the first error. Return how many jobs ran."""
        if (run := self._run()) is not None:  # The caller is a job of a run that is already in progress.
            return self._run_jobs(run)
        with self._mutex:
            run = self._held
            self._held = _Run()
            self._runs.add(run)
        _current_run.set(run)
        try:
            start()
            count = self._run_jobs(run)
        finally:
            with self._mutex:
                self._runs.remove(run)
                self._mutex.notify_all()
        if isinstance(run.error, RejectedError):
            # The caller would take it for the rejection of its own job, and might ignore it or send the job again.
            raise JobFailedError("dead", type(run.error).__name__, str(run.error), []) from run.error
        if run.error is not None:
            raise run.error
        return count

    def _run_jobs(self, run: _Run) -> int:
        count = 0
        while (taken := self._take(run)) is not None:
            copy_context().run(self._process, run, taken)
            count += 1
        return count

    def _take(self, run: _Run) -> EagerJob | None:
        """Remove the next job from the run's queue and mark it as working. Return None if none is left."""
        with self._mutex:
            while run.queue:
                *_, taken = heapq.heappop(run.queue)  # The other items of an entry are its sort key.
                if not taken.status.is_final:  # The job may have been cancelled while it waited.
                    taken.status.state = "working"
                    return taken
        return None

    def _process(self, run: _Run, taken: EagerJob) -> None:
        """Run one attempt of the job `taken`, unless it has expired or would never stop, and record the outcome."""
        _parent.set(taken)
        taken.has_progressed = False
        taken.job.custom["fencing_token"] = next(self._sequence)
        job = from_json(to_json(taken.job), type=ReceivedJob)  # An attempt may modify its arguments.
        error: BaseException | None = None
        outcome: Outcome | None = None
        if taken.generations > GENERATIONS_MAX or taken.delays >= DELAYS_MAX:
            error = RuntimeError(
                f"giving up on task {job.jobtype}: eager mode allows {DELAYS_MAX} retries, snoozes or delayed jobs in "
                f"a row, and {GENERATIONS_MAX} jobs that each enqueue the next; use the test broker's simulated clock"
            )
            outcome = msgspec.structs.replace(outcome_from_error(job, error), final=True)
        elif time.time() < _unix_time(_read_options(job).expires_at, math.inf):  # An expired job gets no outcome.
            outcome, error = self._attempt(job)
        with self._mutex:
            self._finish(taken, outcome, error)
            # Advancing a workflow visits every step, which is slow. Skip it if the next job in the queue is a ready
            # step of the same workflow, because the last of those steps advances it anyway.
            following = run.queue[0][-1] if run.queue else taken
            if following is taken or following.workflow is not taken.workflow or following.status.state != "enqueued":
                self._advance(taken.workflow)
            self._mutex.notify_all()
        if taken.status.state == "dead":
            if self._raises:
                run.error = run.error or error
            self._app.hooks.run_dead_letter(taken.job)

    def _finish(self, ended: EagerJob, outcome: Outcome | None, error: BaseException | None) -> None:
        """Apply the outcome of an attempt. It is None if the job has expired."""
        job = ended.job
        status = ended.status
        now = time.time()
        ended.ended_at = now
        status.updated_at = format_time(now)
        if outcome is None or ended.is_cancelled:
            status.state = "cancelled"
        elif isinstance(outcome, Done):
            status.state = "success"
            status.percent = 100
            status.failure = None
            status.result = outcome.result and from_json(outcome.result)
        elif isinstance(outcome, Failed):
            # Unless the test asks for retries, a bug would be repeated 25 times before the test sees it.
            wants_retries = not self._raises or _read_options(job).backoff is not None or isinstance(error, Retry)
            retries = job.retry
            if retries is None:
                retries = DEFAULT_RETRIES if wants_retries else 0
            is_retried = not outcome.final and job.failures < retries
            is_timeout = outcome.errtype in TIMEOUT_ERRORS and outcome.retry_in is None
            # A timeout uses up no retry if the attempt has finished a step.
            resumes = is_retried and is_timeout and ended.has_progressed
            failures = job.failures if resumes else job.failures + 1
            job.failure = Failure(
                # The count is 0 after the first failure, so `uncounted` tells that apart from no counted failure.
                retry_count=max(failures - 1, 0),
                errtype=outcome.errtype,
                message=outcome.message,
                failed_at=status.updated_at,
                backtrace=outcome.backtrace,
                uncounted=not failures,
            )
            status.state = "dead"
            status.failure = msgspec.to_builtins(job.failure)
            if resumes:
                self._enqueue(ended, 0.0)
            elif is_retried:
                self._enqueue(ended, now + (outcome.retry_in or 0), "failed")
        else:
            self._enqueue(ended, now + outcome.delay)

    def _wait(self, jid: str, timeout: float) -> JobStatus:
        """Run the caller's queued jobs, wait up to `timeout` seconds for the job `jid` to end, and return its status.

        Raises RuntimeError if there is no timeout and the job can never end.
        """
        run = self._run()
        if run is not None:
            self._run_jobs(run)

        def is_decided() -> bool:
            if self._status(jid).is_final:
                return True
            # The caller's own jobs have all run. If no other thread is running jobs, an endless wait could never end.
            is_alone = self._runs <= {run}
            return timeout == math.inf and is_alone

        with self._mutex:
            self._mutex.wait_for(is_decided, min(timeout, threading.TIMEOUT_MAX))
        status = self.track(jid)
        if not status.is_final and timeout == math.inf:
            raise RuntimeError(
                f"job {jid} would never finish: it waits for run_until_idle(), for its caller or for another program"
            )
        return status


def _check_size(request: bytes) -> None:
    if len(request) >= JOB_BYTES_MAX:
        check_long_request(request, JOB_BYTES_MAX, result_bytes=0)


def _check_options(custom: dict[str, Any]) -> None:
    """Raise RejectedError if the broker would not accept a job with this `custom` object."""
    try:
        options = msgspec.convert(custom, Custom)
    except msgspec.ValidationError as error:
        # The broker's message gives the path from the job, not from its `custom` object.
        raise RejectedError(str(error).replace("`$", "`$.custom")) from None
    try:
        _unix_time(options.expires_at, 0.0)  # This only checks the format.
    except ValueError:
        raise RejectedError("Expected an RFC 3339 time - at `$.custom.expires_at`") from None


def _read_options(job: ReceivedJob) -> Custom:
    return msgspec.convert(job.custom, Custom)


def _unix_time(text: str | None, default: float) -> float:
    return datetime.fromisoformat(text).timestamp() if text else default


def _unique_key(job: ReceivedJob) -> bytes:
    options = _read_options(job)
    names = options.arg_names
    arguments = job.args[len(names) :], dict(zip(names, job.args, strict=False)) | job.custom.get("kwargs", {})
    return msgspec.json.encode([job.jobtype, options.unique_key or [job.queue, arguments]], order="sorted")
