"""The supervisor process. It never runs application code, so no task can block it."""

import contextlib
import ctypes
import functools
import logging
import os
import selectors
import signal
import ssl
import time
from collections import Counter, deque

from fastcore_client._shared.broker_address import Address, describe
from fastcore_client._shared.exits import CONFIG
from fastcore_client._worker import memory, messages, process_tree
from fastcore_client._worker.child_handle import ChildHandle, Isolation
from fastcore_client._worker.escalation import Shutdown
from fastcore_client._worker.file_watcher import FileWatcher
from fastcore_client._worker.guardian import Guardian
from fastcore_client._worker.heartbeat import Heartbeat
from fastcore_client._worker.isolation import REQUEUE_SECONDS
from fastcore_client._worker.job_table import CAPACITY, FREE
from fastcore_client._worker.messages import (
    Adopted,
    Crash,
    Forked,
    Loaded,
    ManifestPart,
    Prefetched,
    Ready,
    Retiring,
    Stop,
    Suspect,
)
from fastcore_client._worker.output import Relay
from fastcore_client._worker.process_group import Backoff, ProcessGroup
from fastcore_client._worker.process_handle import STOPPED, ExitCause, ProcessHandle
from fastcore_client._worker.schedule_announcer import ScheduleAnnouncer
from fastcore_client._worker.settings import Settings
from fastcore_client._worker.template_handle import TemplateHandle

log = logging.getLogger("fastcore.tasks.worker")

BUSY_TICK = 0.02
IDLE_TICK = 0.2
"""Seconds between checks of the child processes: BUSY_TICK while any starts or has prefetched jobs, else IDLE_TICK."""
CHECK_SECONDS = 1.0  # Interval between checks of memory use and broker reachability.
# The memory of a younger subprocess is not counted. Between vfork and exec, it reports its parent's memory as its own.
SUBPROCESS_AGE_MIN = 0.5
EXIT_TIMEOUT_SECONDS = 10.0  # Time that a stopping child without jobs gets to exit.
# Maximum seconds that shutdown waits while the last job outcomes of exited child processes are sent to the broker.
FINAL_REPORT_SECONDS = 5.0
CRASHES_MAX = 100  # Maximum number of crashes that wait for a child to report them to Sentry.
PR_SET_CHILD_SUBREAPER = 36


class Supervisor:
    """Starts, monitors and replaces child processes. Raises OSError if a certificate file is missing or invalid."""

    def __init__(self, settings: Settings, children_max: int):
        self.settings = settings
        self._children_max = children_max
        """Maximum number of child processes, including those being replaced, which still use file descriptors."""
        self.process_groups = [ProcessGroup(group) for group in settings.groups]
        self.children: list[ChildHandle] = []
        self._templates: list[TemplateHandle] = []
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
        self._install_signals()
        while not self._shutdown.has_begun or self._processes:
            now = time.monotonic()
            self.last_poll_at = now
            if now >= self._next_check:
                self._next_check = now + CHECK_SECONDS
                self._run_checks(now)
            if not self._shutdown.has_begun:
                for process_group in self.process_groups:
                    self._resize(process_group, now)
                self._forward_crashes()
            elif now >= self._shutdown.kill_at:
                for process in self._processes:
                    process.kill(STOPPED)
            for child in self.children:
                child.poll(now)
            self._stop_unused_templates(now)
            self._handle_events()
            self._reap_exited()
            self._handle_signals()
        self._guardian.close()
        # Give the heartbeat threads a moment to send the final reports of the children.
        deadline = time.monotonic() + FINAL_REPORT_SECONDS
        for heartbeat in self._heartbeats:
            if heartbeat.must_flush or heartbeat.is_broker_reachable(time.monotonic()):
                heartbeat.join(max(0.0, deadline - time.monotonic()))
        return self._status

    def _install_signals(self) -> None:
        """Make this process adopt orphans, and make signals wake the main loop, which then handles them."""
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1)  # The templates leave their children to this process.
        read_fd, write_fd = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(write_fd, warn_on_full_buffer=False)
        self._selector.register(read_fd, selectors.EVENT_READ, lambda: os.read(read_fd, 4096))
        signal.signal(signal.SIGCHLD, lambda *_: None)  # Only a signal with a handler writes to the pipe.
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, lambda number, _: self._signals.append(number))

    @property
    def _processes(self) -> list[ProcessHandle]:
        return [*self._templates, *self.children]

    def restart_children(self, reason: str) -> None:
        """Start a rolling restart: load the current code in new templates, and then replace the children."""
        log.info("%s: replacing all child processes", reason)
        for process_group in self.process_groups:
            self._abandon_loading(process_group)
            process_group.load_reason = reason
            process_group.load_backoff = Backoff()

    def _abandon_loading(self, process_group: ProcessGroup) -> None:
        if process_group.loading is not None:
            process_group.loading.kill(STOPPED)
            process_group.loading = None

    def _stop(self, cause: str) -> None:
        """Begin the shutdown, or hurry it if it has begun."""
        self._shutdown.request(time.monotonic(), self.settings.grace, cause)
        self._announcer.stop()
        for process_group in self.process_groups:
            self._abandon_loading(process_group)
            if process_group.template is not None:
                messages.send(process_group.template.control, Stop(is_shutdown=True))
            process_group.template = None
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
        """Wait for at most one tick, and handle the control messages and the output that have arrived."""
        needs_checks = any(child.may_have_queued_jobs or not child.is_ready for child in self.children)
        is_busy = self._shutdown.has_begun or needs_checks
        # `now` decides below whether to stop waiting for the rest of a child's incomplete log line. Take it before
        # reading the children's output. Otherwise, a stall after the read could split a line that arrived in time.
        now = time.monotonic()
        timeout = BUSY_TICK if is_busy else IDLE_TICK
        for key, _ in self._selector.select(timeout):
            on_readable = key.data
            on_readable()
        for process in self._processes:
            for relay in process.relays:
                relay.flush(now)

    def _watch(self, process: ProcessHandle) -> None:
        """Start handling the control messages and the output of `process`."""

        def on_control() -> None:
            if not self._handle_message(process):
                self._selector.unregister(process.control)

        def on_output(relay: Relay) -> None:
            if process.forward(relay) == b"":  # This is end of file. None would only mean that there is no data yet.
                self._selector.unregister(relay.fd)

        self._selector.register(process.control, selectors.EVENT_READ, on_control)
        for relay in process.relays:
            self._selector.register(relay.fd, selectors.EVENT_READ, functools.partial(on_output, relay))

    def _handle_message(self, process: ProcessHandle) -> bool:
        """Handle one control message. Return False at end of file."""
        message, fds = process.receive()
        if isinstance(process, ChildHandle):
            self._handle_child_message(process, message, fds)
        elif isinstance(process, TemplateHandle) and isinstance(message, ManifestPart):
            process.manifest += message.text
        elif isinstance(message, Loaded):
            self._on_loaded(process, message)
        return message is not None

    def _on_loaded(self, process: ProcessHandle, message: Loaded) -> None:
        """Make a template that has loaded the App the current one of its group, and retire the older children."""
        process_group = self._group_of(process)
        if process is not process_group.loading:  # This template was abandoned while it was loading.
            return
        for child in self._members(process_group):
            child.retire_reason = child.retire_reason or process_group.load_reason
        process_group.template = process_group.loading
        process_group.adopt_default_size(message.processes)
        process_group.loading = None
        process_group.load_reason = ""
        process_group.fork_backoff = Backoff()  # The old template's failures do not count against the new one.

    def _handle_child_message(self, child: ChildHandle, message: messages.FromChild | None, fds: list[int]) -> None:
        """Act on a child's control message. `message` is None at end of file, and `fds` came with the message."""
        if isinstance(message, Forked) and child.killed is None:
            child.adopt(message.pid)
            self._update_guardian()
            messages.send(child.control, Adopted())
        elif isinstance(message, Ready) and child.isolation is not None:
            child.heartbeat = child.isolation.owner.heartbeat  # Both are one worker to the broker.
        elif isinstance(message, Suspect):
            self._isolate(child, message, fds)
        elif isinstance(message, Ready):
            self._on_ready(child, message)
        elif isinstance(message, Prefetched):
            child.prefetched_at = time.monotonic()
        elif isinstance(message, Retiring):
            child.retire_reason = message.reason
            child.stop_requested = True  # A retiring child stops by itself.

    def _on_ready(self, child: ChildHandle, message: Ready) -> None:
        """Start the heartbeat of a child that has loaded the App, and announce the schedules of a new template."""
        process_group = self._group_of(child)
        template = child.template
        process_group.brokers = [
            Address(host, port, path, password, self._tls if tls else None)
            for host, port, path, password, tls in message.brokers
        ]
        process_group.queues = message.queues
        process_group.fork_backoff = Backoff()  # A child has started, so the earlier failures no longer count.
        self._heartbeats.append(child.start_heartbeat(process_group.brokers, message.wid, message.hello))
        self._forward_crashes()
        if template.manifest and template is process_group.template:
            queues: list[str] = []
            for group in self.process_groups:
                queues += group.queues
            self._announcer.update(process_group.brokers, template.manifest, queues)
            template.manifest = ""  # Only the template's first child passes it on.

    def _isolate(self, owner: ChildHandle, suspect: Suspect, fds: list[int]) -> None:
        """Start a process for a job that `owner` has fetched, or requeue the job if that is not possible now."""
        job = owner.table.read(suspect.table_index)
        assert owner.heartbeat is not None
        # Prefer the owner's template, so that the job runs with the release that has fetched it.
        template = owner.template if owner.template in self._templates else self._group_of(owner).template
        may_start_child = not self._shutdown.has_begun and len(self.children) < self._children_max
        if fds and template and may_start_child:
            log.info("%s %s may have killed its last process, so it runs in one of its own", job.jobtype, job.jid)
            owner.heartbeat.extend_lease(job.jid, suspect.timeout)  # The start hooks must not shorten the job's time.
            self._start(template, owner.index, Isolation(owner, job, fds[0]))
        else:
            owner.release([job.table_index], REQUEUE_SECONDS)
        for fd in fds:
            os.close(fd)

    def _reap_exited(self) -> None:
        """Reap the processes that have exited or have failed to start, and the orphans that jobs have left."""
        for process in self._processes:
            # A process without an id whose control socket has ended will never start.
            if not process.pid and process.control not in self._selector.get_map():
                self._reap(process)
        while True:
            try:
                # WNOWAIT leaves the process unreaped, so that its id stays reserved while its subprocesses are killed.
                exited = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            except ChildProcessError:
                return
            if exited is None:
                return
            known = next((process for process in self._processes if process.pid == exited.si_pid), None)
            if known is not None:
                self._reap(known)
            else:  # It is an orphan that a job has left.
                os.waitpid(exited.si_pid, 0)

    def _reap(self, process: ProcessHandle) -> None:
        """Handle the last messages of a process that has exited, stop watching it, and collect its exit status."""
        with contextlib.suppress(BlockingIOError):
            while self._handle_message(process):
                pass
        for source in (process.control.fileno(), *(relay.fd for relay in process.relays)):
            with contextlib.suppress(KeyError):  # It has reached end of file earlier.
                self._selector.unregister(source)
        if isinstance(process, ChildHandle):
            self._reap_child(process)
        elif isinstance(process, TemplateHandle):
            self._reap_template(process)
        self._update_guardian()

    def _reap_template(self, template: TemplateHandle) -> None:
        """Collect an exited template. If its group still needed it, have the App loaded again after a delay."""
        self._templates.remove(template)
        status, cause = template.wait()
        process_group = self._group_of(template)
        if template is process_group.template:
            log.warning("the template process %d has ended, so the App is loaded again: %s", template.pid, cause.reason)
            process_group.template = None
            process_group.load_reason = "its template has ended"
            process_group.load_backoff.fail()
        elif template is process_group.loading:
            process_group.loading = None
            self._handle_load_failure(process_group.load_backoff, cause)
            # The brokers are known once any child has been ready, so without them the App has never worked.
            if status == CONFIG and not process_group.brokers and not self.settings.reload:
                self._status = CONFIG
                self._stop("the application has never loaded")

    def _reap_child(self, child: ChildHandle) -> None:
        """Collect an exited child, and count and log why it has exited."""
        self.children.remove(child)
        exit_info = child.reap()
        self.counts = [total + count for total, count in zip(self.counts, exit_info.counts, strict=True)]
        if child.heartbeat is None and child.killed is None:  # It has exited by itself before it was ready.
            self._handle_load_failure(self._group_of(child).fork_backoff, exit_info.cause)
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

    def _forward_crashes(self) -> None:
        """Pass crashes to the newest child once it has run the start hooks, which may have configured Sentry.

        That is usually the replacement of the child that crashed, which reports them before it runs a job.
        """
        if self._crashes:
            child = next((child for child in reversed(self.children) if not child.stop_requested), None)
            while self._crashes and child is not None and child.heartbeat is not None:
                if not messages.has_capacity(child.control):  # A full socket would drop Start or Stop.
                    return
                messages.send(child.control, self._crashes.popleft())

    def _handle_load_failure(self, backoff: Backoff, cause: ExitCause) -> None:
        backoff.fail()
        self.exit_counts["LoadFailed"] += 1
        log.error(
            "the task application %s could not be loaded in a worker process: %s", self.settings.app, cause.reason
        )

    # --- starting processes ---

    def _resize(self, process_group: ProcessGroup, now: float) -> None:
        """Start a new template if the group needs one, and then start or retire children to match the group's size."""
        if process_group.load_reason and process_group.loading is None and now >= process_group.load_backoff.until:
            process_group.loading = TemplateHandle(self.settings, process_group.group)
            self._templates.append(process_group.loading)
            self._update_guardian()
            self._watch(process_group.loading)
        members = self._members(process_group)
        template = process_group.template
        while template and process_group.needs_child(members) and len(self.children) < self._children_max:
            members.append(self._start(template, process_group.free_index(members)))
        process_group.retire(members)

    def _start(self, template: TemplateHandle, index: int, isolation: Isolation | None = None) -> ChildHandle:
        child = ChildHandle(self.settings, template, self._shutdown, index, isolation)
        self.children.append(child)
        self._watch(child)
        return child

    def _stop_unused_templates(self, now: float) -> None:
        """Stop the templates of earlier releases. Not before their children, which may use their subprocesses."""
        for template in self._templates:
            process_group = self._group_of(template)
            is_current = template in (process_group.template, process_group.loading)
            if not is_current and not any(child.template is template for child in self.children):
                template.stop(now)

    def _update_guardian(self) -> None:
        self._guardian.update((process.process, process.tag) for process in self._processes if process.pid)

    def _group_of(self, process: ProcessHandle) -> ProcessGroup:
        return next(process_group for process_group in self.process_groups if process_group.group is process.group)

    def _members(self, process_group: ProcessGroup) -> list[ChildHandle]:
        return [child for child in self.children if child.group is process_group.group and not child.isolation]

    # --- periodic checks ---

    def _run_checks(self, now: float) -> None:
        self._heartbeats = [heartbeat for heartbeat in self._heartbeats if heartbeat.is_alive()]
        self._check_broker(now)
        self._update_guardian()
        if self._file_watcher is not None and self._file_watcher.has_changes():
            self.restart_children("a file has changed")
        self._check_memory(now)
        for child in self.children:
            if child.heartbeat is not None:
                self._check_liveness(child, child.heartbeat, now)

    def _check_broker(self, now: float) -> None:
        """Update `broker_unreachable` from the children's heartbeats, and log when an outage begins or ends."""
        heartbeats = [child.heartbeat for child in self.children if child.heartbeat is not None]
        is_reachable = any(heartbeat.is_broker_reachable(now) for heartbeat in heartbeats)
        self.broker_unreachable = bool(heartbeats) and not is_reachable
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
        # The child holds no jobs if all entries of its table are free.
        should_exit = child.stop_requested and child.table.count(FREE) == CAPACITY
        if should_exit and child.idle_seconds(now) > EXIT_TIMEOUT_SECONDS:
            reason = "worker process did not exit after finishing its jobs"
            child.kill(ExitCause("ExitTimeout", reason, fails_jobs=False))
        elif child.is_stuck(now) and heartbeat.is_broker_reachable(now):
            reason = "worker process stopped fetching jobs although the broker is reachable"
            child.kill(ExitCause("Stuck", reason, fails_jobs=False))

    def _check_memory(self, now: float) -> None:
        """Tell each child how much memory its subprocesses use, and kill those that exceed --kill-memory."""
        kill_limit = self.settings.kill_memory
        limits = [limit for limit in (self.settings.max_memory, kill_limit) if limit is not None]
        if not limits:
            return
        children = [child for child in self.children if child.pid]
        tags = {child.pid: child.tag for child in children}
        subprocesses = process_tree.subprocesses_by_child(tags, now - SUBPROCESS_AGE_MIN)
        for child in children:
            added = memory.subprocess_bytes(child.pid, subprocesses[child.pid], min(limits))
            child.table.subprocess_bytes[0] = added
            total = memory.resident_bytes(child.pid) + added
            if kill_limit is not None and total > kill_limit:
                reason = f"worker process exceeded --kill-memory with {memory.describe(total, added)}"
                child.kill(ExitCause("MemoryLimit", reason, crash=True))
