"""The supervisor's side of a child process: starting, monitoring, stopping and reaping it."""

import logging
import os
import secrets
import socket
import time
from typing import Any

from msgspec import Struct

from fastcore_client._shared.broker_address import Address, Brokers
from fastcore_client._shared.masking import mask_secrets
from fastcore_client._worker import memory, messages
from fastcore_client._worker.escalation import Escalation, Shutdown, Step
from fastcore_client._worker.heartbeat import Heartbeat, Report
from fastcore_client._worker.isolation import REQUEUE_SECONDS
from fastcore_client._worker.job_table import (
    CAPACITY,
    DONE,
    FETCHED,
    FREE,
    INTERRUPTED,
    ISOLATED,
    OVERDUE,
    QUEUED,
    RUNNING,
    STREAMED,
    Entry,
    JobPipe,
    JobTable,
)
from fastcore_client._worker.messages import (
    DUMP_STACKS_SIGNAL,
    INTERRUPT_SIGNAL,
    Cancelled,
    Crash,
    Fork,
    Start,
    Stop,
    UseBroker,
)
from fastcore_client._worker.process_handle import STOPPED, ExitCause, ProcessHandle
from fastcore_client._worker.settings import Settings
from fastcore_client._worker.template_handle import TemplateHandle
from fastcore_client.errors import JobCancelled, WorkerShutdown
from fastcore_client.outcome import Done, Failed, Released

log = logging.getLogger("fastcore.tasks.worker")

CRASH_CHARACTERS = 4096  # Limit of the standard error in a Crash message, which must fit into one packet.
STUCK_SECONDS = 60.0  # A child is stuck if it neither runs nor fetches a job for this long.
UNREPORTED_SECONDS = 3.0  # The interval between the checks for successes that a child has not reported.


class ExitInfo(Struct, frozen=True):
    status: int
    """The exit status, as in `Popen.returncode`."""
    cause: ExitCause
    running: list[Entry]
    counts: list[int]
    """The numbers of jobs that succeeded, failed and were requeued over the child process's lifetime."""

    def __str__(self) -> str:
        culprit_first = sorted(self.running, key=lambda job: job.table_index != self.cause.culprit)
        jobs = ", ".join(f"{job.jobtype} {job.jid}" for job in culprit_first[:3])
        more = f" and {len(self.running) - 3} more" if len(self.running) > 3 else ""
        if not jobs:
            return self.cause.reason
        return f"{self.cause.reason}; running jobs: {jobs}{more}"

    def describe_crash(self, stderr: list[str]) -> Crash:
        """Return the message that reports this exit. `stderr` has the last lines of the child's standard error."""
        # Without a known culprit, all running jobs are suspects. The report names a job only if it is the only one.
        suspects = [job for job in self.running if self.cause.culprit in (None, job.table_index)]
        jid = None
        jobtype = None
        if len(suspects) == 1:
            jid = suspects[0].jid
            jobtype = suspects[0].jobtype
        output = mask_secrets("\n".join(stderr))
        return Crash(self.cause.errtype, str(self), jid, jobtype, output[-CRASH_CHARACTERS:])


class Isolation(Struct, frozen=True):
    """The one job of an isolated child."""

    owner: "ChildHandle"
    """The child that has fetched the job, and under whose worker id it runs."""
    job: Entry
    """The job's entry in the owner's table."""
    json: int
    """File descriptor with the job's JSON. It is valid until the child has been requested."""


class ChildHandle(ProcessHandle):
    """The supervisor's handle for starting, monitoring and stopping one child process."""

    def __init__(
        self,
        settings: Settings,
        template: TemplateHandle,
        shutdown: Shutdown,
        index: int,
        isolation: Isolation | None = None,
    ):
        super().__init__(template.group)
        self.template = template
        self.index = index
        self.isolation = isolation
        self.wid: str
        if isolation:
            self.wid = isolation.owner.wid
        else:
            self.wid = f"{socket.gethostname()}-{os.getpid()}-{secrets.token_hex(4)}"
        self._busy_at = time.monotonic()
        self._done_sightings: dict[Entry, int] = {}
        """The number of consecutive checks that have found each entry DONE."""
        self._done_checked_at = 0.0
        self.prefetched_at = 0.0
        """The monotonic time of the child's latest Prefetched message."""
        self.is_active = False
        """Whether the child has been allowed to fetch jobs."""
        self.retire_reason = "it has run its isolated job" if isolation else ""
        """Why the child is to be stopped or replaced, such as "scaling down". Empty if it should keep running."""
        self.stop_requested = isolation is not None  # An isolated child exits by itself after its only job.
        self.heartbeat: Heartbeat | None = None
        self._broker: Address | None = None
        """The broker that the child was last told to use."""
        table_fd = JobTable.create()
        pipe_read_fd, self._write = os.pipe()
        self.table = JobTable(table_fd)
        self._pipe = JobPipe(pipe_read_fd, self._write)
        self._escalation = Escalation(self.table, settings.cleanup_timeout, shutdown)
        child_only_fds = [*self._child_fds, table_fd, pipe_read_fd]
        request = Fork(self.wid, self.tag, isolation.owner.pid if isolation else None, index)
        # The descriptors are in the order that `Fork` documents.
        passed_fds = [*child_only_fds, self._write]
        if isolation:
            passed_fds.append(isolation.json)
        template.fork(request, passed_fds)
        for fd in child_only_fds:
            os.close(fd)
        if isolation is not None:
            assert isolation.owner.heartbeat is not None
            isolation.owner.heartbeat.processes[self.tag] = isolation.job.jid

    # --- controlling the child ---

    def start_heartbeat(self, brokers: Brokers, wid: str, hello: dict[str, Any]) -> Heartbeat:
        """Start sending heartbeats for the child. It may fetch jobs once the first heartbeat succeeds."""
        self.wid = wid

        def resident_kib() -> int:
            return memory.resident_bytes(self.pid) // 1024

        self.heartbeat = Heartbeat(brokers, wid, hello, resident_kib)
        self.heartbeat.processes[self.tag] = None  # Only the process of an isolated job has a job id as its value.
        return self.heartbeat

    def stop(self, is_shutdown: bool = False) -> None:
        """Request a graceful stop: the child exits after its running jobs finish."""
        if not self.stop_requested:
            self.stop_requested = True
            self._busy_at = time.monotonic()  # The time for the stop hooks starts now, however long the child was idle.
        if self.is_active:
            messages.send(self.control, Stop(is_shutdown))
        else:
            self.kill(STOPPED)  # Killing the child process is safe, because it has not started any jobs yet.

    # --- monitoring ---

    @property
    def is_ready(self) -> bool:
        """Whether the child has run its start hooks, and the broker has answered a heartbeat for it."""
        return self.heartbeat is not None and self.heartbeat.last_reply_at is not None

    @property
    def busy_slots(self) -> int:
        """The number of slots that run a job or are about to."""
        return min(self.group.slots, sum(map(self.table.count, (QUEUED, RUNNING, ISOLATED))))

    @property
    def is_draining(self) -> bool:
        """Whether the child takes no further job, and has both running jobs and free slots."""
        return self.stop_requested and 0 < self.busy_slots < self.group.slots

    @property
    def may_have_queued_jobs(self) -> bool:
        """Whether fetched jobs wait to start, or may soon do so without another message from the child."""
        return time.monotonic() < self.prefetched_at + messages.PREFETCHED_SECONDS or self.table.count(QUEUED) > 0

    def idle_seconds(self, now: float) -> float:
        """Return the seconds since the child last ran a job or completed a fetch."""
        return now - max(self._busy_at, self.table.times[FETCHED])

    def is_stuck(self, now: float) -> bool:
        """Return whether the child has stopped fetching. Only meaningful while the broker is reachable."""
        return self.is_active and self.idle_seconds(now) > STUCK_SECONDS

    def poll(self, now: float) -> None:
        """Run the periodic checks on the child process at monotonic time `now`.

        Tells it which broker to use, lets it start fetching after its first successful heartbeat, requeues fetched jobs
        that have waited too long to start, reports overdue successes, and ends jobs that must end.
        """
        if self.killed is not None or self.heartbeat is None:
            return
        is_ready = self.is_ready  # Read this first, so that the broker below is not older than the first reply.
        broker = self.heartbeat.broker
        if is_ready and broker != self._broker:
            self._broker = broker
            messages.send(self.control, UseBroker(str(broker)))
        # `lent[0]` counts the slots that the child's predecessors still use. The child starts once one is free.
        if not self.is_active and is_ready and self.table.lent[0] < self.group.slots:
            self.is_active = True
            self.table.times[FETCHED] = now
            messages.send(self.control, Start())
        if self.table.times[OVERDUE] < now:
            overdue = self._pipe.reclaim()
            if overdue:
                self.release(overdue)
        if now >= self._done_checked_at + UNREPORTED_SECONDS:
            self._done_checked_at = now
            self._report_overdue_successes(self.heartbeat)
        # Isolated jobs and lent slots can keep the child from fetching. Like running jobs, they do not count as idle.
        if self.table.count(ISOLATED) or self.table.lent[0] or self.table.count(RUNNING):
            self._busy_at = now
        has_interruptions = False
        for step, job, error in self._escalation.poll(now, self.heartbeat.cancelled):
            self._escalate(step, job, error, self.heartbeat)
            has_interruptions |= step is Step.RAISE
        # One signal makes the child look at all its jobs. Thousands would overflow its event loop's wake-up socket.
        if has_interruptions and self.killed is None:
            os.kill(self.pid, INTERRUPT_SIGNAL)

    def _report_overdue_successes(self, heartbeat: Heartbeat) -> None:
        """Report the jobs that were already DONE at the previous check, as when a later job holds the GIL.

        The child still owns their entries, and the broker ignores its later report. One sighting proves nothing,
        because the child can reuse an entry between the reads of its state and of its job.
        """
        done = map(self.table.read, self.table.indexes(DONE))
        self._done_sightings = {job: self._done_sightings.get(job, 0) + 1 for job in done}
        overdue = [Done(job.jid, job.token) for job, sightings in self._done_sightings.items() if sightings == 2]
        if overdue:
            heartbeat.report(Report(overdue, has_jobs=False))

    def release(self, indexes: list[int], delay: float = 0.0) -> None:
        """Return the fetched but unstarted jobs at the job table `indexes` to the broker, so that other workers run
        them.
        """
        jobs = [self.table.read(index) for index in indexes]
        assert self.heartbeat is not None
        self.heartbeat.report(Report(released=[Released(job.jid, job.token, delay) for job in jobs]))
        for index in indexes:
            self.table.states[index] = FREE

    def _escalate(self, step: Step, job: Entry, error: type[BaseException], heartbeat: Heartbeat) -> None:
        """Take the next `step` against a job that is to be interrupted with `error`. The last one kills the child."""
        cleanup_seconds = self._escalation.cleanup(job.table_index, error)
        if step is Step.NOTIFY:
            messages.send(self.control, Cancelled(job.jid))
        elif step is Step.RAISE:
            if error is not WorkerShutdown:
                heartbeat.extend_lease(job.jid, cleanup_seconds)
        elif step is Step.DUMP_STACKS:
            os.kill(self.pid, DUMP_STACKS_SIGNAL)
        elif error is JobCancelled:
            reason = f"job was still running {cleanup_seconds:g} s after its cancellation"
            self.kill(ExitCause("Cancelled", reason, culprit=job.table_index, fails_jobs=False))
        else:
            reason = f"job was still running {cleanup_seconds:g} s after its timeout"
            self.kill(ExitCause("HardTimeLimit", reason, culprit=job.table_index))

    # --- exit ---

    def reap(self) -> ExitInfo:
        """Reap the exited child, kill its subprocesses, report its jobs to the broker, and return how it exited."""
        status, cause = self.wait()
        running = [self.table.read(index) for index in self.table.indexes(RUNNING)]
        # An isolated child shares the worker id, and thus the heartbeat, of the child that fetched its job.
        owner = self.isolation.owner if self.isolation else self
        heartbeat = owner.heartbeat
        if heartbeat is not None:
            del heartbeat.processes[self.tag]
            other_processes = list(heartbeat.processes.values())
            heartbeat.report(self._final_report(cause, running, other_processes))
        if self.isolation is not None:
            self.isolation.owner.table.states[self.isolation.job.table_index] = FREE
        self._pipe.close()
        os.close(self._write)
        return ExitInfo(status, cause, running, self.table.counts.tolist())

    def _final_report(self, cause: ExitCause, running: list[Entry], others: list[str | None]) -> Report:
        """Return the report that tells the broker what became of an exited child's jobs.

        `others` has an item for each live process with the same worker id: the id of its isolated job, or None.
        """
        succeeded = map(self.table.read, self.table.indexes(DONE) + self.table.indexes(STREAMED))
        done = [Done(job.jid, job.token) for job in succeeded]
        tail = self.tail.lines()
        # If several jobs were running, it is unknown which of them caused the crash.
        shared = cause.crash and len(running) > 1
        failed = [
            Failed(
                job.jid, job.token, cause.errtype, cause.reason, tail, crash=cause.crash, isolate=True, shared=shared
            )
            for job in running
            if cause.fails_jobs and cause.culprit in (None, job.table_index)
        ]
        unfinished = [*running, *map(self.table.read, self.table.indexes(INTERRUPTED))]
        failed_ids = {job.jid for job in failed}
        released = [Released(job.jid, job.token, interrupted=True) for job in unfinished if job.jid not in failed_ids]
        if self.isolation is None:
            # Unstarted jobs need not be listed: the broker requeues all but those that still run in isolation.
            holds = [jid for jid in others if jid is not None]
            has_jobs = self.table.count(FREE) < CAPACITY
            return Report(done, failed, released, last=not others, has_jobs=has_jobs, holds=holds)
        has_started_job = done or unfinished or any(self.table.counts)
        if not has_started_job:  # The isolated child has exited before it began its job, so requeue that.
            released = [Released(self.isolation.job.jid, self.isolation.job.token, REQUEUE_SECONDS)]
        return Report(done, failed, released, last=not others)
