"""The supervisor's side of any process that runs application code: its control socket, its output and its end."""

import contextlib
import math
import os
import secrets
import signal
import socket

from msgspec import Struct

from fastcore_client._worker import crash_report, messages, process_tree
from fastcore_client._worker.output import Relay, outputs
from fastcore_client._worker.settings import GroupConfig

# Maximum number of reads that drain an exited process's output. Its subprocesses could keep writing forever.
FINAL_READS_MAX = 100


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


class ProcessHandle:
    """A subclass starts the process with the descriptors `_child_fds`, and then closes them."""

    def __init__(self, group: GroupConfig):
        self.group = group
        self.tag = secrets.token_hex(8)
        """Marks the environment of the process and its subprocesses."""
        self.pid = 0
        """0 until the process is known. If it never starts, its control socket ends."""
        self.process = process_tree.Process(0, 0)
        self.killed: ExitCause | None = None
        self.tail = crash_report.Tail()
        self.control, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.control.setblocking(False)
        self.relays = [Relay(output) for output in outputs()]
        """Standard output and standard error."""
        self._child_fds = [theirs.detach(), *(relay.child_fd for relay in self.relays)]
        self._oom_kills = crash_report.oom_kills()

    def adopt(self, pid: int) -> None:
        """Record the process's id. It is safe to signal until `wait` reaps the process."""
        with contextlib.suppress(ChildProcessError):  # It has died and been reaped as an unknown orphan.
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            self.pid = pid
            self.process = process_tree.find(pid) or process_tree.Process(pid, 0)

    def receive(self) -> tuple[messages.FromChild | None, list[int]]:
        """Read one message and its file descriptors. It is None at end of file. Raises BlockingIOError."""
        try:
            packet, fds, _, _ = socket.recv_fds(self.control, messages.PACKET_MAX, maxfds=1)
        except ConnectionResetError:
            return None, []
        message = messages.from_child(packet) if packet else None
        return message, fds

    def forward(self, relay: Relay) -> bytes | None:
        """Forward output like `Relay.forward`, and keep the last lines of standard error for a crash report."""
        data = relay.forward()
        _, stderr_relay = self.relays
        if data and relay is stderr_relay:
            self.tail.feed(data)
        return data

    def kill(self, cause: ExitCause) -> None:
        """Kill the process and its subprocesses, and record `cause` as the reason, unless it was killed earlier."""
        if self.killed is not None:
            return
        self.killed = cause
        if not self.pid:
            self.control.shutdown(socket.SHUT_RDWR)  # A process that starts later exits instead of being adopted.
            return
        # Freeze the process first, and kill it last. As long as it exists, subprocesses that have left its session can
        # still be found through their parent.
        os.kill(self.pid, signal.SIGSTOP)
        process_tree.kill_tree([self.process], self.tag, self.process.started, spare=self.pid)
        os.kill(self.pid, signal.SIGKILL)

    def wait(self) -> tuple[int, ExitCause]:
        """Reap the exited process and kill its subprocesses. Return its status, as in `Popen.returncode`, and cause."""
        for relay in self.relays:
            for _ in range(FINAL_READS_MAX):  # The limit is needed because subprocesses could keep writing forever.
                if not self.forward(relay):
                    break
            relay.flush(math.inf)  # An incomplete last line is forwarded without the usual wait.
            os.close(relay.fd)
        self.control.close()
        if not self.pid:
            return 1, self.killed or ExitCause("NotStarted", "the process could not be started")
        process_tree.kill_tree([self.process], self.tag, self.process.started)
        _, wait_status, usage = os.wait4(self.pid, 0)
        status = os.waitstatus_to_exitcode(wait_status)
        oom_kills = crash_report.oom_kills() - self._oom_kills
        if self.killed is not None:
            return status, self.killed
        errtype, reason = crash_report.describe_exit(status, usage.ru_maxrss, oom_kills)
        return status, ExitCause(errtype, reason, crash=True)
