"""Runs a Celery project with real workers, either on Celery with Redis or on the adapter with fastcore's broker."""

import contextlib
import os
import re
import subprocess
import sys
from pathlib import Path

from tests.support.logged_process import LoggedProcess
from tests.support.processes import ROOT, kill_tree
from tests.support.redis_server import RedisServer
from tests.tasks.support.broker_process import BrokerProcess

QUEUES = ("celery", "fastcore")


def port_imports(directory: Path) -> None:
    """Rewrite the imports of the Python files in `directory`, with the command that the guide gives."""
    (command,) = re.findall(r"^```sh\n(grep .*?)^```", (ROOT / "docs/tasks/celery.md").read_text(), re.S | re.M)
    subprocess.run(command, shell=True, cwd=directory, check=True)  # noqa: S602


class Deployment(contextlib.ExitStack):
    """A broker in `directory`, and the processes that `python` runs there. `queue` is one of `QUEUES`."""

    def __init__(self, queue: str, directory: Path, python: str = sys.executable):
        super().__init__()
        self.queue = queue
        self.directory = directory
        self._python = python
        self.environment = dict(os.environ)
        self._processes: list[LoggedProcess] = []
        if queue == "celery":
            self.url = self.enter_context(contextlib.closing(RedisServer(directory))).url
        else:
            broker = BrokerProcess(directory / "broker")
            self.callback(broker.kill)
            self.url = f"tcp://127.0.0.1:{broker.port}"

    def start_worker(self, app: str, queues: list[str], concurrency: int, beat: bool = False) -> LoggedProcess:
        if self.queue == "celery":
            quiet = ["--without-mingle", "--without-gossip", *(["--beat"] if beat else [])]
            command = ["celery", "-A", app, "worker", "-Q", ",".join(queues), *quiet]
        else:
            command = ["fastcore_client", "worker", app, "--queue", ",".join(queues), "--cleanup-timeout=1s"]
        return self.start("-m", *command, f"--concurrency={concurrency}")

    def start(self, *arguments: str) -> LoggedProcess:
        process = LoggedProcess()
        process.spawn([self._python, *arguments], cwd=self.directory, env=self.environment)
        self._processes.append(process)
        self.callback(process.kill)
        self.callback(lambda: process.process.poll() is None and kill_tree(process.process.pid))
        return process

    def finish(self, process: LoggedProcess, seconds: float) -> None:
        """Wait for a process to succeed."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.process.wait(seconds)
            process.reader.join(seconds)
        assert process.process.poll() == 0, self.logs()

    def logs(self) -> str:
        return "".join(f"--- {each.process.args}\n{''.join(each.log[-60:])}" for each in self._processes)
