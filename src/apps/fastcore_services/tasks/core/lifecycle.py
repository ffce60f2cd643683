"""The job state machine: every decision about the fate of a job, and about its consequences for other records.

```
waiting -> leased     A worker fetches the job.
leased  -> waiting    It fails or crashes and may be retried, or it is released.
leased  -> dead       It fails or crashes for the last time.
leased  -> deleted    It succeeds, fails with `retry: 0`, or ends in any way after it was cancelled.
waiting -> deleted    It expires, is cancelled, or is discarded by an operator.
waiting -> dead       An operator kills it, or it is fetched but cannot be read.
dead    -> waiting    An operator retries it, or resumes its workflow.
dead    -> deleted    An operator discards it, or its retention period ends.
```

A store's transaction derives from `Lifecycle`. It only loads jobs, and commits the changes that it is given.
"""

import logging
from abc import ABC, abstractmethod
from functools import cached_property
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from fastcore_client._shared.job_options import Custom
from fastcore_client._shared.retry_backoff import Random
from fastcore_client.job import DEAD_LETTER_SUFFIX, DEAD_LETTER_TASK, TIMEOUT_ERRORS, NoticeEnding, new_jid
from fastcore_services.tasks.core import duplicates, unreadable
from fastcore_services.tasks.core.errors import RejectedError
from fastcore_services.tasks.core.finished import TRACK_STATES, DetailsBudget, Ending, Outcome, Tracked, trimmed
from fastcore_services.tasks.core.job import Failure, Job, build_job, retry_policy, to_json
from fastcore_services.tasks.core.reports import Done, Failed, JobReport, Released, reject_result, run_time_ms
from fastcore_services.tasks.core.timestamps import time_after
from fastcore_services.tasks.core.workers import Worker, cancellation_topic, may_report
from fastcore_services.tasks.core.workflow_run import StepEvent

log = logging.getLogger("fastcore.tasks")

WAITING = "w"
PARKED = "p"
TAKEN = "t"
LEASED = "l"
CANCELLED = "c"
DEAD = "d"
"""The states of a stored job. A CANCELLED job is still leased. Only the PostgreSQL store uses the two variants of
WAITING: a PARKED job is set aside by its limit, and a TAKEN one has left its queue but has not been sent to a worker.
"""

WORKER_LOST = "WorkerLost"
LAST_LOSS_DELAY_SECONDS = 270
"""The longest delay before the last attempt of a job that keeps losing its worker. Each earlier one has a third."""
SAME_LOSS_MS = 500

Attempt = tuple[Job, Literal["done", "failed", "lost"], float | None]
"""A job, how an attempt to run it ended, and the run time in milliseconds if its worker reported the end."""


class StoredJob(Struct, gc=False):
    """A job and its state, as a transaction has loaded it. Times are Unix milliseconds."""

    job: Job
    state: str
    run_at: int
    """The due time or, for a dead job, the time of death."""
    token: int = 0
    worker: str = ""
    claimed: int = 0
    """The fencing token, the holder and the start of the job's lease."""
    id: int = 0
    """The `id` of the job's row in the PostgreSQL store."""

    @property
    def is_leased(self) -> bool:
        return self.state in (LEASED, CANCELLED)


class Lifecycle[S: StoredJob](ABC):
    """The state transitions of one transaction. `S` is the store's kind of `StoredJob`."""

    def __init__(self, now: int, rng: Random, crashes_max: int):
        self.now = now
        self._rng = rng
        self._crashes_max = crashes_max
        self.attempts: list[Attempt] = []
        """The attempts to add to the counters after the commit."""
        self.endings: list[Ending] = []
        """The jobs to add to the job history after the commit."""
        self.ended: list[str] = []
        """The ids whose waiting clients must be woken after the commit."""
        self.step_events: list[StepEvent] = []

    @cached_property
    def _details(self) -> DetailsBudget:
        return DetailsBudget()

    # --- what a store loads ---

    @abstractmethod
    def load(self, jids: list[str]) -> dict[str, S]:
        """Return the jobs with these ids. Unknown ids are omitted."""

    @abstractmethod
    def unique_holder(self, job: Job) -> str:
        """Return the id of the job that holds the uniqueness lock that `job` needs, or "" if it is free."""

    @abstractmethod
    def _holder_of_id(self, job: Job) -> duplicates.IdHolder | None:
        """Return the record that keeps `job` from using its id. The store may leave that check to the commit."""

    def _trim(self, job: Job) -> Job:
        """Return as much of `job` as the description of its end needs."""
        return trimmed(job)

    # --- what a store commits ---

    @abstractmethod
    def enqueue_own(self, job: Job) -> None:
        """Enqueue a job that the broker has created, even if the store is full. A duplicate is skipped."""

    @abstractmethod
    def _add_step(self, job: Job) -> None:
        """Store a new job that follows other jobs. It may be dead."""

    @abstractmethod
    def _save(self, stored: S, state: str, run_at: int) -> None:
        """Store a changed job as WAITING or DEAD. This ends its lease."""

    @abstractmethod
    def delete(self, stored: S) -> None:
        """Delete a job and end its lease. This has no other consequences, so it is public only for dead jobs."""

    @abstractmethod
    def _mark_cancelled(self, stored: S) -> None:
        """Put a leased job in the state CANCELLED."""

    @abstractmethod
    def _release_unique_key(self, job: Job) -> None:
        """Release the job's uniqueness lock, unless another job holds it by now."""

    @abstractmethod
    def _save_receipt(self, jid: str, receipt: duplicates.Receipt) -> None: ...

    @abstractmethod
    def _save_status(self, jid: str, status: Tracked, seconds: int) -> None: ...

    # --- fetches ---

    def drop_if_expired(self, stored: S) -> bool:
        """Delete a job that is being fetched if it has expired, and return whether it has."""
        if is_expired := stored.job.has_expired(self.now):
            self._drop(stored, "expired")
        return is_expired

    def kill_if_unreadable(self, stored: S) -> bool:
        """Dead-letter a job that is the substitute for an unreadable one, and return whether it is."""
        job = stored.job
        if not job.fault:
            return False
        log.error("job %s (%s) is dead, because it cannot be read: %s", job.jid, job.jobtype, job.fault)
        failure = Failure.truncated(self.now, unreadable.ERRTYPE, f"the stored job cannot be read: {job.fault}")
        # The caller's copy keeps its fault, in case the transaction must be repeated.
        self.kill(replace(stored, job=replace(job, fault="", failure=failure)))
        return True

    def start(self, job: Job) -> None:
        """Record that a job is sent to a worker."""
        if job.is_unique_until_start:
            self._release_unique_key(job)

    # --- the end of a lease ---

    def report(self, stored: S, worker: Worker | None, report: JobReport) -> RejectedError | None:
        """Apply the outcome that `worker` reports. Return an error if the worker no longer holds the lease."""
        job = stored.job
        if not stored.is_leased:
            # Workers resend an outcome if its acknowledgement is lost, so a report for a dead job is not an error.
            message = f"outcome ignored: the lease of {job.jid} has ended, and the job was requeued"
            return None if job.died else RejectedError("STALE", message)
        if not may_report(worker, stored.worker) or report.token not in (None, stored.token):
            return RejectedError("STALE", f"job outcome ignored: another worker holds the lease of {job.jid}")
        if isinstance(report, Released):
            self.release(stored, report.delay, report.interrupted)
            return None
        if job.linked and isinstance(report, Done):
            # A result that cannot be passed on turns the success into a failure. Only a linked job keeps its result.
            report = reject_result(report) or report
        run_ms = run_time_ms(report, stored.claimed, self.now)
        if isinstance(report, Failed):
            self.attempts.append((job, "failed", run_ms))
            self._fail(stored, report)
            return None
        self.attempts.append((job, "done", run_ms))
        if stored.state == CANCELLED:  # A task that returns after it was cancelled may have skipped part of its work.
            self.release(stored)  # This ends the job as cancelled.
        else:
            result = bytes(report.result or b"") if job.linked else b""
            self._drop(stored, "success", run_ms, result)
        return None

    def release(self, stored: S, seconds: float = 0, interrupted: bool = False) -> None:
        """Requeue a leased job after `seconds` without counting a failure, or delete it if it was cancelled."""
        stored.job.redelivered |= interrupted
        stored.job.ended_token = stored.token
        if stored.state == CANCELLED:
            self._drop(stored, "cancelled", run_ms=max(0, self.now - stored.claimed))
        else:
            self._requeue(stored, time_after(self.now, seconds))

    def take_back(self, stored: S) -> None:
        """Release a job that its worker may or may not have started."""
        self.release(stored, interrupted=True)

    def lose_worker(self, stored: S) -> None:
        """End the lease of a job whose worker has disconnected or timed out."""
        failure = stored.job.failure
        was_just_lost = (
            failure is not None
            and failure.errtype == WORKER_LOST
            and failure.at >= stored.job.enqueued
            and failure.at > self.now - SAME_LOSS_MS
        )
        # Two cases do not count as a crash. A TAKEN job was never sent to the worker. And when a worker with several
        # processes is killed, a job can be requeued from one process and sent to another that is about to die too,
        # which is still the same loss.
        if stored.state == TAKEN or was_just_lost:
            self.release(stored)
            return
        self.attempts.append((stored.job, "lost", None))  # The run time is unknown.
        message = f"worker {stored.worker} was lost while running the job"
        self._fail(stored, Failed(stored.job.jid, None, WORKER_LOST, message, crash=True))

    def expire_lease(self, stored: S) -> None:
        """End a lease that has lasted for the job's `reserve_for`."""
        self.attempts.append((stored.job, "failed", None))
        stored.job.redelivered = True
        message = f"the job did not finish within its {stored.job.reserve} s lease"
        self._fail(stored, Failed(stored.job.jid, None, "ReservationExpired", message))

    def _fail(self, stored: S, report: Failed) -> None:
        """Record a failed attempt, and then requeue the job, delete it or mark it as dead."""
        job = stored.job
        previous = stored.job.failure
        # Keep only as many lines of the backtrace as the job has asked for.
        backtrace = report.backtrace and report.backtrace[: job.backtrace_lines]
        failure = Failure.truncated(self.now, report.errtype or "unknown", report.message, backtrace)
        job.failure = failure
        failure.isolate = report.isolate
        failure.run_ms = run_time_ms(report, stored.claimed, self.now)
        job.ended_token = stored.token
        # Both calls return None if the job must not be retried.
        if report.crash:
            retry_at = self._count_crash(job, report, failure, previous)
        else:
            retry_at = self._count_failure(job, report, has_progressed=job.progress_token == stored.token)
        if stored.state == CANCELLED:
            self._drop(stored, "cancelled")
        elif self.kill_if_unreadable(stored):
            self._notify_of_death(job, stored.worker)
        elif retry_at is not None:
            self._requeue(stored, retry_at)
        elif job.retry == 0 and not report.final and not report.crash:
            self._drop(stored, "failed")  # As in Faktory, `retry: 0` discards a failed job instead of keeping it.
        else:
            self.kill(stored)
            if not report.notified:
                self._notify_of_death(job, stored.worker)

    def _count_crash(self, job: Job, report: Failed, failure: Failure, previous: Failure | None) -> int | None:
        """Return when a job that has lost its process is due again, or None if it must not be retried.

        If a whole worker is lost, as when a container runs out of memory, nobody can tell which job was at fault. The
        first loss usually means a deploy or a failed machine, so the job is due at once. After further losses, random
        delays spread the jobs, so that the culprit uses up its attempts while the others do not run.
        """
        was_isolated = previous is not None and previous.isolate
        is_repeated_loss = failure.errtype == WORKER_LOST and job.crashes > 0
        # An innocent job that runs for long overlaps with the culprit despite the delays. It is recognized by having
        # run longer than in its previous attempt, and then the loss is not counted against it.
        got_further = is_repeated_loss and job.crashes > 1 and failure.ran_longer_than(previous)
        # A shared crash, in which other jobs ran in the same process, may be their fault. It counts only if the worker
        # was told to run this job alone (`isolate`) and has not done so.
        if (was_isolated or not report.shared) and not got_further:
            job.crashes += 1
        job.redelivered = True
        # Run the next attempt alone if the blame is unclear or the job keeps crashing.
        failure.isolate = report.isolate or report.shared or was_isolated or job.crashes > 1
        attempts_left = self._crashes_max - job.crashes
        if attempts_left < 1:
            return None
        if not is_repeated_loss:
            return self.now
        # The longest possible delay triples with each loss, up to LAST_LOSS_DELAY_SECONDS before the last attempt.
        seconds = self._rng() * LAST_LOSS_DELAY_SECONDS * 3.0 ** (1 - attempts_left)
        return self.now + round(seconds * 1000)

    def _count_failure(self, job: Job, report: Failed, has_progressed: bool) -> int | None:
        """Use up one of the job's retries. Return when the job is due again, or None if it must not be retried.

        An attempt that times out after finishing a new step was only too short. If the job has a retry left, it
        resumes at once and keeps that retry.
        """
        backoff = retry_policy(job)
        is_retried = not report.final and job.failures < job.retry
        is_timeout = report.errtype in TIMEOUT_ERRORS and report.retry_in is None
        if is_retried and is_timeout and has_progressed:
            run_at = self.now
        else:
            seconds = backoff.wait(job.failures, self._rng) if report.retry_in is None else report.retry_in
            run_at = time_after(self.now, seconds)
            job.failures += 1
        is_too_old = backoff.max_age is not None and run_at > job.created + backoff.max_age * 1000
        return run_at if is_retried and not is_too_old else None

    def _notify_of_death(self, job: Job, wid: str) -> None:
        """Tell the application about the death of `job`, if the job or its worker `wid` asks for that.

        A worker's request is part of its id, because the id is stored with the lease. It is therefore still known when
        the worker is lost, also after a restart of the broker.
        """
        if wid.endswith(DEAD_LETTER_SUFFIX) or job.wants_notice:
            self._enqueue_notice(job, "dead")

    def _enqueue_notice(self, job: Job, ending: NoticeEnding) -> None:
        """Enqueue the job that tells a worker of the same queue how `job` has ended."""
        if job.jobtype == DEAD_LETTER_TASK:  # Notices about notices could repeat forever.
            return
        custom = {"priority": 255, "ending": ending}  # The highest priority.
        fields = {"jid": new_jid(), "jobtype": DEAD_LETTER_TASK, "queue": job.queue, "custom": custom}
        notice = build_job(to_json({**fields, "args": []}), self.now, is_notice=True)
        # The job is the only argument. It is spliced in afterwards, so it is neither parsed nor changed.
        notice.members = b"%b[%b]" % (notice.members.removesuffix(b"[]"), job.to_wire(token=0))
        self.enqueue_own(notice)

    # --- requests of producers and operators ---

    def cancel(self, stored: S) -> str:
        """Delete a waiting job, or tell the worker of a leased one to stop it. See `JobStore.cancel` for the result."""
        if stored.is_leased:
            self._mark_cancelled(stored)
            # `ended` wakes the requests that wait for an id. This id wakes the worker's poll for cancellations.
            self.ended.append(cancellation_topic(stored.worker))
            return "told"
        if stored.state == DEAD:
            return "unknown"
        self._drop(stored, "cancelled")
        return "cancelled"

    def revoke(self, stored: S) -> str:
        """Cancel a job unless it is leased. See `JobStore.revoke` for the result."""
        return "running" if stored.is_leased else self.cancel(stored)

    def block(self, jid: str, seconds: int) -> None:
        """Make a free id count as that of a cancelled job, and as a duplicate, for `seconds`."""
        until = self.now + seconds * 1000
        self._save_receipt(jid, duplicates.Receipt(token="", blocks_until=until, until=until))
        self._save_status(jid, Tracked(self.now, "cancelled"), seconds)

    def kill_on_request(self, stored: S) -> None:
        self._notify_of_removal(stored.job)
        self.kill(stored)

    def discard_on_request(self, stored: S) -> None:
        self._notify_of_removal(stored.job)
        self.discard(stored)

    def _notify_of_removal(self, job: Job) -> None:
        """Tell the application that an operator has taken a waiting job away. To it, that is a cancellation."""
        if not job.died and job.wants_notice:
            self._enqueue_notice(job, "cancelled")

    def discard(self, stored: S) -> None:
        """Delete a waiting or dead job."""
        self._drop(stored, "discarded")

    def retry(self, stored: S) -> None:
        """Make a waiting or dead job due now. A dead job gets all of its retries back."""
        job = stored.job
        if job.died:
            job.died = 0
            job.failures = 0
            job.crashes = 0
            if job.workflow:
                self.step_events.append(StepEvent(job, "active"))
        job.enqueued = self.now
        self._requeue(stored, self.now)

    def kill(self, stored: S) -> None:
        """Move a job to the dead set, where an operator can inspect or retry it."""
        job = stored.job
        if job.died:
            return
        job.died = self.now
        self._save(stored, DEAD, self.now)
        if job.linked:
            self._unlock(job, job.options)
            self.ended.append(job.jid)
        if job.workflow:
            self.step_events.append(StepEvent(job, "failed"))

    # --- requests of workflows; see `StepJobs` ---

    def enqueue_step(self, job: Job) -> None:
        """Enqueue a workflow step.

        No client could receive an error, so a job that cannot be enqueued is stored as dead.
        """
        if self._holder_of_id(job) is not None:
            duplicates.dead_letter_under_new_id(job, "the id is in use", self.now)
        elif job.unique and (holder := self.unique_holder(job)):
            reason = f"could not be enqueued: the unique key is held by job {holder}"
            log.warning("job %s (%s) is dead: %s", job.jid, job.jobtype, reason)
            job.failure = Failure.truncated(self.now, "NotUnique", reason)
            job.died = self.now
        self._add_step(job)

    def retry_step(self, jid: str, workflow_id: str) -> Job | None:
        stored = self.load([jid]).get(jid)
        if stored is None or stored.job.workflow != workflow_id or stored.state != DEAD:
            return None
        stored.job.expires = None
        self.retry(stored)
        return stored.job

    def cancel_steps(self, jids: list[str], workflow_id: str) -> None:
        for stored in self.load(jids).values():
            if stored.job.workflow == workflow_id:
                if stored.state == DEAD:
                    self.delete(stored)
                else:
                    self.cancel(stored)

    # --- consequences ---

    def _requeue(self, stored: S, run_at: int) -> None:
        stored.job.run_at = run_at
        self._save(stored, WAITING, run_at)

    def _drop(self, stored: S, outcome: Outcome, run_ms: float | None = None, result: bytes = b"") -> None:
        """Delete a job, and record its end. For `run_ms`, see `Ending`. `result` is JSON, or empty."""
        job = stored.job
        # A job that is found expired when it is fetched can be leased without ever having reached the worker.
        has_run = run_ms is not None or (stored.is_leased and outcome != "expired")
        started = stored.claimed if has_run else 0
        wid = stored.worker if has_run else ""
        ending = Ending(self._trim(job), outcome, self.now, started, wid, run_ms, stored.id)
        self.endings.append(ending)
        self.delete(stored)
        # The rest updates what is linked to the job, such as its workflow. A dead job did that when it died.
        if not job.linked or job.died:
            return
        options = job.options
        succeeded = outcome == "success"
        self._unlock(job, options)
        if outcome == "cancelled" and options.notify:
            self._enqueue_notice(job, "interrupted" if has_run else "cancelled")
        if job.workflow:
            self.step_events.append(StepEvent.of_deleted(ending, result, self._details.for_step(ending)))
        receipt = duplicates.make_receipt(options, succeeded, self.now)
        if receipt is not None:
            self._save_receipt(job.jid, receipt)
        if track_seconds := options.track_seconds:
            failure = b"" if job.failure is None or succeeded else to_json(job.failure_info())
            percent = 100 if succeeded else None
            status = Tracked(self.now, TRACK_STATES[outcome], percent, desc=None, result=result, failure=failure)
            status.details = self._details.encode(ending.describe())
            self._save_status(job.jid, status, track_seconds)
            self.ended.append(job.jid)

    def _unlock(self, job: Job, options: Custom) -> None:
        """Release the uniqueness lock of a job that is deleted or dead."""
        if job.unique and options.unique_until != "end":  # Otherwise, the lock lasts for all of `unique_for`.
            self._release_unique_key(job)
