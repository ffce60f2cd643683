"""`fastcore worker` as its users run it."""

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

from tests.support.processes import children
from tests.support.waiting import SECONDS, eventually

APP = "tests.support.tasks.worker_jobs:app"


class WorkerProcess:
    """Of worker_jobs:app, whose tasks write to the file `ran`. before: code, for what takes too long by itself."""

    def __init__(self, port: int, ran: Path, *flags: str, app: str = APP, before: str = "pass"):
        self.ran = ran
        self.log: list[str] = []
        self.process = subprocess.Popen(
            [
                sys.executable,
                "-c",
                f"{before}; import fastcore_services.cli.main, sys; sys.exit(fastcore_services.cli.main.main())",
                "worker",
                app,
                *flags,
            ],
            env={
                **os.environ,
                "FASTCORE_TASKS_URL": f"tcp://127.0.0.1:{port}",
                "RAN": str(ran),
            },
            cwd=ran.parent,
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
        """The log without the line that states the limits at start-up."""
        return [line for line in self.log if "worker limits:" not in line]

    def children(self) -> set[int]:
        return children(self.process.pid)

    def lines(self) -> list[str]:
        """What tasks wrote, without their processes."""
        return [line.rpartition(" ")[0] for line in self._ran()]

    def processes(self) -> list[int]:
        """Who ran each."""
        return [int(line.rpartition(" ")[2]) for line in self._ran()]

    def _ran(self) -> list[str]:
        return self.ran.read_text().splitlines() if self.ran.exists() else []

    def has(self, line: str) -> None:
        """Waits until a task has written it."""
        self._await(lambda: line in self.lines(), line)

    def says(self, words: str) -> None:
        """Waits until its log has them."""
        self._await(lambda: words in self.text, words)

    def _await(self, check: Callable[[], bool], what: str) -> None:
        try:
            eventually(lambda: check() or self.process.poll() is not None)
            assert check()
        except AssertionError:
            raise AssertionError(f"{what!r} never came; {self.lines()}; its log:\n{self.text}") from None

    def stop(self, number: int = signal.SIGTERM) -> int:
        """Returns its exit status."""
        if self.process.poll() is None:
            self.process.send_signal(number)
        return self.wait()

    def end(self) -> None:
        """At once, without a word about its status."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            self.says("SIGTERM: ")
            self.stop()

    def wait(self) -> int:
        try:
            return self.process.wait(SECONDS)
        except subprocess.TimeoutExpired:
            self.process.kill()
            raise AssertionError(f"the worker did not end:\n{self.text}") from None
        finally:
            self._reader.join(SECONDS)


def ended(pid: int) -> bool:
    """Whether there is no such process any more."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True
