"""Runs the commands of a Django project in subprocesses, because Django can be configured only once in a process."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.support.logged_process import LoggedProcess

SITE = Path(__file__).parent / "django_site"
FASTCORE = ("-P", "-m", "fastcore_services.cli.main")


class Project:
    """A project in `directory`. Its processes get the additional environment `variables`."""

    def __init__(self, directory: Path, **variables: str):
        self.directory = directory
        self.variables = variables

    def with_variables(self, **variables: str) -> "Project":
        return Project(self.directory, **{**self.variables, **variables})

    def run(self, *arguments: str, status: int = 0) -> str:
        """Run Python with these arguments, check its exit status, and return its output."""
        result = subprocess.run(
            [sys.executable, *arguments],
            cwd=self.directory,
            env={**os.environ, **self.variables},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        assert result.returncode == status, result.stdout
        return result.stdout

    @contextlib.contextmanager
    def running(self, *arguments: str) -> Iterator[LoggedProcess]:
        """Run a worker, given the arguments for Python, for the duration of a `with` block."""
        worker = LoggedProcess()
        worker.spawn([sys.executable, *arguments], cwd=self.directory, env={**os.environ, **self.variables})
        try:
            yield worker
        finally:
            worker.terminate()
            print(worker.log_text())  # pytest shows it if the test fails.
