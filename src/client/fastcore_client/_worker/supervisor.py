"""The supervisor process. It never runs application code, so no task can block it."""

import contextlib
import functools
import logging
import math
import os
import random
import selectors
import signal
import ssl
import time
from collections import Counter, deque

from fastcore_client._internal.address import Address, describe
from fastcore_client._shared.exits import CONFIG
from fastcore_client._shared.file_watcher import FileWatcher
from fastcore_client._worker import crash_report, messages
from fastcore_client._worker.child_handle import STOPPED, ChildHandle, ExitCause, ExitInfo, Isolation
from fastcore_client._worker.escalation import Shutdown
from fastcore_client._worker.guardian import Guardian
from fastcore_client._worker.heartbeat import Heartbeat
from fastcore_client._worker.isolation import REQUEUE_SECONDS
from fastcore_client._worker.job_table import CAPACITY, FREE
from fastcore_client._worker.messages import Crash, ManifestPart, Ready, Retiring, Suspect
from fastcore_client._worker.schedule_announcer import ScheduleAnnouncer
from fastcore_client._worker.settings import GroupConfig, Settings

log = logging.getLogger("fastcore.tasks.worker")

BUSY_TICK, IDLE_TICK = 0.02, 0.2
"""Seconds between checks of the child processes: BUSY_TICK if any has recently fetched jobs, otherwise IDLE_TICK."""
CHECK_SECONDS = 1.0  # Interval between checks of memory use and broker reachability.
EXIT_TIMEOUT_SECONDS = 10.0  # Time that a stopping child without jobs gets to exit.
RETRY_DELAYS = 1.0, 30.0  # Initial and maximum seconds before restarting a child that failed to load the App.
# Maximum number of reads that drain an exited child's standard error. Its subprocesses could keep writing forever.
FINAL_READS_MAX = 100
# Maximum seconds that shutdown waits while the last job outcomes of exited child processes are sent to the broker.
FINAL_REPORT_SECONDS = 5.0
CRASHES_MAX = 100  # Maximum number of crashes that wait for a child to report them to Sentry.


class ProcessGroup:
    """The runtime state of a group of identical child processes."""

    def __init__(self, group: GroupConfig):
        self.group = group
        self.size = max(1, group.min_children)
        self.queues = group.queues
        self.brokers: list[Address] = []
        self.working = 0
        self.failures = 0
        self.next_start = 0.0

    @property
    def name(self) -> str:
        return ",".join(self.queues) or "the App's queues"


class Supervisor:
    """Starts, monitors and replaces child processes. Raises OSError if a certificate file is missing or invalid."""

    def __init__(self, settings: Settings, children_max: int):
        self.settings = settings
        self._children_max = children_max
        """Maximum number of child processes, including those being replaced, which still use file descriptors."""
        self.process_groups = [ProcessGroup(group) for group in settings.groups]
        self.children: list[ChildHandle] = []
        self.exit_counts: Counter[str] = Counter()
        """The number of child exits, by reason."""
        self.counts = [0, 0, 0]
        """The total numbers of jobs that succeeded, failed and were requeued in child processes that have exited."""
        self.last_poll_at = time.monotonic()
        self._selector = selectors.DefaultSelector()
        self._signals: list[int] = []
        self._next_check = 0.0
        self._shutdown = Shutdown()
        self._status = 0
        self._heartbeats: list[Heartbeat] = []
        """The heartbeat threads, including those of exited children until their final reports are sent."""
        if settings.ca is not None or settings.certificate is not None:
            self._tls  # noqa: B018 (an unreadable file must be reported at start-up)
        self._announcer = ScheduleAnnouncer(settings.app)
        self._file_watcher = FileWatcher(settings.reload_dir or ["."]) if settings.reload else None
        self.broker_unreachable = False
        """Whether the heartbeats of all children are failing."""
        self._logged_errors: set[str] = set()
        self._crashes: deque[Crash] = deque(maxlen=CRASHES_MAX)
        self._guardian = Guardian()

    @functools.cached_property
    def _tls(self) -> ssl.SSLContext:
        """The TLS context for heartbeats. It is created on demand, because loading the system's CAs is slow."""
        context = ssl.create_default_context(cafile=self.settings.ca)
        if self.settings.certificate is not None:
            context.load_cert_chain(self.settings.certificate)
        return context

    def run(self) -> int:
        """Supervise the children until shutdown, and return the exit status."""
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, lambda number, _: self._signals.append(number))
        while not self._shutdown.has_begun or self.children:
            self._handle_events()
            self._handle_signals()
            now = self.last_poll_at = time.monotonic()
            for child in self.children:
                child.poll(now)
            if now >= self._next_check:
                self._next_check = now + CHECK_SECONDS
                self._run_checks(now)
            if not self._shutdown.has_begun:
                for process_group in self.process_groups:
                    self._resize(process_group, now)
                self._forward_crashes()
            elif now >= self._shutdown.kill_at:
                for child in self.children:
                    child.kill(STOPPED)
        self._guardian.close()
        deadline = time.monotonic() + FINAL_REPORT_SECONDS
        for heartbeat in self._heartbeats:
            if heartbeat.must_flush or heartbeat.is_broker_reachable(time.monotonic()):
                heartbeat.join(max(0.0, deadline - time.monotonic()))
        return self._status

    def restart_children(self, reason: str) -> None:
        """Start a rolling restart: each child stops once its replacement is ready."""
        log.info("%s: replacing all child processes", reason)
        for child in self.children:
            child.retire_reason = child.retire_reason or reason
        for process_group in self.process_groups:
            process_group.next_start = 0.0

    def _stop(self, cause: str) -> None:
        """Begin the shutdown, or hurry it if it has begun."""
        self._shutdown.request(time.monotonic(), self.settings.grace, cause)
        self._announcer.stop()
        for child in self.children:
            child.stop(is_shutdown=True)

    # --- events ---

    def _handle_signals(self) -> None:
        while self._signals:
            number = self._signals.pop(0)
            if number != signal.SIGHUP:
                self._stop(signal.Signals(number).name)
            elif not self._shutdown.has_begun:
                self.restart_children("SIGHUP")

    def _handle_events(self) -> None:
        is_busy = self._shutdown.has_begun or any(child.is_busy for child in self.children)
        # `now` decides below whether to stop waiting for the rest of a child's incomplete log line. Take it before
        # reading the children's output. Otherwise, a stall after the read could split a line that arrived in time.
        now = time.monotonic()
        for key, _ in self._selector.select(BUSY_TICK if is_busy else IDLE_TICK):
            child, handler = key.data
            if child in self.children and not handler(child):  # The child may have been reaped earlier in this loop.
                self._selector.unregister(key.fileobj)
        for child in self.children:
            for relay in child.relays:
                relay.flush(now)

    def _handle_message(self, child: ChildHandle) -> bool:
        """Handle one control message from a child. Return False at end of file."""
        message, fds = child.receive()
        if isinstance(message, Ready) and child.isolation is not None:
            child.heartbeat = child.isolation.owner.heartbeat
        elif isinstance(message, Suspect):
            self._isolate(child, message, fds)
        elif isinstance(message, Ready):
            process_group = self._group_of(child)
            process_group.brokers = [
                Address(host, port, path, password, self._tls if tls else None)
                for host, port, path, password, tls in message.brokers
            ]
            process_group.queues, process_group.failures = message.queues, 0
            self._heartbeats.append(child.start_heartbeat(process_group.brokers, message.wid))
            self._forward_crashes()
            queues = (queue for group in self.process_groups for queue in group.queues)
            self._announcer.update(process_group.brokers, child.manifest, queues)
        elif isinstance(message, ManifestPart):
            child.manifest += message.text
        elif isinstance(message, Retiring):
            child.retire_reason, child.stop_requested = message.reason, True
        return message is not None

    def _isolate(self, owner: ChildHandle, suspect: Suspect, fds: list[int]) -> None:
        """Start a process for a job that `owner` has fetched, or requeue the job if that is not possible now."""
        job = owner.table.read(suspect.table_index)
        assert owner.heartbeat is not None
        if fds and not self._shutdown.has_begun and len(self.children) < self._children_max:
            log.info("%s %s may have killed its last process, so it runs in one of its own", job.jobtype, job.jid)
            owner.heartbeat.extend_lease(job.jid, suspect.timeout)  # Loading the App must not shorten the job's time.
            self._start(self._group_of(owner), Isolation(owner, job, fds[0]))
        else:
            owner.release([job.table_index], REQUEUE_SECONDS)
        for fd in fds:
            os.close(fd)

    def _reap(self, child: ChildHandle) -> bool:
        for source in (child.exit, child.control, child.stdout.fd, child.stderr.fd):
            # The descriptor is already unregistered if it reached end of file earlier.
            with contextlib.suppress(KeyError):
                self._selector.unregister(source)
        self.children.remove(child)
        for relay in child.relays:
            for _ in range(FINAL_READS_MAX):
                if not child.forward(relay):
                    break
            relay.flush(math.inf)
        exit_info = child.reap()
        self._update_guardian()
        self.counts = [sum(both) for both in zip(self.counts, exit_info.counts, strict=True)]
        process_group = self._group_of(child)
        if child.heartbeat is None and child.killed is None:
            self._handle_load_failure(process_group, exit_info)
        elif child.stop_requested and exit_info.status == 0:
            self.exit_counts["Requested"] += 1
            log.info("child %d exited: %s", child.pid, child.retire_reason or STOPPED.reason)
        elif exit_info.cause is STOPPED:
            self.exit_counts["Requested"] += 1
            log.info("child %d was killed and its jobs will be requeued: %s", child.pid, exit_info)
        else:
            self.exit_counts[exit_info.cause.errtype] += 1
            job_id = exit_info.running[0].jid if len(exit_info.running) == 1 else None
            log.warning("child %d: %s", child.pid, exit_info, extra={"fields": {"job_id": job_id}})
            if exit_info.running and exit_info.cause.fails_jobs:
                self._crashes.append(exit_info.describe_crash(child.tail.lines()))
        return True

    def _forward_crashes(self) -> None:
        """Pass crashes to the newest child once it has loaded the App, which may have configured Sentry.

        That is usually the replacement of the child that crashed, which reports them before it runs a job.
        """
        if self._crashes:
            child = next((child for child in reversed(self.children) if not child.stop_requested), None)
            while self._crashes and child is not None and child.heartbeat is not None:
                if not messages.has_capacity(child.control):  # A full socket would drop Start or Stop.
                    return
                messages.send(child.control, self._crashes.popleft())

    def _handle_load_failure(self, process_group: ProcessGroup, exit_info: ExitInfo) -> None:
        process_group.failures += 1
        pause = min(RETRY_DELAYS[0] * 2 ** (process_group.failures - 1), RETRY_DELAYS[1])
        process_group.next_start = time.monotonic() + pause * random.uniform(0.5, 1.0)  # noqa: S311
        self.exit_counts["LoadFailed"] += 1
        log.error(
            "the task application %s could not be loaded in a worker process: %s",
            self.settings.app,
            exit_info.cause.reason,
        )
        if exit_info.status == CONFIG and not process_group.brokers and not self.settings.reload:
            self._status = CONFIG  # The App has never loaded, so exit with an error instead of retrying.
            self._stop("the application has never loaded")

    # --- group sizing ---

    def _resize(self, process_group: ProcessGroup, now: float) -> None:
        members = [child for child in self.children if child.group is process_group.group and not child.isolation]
        current = [child for child in members if not child.retire_reason]
        while (
            len(current) < process_group.size
            and now >= process_group.next_start
            and len(self.children) < self._children_max
        ):
            current.append(self._start(process_group))
        if len(current) > process_group.size:
            idle_first = sorted(current, key=lambda child: child.table.count(FREE), reverse=True)
            for child in idle_first[: len(current) - process_group.size]:
                child.retire_reason = "scaling down"
        retiring = [child for child in members if child.retire_reason and not child.stop_requested]
        process_group.working = sum(child.is_active for child in current if not child.retire_reason)
        for child in retiring[: max(0, process_group.working + len(retiring) - process_group.size)]:
            child.stop()

    def _start(self, process_group: ProcessGroup, isolation: Isolation | None = None) -> ChildHandle:
        child = ChildHandle(self.settings, process_group.group, self._shutdown, isolation)
        self.children.append(child)
        self._update_guardian()
        self._selector.register(child.exit, selectors.EVENT_READ, (child, self._reap))
        self._selector.register(child.control, selectors.EVENT_READ, (child, self._handle_message))
        for relay in child.relays:
            handler = lambda child, relay=relay: child.forward(relay) != b""  # noqa: E731
            self._selector.register(relay.fd, selectors.EVENT_READ, (child, handler))
        return child

    def _update_guardian(self) -> None:
        self._guardian.update((child.process, child.tag) for child in self.children)

    def _group_of(self, child: ChildHandle) -> ProcessGroup:
        return next(process_group for process_group in self.process_groups if process_group.group is child.group)

    # --- periodic checks ---

    def _run_checks(self, now: float) -> None:
        self._heartbeats = [heartbeat for heartbeat in self._heartbeats if heartbeat.is_alive()]
        self._check_broker(now)
        self._update_guardian()
        if self._file_watcher is not None and self._file_watcher.has_changes():
            self.restart_children("a file has changed")
        for child in self.children:
            self._check_memory(child)
            if child.heartbeat is not None:
                self._check_liveness(child, child.heartbeat, now)

    def _check_broker(self, now: float) -> None:
        heartbeats = [child.heartbeat for child in self.children if child.heartbeat is not None]
        self.broker_unreachable = bool(heartbeats) and not any(
            heartbeat.is_broker_reachable(now) for heartbeat in heartbeats
        )
        if self.broker_unreachable:
            last_error = heartbeats[0].last_error or f"no response yet from the task queue at {self.broker}"
            if last_error not in self._logged_errors:  # Log each distinct error once per outage.
                self._logged_errors.add(last_error)
                log.warning("%s; running jobs continue and will be reported later", last_error)
        elif self._logged_errors:
            self._logged_errors.clear()
            log.info("the task queue at %s is reachable again", self.broker)

    @property
    def broker(self) -> str | None:
        """The brokers' addresses, formatted for log messages. None until a child has loaded the App."""
        return next(
            (describe(process_group.brokers) for process_group in self.process_groups if process_group.brokers), None
        )

    def _check_liveness(self, child: ChildHandle, heartbeat: Heartbeat, now: float) -> None:
        """Replace a child process if the broker asks it to terminate. Kill it if it has stopped fetching or fails to
        exit.
        """
        if heartbeat.state == "terminate" and not child.retire_reason:
            child.retire_reason = "the broker requested its termination"
        should_exit = child.stop_requested and child.table.count(FREE) == CAPACITY
        if should_exit and child.idle_seconds(now) > EXIT_TIMEOUT_SECONDS:
            reason = "worker process did not exit after finishing its jobs"
            child.kill(ExitCause("ExitTimeout", reason, fails_jobs=False))
        elif child.is_stuck(now) and heartbeat.is_broker_reachable(now):
            reason = "worker process stopped fetching jobs although the broker is reachable"
            child.kill(ExitCause("Stuck", reason, fails_jobs=False))

    def _check_memory(self, child: ChildHandle) -> None:
        soft, hard = self.settings.max_memory, self.settings.kill_memory
        if soft is None and hard is None:
            return
        memory = crash_report.resident_bytes(child.pid)
        if hard is not None and memory > hard:
            child.kill(
                ExitCause("MemoryLimit", f"worker process exceeded --kill-memory with {memory >> 20} MB", crash=True)
            )
        elif soft is not None and memory > soft and not child.retire_reason:
            child.retire_reason = f"exceeded --max-memory with {memory >> 20} MB"
