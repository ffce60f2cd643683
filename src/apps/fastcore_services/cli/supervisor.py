"""Runs services as child processes: starts them in order, restarts them after a crash, and stops them in reverse.

The services that accept traffic therefore stop before their dependencies.
"""

import contextlib
import logging
import math
import os
import select
import signal
import time
from collections.abc import Callable
from pathlib import Path

from fastcore_client._shared.exits import OK, UNAVAILABLE, CommandError
from fastcore_services.cli import process_table
from fastcore_services.cli.child_output import OutputRelay
from fastcore_services.cli.child_process import Child, Run
from fastcore_services.cli.drain import Drain
from fastcore_services.cli.readiness import accepts_connections

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGHUP)
SIGNALS = (*STOP_SIGNALS, signal.SIGUSR1, signal.SIGCHLD)
POLL_SECONDS = 0.05
# The delay before a restart doubles with each crash. It is reset once the child has run for the maximum delay.
RESTART_SECONDS_MIN = 0.25
RESTART_SECONDS_MAX = 10.0
DRAIN_POLL_SECONDS = 1.0
DRAINS_MAX = 3  # Of one child. Frequent reloads must not fill the memory with previous executions.

log = logging.getLogger("fastcore")


class _StopRequestedError(Exception):
    """A stop signal has arrived."""


class Supervisor:
    """A context manager that owns child processes. A stop signal ends the `with` block, which stops the children.

    Args:
        start_seconds: How long a child may take to accept connections.
        stop_seconds: How long each child may take to exit after TERM, before it is killed.
        relay: Labels the output of the children. Without it, they write directly to this process's output.
        reload: Called for HUP. Without it, HUP is a stop signal.
        table: The file in which to keep the process table.
    """

    def __init__(
        self,
        *,
        start_seconds: float,
        stop_seconds: float,
        relay: OutputRelay | None = None,
        reload: Callable[[], None] | None = None,
        table: Path | None = None,
    ):
        self._table = table
        self._start_seconds = start_seconds
        self._stop_seconds = stop_seconds
        self._relay = relay
        self._reload = reload
        self._runs: dict[Child, Run] = {}
        self._restart_delays: dict[Child, float] = {}
        self._drains: dict[Drain, Child] = {}
        self._drain_at = math.inf
        self._watch: Callable[[], float] = lambda: math.inf
        self._watch_at = math.inf
        self.status = OK
        """The exit status of the main child, as a shell would report it. Ctrl-C counts as success."""
        self._is_serving = False
        self.is_reload_pending = False
        # HUP means a reload, unless it comes from a closing terminal. Under nohup, even that does not stop anything.
        self._stops_on_hangup = _has_terminal() and signal.getsignal(signal.SIGHUP) != signal.SIG_IGN

    def __enter__(self) -> Supervisor:
        # The handlers do nothing. Python writes the number of each signal to the pipe, which ends `_pause`.
        self._signals, self._signal_writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self._original_writer = signal.set_wakeup_fd(self._signal_writer)
        self._original_handlers = {number: signal.signal(number, lambda *_: None) for number in SIGNALS}
        self._original_mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTTOU])
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> bool:
        """Stop the children in reverse order, and restore the signal handlers. A stop request is not an error."""
        # A closing terminal sends HUP more than once, which must not count as a second request to stop.
        self._stops_on_hangup = False
        if kind is _StopRequestedError:
            log.info("stopping; press Ctrl-C again to kill the remaining services")
            # One Ctrl-C arrives twice if a wrapper such as an init process also forwards it. Wait for that duplicate
            # and discard it.
            time.sleep(POLL_SECONDS)
            with contextlib.suppress(_StopRequestedError):
                self._pause(0)
        try:
            with contextlib.suppress(_StopRequestedError):
                # A second stop signal ends this loop, and the remaining children are killed below.
                for child, run in reversed(self._runs.items()):
                    self._stop(child, run, *(drain.run for drain in self._drains_of(child)))
        finally:
            for run in (*self._runs.values(), *(drain.run for drain in self._drains)):
                run.kill()
            if self._table is not None:
                with contextlib.suppress(OSError):
                    self._table.unlink()
            if self._relay is not None:
                self._relay.finish()
            for number, handler in self._original_handlers.items():
                signal.signal(number, handler)
            signal.set_wakeup_fd(self._original_writer)
            os.close(self._signals)
            os.close(self._signal_writer)
            signal.pthread_sigmask(signal.SIG_SETMASK, self._original_mask)
        return kind is _StopRequestedError

    def start(self, *children: Child) -> None:
        """Start `children` together, and wait until they are ready. One that is running is stopped first.

        Raises:
            CommandError: A child exited, or did not accept connections in time.
        """
        for child in children:
            if child in self._runs:
                self._stop(child, self._runs[child])
            self._runs[child] = self.launch(child)
            self._restart_delays[child] = RESTART_SECONDS_MIN
            self.record(child, "starting")
        for child in children:
            self._wait_until_ready(child)
            if child.row.state == "starting" and not child.is_observed:
                self.record(child, "running")

    def launch(self, child: Child) -> Run:
        """Start an execution that the caller must kill or pass to `replace`. Raises CommandError."""
        return Run(child, self._relay, self._original_mask)

    def replace(self, child: Child, run: Run, is_busy: Callable[[], bool] | None) -> None:
        """Make `run` the execution of `child`, and let the present one drain for as long as it `is_busy`."""
        self._drain(child, is_busy)
        self._runs[child] = run
        self._restart_delays[child] = RESTART_SECONDS_MIN
        child.process = run.process
        self.record(child, "running")

    def restart(self, children: list[Child], seconds: float) -> None:
        """Send TERM to `children`, and start each again when it has ended, or after `seconds` while it drains.

        Some programs must not run twice, such as a scheduler, and those end quickly. A task worker may need long for
        its last jobs, but it takes no new ones, so its successor does not wait for that.
        """
        previous = {child: self._runs[child] for child in children}
        for child, run in previous.items():
            self._drain(child, None)
            run.restart_at = math.inf  # Its exit is not a crash.

        def start_successors(*, is_late: bool = False) -> bool:
            for child, run in list(previous.items()):
                if is_late or run.has_ended():
                    del previous[child]
                    self._restart_delays[child] = RESTART_SECONDS_MIN
                    self._start_again(child, run)
            return not previous

        self.wait_for(start_successors, seconds)
        start_successors(is_late=True)

    def kill(self, child: Child, reason: str, *, restarts: bool) -> None:
        """Kill a child, with `reason` as its last exit. Unless it `restarts`, it stays down until `start` is called."""
        run = self._runs[child]
        run.kill_reason = reason
        run.kill()
        if restarts:
            self._handle_exit(child, run, run.process.returncode)
        else:
            self.record(child, "exited")
            log.error("%s ended (%s)", child.name, reason)

    def watch(self, check: Callable[[], float]) -> None:
        """Call `check` after each change of the process table, and after the seconds that it has last returned."""
        self._watch = check
        self._watch_at = 0

    def wait_for(self, condition: Callable[[], object], seconds: float) -> None:
        """Supervise the children until `condition` returns a true value, or for at most `seconds`."""
        deadline = time.monotonic() + seconds
        while not condition() and time.monotonic() < deadline:
            self._supervise(2 * POLL_SECONDS)

    def serve(self) -> None:
        """Restart each child that exits, until a stop signal arrives."""
        self._is_serving = True
        while True:
            self._check_children()
            if self.is_reload_pending and self._reload is not None:
                self.is_reload_pending = False
                self._reload()
                continue
            restarts = [run.restart_at for run in self._runs.values() if run.restart_at]
            deadline = min(self._watch_at, self._drain_at, *restarts)
            self._pause(None if deadline == math.inf else max(0, deadline - time.monotonic()))

    def record(self, child: Child, state: process_table.State) -> None:
        """Update the child's row in the process table."""
        row = child.row
        run = self._runs[child]
        process = run.process
        if process.returncode is not None:
            row.pid = None
            row.last_exit = run.kill_reason or describe_exit(process.returncode)
        elif row.pid != process.pid:
            row.pid = process.pid
            row.started_at = time.time()
        row.name = child.name
        row.state = state
        self._watch_at = 0
        self.write_table()

    def write_table(self) -> None:
        """Save the rows of all children."""
        if self._table is not None:
            process_table.write(self._table, (each.row for each in self._runs))

    def _wait_until_ready(self, child: Child) -> None:
        """Supervise the children until `child` listens and is ready. Raises CommandError if it listens too late."""
        deadline = time.monotonic() + self._start_seconds
        for address in child.addresses:
            while not accepts_connections(address):
                self._supervise()
                if time.monotonic() > deadline:
                    message = f"{child.name} did not accept connections at {address} within {self._start_seconds:g} s"
                    raise CommandError(message, UNAVAILABLE)
        # Readiness has no deadline, because recovering a large store can take any amount of time.
        while not child.is_ready():
            self._supervise()
            if time.monotonic() > deadline:
                deadline += self._start_seconds
                log.warning("still waiting for %s to become ready", child.name)

    def _supervise(self, seconds: float = POLL_SECONDS) -> None:
        self._pause(seconds)
        self._check_children()

    def _check_children(self) -> None:
        """Restart the children whose delay has passed, handle those that have exited, and do the periodic work."""
        for child, run in self._runs.items():
            if run.restart_at is not None:
                if time.monotonic() >= run.restart_at:
                    self._restart(child, run)
                continue
            status = run.process.poll()
            if status is None:
                if run.loan is not None:  # The terminal is lent to this child.
                    run.loan.update()
            elif child.row.state != "exited":
                self._handle_exit(child, run, status)
        if time.monotonic() >= self._drain_at:
            self._advance_drains()
        if time.monotonic() >= self._watch_at:
            self._watch_at = math.inf
            seconds = self._watch()
            # If the check has changed the table itself, `record` has asked for another one.
            self._watch_at = min(self._watch_at, time.monotonic() + seconds)

    def _drain(self, child: Child, is_busy: Callable[[], bool] | None) -> None:
        """Begin to end the present execution of `child`."""
        drain = Drain(child.name, self._runs[child], self._seconds_to_stop(child), is_busy)
        self._drains[drain] = child
        for oldest in self._drains_of(child)[:-DRAINS_MAX]:
            oldest.hurry()
        self._advance_drains()

    def _drains_of(self, child: Child) -> list[Drain]:
        return [drain for drain, owner in self._drains.items() if owner is child]

    def _advance_drains(self) -> None:
        for drain in list(self._drains):
            if drain.advance():
                del self._drains[drain]
        self._drain_at = time.monotonic() + DRAIN_POLL_SECONDS if self._drains else math.inf

    def _handle_exit(self, child: Child, run: Run, status: int) -> None:
        """React to the exit of a child: stop everything if it is the main one, and otherwise schedule its restart.

        Raises CommandError if a service has exited during start-up.
        """
        ended = f"{child.name} ended ({run.kill_reason or describe_exit(status)})"
        if child.is_main:
            if status == -signal.SIGINT:
                self.status = OK
            elif status >= 0:
                self.status = status
            else:
                self.status = 128 - status  # Shells report a death by signal as 128 plus the signal's number.
            self.record(child, "exited")
            if run.loan is not None:
                run.loan.end()
            log.info("%s", ended)
            raise _StopRequestedError
        run.kill()
        if child.is_user_command or self._is_serving:
            if time.monotonic() - run.started_at >= RESTART_SECONDS_MAX:  # A long run resets the backoff.
                self._restart_delays[child] = RESTART_SECONDS_MIN
            run.restart_at = time.monotonic() + self._restart_delays[child]
            self.record(child, "restarting")
            log.error("%s; restarting it in %g s", ended, self._restart_delays[child])
        else:
            message = f"{ended} during start-up; its log above has the cause"
            raise CommandError(message, status if status > 0 else UNAVAILABLE)

    def _restart(self, child: Child, previous: Run) -> None:
        """Start a child that has crashed, and double the delay before its next restart."""
        self._restart_delays[child] = min(2 * self._restart_delays[child], RESTART_SECONDS_MAX)
        self._start_again(child, previous, is_after_crash=True)

    def _start_again(self, child: Child, previous: Run, *, is_after_crash: bool = False) -> None:
        try:
            self._runs[child] = self.launch(child)
        except CommandError as error:
            # The cause, such as a lack of memory, may pass, so the other children keep running.
            delay = self._restart_delays[child]
            previous.restart_at = time.monotonic() + delay
            self.record(child, "restarting")
            log.error("%s; trying again in %g s", error, delay)
            return
        if is_after_crash:
            child.row.restarts += 1
        self.record(child, "starting" if child.is_observed else "running")

    def _pause(self, seconds: float | None) -> None:
        """Wait until a signal or output arrives, or for at most `seconds`, and handle it."""
        poller = select.poll()
        poller.register(self._signals, select.POLLIN)
        if self._relay is not None:
            poller.register(self._relay, select.POLLIN)
        timeout_ms = None if seconds is None else seconds * 1000
        ready = dict(poller.poll(timeout_ms))
        if self._relay is not None:
            self._relay.copy()
        if self._signals not in ready:
            return
        for number in os.read(self._signals, 4096):  # Each byte is the number of a signal.
            if number == signal.SIGUSR1:  # Forward the log rotation signal, which would kill most other programs.
                for child in self._runs:
                    if not child.is_user_command:
                        child.send_signal(signal.SIGUSR1)
            elif number == signal.SIGHUP and self._reload is not None and not self._has_hung_up():
                self.is_reload_pending = True
            elif number in STOP_SIGNALS:
                raise _StopRequestedError

    def _has_hung_up(self) -> bool:
        """Return whether the terminal has been closed, which also sends HUP."""
        return self._stops_on_hangup and not _has_terminal()

    def _stop(self, child: Child, *runs: Run) -> None:
        """Send TERM to executions of a child, wait until the timeout, and then kill what is left of their groups."""
        seconds = self._seconds_to_stop(child)
        deadline = time.monotonic() + seconds
        while remaining := [run for run in runs if not run.has_ended()]:
            for run in remaining:
                run.terminate()
            if time.monotonic() > deadline:
                log.warning("%s did not stop within %g s; killing it", child.name, seconds)
                break
            self._pause(POLL_SECONDS)
        for run in runs:
            run.kill()

    def _seconds_to_stop(self, child: Child) -> float:
        return max(self._stop_seconds, child.stop_seconds)


def describe_exit(status: int) -> str:
    """Describe the return code of a process."""
    if status >= 0:
        return f"exit status {status}"
    for known in signal.Signals:
        if known == -status:
            return f"signal {known.name.removeprefix('SIG')}"
    return f"signal {-status}"


def _has_terminal() -> bool:
    with contextlib.suppress(OSError):
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
        return True
    return False
