"""Starts `fastcore` commands by forking a process that has already imported them.

Imports are most of the CPU time that a service needs to start, and the tests start many services. A
fork server imports exactly what one subcommand imports, and then forks a child that calls `main()` for each request.
The children of one server share Python's hash seed, and /proc shows the server's command line and environment for them.
"""

import contextlib
import ctypes
import gc
import importlib
import json
import os
import re
import resource
import runpy
import select
import signal
import socket
import subprocess
import sys
import threading
import weakref
from collections.abc import Mapping, Sequence
from pathlib import Path

MAIN = "fastcore_services.cli.main"
FASTCORE = (sys.executable, "-m", MAIN)
SYS_PIDFD_OPEN = 434  # Builds of Python for an old glibc, such as conda-forge's, lack os.pidfd_open.
MAX_REQUEST_BYTES = 128 * 1024
READ_AFTER_IMPORTS = "FASTCORE_", "PYTEST_", "STATE_DIRECTORY"
"""Any other variable might affect the interpreter or a library, so each of its values costs another fork server."""
LIMITS = [getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_")]


class ForkedProcess:
    """A child of a fork server, with the parts of `subprocess.Popen` that tests use."""

    def __init__(self, args: Sequence[str], output: int, status: socket.socket):
        self.args = args
        self._status = status
        weakref.finalize(self, status.close)
        self.stdout = os.fdopen(output, "rb")
        self.pid = int(status.recv(32))

    def wait(self, timeout: float | None = None) -> int:
        poller = select.poll()
        poller.register(self._status, select.POLLIN)
        if not poller.poll(None if timeout is None else timeout * 1000):
            raise subprocess.TimeoutExpired(self.args, timeout or 0)
        return int(self._status.recv(32, socket.MSG_PEEK))  # The status stays available to later calls.

    def poll(self) -> int | None:
        try:
            return self.wait(0)
        except subprocess.TimeoutExpired:
            return None

    returncode = property(poll)

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):  # The server has reaped the process but not reported it yet.
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class ForkServers:
    """The fork servers of one pytest process: one for each subcommand and inherited process state."""

    def __init__(self) -> None:
        self.is_enabled = False
        """False outside pytest, because the benchmarks in perf/ must measure processes as users start them."""
        self._servers: dict[object, tuple[subprocess.Popen[bytes], socket.socket]] = {}
        self._lock = threading.Lock()

    def can_start(self, command: Sequence[str], environment: Mapping[str, str]) -> bool:
        """Return whether a fork is equivalent to exec. A preloaded library would initialise itself only once."""
        return self.is_enabled and tuple(command[:3]) == FASTCORE and "LD_PRELOAD" not in environment

    def start(self, command: Sequence[str], environment: Mapping[str, str]) -> ForkedProcess:
        """Run `command` in a new session. Its standard output and standard error go to the result's `stdout`."""
        arguments = command[len(FASTCORE) :]
        fixed = {name: value for name, value in environment.items() if not name.startswith(READ_AFTER_IMPORTS)}
        (output, their_output) = os.pipe()
        (status, their_status) = _socket_pair()
        with self._lock, their_status:
            key = (arguments[0], frozenset(fixed.items()), _inherited_state())
            if key not in self._servers:
                ours, theirs = _socket_pair()
                with theirs:
                    server = [sys.executable, "-m", __name__, arguments[0]]
                    process = subprocess.Popen(server, stdin=theirs, env=fixed, start_new_session=True)
                self._servers[key] = process, ours
            request = json.dumps([arguments, dict(environment)]).encode()
            socket.send_fds(self._servers[key][1], [request], [their_output, their_status.fileno()])
            os.close(their_output)
        return ForkedProcess(command, output, status)

    def pids(self) -> set[int]:
        return {server.pid for server, _ in self._servers.values()}

    def close(self) -> None:
        while self._servers:
            _, (server, requests) = self._servers.popitem()
            server.kill()
            server.wait()
            requests.close()


def _socket_pair() -> tuple[socket.socket, socket.socket]:
    return socket.socketpair(type=socket.SOCK_SEQPACKET)


def _inherited_state() -> object:
    """Return the attributes that a child would inherit from the calling thread, and that tests change."""
    thread = Path("/proc/thread-self")
    fields = re.findall(r"^(?:Umask|Uid|Cpus_allowed|SigIgn):.*", (thread / "status").read_text(), re.MULTILINE)
    links = [(thread / name).readlink() for name in ("cwd", "ns/mnt", "ns/net")]
    return *fields, *links, *map(resource.getrlimit, LIMITS)


def _serve() -> None:
    """Fork for each request on standard input, and report each child's PID and exit status. Only children return."""
    requests = socket.socket(fileno=os.dup(0))
    os.dup2(null := os.open(os.devnull, os.O_RDONLY), 0)
    os.close(null)
    statuses: dict[int, tuple[int, int]] = {}  # A child's PID and status socket, by its pidfd.
    while True:
        for ready in select.select([requests.fileno(), *statuses], [], [])[0]:
            if ready in statuses:
                pid, status = statuses.pop(ready)
                _report(status, os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
                os.close(status)
                os.close(ready)
                continue
            request, descriptors, _, _ = socket.recv_fds(requests, MAX_REQUEST_BYTES, 2)
            if not request:
                sys.exit()
            output, status = descriptors
            if pid := os.fork():
                os.close(output)
                statuses[ctypes.CDLL(None).syscall(SYS_PIDFD_OPEN, pid, 0)] = pid, status
                continue
            os.setsid()
            _report(status, os.getpid())  # From now on, the test may signal the process group.
            os.dup2(output, 1)
            os.dup2(output, 2)
            requests.close()
            for descriptor in (output, status, *statuses, *(other for _, other in statuses.values())):
                os.close(descriptor)
            sys.argv[1:], environment = json.loads(request)
            os.environ.update(environment)
            return


def _report(status: int, number: int) -> None:
    with contextlib.suppress(ConnectionError):  # The test has discarded the process object.
        os.write(status, b"%d" % number)


FORK_SERVERS = ForkServers()

if __name__ == "__main__":
    gc.disable()  # As main() does during its imports.
    importlib.import_module(MAIN).parser(sys.argv[1:])
    del sys.modules[MAIN]
    _serve()
    # This has the effect of `python -m`, including the `sys.argv[0]` that a binary upgrade executes.
    runpy.run_module(MAIN, run_name="__main__", alter_sys=True)
