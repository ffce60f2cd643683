"""The supervisor's side of a child process: starting, monitoring, stopping and reaping it."""

import contextlib
import logging
import os
import secrets
import signal
import socket
import subprocess
import sys
import threading
import time

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from fastcore_client._internal.address import Brokers
from fastcore_client._internal.masking import mask_secrets
from fastcore_client._shared import logformat
from fastcore_client._worker import crash_report, messages, process_tree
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
    RUNNING,
    Entry,
    JobPipe,
    JobTable,
)
from fastcore_client._worker.messages import (
    DUMP_STACKS_SIGNAL,
    INTERRUPT_SIGNAL,
    Cancelled,
    ChildConfig,
    Crash,
    Start,
    Stop,
)
from fastcore_client._worker.output import Relay, outputs
from fastcore_client._worker.settings import GroupConfig, Settings
from fastcore_client.errors import JobCancelled, WorkerShutdown
from fastcore_client.outcome import Done, Failed, Released

log = logging.getLogger("fastcore.tasks.worker")

CRASH_CHARACTERS = 4096  # Limit of the standard error in a Crash message, which must fit into one packet.
STUCK_SECONDS = 60.0  # A child is stuck if it neither runs nor fetches a job for this long.
MODULE = "fastcore_client._worker.child"


class ExitCause(Struct, frozen=True):
    """Why a child exited or was killed, and how that affects its running jobs."""

    errtype: str
    reason: str
    culprit: int | None = None
    """Job table index of the job that caused the exit; only that job fails. None means that all running jobs fail."""
    crash: bool = False
    """Whether the failure is reported as a process crash. The broker stops retrying a job that crashes too often."""
    fails_jobs: bool = True
    """Whether running jobs are reported as failed. If not, they are requeued."""


STOPPED = ExitCause("Stopped", "the worker was stopped", fails_jobs=False)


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
        return self.cause.reason + (f"; running jobs: {jobs}{more}" if jobs else "")

    def describe_crash(self, stderr: list[str]) -> Crash:
        """Return the message that reports this exit. `stderr` has the last lines of the child's standard error."""
        suspects = [job for job in self.running if self.cause.culprit in (None, job.table_index)]
        jid, jobtype = (suspects[0].jid, suspects[0].jobtype) if len(suspects) == 1 else (None, None)
        return Crash(self.cause.errtype, str(self), jid, jobtype, mask_secrets("\n".join(stderr))[-CRASH_CHARACTERS:])


class Isolation(Struct, frozen=True):
    """The one job of an isolated child."""

    owner: "ChildHandle"
    """The child that has fetched the job, and under whose worker id it runs."""
    job: Entry
    """The job's entry in the owner's table."""
    json: int
    """File descriptor with the job's JSON. It is valid until the child has started."""


def _watch_exit(pid: int) -> int:
    """Return a file descriptor that becomes readable when the child `pid` exits.

    This replaces os.pidfd_open, which some CPython builds and kernels lack. The child is not reaped here, so its pid
    cannot be reused, and is safe to signal, until `ChildHandle.reap` reaps it.
    """
    read, write = os.pipe()

    def wait() -> None:
        with contextlib.suppress(ChildProcessError):
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        os.close(write)

    threading.Thread(target=wait, name=f"wait-{pid}", daemon=True).start()
    return read


class ChildHandle:
    """The supervisor's handle for starting, monitoring and stopping one child process."""

    def __init__(self, settings: Settings, group: GroupConfig, shutdown: Shutdown, isolation: Isolation | None = None):
        self.group, self.isolation = group, isolation
        self.wid: str = (
            isolation.owner.wid if isolation else f"{socket.gethostname()}-{os.getpid()}-{secrets.token_hex(4)}"
        )
        self.tag = secrets.token_hex(8)
        """Marks the environment of the child's subprocesses."""
        self.started = self._busy_at = time.monotonic()
        self.is_active = False
        """Whether the child has been allowed to fetch jobs."""
        self.retire_reason = ""
        """Why the child process is to be stopped or replaced, such as "scaling down". Empty if it should keep
        running.
        """
        self.stop_requested = isolation is not None
        self.killed: ExitCause | None = None
        self.heartbeat: Heartbeat | None = None
        self.manifest = ""
        """The JSON that lists the declared schedules of the App that this child loaded."""
        self.tail = crash_report.Tail()
        self.stdout, self.stderr = self.relays = [Relay(output) for output in outputs()]
        self._cleanup, self._timeout = settings.cleanup_timeout, settings.heartbeat_timeout
        self._oom_kills = crash_report.oom_kills()
        self._start(settings)
        self._escalation = Escalation(self.table, settings.cleanup_timeout, shutdown)
        self.pid: int = self._process.pid
        self.process = process_tree.find(self.pid) or process_tree.Process(self.pid, 0)
        if isolation is not None:
            self.retire_reason = "it has run its isolated job"
            assert isolation.owner.heartbeat is not None
            isolation.owner.heartbeat.processes[self.pid] = isolation.job.jid

    def _start(self, settings: Settings) -> None:
        group, isolation = self.group, self.isolation
        self.control, child_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.control.setblocking(False)
        memory = JobTable.create()
        read, self._write = os.pipe()
        fds = child_socket.fileno(), memory, read, self._write, *([isolation.json] if isolation else [])
        config = ChildConfig(
            settings=replace(settings, broker=None, log_format=logformat.resolve_format(settings.log_format)),
            group=replace(group, slots=1) if isolation else group,
            wid=self.wid,
            control=fds[0],
            table=memory,
            pipe=(read, self._write),
            supervisor=os.getpid(),
            suspect=isolation.json if isolation else None,
            owner=isolation.owner.pid if isolation else None,
        )
        # gevent must patch the standard library before anything is imported.
        patched = ["gevent.monkey", "--module"] if group.pool == "greenlets" else []
        command = [sys.executable, "-P", "-m", *patched, MODULE, msgspec.json.encode(config).decode()]
        environment = {**os.environ, process_tree.TAG_VARIABLE: self.tag}
        if settings.broker:
            environment[messages.BROKER_VARIABLE] = settings.broker
        self._process = subprocess.Popen(
            command,
            stdout=self.stdout.child_fd,
            stderr=self.stderr.child_fd,
            pass_fds=fds,
            start_new_session=True,
            env=environment,
        )
        for relay in self.relays:
            os.close(relay.child_fd)
        self.exit = _watch_exit(self._process.pid)
        self.table, self._pipe = JobTable(memory), JobPipe(read, self._write)
        child_socket.close()
        os.close(memory)
        os.close(read)

    # --- reading from the child ---

    def receive(self) -> tuple[messages.FromChild | None, list[int]]:
        """Read one message and its file descriptors from the readable control socket. It is None at end of file."""
        try:
            packet, fds, _, _ = socket.recv_fds(self.control, messages.PACKET_MAX, 1)
        except ConnectionResetError:
            return None, []
        return messages.from_child(packet) if packet else None, fds

    def forward(self, relay: Relay) -> bytes | None:
        """Forward output like `Relay.forward`, and keep the last lines of standard error for a crash report."""
        if (data := relay.forward()) and relay is self.stderr:
            self.tail.feed(data)
        return data

    # --- controlling the child ---

    def start_heartbeat(self, brokers: Brokers, wid: str) -> Heartbeat:
        """Start sending heartbeats for the child. It may fetch jobs once the first heartbeat succeeds."""
        self.wid = wid
        self.heartbeat = Heartbeat(
            brokers, wid, self.pid, self._timeout, lambda: crash_report.resident_bytes(self.pid) // 1024
        )
        self.heartbeat.processes[self.pid] = None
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

    def kill(self, cause: ExitCause) -> None:
        if self.killed is None:
            self.killed = cause
            # While the child exists, subprocesses that have left its session can still be found through their parent.
            os.kill(self.pid, signal.SIGSTOP)
            process_tree.kill_tree([self.process], self.tag, self.process.started, spare=self.pid)
            os.kill(self.pid, signal.SIGKILL)

    # --- monitoring ---

    @property
    def is_busy(self) -> bool:
        """Whether the child has fetched jobs within the last second."""
        return self.table.times[OVERDUE] > time.monotonic() - 1.0

    def idle_seconds(self, now: float) -> float:
        """Return the seconds since the child last ran a job or completed a fetch."""
        return now - max(self._busy_at, self.table.times[FETCHED])

    def is_stuck(self, now: float) -> bool:
        """Return whether the child has stopped fetching. Only meaningful while the broker is reachable."""
        return self.is_active and self.idle_seconds(now) > STUCK_SECONDS

    def poll(self, now: float) -> None:
        """Run the periodic checks on the child process at monotonic time `now`.

        Lets it start fetching after its first successful heartbeat, requeues fetched jobs that have waited too long to
        start, and ends jobs that must end.
        """
        if self.killed is not None or self.heartbeat is None:
            return
        if not self.is_active and self.heartbeat.last_reply_at is not None:
            self.is_active = True
            self.table.times[FETCHED] = now
            messages.send(self.control, Start())
        if self.table.times[OVERDUE] < now and (indexes := self._pipe.reclaim()):
            self.release(indexes)
        # Isolated jobs may occupy all slots, so that the child does not fetch.
        if self.table.count(ISOLATED) or self.table.count(RUNNING):
            self._busy_at = now
        for step, job, error in self._escalation.poll(now, self.heartbeat.cancelled):
            self._escalate(step, job, error, self.heartbeat)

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
        if step is Step.NOTIFY:
            messages.send(self.control, Cancelled(job.jid))
        elif step is Step.RAISE:
            if error is not WorkerShutdown:
                heartbeat.extend_lease(job.jid, self._cleanup)
            os.kill(self.pid, INTERRUPT_SIGNAL)
        elif step is Step.DUMP_STACKS:
            os.kill(self.pid, DUMP_STACKS_SIGNAL)
        elif error is JobCancelled:
            reason = f"job was still running {self._cleanup:g} s after its cancellation"
            self.kill(ExitCause("Cancelled", reason, culprit=job.table_index, fails_jobs=False))
        else:
            reason = f"job was still running {self._cleanup:g} s after its timeout"
            self.kill(ExitCause("HardTimeLimit", reason, culprit=job.table_index))

    # --- exit ---

    def reap(self) -> ExitInfo:
        """Reap the exited child, kill its subprocesses, report its jobs to the broker, and return how it exited."""
        process_tree.kill_tree([self.process], self.tag, self.process.started)
        _, status, usage = os.wait4(self.pid, 0)
        self._process.returncode = os.waitstatus_to_exitcode(status)
        running = [self.table.read(index) for index in self.table.indexes(RUNNING)]
        cause = self.killed
        if cause is None:
            kills = crash_report.oom_kills() - self._oom_kills
            cause = ExitCause(*crash_report.describe_exit(self._process.returncode, usage.ru_maxrss, kills), crash=True)
        if (heartbeat := (self.isolation.owner if self.isolation else self).heartbeat) is not None:
            del heartbeat.processes[self.pid]
            heartbeat.report(self._final_report(cause, running, list(heartbeat.processes.values())))
        if self.isolation is not None:
            self.isolation.owner.table.states[self.isolation.job.table_index] = FREE
        counts = self.table.counts.tolist()
        self._close()
        return ExitInfo(self._process.returncode, cause, running, counts)

    def _final_report(self, cause: ExitCause, running: list[Entry], others: list[str | None]) -> Report:
        """Return the report for an exited child. `others` has the isolated job of each process with its worker id."""
        done = [Done(job.jid, job.token) for job in map(self.table.read, self.table.indexes(DONE))]
        tail, shared = self.tail.lines(), cause.crash and len(running) > 1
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
            return Report(done, failed, released, not others, self.table.count(FREE) < CAPACITY, holds)
        if not (done or unfinished or any(self.table.counts)):
            released = [Released(self.isolation.job.jid, self.isolation.job.token, REQUEUE_SECONDS)]
        return Report(done, failed, released, not others)

    def _close(self) -> None:
        self.control.close()
        self._pipe.close()
        os.close(self._write)
        os.close(self.exit)
        for relay in self.relays:
            os.close(relay.fd)
