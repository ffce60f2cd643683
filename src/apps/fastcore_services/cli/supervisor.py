"""Runs services as child processes: starts them in order, restarts them after a crash, and stops them in reverse.

Each child runs in its own session, so Ctrl-C reaches only the supervisor. It can then stop the services that accept
traffic before their dependencies.
"""

import contextlib
import fcntl
import logging
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from fastcore_client._shared.exits import UNAVAILABLE, CommandError
from fastcore_client._shared.units import Address
from fastcore_services.cli import process_table
from fastcore_services.cli.child_output import OutputRelay

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGHUP, signal.SIGUSR1)
POLL_SECONDS = 0.05
# The delay before a restart doubles with each crash. It is reset once the child has run for the maximum delay.
RESTART_SECONDS_MIN, RESTART_SECONDS_MAX = 0.25, 30.0

log = logging.getLogger("fastcore")


@dataclass(slots=True, eq=False)
class Child:
    """A supervised service: its name, its command, and the addresses that it will listen on."""

    name: str
    command: Sequence[str]
    addresses: Sequence[Address] = ()
    environment: Mapping[str, str | None] = field(default_factory=dict)
    """Changes to the supervisor's own environment. None removes a variable."""
    is_ready: Callable[[], bool] = lambda: True
    """The readiness probe. An open port is not enough, because gunicorn listens before its workers have started."""
    pass_fds: Sequence[int] = ()
    """File descriptors that the child inherits."""
    directory: str | None = None
    """The child's working directory, if it differs from the supervisor's."""
    stop_seconds: float = 0
    """How long the child may take to exit after TERM, if it needs longer than the supervisor's default."""
    row: process_table.Row = field(default_factory=process_table.Row)
    """The child's entry in the process table. The supervisor fills in its name and state."""
    process: subprocess.Popen[bytes] | None = field(default=None, repr=False)

    def send_signal(self, number: int) -> None:
        """Send a signal to the child's main process, if it is running."""
        if self.process is not None:
            self.process.send_signal(number)


@dataclass(slots=True)
class _Run:
    """One execution of a child."""

    process: subprocess.Popen[bytes]
    kill_pipe: tuple[int, ...]
    started_at: float
    restart_delay: float
    restart_at: float | None = None

    def kill(self) -> None:
        """Kill the child's whole process group. Workers that outlive their master would keep its ports and locks."""
        if self.kill_pipe:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self.process.pid, signal.SIGKILL)
        for fd in self.kill_pipe:
            os.close(fd)
        self.kill_pipe = ()
        self.process.wait()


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
        self._start_seconds, self._stop_seconds, self._relay, self._reload = start_seconds, stop_seconds, relay, reload
        self._runs: dict[Child, _Run] = {}
        self._is_serving = self._is_reload_pending = False
        self._stops_on_hangup = _has_terminal() and signal.getsignal(signal.SIGHUP) != signal.SIG_IGN

    def __enter__(self) -> "Supervisor":
        self._original_mask = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> bool:
        if kind is _StopRequestedError:
            log.info("stopping; press Ctrl-C again to kill the remaining services")
            # One Ctrl-C arrives twice if a wrapper such as an init process also forwards it.
            with contextlib.suppress(_StopRequestedError):
                self._pause()
        try:
            with contextlib.suppress(_StopRequestedError):
                for child, run in reversed(self._runs.items()):
                    self._stop(child, run)
        finally:
            for run in self._runs.values():
                run.kill()
            if self._table is not None:
                with contextlib.suppress(OSError):
                    self._table.unlink()
            if self._relay is not None:
                self._relay.close()
            while signal.sigtimedwait(SIGNALS, 0):
                pass
            signal.pthread_sigmask(signal.SIG_SETMASK, self._original_mask)
        return kind is _StopRequestedError

    def start(self, *children: Child) -> None:
        """Start `children` together, and wait until they are ready.

        Raises:
            CommandError: A child exited, or did not accept connections in time.
        """
        for child in children:
            self._runs[child] = self._spawn(child, RESTART_SECONDS_MIN)
            self._record(child, "starting")
        for child in children:
            self._wait_until_ready(child)
            self._record(child, "running")

    def run_once(self, child: Child, seconds: float) -> int | None:
        """Run `child` to its end and return its exit status, or kill it after `seconds` and return None."""
        run = self._spawn(child, 0)
        try:
            while (status := run.process.poll()) is None and time.monotonic() < run.started_at + seconds:
                self._supervise()
            return status
        finally:
            run.kill()

    def serve(self) -> None:
        """Restart each child that exits, until a stop signal arrives."""
        self._is_serving = True
        while True:
            self._supervise()
            if self._is_reload_pending and self._reload is not None:
                self._is_reload_pending = False
                self._reload()

    def _record(self, child: Child, state: process_table.State) -> None:
        row, process = child.row, self._runs[child].process
        if process.returncode is not None:
            row.pid, row.last_exit = None, describe_exit(process.returncode)
        elif row.pid != process.pid:
            row.pid, row.started_at = process.pid, time.time()
        row.name, row.state = child.name, state
        if self._table is not None:
            process_table.write(self._table, (each.row for each in self._runs))

    def _spawn(self, child: Child, restart_delay: float) -> _Run:
        # Only this process keeps the write end of the pipe. When that closes, even by SIGKILL, the kernel sends the
        # read end's I/O signal to the child's process group.
        kill_pipe = reader, _ = os.pipe()

        def prepare() -> None:
            fcntl.fcntl(reader, fcntl.F_SETOWN, -os.getpid())
            fcntl.fcntl(reader, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(reader, fcntl.F_SETFL, os.O_ASYNC)
            signal.pthread_sigmask(signal.SIG_SETMASK, self._original_mask)

        output = None if self._relay is None else subprocess.PIPE
        try:
            child.process = subprocess.Popen(
                child.command,
                cwd=child.directory,
                env={name: value for name, value in {**os.environ, **child.environment}.items() if value is not None},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
                pass_fds=[*child.pass_fds, reader],
                preexec_fn=prepare,
            )
        except OSError as error:
            for fd in kill_pipe:
                os.close(fd)
            raise CommandError(f"cannot start {child.name}: {error}", UNAVAILABLE) from None
        if self._relay is not None:
            self._relay.add(child.name, child.process)
        return _Run(child.process, kill_pipe, time.monotonic(), restart_delay)

    def _wait_until_ready(self, child: Child) -> None:
        deadline = time.monotonic() + self._start_seconds
        for address in child.addresses:
            while not _accepts_connections(address):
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

    def _supervise(self) -> None:
        """Wait briefly, and then handle signals and the children that have exited."""
        self._pause()
        now = time.monotonic()
        for child, run in self._runs.items():
            if run.restart_at is not None:
                if now >= run.restart_at:
                    self._restart(child, run)
            elif (status := run.process.poll()) is not None:
                run.kill()
                ended = f"{child.name} ended ({describe_exit(status)})"
                if not self._is_serving:
                    message = f"{ended} during start-up; its log above has the cause"
                    raise CommandError(message, status if status > 0 else UNAVAILABLE)
                if now - run.started_at >= RESTART_SECONDS_MAX:
                    run.restart_delay = RESTART_SECONDS_MIN
                run.restart_at = now + run.restart_delay
                self._record(child, "restarting")
                log.error("%s; restarting it in %g s", ended, run.restart_delay)

    def _restart(self, child: Child, previous: _Run) -> None:
        delay = min(2 * previous.restart_delay, RESTART_SECONDS_MAX)
        try:
            self._runs[child] = self._spawn(child, delay)
            child.row.restarts += 1
            self._record(child, "running")
        except CommandError as error:
            # The cause, such as a lack of memory, may pass, so the other children keep running.
            previous.restart_delay, previous.restart_at = delay, time.monotonic() + delay
            log.error("%s; trying again in %g s", error, delay)

    def _pause(self) -> None:
        """Relay output for a moment, and then handle the pending signals."""
        if self._relay is None:
            time.sleep(POLL_SECONDS)
        else:
            self._relay.copy(POLL_SECONDS)
        # Poll with a zero timeout. CPython's sigtimedwait() returns an uninitialized result if a non-zero timeout
        # expires while the call is interrupted, for example by Ctrl-Z.
        while received := signal.sigtimedwait(SIGNALS, 0):
            if received.si_signo == signal.SIGUSR1:  # Forward the log rotation signal.
                for child in self._runs:
                    child.send_signal(signal.SIGUSR1)
            elif received.si_signo == signal.SIGHUP and self._reload is not None and not self._has_hung_up():
                self._is_reload_pending = True
            else:
                raise _StopRequestedError

    def _has_hung_up(self) -> bool:
        """Return whether the terminal has been closed, which also sends HUP."""
        return self._stops_on_hangup and not _has_terminal()

    def _stop(self, child: Child, run: _Run) -> None:
        # A closing terminal sends HUP more than once, which must not count as a second request to stop.
        self._stops_on_hangup = False
        run.process.terminate()
        seconds = max(self._stop_seconds, child.stop_seconds)
        deadline = time.monotonic() + seconds
        while run.process.poll() is None:
            if time.monotonic() > deadline:
                log.warning("%s did not stop within %g s; killing it", child.name, seconds)
                break
            self._pause()
        run.kill()


def describe_exit(status: int) -> str:
    """Describe the return code of a process."""
    if status >= 0:
        return f"exit status {status}"
    return f"signal {next((each.name[3:] for each in signal.Signals if each == -status), -status)}"


def passes_readyz(address: Address) -> bool:
    """Return whether GET /readyz at `address` gets any status but 503."""
    with contextlib.suppress(OSError), _connect(address) as client, client.makefile("rb") as stream:
        client.sendall(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        response = stream.read()
        return response.startswith(b"HTTP/1.") and response[9:12] != b"503"
    return False


def has_worker(address: Address) -> bool:
    """Return whether a process takes connections from the listening socket at `address`, without sending a request."""
    with contextlib.suppress(OSError), _connect(address) as client:
        client.shutdown(socket.SHUT_WR)
        client.recv(1)
        return True
    return False


def _has_terminal() -> bool:
    with contextlib.suppress(OSError):
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
        return True
    return False


@contextlib.contextmanager
def _connect(address: Address) -> Iterator[socket.socket]:
    family = socket.AF_UNIX if address.path else socket.AF_INET6 if ":" in address.host else socket.AF_INET
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(address.host, address.host)  # noqa: S104
    with socket.socket(family, socket.SOCK_STREAM) as client:
        client.settimeout(1)
        client.connect(address.path or (host, address.port))
        yield client


def _accepts_connections(address: Address) -> bool:
    with contextlib.suppress(OSError), _connect(address):
        return True
    return False
