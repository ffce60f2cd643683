"""The base of the harnesses that run a server: a process group whose output is collected line by line."""

import contextlib
import os
import signal
import subprocess
import threading
from collections.abc import Callable, Sequence
from typing import Any

from tests.support.fork_server import FORK_SERVERS, ForkedProcess
from tests.support.waiting import SECONDS


class LoggedProcess:
    """A command and its descendants. `log` holds the lines of standard output and standard error, across restarts."""

    def __init__(self) -> None:
        self.log: list[str] = []
        self._changed = threading.Condition()

    def spawn(self, command: Sequence[str], **options: Any) -> None:
        """Start `command` in a new session. `options` are those of `Popen`."""
        environment = options.get("env", os.environ)
        needs_exec = any(value is not None for name, value in options.items() if name != "env")
        self.process: subprocess.Popen[bytes] | ForkedProcess
        if not needs_exec and FORK_SERVERS.can_start(command, environment):
            self.process = FORK_SERVERS.start(command, environment)
        else:
            self.process = subprocess.Popen(
                command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, start_new_session=True, **options
            )
        self.reader = threading.Thread(target=self._read, args=[self.process.stdout], daemon=True)
        self.reader.start()

    def _read(self, output: Any) -> None:
        with output:
            for line in output:
                with self._changed:
                    self._add_line(line.decode())
                    self._changed.notify_all()

    def _add_line(self, line: str) -> None:
        self.log.append(line)

    def log_text(self) -> str:
        return "".join(self.log)

    def wait_for_output(self, check: Callable[[], object], expected: str) -> None:
        """Wait until `check`, which is called after each line, returns a true value."""
        with self._changed:
            assert self._changed.wait_for(check, SECONDS), f"timed out waiting for {expected}:\n{self.log_text()}"

    def wait_log(self, text: str, times: int = 1) -> None:
        """Wait until at least `times` lines contain `text`."""
        self.wait_for_output(lambda: sum(text in line for line in self.log) >= times, repr(text))

    def kill(self) -> None:
        """Send SIGKILL to the whole process group, and read the rest of its output."""
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait(SECONDS)
        self.reader.join(SECONDS)

    def terminate(self, number: int = signal.SIGTERM) -> int:
        """Signal the main process and return its exit status. Any descendants that outlive it are killed."""
        self.process.send_signal(number)
        try:
            return self.process.wait(SECONDS)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"the process did not stop:\n{self.log_text()}") from None
        finally:
            self.kill()
