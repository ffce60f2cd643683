"""Turns a running stock gevent worker into a `FastcoreWorker` that serves one of our services."""

import contextlib
import logging
import os
import socket
import sys
import time
from pathlib import Path
from typing import Any

import gevent
from gunicorn.arbiter import Arbiter
from gunicorn.workers.ggevent import GeventWorker

from fastcore import stackchunks
from fastcore.shm import Region, RegionError
from fastcore.worker import FastcoreWorker
from fastcore_services.exits import CommandError
from fastcore_services.gunicorn_app import LOG_FORMAT
from fastcore_services.process_folder import is_alive, memory_directory, process_folder
from fastcore_services.service_descriptor import ServiceDescriptor
from fastcore_services.settings import InvalidSettings
from fastcore_services.settings_file import FileError
from fastcore_services.stock_gunicorn.keeper import Session, start_ticks
from fastcore_services.stock_gunicorn.options import bound_address
from fastcore_services.stock_gunicorn.shared_state import SharedState

log = logging.getLogger("fastcore")

KEEPER_POLL_SECONDS = 1.0
FORK_SECONDS = 5.0  # A reload forks the new workers and stops the old ones within this time.
START_ERRORS = (InvalidSettings, FileError, CommandError)


class StockWorker(FastcoreWorker):
    """A `FastcoreWorker` that gets its settings, shared memory and extra listeners from the keeper."""

    _state: SharedState
    _keeper: int
    _successors: list[int] | None = None

    @classmethod
    def take_over(cls, worker: GeventWorker, service: ServiceDescriptor[Any], reloads: int) -> None:
        """Serve until gunicorn stops `worker`. `reloads` is the master's number of reloads when it forked."""
        logging.basicConfig(level=worker.log.error_log.level, format=LOG_FORMAT)
        worker.__class__ = cls
        worker.prepare()
        worker.init_signals()
        worker._serve(service, reloads)

    def _serve(self, service: ServiceDescriptor[Any], reloads: int) -> None:
        if not self._join(service, reloads):
            return
        plan = self._state.load_plan()
        listeners = {str(bound_address(listener)): listener for listener in self.sockets}
        listeners |= {address: socket.socket(fileno=fd) for address, fd in self._state.listeners.items()}
        if missing := [address for address in plan.options["bind"] if address not in listeners]:
            log.critical("the running settings need %s, which gunicorn no longer binds", ", ".join(missing))
            sys.exit(Arbiter.WORKER_BOOT_ERROR)
        self.sockets: list[socket.socket] = [listeners[address] for address in plan.options["bind"]]
        for name in ("worker_connections", "graceful_timeout"):
            self.cfg.set(name, plan.options[name])
        self.metrics.claim()
        stackchunks.install()
        self.wsgi = plan.load()
        gevent.spawn(self._replace_dead_keeper)
        self.run()
        self.metrics.release(os.getpid())  # A stock master has no child_exit hook of ours to do this.

    def _join(self, service: ServiceDescriptor[Any], reloads: int) -> bool:
        """Join this worker's generation, beginning it if necessary. Return False if the worker must stop instead."""
        announced = False
        while self.alive:
            with Session(self.ppid) as session:
                state = SharedState.from_deposit(session.deposit)
                state.workers = [pid for pid in state.workers if is_alive(pid)]
                is_first = reloads > state.reloads
                is_surplus = service.single_worker and not is_first and bool(state.workers)
                if not state.failed and not is_surplus:
                    if is_first:
                        self._begin_generation(session, state, service, reloads)
                    self._map_region(state)
                    self.generation = self.succession.begin() if is_first else self.succession.current()
                    state.workers.append(os.getpid())
                    session.store(state.to_deposit())
                    self._state, self._keeper = state, session.keeper
                    return True
            for descriptor in state.descriptors():
                os.close(descriptor)
            if is_surplus and not announced:
                log.warning("the %s service supports only one worker; worker %d stays idle", service.name, self.pid)
                announced = True
            self.notify()
            self._stopping.wait(KEEPER_POLL_SECONDS)
        return False

    def _begin_generation(
        self, session: Session, state: SharedState, service: ServiceDescriptor[Any], reloads: int
    ) -> None:
        if not state.directory:
            state.directory = str(process_folder("fastcore-gunicorn-", memory_directory(), owner=self.ppid))
            _inherit_from_previous_master(state)
        state.reloads, state.workers = reloads, []
        try:
            state.configure(service, self.cfg, [bound_address(listener) for listener in self.sockets])
        except START_ERRORS as error:
            if state.plan:
                log.error("reload refused, the running settings stay:\n%s", error)
                return
            log.critical("the %s service cannot start:\n%s", service.name, error)
            # The other workers wait to be stopped. A second boot error would crash the master during its shutdown.
            state.failed = True
            session.store(state.to_deposit())
            sys.exit(Arbiter.WORKER_BOOT_ERROR)

    def _map_region(self, state: SharedState) -> None:
        existing = None
        if state.region is not None:
            try:
                existing = Region.attach(state.region)
            except RegionError as error:  # An upgrade has changed the layout.
                log.warning("starting with empty shared memory: %s", error)
                os.close(state.region)
        self.use_region(existing)
        state.region = self.region.fd

    def _replace_dead_keeper(self) -> None:
        """Without this, the next worker after a `kill -9` of the keeper could not bind the addresses that we hold."""
        while not self._stopping.wait(KEEPER_POLL_SECONDS):
            if is_alive(self._keeper):
                continue
            try:
                with Session(self.ppid) as session:
                    self._keeper = session.keeper
                    for descriptor in session.deposit.descriptors:
                        os.close(descriptor)
                    if not session.deposit.data:
                        session.store(self._state.to_deposit())
                        log.warning("the keeper process died; process %d replaces it", self._keeper)
            except OSError as error:
                log.error("the keeper process died and could not be replaced: %s", error)

    def successor_awaited(self) -> bool:
        """A stock master does not announce a reload, so look for the workers that it has just forked."""
        if self._successors is None:
            self._successors = self._find_successors()
        if self.succession.current() > self.generation:
            return super().successor_awaited()
        return any(is_alive(pid) for pid in self._successors)

    def _find_successors(self) -> list[int]:
        known = {self._keeper, *self._state.workers}
        with contextlib.suppress(OSError), Session(self.ppid) as session:
            state = SharedState.from_deposit(session.deposit)
            for descriptor in state.descriptors():
                os.close(descriptor)
            known.update(state.workers)
        recently = (time.clock_gettime(time.CLOCK_BOOTTIME) - FORK_SECONDS) * os.sysconf("SC_CLK_TCK")
        since = max(recently, start_ticks(os.getpid()))
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                pid, parent = int(process.name), int((process / "stat").read_text().rpartition(") ")[2].split()[1])
                if parent == self.ppid and pid not in known and start_ticks(pid) >= since:
                    found.append(pid)
        return found


def _inherit_from_previous_master(state: SharedState) -> None:
    """After USR2, share the memory and the listeners of the master that is being replaced."""
    previous = os.environ.get("GUNICORN_PID")
    if previous is not None and is_alive(int(previous)):
        with Session(int(previous)) as session:
            inherited = SharedState.from_deposit(session.deposit)
        state.region, state.listeners = inherited.region, inherited.listeners
