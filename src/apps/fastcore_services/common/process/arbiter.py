"""The master process of the `fastcore` command: gunicorn's arbiter with a reload that can be rolled back.

gunicorn's own reload closes every listener, stops the old workers at once, and exits if an address cannot be bound or a
new worker fails to start. Here, HUP binds only the added addresses and starts the new workers beside the old ones. The
reload is committed when all of them serve, and rolled back if one of them exits first.
"""

import contextlib
import logging
import os
import signal
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from gunicorn.arbiter import Arbiter
from gunicorn.errors import HaltServer
from gunicorn.pidfile import Pidfile
from gunicorn.sock import close_sockets

from fastcore._internal import logformat
from fastcore.worker.logger import use_formatter
from fastcore_client._shared.exits import UNAVAILABLE, CommandError
from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.process import live_update, reload_refusal, unsaved_data
from fastcore_services.common.process.container_init import remove_stale_pid_file
from fastcore_services.common.process.listeners import assign_addresses, bind, probe_added
from fastcore_services.common.process.plan import START_ERRORS, WORKER_FAILED, Plan, verify_unchanged
from fastcore_services.common.process.shared_region import OLD_GENERATIONS_MAX
from fastcore_services.common.process.shutdown_request import accept_shutdown_requests, is_shutdown_requested

if TYPE_CHECKING:
    from fastcore_services.common.process.gunicorn_app import ServiceApplication

BOOT_ERROR_SUFFIX = f"exited with code {Arbiter.WORKER_BOOT_ERROR}."
RELOAD_POLL_SECONDS = 0.02
IDLE_POLL_SECONDS = 5.0  # Enough to notice a hung worker. Everything else arrives as a signal.

log = logging.getLogger("fastcore")


@dataclass
class PendingReload:
    """A reload whose workers are not all serving yet, and the state that a rollback restores."""

    plan: Plan
    cfg: Any
    num_workers: int
    listeners: list[Any]
    pidfile: Any
    old_workers: set[int]
    new_workers: set[int] = field(default_factory=set)
    deferred_signals: set[int] = field(default_factory=set)
    awaits_save: bool = False
    """Whether the new workers have yet to be started, because the old worker is saving its data."""
    awaits_update: bool = False
    """Whether the old worker has been asked to apply the new settings itself."""


class _ReplacingPidfile(Pidfile):  # type: ignore[misc]
    """A pid file that replaces any existing file when it is created or renamed."""

    def validate(self) -> None:
        return None


class ServiceArbiter(Arbiter):  # type: ignore[misc]
    """gunicorn's master. A reload either takes effect or leaves the previous settings serving."""

    app: ServiceApplication
    LISTENERS: list[Any]
    num_workers: int
    pidfile: Any

    def __init__(self, app: ServiceApplication):
        self._pending: PendingReload | None = None
        self._draining: set[int] = set()
        super().__init__(app)

    def setup(self, app: ServiceApplication) -> None:
        """Apply the gunicorn options and log settings of `app.plan`. This runs at start-up, on reload and on
        rollback.
        """
        super().setup(app)
        logformat.configure(app.plan.log_settings.level or "info", app.plan.log_settings.format)
        use_formatter(self.log)
        self.log.error_log.setLevel(logging.root.level)

    def start(self) -> None:
        """Create the state that workers inherit, then the pid file and the listeners. Raises CommandError."""
        # Suppress gunicorn's "exited with code 3" message, because a worker that cannot start logs the actual cause.
        self.log.error_log.addFilter(lambda record: not record.getMessage().endswith(BOOT_ERROR_SUFFIX))
        remove_stale_pid_file(self.cfg.pidfile)
        if self.app.single_worker:
            accept_shutdown_requests()
            unsaved_data.share_with_workers()
            live_update.share_with_workers()
        try:
            super().start()
        except (OSError, RuntimeError) as error:
            # gunicorn writes the PID file before it binds, so an error before there are listeners concerns that file.
            if not self.cfg.pidfile or self.LISTENERS:
                raise
            raise CommandError(f"pid_file: cannot create the PID file: {error}", UNAVAILABLE) from None
        self._take_over_pid_file()
        self.app.plan.log_limits()

    def _take_over_pid_file(self) -> None:
        """Write the pid file again, after gunicorn has verified that it belongs to no other running process.

        gunicorn keeps an existing file that has the right PID. In a directory like /tmp, another user could have
        created it, and could later change it to make root signal any process.
        """
        if self.pidfile is not None:
            self.pidfile = _ReplacingPidfile(self.pidfile.fname)
            self.pidfile.create(self.pid)

    def halt(self, reason: str | None = None, exit_status: int = 0) -> None:
        """Stop the workers and exit. Lost data makes the status a failure, and a boot error makes it UNAVAILABLE."""
        if exit_status != self.WORKER_BOOT_ERROR:
            with unsaved_data.failing_exit_if_lost(log):
                super().halt(reason, exit_status)
        # Only a boot error gets here, because gunicorn's `halt` never returns. Let it stop the workers, but replace
        # its exit status.
        with contextlib.suppress(SystemExit, HaltServer):
            super().halt()
        sys.exit(UNAVAILABLE)

    def stop(self, graceful: bool = True) -> None:
        if self._pending is not None:
            self._abandon_generation(self._pending)
        for worker in self.WORKERS.values():
            worker.set_drain_seconds(None)
        super().stop(graceful)

    def handle_ttin(self) -> None:
        # SIGTTIN tells gunicorn to add a worker. Ignore it in a single-worker service: the first worker holds the lock
        # on the data directory, so a second one would fail to start, and gunicorn would shut down.
        if self.app.single_worker:
            log.warning("TTIN ignored: this service supports only one worker")
        else:
            super().handle_ttin()

    def handle_usr2(self) -> None:
        if self._pending is not None:
            self._pending.deferred_signals.add(signal.SIGUSR2)
        else:
            super().handle_usr2()

    def wait_for_signals(self, timeout: float = 1.0) -> Any:
        """Return the next signals. A worker's shutdown request counts as TERM, and a changed watched file as HUP."""
        if is_shutdown_requested():
            return [signal.SIGTERM]
        if self._pending is None and self.app.plan.needs_reload():
            self.SIG_QUEUE.put_nowait(signal.SIGHUP)
        # The master can sleep longer if all events arrive as signals. That is not so if the workers run as another
        # user, who cannot signal it, or after USR2, when it polls for the exit of the old master (`master_pid`).
        if self.cfg.uid == os.geteuid() and not self.master_pid:
            timeout = IDLE_POLL_SECONDS
        if self._pending is not None:
            timeout = RELOAD_POLL_SECONDS
        return super().wait_for_signals(timeout)

    def reload(self) -> None:
        """Start new workers with the reloaded settings. `manage_workers` later commits or rolls back the reload."""
        if self._pending is not None:
            self._pending.deferred_signals.add(signal.SIGHUP)
            return
        old_workers = set(self.WORKERS) - self._draining
        pending = PendingReload(self.app.plan, self.cfg, self.num_workers, self.LISTENERS, self.pidfile, old_workers)
        self._pending = pending
        with self._rolling_back_on_error(pending):
            self._switch_plan(pending.plan)
            # `pending.plan` is the old plan, and `self.app.plan` is now the new one.
            if pending.plan.saves_before_reload:
                pending.awaits_save = True
                unsaved_data.set_save_state(unsaved_data.Save.REQUESTED)
            elif self.app.plan.update and self.app.plan.options == pending.plan.options:
                live_update.request(self.app.plan)
                pending.awaits_update = True
            else:
                self._start_generation(pending)

    @contextlib.contextmanager
    def _rolling_back_on_error(self, pending: PendingReload) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            if not isinstance(error, START_ERRORS):
                log.exception("unexpected error in a reload")
            self._roll_back(pending, str(error))

    def _start_generation(self, pending: PendingReload) -> None:
        for _ in range(self.num_workers):
            pending.new_workers.add(self.spawn_worker())
        if pending.plan.exclusive and self.app.plan.exclusive:
            self._drain(pending.old_workers)

    def _continue_after_save(self, pending: PendingReload) -> None:
        """Start the new workers if the old worker has saved its data or has exited. Roll back if it failed to save."""
        state = unsaved_data.save_state()
        if state is unsaved_data.Save.FAILED:
            self._roll_back(pending, unsaved_data.SAVE_FAILED)
        elif state is unsaved_data.Save.DONE or not pending.old_workers & self.WORKERS.keys():
            pending.awaits_save = False
            unsaved_data.set_save_state(unsaved_data.Save.DONE)
            with self._rolling_back_on_error(pending):
                self._start_generation(pending)

    def _continue_after_update(self, pending: PendingReload) -> None:
        """Commit the reload if the old worker has applied it. Start a new worker if it has declined or has exited."""
        state = live_update.state()
        if state is live_update.Update.REQUESTED and pending.old_workers & self.WORKERS.keys():
            return
        live_update.request(None)
        pending.awaits_update = False
        if state is live_update.Update.APPLIED:
            # The old worker keeps running. So return to gunicorn's old options, which hold that worker's hooks, and
            # leave no worker for the commit to retire.
            self.app.cfg = pending.cfg
            pending.old_workers = set()
            self.setup(self.app)
        else:
            with self._rolling_back_on_error(pending):
                self._start_generation(pending)

    def reap_workers(self) -> None:
        """Reap exited workers. A worker that fails to boot during a reload does not shut down the master."""
        before_reaping = dict(self.WORKERS)
        try:
            super().reap_workers()
        except HaltServer:
            # gunicorn halts after any boot error. Ignore that for draining workers and for the new ones of a reload.
            expendable = set(self._draining)
            if self._pending:
                expendable |= self._pending.new_workers
            reaped = before_reaping.keys() - self.WORKERS.keys()
            exited = expendable & reaped
            if not exited:
                raise
            # gunicorn raised before it had closed the worker's heartbeat file or reaped the remaining workers.
            for pid in exited:
                before_reaping[pid].tmp.close()
            self.reap_workers()

    def manage_workers(self) -> None:
        """Start or stop workers to maintain the configured number, not counting those that are draining.

        A reload in progress is settled first: it is committed if all new workers have started, and rolled back if one
        has exited. While they are still starting, this method does nothing.
        """
        if is_shutdown_requested():
            return
        if self._pending and self._pending.awaits_save:
            self._continue_after_save(self._pending)
            return
        if self._pending and self._pending.awaits_update:
            self._continue_after_update(self._pending)
        if pending := self._pending:
            if pending.awaits_update:
                return
            if not pending.new_workers <= self.WORKERS.keys():
                self._roll_back(pending, WORKER_FAILED)
            elif all(self.WORKERS[pid].has_started for pid in pending.new_workers):
                self._commit(pending)
            else:
                return
        # Hide the draining workers from gunicorn, which would count them as surplus and stop the oldest workers.
        draining = {pid: self.WORKERS.pop(pid) for pid in self._draining if pid in self.WORKERS}
        self._draining = set(draining)
        try:
            super().manage_workers()
        finally:
            self.WORKERS.update(draining)

    def _switch_plan(self, running: Plan) -> None:
        """Load the new settings, bind any added addresses and create the new pid file.

        The old listeners and pid file are kept, so that the reload can be rolled back.
        """
        plan = self.app.make_plan()
        verify_unchanged(running.restart_only, plan.restart_only)
        if self.systemd and set(plan.addresses) != set(running.addresses):
            raise InvalidSettingsError(
                "changing a listen address needs a restart, because the sockets come from systemd"
            )
        probe_added([*plan.addresses, *plan.added_helper_addresses(running.helper_addresses)], running.addresses)
        self.app.use_plan(plan)
        self.setup(self.app)

        held = assign_addresses(self.LISTENERS, running.addresses)
        removed = [listener for listener, address in held.items() if address not in plan.addresses]
        self.LISTENERS = [listener for listener in self.LISTENERS if listener not in removed]

        def prepare_worker(arbiter: Arbiter, worker: Any) -> None:
            """Run in each new worker after the fork. It must not keep the listeners that the reload removes."""
            worker.can_refuse_reload = self._pending is not None
            for listener in removed:
                listener.close()

        self.cfg.set("post_fork", prepare_worker)
        for address in plan.addresses:
            if address not in running.addresses:
                self.LISTENERS.append(bind(address, self.cfg))

        if self.cfg.pidfile != running.options.get("pidfile"):
            self.pidfile = Pidfile(self.cfg.pidfile) if self.cfg.pidfile else None
            try:
                if self.pidfile is not None:
                    self.pidfile.create(self.pid)
                    self._take_over_pid_file()
            except (OSError, RuntimeError) as error:
                raise CommandError(f"pid_file: cannot create the PID file: {error}") from None

    def _commit(self, pending: PendingReload) -> None:
        """Make the reload final and retire the old workers. If the plan's `on_commit` fails, roll back instead."""
        try:
            self.app.plan.on_commit()
        except START_ERRORS as error:
            self._roll_back(pending, str(error))
            return
        self._finish(pending, pending.old_workers, pending.listeners, pending.pidfile)
        reload_refusal.record(self.worker_class.region, "")
        self.app.plan.log_limits()
        log.info("reload complete; listening at %s", ", ".join(map(str, self.app.plan.addresses)))

    def _abandon_generation(self, pending: PendingReload) -> None:
        """Mark the new workers of a cancelled reload as serving, although they never will be.

        An old worker does not stop until its replacements are serving, so it would otherwise keep waiting for them.
        """
        if pending.new_workers:
            handoff = self.worker_class.handoff
            handoff.mark_serving(handoff.current())

    def _roll_back(self, pending: PendingReload, reason: str) -> None:
        """Restore the state from before the reload, stop its new workers, and report `reason`."""
        # An old worker that has saved its data for the reload must accept writes again.
        unsaved_data.set_save_state(unsaved_data.Save.FAILED)
        rejected_listeners = self.LISTENERS
        rejected_pidfile = self.pidfile
        self.app.plan = pending.plan
        self.app.cfg = pending.cfg
        self.setup(self.app)
        self.num_workers = pending.num_workers
        self.LISTENERS = pending.listeners
        self.pidfile = pending.pidfile
        self._abandon_generation(pending)
        self._finish(pending, pending.new_workers, rejected_listeners, rejected_pidfile)
        reload_refusal.record(self.worker_class.region, reason)
        pending.plan.refuse_reload(reason)

    def _finish(self, pending: PendingReload, workers: set[int], listeners: list[Any], pidfile: Any) -> None:
        """Clean up after a reload: stop the surplus `workers`, and release `listeners` and `pidfile` if they are now
        unused.

        These belong to the old settings if the reload succeeded, and to the new settings if it was rolled back.
        """
        self._drain(workers)
        for listener in listeners:
            if listener not in self.LISTENERS:
                # During a USR2 upgrade, the other master still uses the socket's file, so it must stay.
                is_only_master = self.reexec_pid == self.master_pid == 0
                with contextlib.suppress(OSError):  # The file of a Unix socket may have been deleted.
                    close_sockets([listener], unlink=is_only_master)
        if pidfile is not None and pidfile is not self.pidfile:
            pidfile.unlink()
        self._pending = None
        for number in sorted(pending.deferred_signals):
            self.SIG_QUEUE.put_nowait(number)

    def _drain(self, workers: set[int]) -> None:
        for pid in (workers & self.WORKERS.keys()) - self._draining:
            self._draining.add(pid)
            self.WORKERS[pid].set_drain_seconds(self.app.plan.old_worker_seconds)
            self.kill_worker(pid, signal.SIGTERM)
        if self.app.plan.old_worker_seconds is not None:
            self._limit_old_workers()

    def _limit_old_workers(self) -> None:
        """Shorten the time of the oldest workers, so that frequent reloads cannot exhaust the memory."""
        draining = [worker for pid, worker in self.WORKERS.items() if pid in self._draining]
        generations = sorted({worker.generation for worker in draining}, reverse=True)
        for worker in draining:
            newer_generations = generations.index(worker.generation)
            if newer_generations >= OLD_GENERATIONS_MAX // 2:
                # 0 stops the worker at once, and None leaves it only the graceful timeout.
                worker.set_drain_seconds(0 if newer_generations >= OLD_GENERATIONS_MAX else None)
        if len(generations) > OLD_GENERATIONS_MAX // 2:
            log.warning("the workers of %d reloads are still draining; the oldest will stop early", len(generations))
