"""The supervisor's side of the guardian, a process that cleans up after a supervisor that was killed."""

import contextlib
import fcntl
import logging
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterable

from fastcore_client._worker import process_tree
from fastcore_client._worker.process_tree import Process

log = logging.getLogger("fastcore.tasks.worker")

SEND_SECONDS = 1.0  # A guardian is replaced if its socket stays full for this long.


class Guardian:
    def __init__(self) -> None:
        self._socket, self._group = _start()
        self._kill_pipes: dict[bytes, tuple[int, int]] = {}
        """The pipe from `_create_kill_pipe` of each child, by its `pid:start time:tag`."""

    def update(self, children: Iterable[tuple[Process, str]]) -> None:
        """Send the current children and their tags to the guardian. Replace it if it is dead or stuck."""
        current = {f"{process.pid}:{process.started}:{tag}".encode(): process for process, tag in children}
        added = current.keys() - self._kill_pipes.keys()
        removed = self._kill_pipes.keys() - current.keys()
        for entry in removed:
            for fd in self._kill_pipes.pop(entry):
                os.close(fd)
        self._kill_pipes |= {entry: _create_kill_pipe(current[entry].pid) for entry in added}
        try:
            # The guardian tells a removal from an addition by the missing pipe. The probe detects a dead guardian even
            # if nothing has changed.
            self._send([*removed, *added, process_tree.PROBE])
        except (ConnectionError, TimeoutError):
            log.warning("the guardian process has exited or is not responding; starting another")
            self.close()
            self._socket, self._group = _start()
            with contextlib.suppress(ConnectionError, TimeoutError):  # The next update starts yet another.
                self._send(self._kill_pipes)

    def _send(self, entries: Iterable[bytes]) -> None:
        """Send each entry with its kill pipe, if any. If the guardian is stuck, kill it and raise TimeoutError."""
        try:
            for entry in entries:
                socket.send_fds(self._socket, [entry], self._kill_pipes.get(entry, ()))
        except TimeoutError:
            # If the guardian resumed after its socket was closed, it would kill the children.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._group, signal.SIGKILL)
            raise

    def close(self) -> None:
        self._socket.close()


def _create_kill_pipe(group: int) -> tuple[int, int]:
    """Return a pipe that makes the kernel kill a process group once no process has the pipe open.

    The supervisor and the guardian hold both ends, so this covers the case that both are killed. Whichever end is
    closed first, the other reports it with its I/O signal. The kernel does not confuse the group with a later one.
    """
    pipe = os.pipe()
    for fd in pipe:
        fcntl.fcntl(fd, fcntl.F_SETOWN, -group)  # A negative owner is a process group.
        fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(fd, fcntl.F_SETFL, os.O_ASYNC)
    return pipe


def _start() -> tuple[socket.socket, int]:
    """Start a guardian. Return the socket that is connected to its standard input, and its process group."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    ours.settimeout(SEND_SECONDS)
    # The flags keep the script's directory, the environment and site-packages out of the guardian's imports.
    command = [sys.executable, "-P", "-I", "-S", process_tree.__file__]
    with theirs:
        launcher = subprocess.Popen(command, stdin=theirs.fileno(), stdout=subprocess.DEVNULL, start_new_session=True)
    if launcher.wait():  # The launcher forks the guardian, and exits with 0 once that is running.
        raise subprocess.CalledProcessError(launcher.returncode, command)
    return ours, launcher.pid
