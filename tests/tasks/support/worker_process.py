"""A `fastcore worker` subprocess for tests."""

import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

from tests.support.processes import children, command_line
from tests.support.waiting import SECONDS, eventually

APP = "tests.tasks.support.worker_jobs:app"
NON_LINUX = Path(__file__).with_name("non_linux")
"""On PYTHONPATH, this directory hides the parts of the standard library that macOS or Windows lacks."""


class WorkerProcess:
    """Runs a worker whose tasks write to the file `ran`. `before` is Python code to run first, to patch the worker."""

    def __init__(
        self, port: int, ran: Path, *flags: str, app: str = APP, before: str = "pass", cwd: Path | None = None
    ):
        self.ran = ran
        self.log: list[str] = []
        self.process = subprocess.Popen(
            [
                sys.executable,
                "-c",
                f"{before}; import fastcore_client.__main__, sys; sys.exit(fastcore_client.__main__.main())",
                "worker",
                app,
                *flags,
            ],
            env={
                **os.environ,
                "FASTCORE_TASKS_URL": f"tcp://127.0.0.1:{port}",
                "RAN": str(ran),
                "PWD": str(cwd or ran.parent),
            },
            cwd=cwd or ran.parent,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stderr is not None
        with self.process.stderr:
            for line in self.process.stderr:
                self.log.append(line.decode())

    @property
    def text(self) -> str:
        return "".join(self.log)

    @property
    def events(self) -> list[str]:
        """The log without the line that states the limits at start-up, and without those of successful jobs."""
        return [
            line for line in self.log if not re.search("worker limits:| succeeded after | further jobs ended ", line)
        ]

    def children(self) -> set[int]:
        """Return the processes that run jobs."""
        return {pid for pid in self._own() if _has_job_table(pid)}

    def templates(self) -> set[int]:
        """Return the processes that fork them. A child that is still starting counts as one."""
        return {pid for pid in self._own() if not _has_job_table(pid)}

    def _own(self) -> list[int]:
        return [pid for pid in children(self.process.pid) if "_worker.template" in command_line(pid)]

    def lines(self) -> list[str]:
        """Return the lines that tasks have written, without their process ids."""
        return [line.rpartition(" ")[0] for line in self._ran()]

    def processes(self) -> list[int]:
        """Return the id of the process that wrote each line."""
        return [int(line.rpartition(" ")[2]) for line in self._ran()]

    def _ran(self) -> list[str]:
        return self.ran.read_text().splitlines() if self.ran.exists() else []

    def wait_for_line(self, line: str) -> None:
        """Wait until a task has written `line`."""
        self._await(lambda: line in self.lines(), line)

    def wait_for_log(self, text: str) -> None:
        """Wait until the worker's log contains `text`."""
        self._await(lambda: text in self.text, text)

    def _await(self, check: Callable[[], bool], what: str) -> None:
        try:
            eventually(lambda: check() or self.process.poll() is not None)
            assert check()
        except AssertionError:
            raise AssertionError(
                f"{what!r} did not appear; task output: {self.lines()}; worker log:\n{self.text}"
            ) from None

    def stop(self, number: int = signal.SIGTERM) -> int:
        """Send a signal and return the exit status."""
        if self.process.poll() is None:
            self.process.send_signal(number)
        return self.wait()

    def end(self) -> None:
        """Stop the worker without a grace period, and ignore its exit status."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            self.wait_for_log("SIGTERM: ")
            self.stop()

    def wait(self) -> int:
        try:
            return self.process.wait(SECONDS)
        except subprocess.TimeoutExpired:
            self.process.kill()
            raise AssertionError(f"the worker did not end:\n{self.text}") from None
        finally:
            self._reader.join(SECONDS)


def _has_job_table(pid: int) -> bool:
    try:
        return "fastcore-job-table" in Path(f"/proc/{pid}/maps").read_text()
    except OSError:
        return False


def has_exited(pid: int) -> bool:
    """Return whether the process has exited."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True
