"""Turns a running stock gevent worker into a `FastcoreWorker` that serves one of our services."""

import contextlib
import fcntl
import logging
import os
import socket
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from gunicorn.arbiter import Arbiter

from fastcore._internal import logformat, stackchunks
from fastcore._internal.descriptors import RejectionReporter
from fastcore.shm import Region, RegionError
from fastcore.worker import FastcoreWorker
from fastcore.worker.logger import Logger, use_formatter
from fastcore_client._shared.exits import CommandError
from fastcore_services.common.process import process_log, reload_refusal, unsaved_data
from fastcore_services.common.process.listeners import bound_address
from fastcore_services.common.process.plan import START_ERRORS, WORKER_FAILED, LogSettings
from fastcore_services.common.process.process_directory import (
    create_process_directory,
    is_alive,
    memory_directory,
)
from fastcore_services.common.process.service_descriptor import ServiceDescriptor
from fastcore_services.common.process.shutdown_request import is_shutdown_requested
from fastcore_services.common.process.stock_gunicorn.fd_store import StoreLock
from fastcore_services.common.process.stock_gunicorn.shared_state import SharedState
from fastcore_services.common.runtime import background

log = logging.getLogger("fastcore")

STORE_POLL_SECONDS = 1.0
# How long a new worker waits for a running worker to restore the shared state after the fd store was killed.
RESTORE_SECONDS = 3 * STORE_POLL_SECONDS
CODE_IS_RELOADED = "gunicorn still replaces the workers, so none can start if the error is in code that they import"


class StockWorker(FastcoreWorker):
    """A `FastcoreWorker` for an unmodified gunicorn master.

    It gets its settings, shared memory and extra listeners from the fd store, a helper process that outlives workers.
    """

    _state: SharedState
    _store_pid: int
    _reloads: int
    wsgi: Any

    def take_over(self, reloads: int) -> None:
        """Run the service in what has so far been gunicorn's plain gevent worker, until it is stopped.

        `reloads` is the master's reload count at the time of the fork.
        """
        process_log.install()
        logging.basicConfig(level=self.log.error_log.level, handlers=self.log.error_log.handlers)
        self.sockets: list[socket.socket] = [_vacate_standard_descriptor(listener) for listener in self.sockets]
        self.prepare()
        self.init_signals()
        self._serve(self.wsgi.service, reloads)

    def _serve(self, service: ServiceDescriptor[Any], reloads: int) -> None:
        """Join the other workers and run the service. Failing to start with reloaded settings abandons the reload."""
        self._reloads = reloads
        try:
            if not self._join(service, reloads):
                return
        except OSError as error:
            log.critical("the %s service cannot start: its fd store process failed: %s", service.name, error)
            sys.exit(Arbiter.WORKER_BOOT_ERROR)
        try:
            self._run_plan()
        except BaseException:
            failed_to_start_in_reload = not self.has_started and self._state.pending_plan
            if not failed_to_start_in_reload:
                raise
            self._abandon_reload()
        finally:
            self._stop_master_if_needed()
        # The worker frees its own metrics slot, because an unmodified master does not run fastcore's child_exit hook.
        self.metrics.release(os.getpid())

    def _stop_master_if_needed(self) -> None:
        """Exit with a boot error after a shutdown request, or if a shutdown has lost data.

        No other exit status stops the master or changes the master's own status.
        """
        has_lost_data = unsaved_data.is_at_risk()
        if has_lost_data or is_shutdown_requested():
            log.warning(
                "%s; gunicorn will report that as a boot error",
                "the worker stopped without writing all its data to disk" if has_lost_data else "the service stops",
            )
            sys.exit(Arbiter.WORKER_BOOT_ERROR)

    def _apply_log_settings(self, settings: LogSettings) -> None:
        """Apply the service's log settings to this worker. Where they are unset, gunicorn's options stay in effect."""
        if settings.level:
            logging.root.setLevel(settings.level.upper())
            self.log.error_log.setLevel(logging.root.level)
        if settings.format == "auto" and logformat.FORMAT_VARIABLE not in os.environ:
            return
        log_format = logformat.resolve_format(settings.format)
        logformat.set_format(log_format)
        use_formatter(self.log)
        # Only the first worker gives this advice, so that it appears once.
        if self.age == 1 and not (isinstance(self.log, Logger) and log_format == logformat.resolve_format()):
            log.info(
                "gunicorn's master logs in a different format; to change that, set FASTCORE_LOG_FORMAT=%s and pass "
                "--logger-class fastcore.worker.Logger",
                log_format,
            )

    def _run_plan(self) -> None:
        """Give this worker the log settings, listeners and options of the newest plan, and run its application."""
        plan = self._state.load_plan()
        self._apply_log_settings(plan.log_settings)
        self._state.close_unused_listeners()
        listeners = {str(bound_address(listener)): listener for listener in self.sockets}
        listeners |= {address: socket.socket(fileno=fd) for address, fd in self._state.listeners.items()}
        self.sockets = [listeners.pop(address) for address in plan.options["bind"]]
        # Close the remaining listeners. The master opened them for a new --bind value, but that reload was refused.
        for unserved in listeners.values():
            unserved.close()
        self.cfg.set("worker_connections", plan.options["worker_connections"])
        # The master kills this worker after its own graceful timeout, whatever the plan says.
        self.cfg.set("graceful_timeout", min(plan.options["graceful_timeout"], self.cfg.graceful_timeout))
        for name in plan.options.keys() & {"keepalive", "limit_request_line", "limit_request_field_size"}:
            if getattr(self.cfg, name) == self.cfg.settings[name].default:  # An explicit gunicorn option wins.
                self.cfg.set(name, plan.options[name])
        self.metrics.claim()
        stackchunks.install()
        self.can_refuse_reload = bool(self._state.pending_plan)
        self.wsgi = plan.load()
        self.run()

    @contextlib.contextmanager
    def _edit_state(self) -> Iterator[SharedState]:
        """Lock and yield the state that all workers share, and save it when the `with` block ends without an error."""
        with StoreLock(self.ppid) as lock, contextlib.closing(SharedState.from_contents(lock.contents)) as state:
            yield state
            lock.replace(state.to_contents())

    def _announce_start(self) -> None:
        """Report that this worker has started. The first new worker of a reload also makes the new settings active."""
        if own_plan := self._state.pending_plan:
            with self._edit_state() as state:
                if state.pending_plan == own_plan:  # No other worker has completed this reload yet.
                    plan = state.load_plan()
                    plan.on_commit()
                    state.commit()
                    reload_refusal.record(self.region, "")
                    plan.log_limits()
                elif state.plan and state.plan != own_plan:
                    # Stop this worker if another one has rolled back the reload, because it runs the abandoned
                    # settings.
                    self.alive = False
            self._state.commit()  # `state` was the shared state, and this is the worker's own copy of it.
        if self.alive:
            super()._announce_start()

    def _abandon_reload(self) -> None:
        """Make the workers that replace this one use the last valid settings, because it cannot start with the new."""
        if not isinstance(sys.exception(), SystemExit):  # With SystemExit, the service has already logged the cause.
            log.error(
                "a new worker cannot start with the new settings, so the reload is abandoned: %r", sys.exception()
            )
        with self._edit_state() as state:
            if state.pending_plan == self._state.pending_plan:  # Otherwise this worker's reload has already ended.
                state.roll_back(WORKER_FAILED)

    def _join(self, service: ServiceDescriptor[Any], reloads: int) -> bool:
        """Register this worker in the shared state. Return False if the worker must stop instead.

        The first worker after a start or a reload also loads the settings for the others.
        """
        announced = ""
        # Only the very first workers expect an empty store. Later ones wait for it to be restored. gunicorn numbers
        # its workers from 1 in `age`.
        is_initial = reloads == 0 and self.age <= self.cfg.workers
        restore_deadline = 0 if is_initial else time.monotonic() + RESTORE_SECONDS
        while self.alive:
            with StoreLock(self.ppid) as lock:
                state = SharedState.from_contents(lock.contents)
                state.forget_dead_workers(reloads)
                if reloads < state.reloads:  # A later reload has already replaced this worker.
                    return False
                if state.failed:
                    # Another worker failed to start and has already logged why, so this worker waits without a log
                    # message.
                    obstacle = ""
                elif not state.plan and time.monotonic() < restore_deadline:
                    obstacle = (
                        "the helper process that holds the workers' shared state (the fd store) is empty; "
                        "waiting for a running worker to restore it"
                    )
                else:
                    if reloads > state.reloads:
                        self._begin_generation(lock, state, service, reloads)
                    obstacle = self._try_to_enter(state, service)
                    lock.replace(state.to_contents())
                    if not obstacle:
                        self._state = state
                        self._store_pid = lock.store_pid
                        return True
            state.close()
            if obstacle and obstacle != announced:
                announced = obstacle
                log.warning("worker %d stays idle: %s", self.pid, obstacle)
            self.notify()
            self._stopping.wait(STORE_POLL_SECONDS)
        return False

    def _try_to_enter(self, state: SharedState, service: ServiceDescriptor[Any]) -> str:
        """Add this worker to `state`. Return the reason if it must wait, and otherwise an empty string."""
        if service.single_worker and state.workers:
            return f"the {service.name} service supports only one worker"
        try:
            state.bind_missing(self.cfg, [bound_address(listener) for listener in self.sockets])
        except CommandError:
            return "the reload that changed --bind was refused, and the previous address is not free yet"
        self._map_region(state)
        if state.refusal:
            reload_refusal.record(self.region, state.refusal)
            state.refusal = ""
        # The first worker after a start or reload begins a new generation, and the others join it.
        self.generation = self.handoff.current() if state.workers else self.handoff.begin()
        state.workers.append(os.getpid())
        return ""

    def _begin_generation(
        self, lock: StoreLock, state: SharedState, service: ServiceDescriptor[Any], reloads: int
    ) -> None:
        """Load the settings for all workers of a start or reload.

        A failed reload keeps the previous settings. A failed start exits with a boot error.
        """
        if not state.directory:  # This is the first generation of this master.
            state.directory = str(create_process_directory("fastcore-gunicorn-", memory_directory(), owner=self.ppid))
            _inherit_from_previous_master(state)
        bound = [bound_address(listener) for listener in self.sockets]
        state.reloads = reloads
        state.workers = []
        try:
            state.configure(service, self.cfg, bound)
        except Exception as error:
            if not isinstance(error, START_ERRORS):
                log.exception("unexpected error while reading the settings")
            if state.plan:  # There are active settings, so this is a reload.
                state.roll_back(f"{error}\n{CODE_IS_RELOADED}")
                return
            log.critical("the %s service cannot start:\n%s", service.name, error)
            # Record the failure, so that the other workers idle instead of also exiting with a boot error. A second
            # boot error would crash the master during its shutdown.
            state.failed = True
            lock.replace(state.to_contents())
            sys.exit(Arbiter.WORKER_BOOT_ERROR)

    def _map_region(self, state: SharedState) -> None:
        """Attach to the shared memory region in `state`, or create one if there is no usable one, and record it."""
        existing = None
        if state.region is not None:
            try:
                existing = Region.attach(state.region)
            except RegionError as error:  # The shared memory was created by a fastcore version with a different layout.
                log.warning(
                    "cannot reuse the previous workers' shared memory, so this worker is starting with empty "
                    "shared memory: %s",
                    error,
                )
                os.close(state.region)
        self.use_region(existing)
        state.region = self.region.fd

    def has_starting_successor(self) -> bool:
        """Return whether the master has forked workers that are not serving yet. That tells a reload from a stop."""
        state = self._refresh_state()
        if state.reloads > self._reloads:
            return self.handoff.has_pending_successor(self.generation)
        # No newer worker has come far enough to register, so only the master's list of children shows them.
        try:
            children = Path(f"/proc/{self.ppid}/task/{self.ppid}/children").read_text().split()
        except OSError:
            return False
        known = {*state.workers, self._store_pid}
        return not known.issuperset(map(int, children))

    def _watch_store(self) -> None:
        """Restore the fd store if it dies, and stop this worker if a later reload has replaced it."""
        while not self._stopping.wait(STORE_POLL_SECONDS):
            if is_alive(self._store_pid) and self.handoff.current() == self.generation:
                continue
            # A reload happened while this worker was being forked, so the worker missed its SIGTERM.
            if self._refresh_state().reloads > self._reloads:
                self.alive = False
                self._stopping.set()

    def _refresh_state(self) -> SharedState:
        """Return the workers' shared state from the fd store (a helper process), with its descriptors already closed.

        If the fd store was killed, start a new one with this worker's copy of the state. Otherwise the next worker
        would try to bind addresses that this worker still holds, and fail.
        """
        try:
            with StoreLock(self.ppid) as lock:
                self._store_pid = lock.store_pid
                state = SharedState.from_contents(lock.contents)
                state.close()
                if state.plan:  # Only a new, empty store has no plan.
                    return state
                lock.replace(self._state.to_contents())
                log.warning("the fd store process died; process %d replaces it", self._store_pid)
        except OSError as error:
            if is_alive(self.ppid):
                log.error(
                    "the fd store process, which keeps sockets open across worker restarts, died and could not "
                    "be replaced: %s",
                    error,
                )
        return self._state

    def _serve_until_stopped(self, rejections: RejectionReporter) -> None:
        watcher = background.spawn(self._watch_store)
        super()._serve_until_stopped(rejections)
        self._stopping.set()
        watcher.join()
        if not is_alive(self._store_pid):  # The workers of a reload need the state.
            self._refresh_state()


def _vacate_standard_descriptor(listener: socket.socket) -> socket.socket:
    """Move a listener off descriptors 0 to 2, which gevent makes blocking whenever it starts a subprocess."""
    if listener.fileno() > 2:
        return listener
    moved = socket.socket(fileno=fcntl.fcntl(listener, fcntl.F_DUPFD_CLOEXEC, 3))
    # Point the listener's old descriptor (0, 1 or 2) at /dev/null, so that no other file reuses that number.
    #
    # Not durable: the null device stores nothing, so it needs no fsync.
    with Path(os.devnull).open("r+b") as null:
        os.dup2(null.fileno(), listener.detach())
    return moved


def _inherit_from_previous_master(state: SharedState) -> None:
    """After USR2, share the memory and the listeners of the master that is being replaced."""
    previous = os.environ.get("GUNICORN_PID")
    if previous is not None and is_alive(int(previous)):
        with StoreLock(int(previous)) as lock:
            inherited = SharedState.from_contents(lock.contents)
        state.region = inherited.region
        state.listeners = inherited.listeners
