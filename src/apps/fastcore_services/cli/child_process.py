"""Describes a supervised child, and starts and kills one execution of it.

Each child leads its own process group, so Ctrl-C does not reach it unless it owns the terminal.
"""

import contextlib
import fcntl
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from fastcore_client._shared.exits import UNAVAILABLE, CommandError
from fastcore_client._shared.units import Address
from fastcore_services.cli import forked_command, terminal
from fastcore_services.cli.child_output import OutputRelay
from fastcore_services.cli.process_group import group_members, topmost_members
from fastcore_services.cli.process_table import Row


@dataclass(slots=True, eq=False)
class Child:
    """A supervised process: its name, its command, and the addresses that it will listen on."""

    name: str
    command: Sequence[str]
    addresses: Sequence[Address] = ()
    environment: Mapping[str, str | None] = field(default_factory=dict)
    """Changes to the supervisor's own environment. None removes a variable."""
    is_ready: Callable[[], bool] = lambda: True
    """The readiness probe. An open port is not enough, because gunicorn listens before its workers have started."""
    pass_fds: Sequence[int] = ()
    """File descriptors that the child inherits."""
    stop_seconds: float = 0
    """How long the child may take to exit after TERM, if it needs longer than the supervisor's default."""
    is_forked: bool = False
    """Whether `command` is `fastcore ...`, to be run in a fork of the supervisor, without exec."""
    is_user_command: bool = False
    """A user's command may be a shell, so its whole group counts. It is also restarted during start-up."""
    is_main: bool = False
    """The main child inherits the standard streams and owns the terminal. Its exit stops the supervisor."""
    is_observed: bool = False
    """Whether the caller records when the child is running, because only it knows where the child listens."""
    row: Row = field(default_factory=Row)
    """The child's entry in the process table. The supervisor fills in its name and state."""
    process: subprocess.Popen[bytes] | None = field(default=None, repr=False)

    def adopt_command(self, other: Child) -> None:
        """Use the command line and the variables of `other` from the next start on."""
        self.command = other.command
        self.environment = other.environment
        self.stop_seconds = other.stop_seconds
        self.row.command = other.row.command

    def send_signal(self, number: int) -> None:
        """Send a signal to the child's main process, if it is running."""
        if self.process is not None:
            self.process.send_signal(number)


class Run:
    """One execution of `child`, which starts with the signal mask `mask`. Raises CommandError if it cannot start."""

    def __init__(self, child: Child, relay: OutputRelay | None, mask: Iterable[int]):
        # Only this process keeps the write end of the pipe. When that closes, even by SIGKILL, the kernel sends the
        # read end's I/O signal to the child's process group.
        self._kill_pipe: tuple[int, ...] = os.pipe()
        reader = self._kill_pipe[0]
        variables = {**os.environ, **child.environment}
        environment = {name: value for name, value in variables.items() if value is not None}

        def prepare() -> None:
            # This runs in the child, between fork and exec. Have the kernel send SIGKILL, instead of SIGIO, to the
            # child's process group (a negative owner) when the supervisor's end of the pipe closes.
            fcntl.fcntl(reader, fcntl.F_SETOWN, -os.getpid())
            fcntl.fcntl(reader, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(reader, fcntl.F_SETFL, os.O_ASYNC)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            if child.is_forked:
                # Run the command here instead of calling exec. This never returns. It closes Popen's error pipe, which
                # Popen takes for a successful exec.
                forked_command.run(child.command[1:], environment, [*child.pass_fds, reader])

        owns_terminal = child.is_main and terminal.is_controlling()
        output = None if relay is None or child.is_main else subprocess.PIPE
        # File watchers such as esbuild's exit at the end of their input, so a user's command gets a silent pipe.
        source = subprocess.PIPE if child.is_user_command else subprocess.DEVNULL
        try:
            self.process = subprocess.Popen(
                child.command,
                env=environment,
                stdin=None if child.is_main else source,
                stdout=output,
                stderr=output,
                start_new_session=not owns_terminal,
                process_group=0 if owns_terminal else None,
                pass_fds=[*child.pass_fds, reader],
                restore_signals=not child.is_forked,
                preexec_fn=prepare,
            )
            child.process = self.process
        except OSError as error:
            for fd in self._kill_pipe:
                os.close(fd)
            raise CommandError(f"cannot start {child.name}: {error}", UNAVAILABLE) from None
        self.started_at = time.monotonic()
        self.restart_at: float | None = None
        self.kill_reason: str | None = None
        """Why the supervisor has killed the process, which its exit status would not tell."""
        self._is_user_command = child.is_user_command
        self._terminated: set[int] = set()
        self.loan = terminal.TerminalLoan(self.process.pid) if owns_terminal else None
        if self.loan is not None:
            self.loan.update()
        if relay is not None and output:
            relay.add(child.name, self.process)

    def terminate(self) -> None:
        """Ask the child to exit. Call this repeatedly until it has ended; no process gets TERM twice.

        A master must stop its workers itself: those of Celery would drop their jobs on TERM. But a shell does not pass
        the signal on, and a wrapper may exit without doing so, so their children get it from here.
        """
        is_first_call = not self._terminated
        if self._is_user_command and self._kill_pipe:
            # The commands that a shell starts later belong to its handler of TERM.
            pids = topmost_members(self.process.pid, through_shells=is_first_call)
        else:
            pids = [self.process.pid] if self.process.poll() is None else []
        for pid in pids:
            if pid not in self._terminated:
                self._terminated.add(pid)
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.kill(pid, signal.SIGTERM)
        if is_first_call and self._is_user_command:
            self.signal_group(signal.SIGCONT)  # It may be suspended.

    def has_ended(self) -> bool:
        """Return whether the child has exited, including the whole group of a user's command."""
        if self.process.poll() is None:
            return False
        return not (self._is_user_command and self._kill_pipe and group_members(self.process.pid))

    def signal_group(self, number: int) -> None:
        """Send a signal to the child's whole process group."""
        if self._kill_pipe:  # After `kill`, another process may have the group's ID.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self.process.pid, number)

    def kill(self) -> None:
        """Kill the child's whole process group. Workers that outlive their master would keep its ports and locks."""
        self.signal_group(signal.SIGKILL)
        for fd in self._kill_pipe:
            os.close(fd)
        self._kill_pipe = ()
        self.process.wait()
        if self.process.stdin is not None:
            self.process.stdin.close()
        if self.loan is not None:
            self.loan.end()
