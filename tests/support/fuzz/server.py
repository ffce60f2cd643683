"""A server under test, which is observed only from outside: through /proc, its log and an HTTP request."""

import contextlib
import http.client
import os
import re
import signal
import ssl
import subprocess
import time
from functools import partial
from pathlib import Path

from tests.support.processes import children, descendants
from tests.support.waiting import eventually

HANG_CPU_SECONDS = 8
"""This is below the servers' timeouts of 10 s, which would end a busy loop and hide it."""
WAIT_SECONDS = 900
"""A fuzzer at a low priority may get almost no CPU time. Under pytest, the test's own timeout applies first."""
FAILURES = re.compile(
    # grpcio logs tracebacks for some faults of its clients. Those count only if they pass through our code.
    r'Traceback \(most recent(?!.*\n.*"src/python/grpcio/)|File ".*/fastcore'
    r"|Exception ignored|Fatal Python error|was sent SIG|exited with code|WORKER TIMEOUT"
)


class Activity:
    """Tells cheaply whether a process has work to do. Its main thread must be the one that reads the sockets."""

    def __init__(self, pid: int):
        threads = [pid, *{int(task.name) for task in Path(f"/proc/{pid}/task").iterdir()} - {pid}]
        self._states = [os.open(f"/proc/{pid}/task/{thread}/stat", os.O_RDONLY) for thread in threads]
        self._cpu_clock = ~pid << 3 | 2  # This is the result of clock_getcpuclockid(3), which Python lacks.
        self._cpu_time_when_idle = 0

    def is_busy(self) -> bool:
        if self._runs(self._states[0]):
            return True
        with contextlib.suppress(OSError):
            while (cpu_time := time.clock_gettime_ns(self._cpu_clock)) != self._cpu_time_when_idle:
                if any(map(self._runs, self._states)):
                    return True
                self._cpu_time_when_idle = cpu_time
        return False

    @staticmethod
    def _runs(state: int) -> bool:
        try:
            return os.pread(state, 64, 0).rpartition(b") ")[2][0] in b"RD"
        except ProcessLookupError:
            return False

    def close(self) -> None:
        for state in self._states:
            os.close(state)


class Server:
    """Runs `command`, which must answer /readyz and /livez on `http_port`. Every failure is an AssertionError."""

    def __init__(
        self,
        command: list[str],
        http_port: int,
        directory: Path,
        environment: dict[str, str],
        tls: ssl.SSLContext | None,
    ):
        self._http_port = http_port
        self._tls = tls
        self.databases: list[int] = []
        """The process IDs of other servers, whose work counts as that of this one."""
        log = directory / f"{http_port}.log"
        with log.open("ab") as output:
            # The server stays in our session, and thereby keeps our scheduling priority.
            self._process = subprocess.Popen(
                ["setpriv", "--pdeathsig", "TERM", *command],
                stdout=output,
                stderr=output,
                cwd=directory,
                env=environment,
                process_group=0,
            )
        self._log = log.open(errors="replace")
        self._workers: set[int] = set()
        self._activities: list[Activity] = []

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            assert self._process.poll() is None, f"the server exited:\n{self._log.read()}"
            return self._responds("/readyz")

        eventually(is_ready, "the server to start", WAIT_SECONDS)
        self._workers = children(self._process.pid)
        self.probe()

    def _responds(self, path: str) -> bool:
        connect = partial(http.client.HTTPSConnection, context=self._tls) if self._tls else http.client.HTTPConnection
        client = connect("127.0.0.1", self._http_port, timeout=WAIT_SECONDS)
        with contextlib.closing(client), contextlib.suppress(OSError):
            client.request("GET", path)
            return client.getresponse().status == 200
        return False

    def probe(self) -> None:
        """Verify that the server responds, and start to watch any threads that it has created."""
        assert self._responds("/livez"), f"the server does not respond:\n{self._log.read()}"
        self._forget_processes()
        for pid in self._processes() - {self._process.pid, *self.databases}:
            with contextlib.suppress(OSError):
                self._activities.append(Activity(pid))

    def _processes(self) -> set[int]:
        return descendants(self._process.pid).union(*map(descendants, self.databases))

    def _forget_processes(self) -> None:
        while self._activities:
            self._activities.pop().close()

    def wait_until_idle(self) -> None:
        """Wait until every thread sleeps. A write to a loopback socket wakes its reader before it returns."""
        polls = 0
        deadline = 0.0
        while any(activity.is_busy() for activity in self._activities):
            polls += 1
            if polls < 10:
                os.sched_yield()  # This usually suffices if the server shares our CPU.
            elif polls < 100:
                time.sleep(polls * 2e-5)
            else:
                time.sleep(0.02)
                deadline = deadline or self.cpu_seconds() + HANG_CPU_SECONDS
                assert self.cpu_seconds() < deadline, f"the server is still busy after {HANG_CPU_SECONDS} CPU-seconds"

    def cpu_seconds(self) -> float:
        ticks = 0
        for pid in descendants(self._process.pid):
            with contextlib.suppress(OSError):
                ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()[11:15]))
        return ticks / os.sysconf("SC_CLK_TCK")

    def check(self) -> None:
        """Verify that no worker has exited, and that the log has no new failure."""
        text = self._log.read()
        assert not FAILURES.search(text), text
        for pid in self._workers:
            assert os.access(f"/proc/{pid}/exe", os.F_OK), f"process {pid} exited:\n{text}"

    def stop(self) -> None:
        """Verify that the server shuts down cleanly."""
        self._workers.clear()
        self._process.terminate()
        assert self._process.wait(WAIT_SECONDS) == 0, self._log.read()
        self.check()

    def close(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        self._forget_processes()
        self._log.close()
