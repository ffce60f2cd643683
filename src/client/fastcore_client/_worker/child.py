"""A child: a process that is forked from a template and runs jobs."""

import contextlib
import ctypes
import logging
import mmap
import os
import socket
import sys
import time

from msgspec.structs import replace

from fastcore_client._internal import sentry, streaming
from fastcore_client._internal.failover import failover_for
from fastcore_client._internal.forks import WORKER_VARIABLE, exit_process
from fastcore_client._worker import memory, messages, process_tree, signals, slots
from fastcore_client._worker.critical_thread import critical_thread
from fastcore_client._worker.isolation import Suspects, read_suspect
from fastcore_client._worker.job_table import INTERRUPTED, RUNNING, JobPipe, JobTable
from fastcore_client._worker.messages import (
    INTERRUPT_SIGNAL,
    Cancelled,
    Crash,
    Fork,
    Forked,
    Prefetched,
    Ready,
    Retiring,
    Start,
    Stop,
    TemplateConfig,
    UseBroker,
)
from fastcore_client._worker.runner import Runner
from fastcore_client._worker.thread_pools import Pool
from fastcore_client.app import App
from fastcore_client.client import Client
from fastcore_client.context import Context
from fastcore_client.errors import JobCancelled
from fastcore_client.outcome import Outcome, Released

SUSPECT_START_SECONDS = 10.0  # The job of an isolated child is requeued if it has not started after this long.


def fork(
    template: socket.socket,
    config: TemplateConfig,
    request: Fork,
    fds: list[int],
    app: App,
    broker: Client,
    pool_class: type[Pool],
) -> None:
    """Start a child with the descriptors `fds`, which are then closed. `template` is this process's control socket.

    The child's parent exits at once, so that the supervisor adopts it, and gets its exit status.
    """
    orphaned_read_fd, orphaned_write_fd = os.pipe()
    # The template waits until the intermediate process has exited, and then tells the child through the pipe.
    if intermediate_pid := os.fork():
        with contextlib.suppress(ChildProcessError):  # The application may ignore SIGCHLD.
            os.waitpid(intermediate_pid, 0)
        os.write(orphaned_write_fd, b"1")
        for fd in (orphaned_read_fd, orphaned_write_fd, *fds):
            os.close(fd)
        return
    try:
        if os.fork():  # This is the intermediate process.
            os._exit(0)
        os.read(orphaned_read_fd, 1)  # Wait until the supervisor has become this process's parent.
        os.close(orphaned_read_fd)
        os.close(orphaned_write_fd)
        template.close()
        control = _leave_template(config, request, fds)
        os.register_at_fork(after_in_child=pool_class.after_fork)
        with pool_class.prepare_process():
            if has_started := app.hooks.run_start(request.index):
                # `_leave_template` has used the first three descriptors: the control socket and the two outputs.
                Child(config, request, control, fds[3:], app, broker, pool_class).run()
                app.hooks.run_stop()
        streaming.flush_streams()
        _flush_telemetry()
        sys.exit(not has_started)  # The status is 1 if a start hook has failed.
    finally:
        # The interpreter's own exit would cost more than the fork, and would run the template's `atexit` handlers.
        exit_process(sys.exception())


def _leave_template(config: TemplateConfig, request: Fork, fds: list[int]) -> socket.socket:
    """Give this process its own session, output and tag, and return its control socket."""
    os.setsid()
    # `fds` starts with the control socket. The next two become descriptors 1 and 2, standard output and error.
    for target in (1, 2):
        os.dup2(fds[target], target)
        os.close(fds[target])
    control = socket.socket(fileno=fds[0])
    control.settimeout(None)
    messages.send(control, Forked(os.getpid()))
    if not control.recv(messages.PACKET_MAX):  # Wait for Adopted. End of file means that the child is not wanted.
        os._exit(1)
    signals.stop_with_parent(config.supervisor)
    # /proc shows the environment that the template was started with, also for the forks of this process.
    # Setting the variable does not change that memory, so the inherited tag is overwritten in place.
    getenv = ctypes.CFUNCTYPE(ctypes.c_void_p, ctypes.c_char_p)(("getenv", ctypes.CDLL(None)))
    inherited_tag = os.environ.get(process_tree.TAG_VARIABLE, "")
    if len(inherited_tag) == len(request.tag):
        address = getenv(process_tree.TAG_VARIABLE.encode())
        if address:
            ctypes.memmove(address, request.tag.encode(), len(request.tag))
    os.environ[process_tree.TAG_VARIABLE] = request.tag
    os.environ[WORKER_VARIABLE] = "1"
    table_and_pipe_fds = fds[3:6]
    signals.reset_in_forks([fds[0], *table_and_pipe_fds])
    return control


def _flush_telemetry() -> None:
    """Send what Sentry, OpenTelemetry and logging have buffered, because a child exits without `atexit` handlers."""
    sentry.flush()
    for module, signal in (("trace", "tracer"), ("metrics", "meter"), ("_logs", "logger")):
        api = sys.modules.get(f"opentelemetry.{module}")
        get_provider = getattr(api, f"get_{signal}_provider", None)
        # The application may not have imported this part of OpenTelemetry.
        if get_provider is None:
            continue
        provider = get_provider()
        if hasattr(provider, "shutdown"):
            provider.shutdown()
    logging.shutdown()


class Child:
    """Runs a pool under the supervisor's control. `fds` has the descriptors of Fork, from the job table on."""

    def __init__(
        self,
        config: TemplateConfig,
        request: Fork,
        control: socket.socket,
        fds: list[int],
        app: App,
        broker: Client,
        pool_class: type[Pool],
    ):
        self._config = config
        self._lifecycle = app.hooks.lifecycle
        self._tag = request.tag
        self._control = control
        table_fd, pipe_read_fd, pipe_write_fd, *isolation_fds = fds
        # An isolated child runs one suspect job and exits. To the broker, it is the worker that fetched the job.
        self._suspect = None if request.owner is None else read_suspect(isolation_fds[0])
        settings = config.settings
        brokers = broker.addresses
        self._failover = failover_for(brokers)
        group = config.group if self._suspect is None else replace(config.group, slots=1)
        hello = {
            "beat_timeout": settings.heartbeat_timeout,
            "pid": request.owner or os.getpid(),
            "labels": app.hooks.lifecycle.labels,
            "slots": config.group.slots,
        }
        self._memory_file = None if settings.max_memory is None else os.open("/proc/self/statm", os.O_RDONLY)
        self._is_retiring = self._suspect is not None
        wid = app.hooks.worker_id(request.wid) if self._suspect is None else request.wid
        table = JobTable(table_fd)
        pipe = JobPipe(pipe_read_fd, pipe_write_fd)
        signals.close_in_forks([pipe.fd])
        runner = Runner(app, broker, group, wid, hello, table, pipe, settings.max_jobs, self._on_max_jobs)
        self._runner = runner
        self._inflight = runner.inflight
        self._inflight.on_prefetch = self._announce_prefetch
        self._prefetch_announced_at = 0.0
        if group.slots > 1:  # With a single slot, a job that is suspected of a crash runs alone anyway.
            runner.fetcher.divert = Suspects(runner.inflight, self._control, runner.reporter).divert
        if app.hooks.executor is not None:  # The tasks of another framework do not watch `current().cancelled`.
            runner.cancellations.on_marked = self._interrupt_cancelled
        self._pool = pool_class(app, runner.inflight, self._on_outcome)
        addresses = [
            (address.host, address.port, address.path, address.password, address.tls is not None) for address in brokers
        ]
        messages.send(self._control, Ready(wid, addresses, runner.queues, hello))

    def run(self) -> None:
        """Run jobs until the pool stops and all outcomes are reported."""
        critical_thread(self._listen, "listener").start()
        self._pool.run()
        self._runner.reporter.finish()

    def _on_outcome(self, index: int, outcome: Outcome, started: float) -> None:
        """Report the outcome of the job at table `index`, and retire this child if it now uses too much memory."""
        if slots.is_fork:  # Middleware has forked this process. Only the original one may report the outcome.
            exit_process(None)
        runner = self._runner
        table = self._inflight.table
        seconds = time.monotonic() - started
        if Context.stopping and isinstance(outcome, Released) and outcome.interrupted:
            # The supervisor requeues this job, once the child's subprocesses are gone.
            runner.reporter.put_steps(outcome)
            table.states[index] = INTERRUPTED
            return
        if table.interruption(index) or outcome.jid in runner.cancellations.marked:
            self._kill_subprocesses(started)
        if self._memory_file is not None:
            # The file is /proc/self/statm, whose second number is the resident size in pages.
            _, resident_pages, *_ = os.pread(self._memory_file, 100, 0).split()
            added = table.subprocess_bytes[0]
            total = int(resident_pages) * mmap.PAGESIZE + added
            if total > (self._config.settings.max_memory or 0):
                self._retire(Retiring(f"exceeded --max-memory with {memory.describe(total, added)}"))
        runner.report(index, outcome, seconds)

    def _interrupt_cancelled(self, jid: str) -> None:
        """Raise JobCancelled in a job now, without the time that the supervisor leaves it to end by itself."""
        table = self._inflight.table
        for index in table.indexes(RUNNING):
            deadline = table.deadlines[index]  # It is read first, because it identifies the job that uses the entry.
            if table.read(index).jid == jid:
                table.interrupt(index, deadline, JobCancelled)
                os.kill(os.getpid(), INTERRUPT_SIGNAL)

    def _kill_subprocesses(self, started: float) -> None:
        """Kill the subprocesses of the job that this thread began at `started`, as far as they can be identified.

        If there were any, this child retires, because later jobs may rely on the subprocesses that were killed.
        """
        if (this_process := process_tree.find(os.getpid())) is None:
            return
        # With one slot, all subprocesses count as the job's. With threads, the kernel knows which thread started each.
        # Coroutines and greenlets share a thread, so their subprocesses cannot be told apart.
        if self._inflight.slots == 1:
            roots = [this_process] if process_tree.has_subprocesses(this_process, self._tag) else []
            tag = self._tag
        elif self._config.group.pool == "threads":
            roots = process_tree.children_of_thread(started)
            tag = None
        else:
            return
        if roots:
            self._retire(Retiring("the subprocesses of an interrupted job were killed"))
            process_tree.kill_tree(roots, tag, this_process.started, spare=this_process.pid)

    def _retire(self, message: Retiring) -> None:
        if not self._is_retiring:
            self._is_retiring = True
            self._runner.stop()
            messages.send(self._control, message)

    def _announce_prefetch(self) -> None:
        now = time.monotonic()
        if now - self._prefetch_announced_at >= messages.PREFETCHED_SECONDS:
            self._prefetch_announced_at = now
            messages.send(self._control, Prefetched())

    def _on_max_jobs(self) -> None:
        messages.send(self._control, Retiring(f"reached the limit of {self._config.settings.max_jobs} jobs"))
        self._inflight.finish()

    def _listen(self) -> None:
        """Handle the supervisor's messages until it closes the control socket."""
        has_crash_events = False
        while packet := self._control.recv(messages.PACKET_MAX):
            match messages.to_child(packet):
                case Crash(errtype, message, jid, jobtype, stderr):
                    sentry.capture_crash(errtype, message, jid, jobtype, stderr)
                    has_crash_events = True
                case UseBroker(url):
                    self._failover.switch_to(url)
                case Start():
                    if has_crash_events:  # Send them first, because the retried job may kill this process too.
                        sentry.flush()
                    self._start()
                case Stop(is_shutdown):
                    Context.stopping = is_shutdown
                    self._runner.stop()
                    if is_shutdown:
                        self._lifecycle.on_shutdown()
                case Cancelled(cancelled):
                    self._runner.cancellations.mark(cancelled)

    def _start(self) -> None:
        """Begin to fetch jobs or, in an isolated child, queue its only job."""
        critical_thread(self._runner.cancellations.watch, "cancellations").start()
        if self._suspect is not None:  # The job is suspected of a crash, so it runs alone in this child.
            self._inflight.enqueue([self._suspect], SUSPECT_START_SECONDS)
            self._inflight.finish()
            return
        self._runner.fetcher.start()
