"""The project in `features/` on our broker, with this process as a producer that does not know its tasks."""

import json
import shutil
import sys
from pathlib import Path
from typing import Any

from celery import Celery

from tests.support.logged_process import LoggedProcess
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.celery.deployment import Deployment


class Bridge(Deployment):
    def __init__(self, directory: Path, python: str = sys.executable, **settings: Any):
        shutil.copytree(ROOT / "tests/tasks/support/celery/features", directory, dirs_exist_ok=True)
        (directory / "journal").touch()
        super().__init__("fastcore", directory, python)
        self.environment["SETTINGS"] = json.dumps(settings)
        self.app = self.producer(self.url)

    def producer(self, url: str, **settings: Any) -> Celery:
        """Return a new application, which becomes this thread's current one."""
        app = Celery(broker=url, backend=self.variables["REDIS_URL"])
        app.conf.update(settings)
        return app

    def work(self, *flags: str) -> LoggedProcess:
        return self.start("-m", "fastcore_client", "worker", "jobs", "--log-format=console", *flags)

    def send(self, task: str, *args: Any, **options: Any) -> str:
        """Send a task and return its id."""
        return str(self.app.send_task(f"jobs.{task}", args, **options).id)

    def result(self, task_id: str, state: str = "SUCCESS") -> Any:
        """Wait until a task has a state, and return its result or exception."""
        backend = self.app.backend
        try:
            eventually(lambda: backend.get_state(task_id) == state, state, 2 * SECONDS)
        except AssertionError as error:
            raise AssertionError(f"{backend.get_task_meta(task_id)}\n{self.logs()}") from error
        return backend.get_result(task_id)

    def events(self, subject: str, last: str | None = None) -> list[list[Any]]:
        """Return what the project has recorded about a subject, once that includes an event of the kind `last`."""

        def read() -> list[list[Any]]:
            lines = (self.directory / "journal").read_text().split("\n")[:-1]
            return [event for name, *event in map(json.loads, lines) if name == subject]

        if last is not None:
            eventually(lambda: any(kind == last for kind, *_ in read()), last, 2 * SECONDS)
        return read()

    def open_gate(self, name: str) -> None:
        (self.directory / name).touch()
