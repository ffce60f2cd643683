"""Runs an unchanged Celery project, either with Celery's worker on Redis or with our worker on our broker."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

from tests.support.logged_process import LoggedProcess
from tests.support.postgres_server import PostgresServer
from tests.support.processes import kill_tree
from tests.support.redis_server import RedisServer
from tests.tasks.support.broker_process import BrokerProcess

QUEUES = ("celery", "fastcore")
STORES = ("embedded", "postgres")


class Deployment(contextlib.ExitStack):
    """A broker in `directory`, and the processes that `python` runs there. `queue` is one of `QUEUES`.

    Our broker keeps its jobs in `store`, which is one of `STORES`.
    The processes get the variables BROKER_URL and REDIS_URL. Redis runs in both cases, as the result backend.
    """

    def __init__(self, queue: str, directory: Path, python: str = sys.executable, store: str = "embedded"):
        super().__init__()
        self.queue = queue
        self.directory = directory
        self._python = python
        self._processes: list[LoggedProcess] = []
        redis_url = self.enter_context(contextlib.closing(RedisServer(directory))).url
        self.url = redis_url
        if queue == "fastcore":
            self.broker = BrokerProcess(directory / "broker", self._start_store(store))
            self.callback(self.broker.kill)
            self.url = f"fastcore://127.0.0.1:{self.broker.port}"
        self.variables = {"BROKER_URL": self.url, "REDIS_URL": redis_url}
        self.environment = {**os.environ, **self.variables, "C_FORCE_ROOT": "1"}  # Celery refuses pickle as root.

    def _start_store(self, store: str) -> str:
        """Start the server that the store needs, if any, and return the broker's settings for it."""
        if store == "embedded":
            return ""
        server = self.enter_context(contextlib.closing(PostgresServer()))
        return f"store: postgresql://tester@127.0.0.1:{server.port}/postgres\n"

    def start_worker(self, app: str, queues: list[str], concurrency: int, *flags: str) -> LoggedProcess:
        if self.queue == "celery":
            command = ["celery", "-A", app, "worker", "-Q", ",".join(queues), "--without-mingle", "--without-gossip"]
        else:
            command = ["fastcore_client", "worker", app, "--queue", ",".join(queues), "--cleanup-timeout=1s"]
        return self.start("-m", *command, f"--concurrency={concurrency}", *flags)

    def start_beat(self, app: str, *flags: str) -> LoggedProcess:
        return self.start("-m", "celery", "-A", app, "beat", "--max-interval=1", *flags)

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
