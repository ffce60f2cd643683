"""Virtual environments that have published software and nothing of fastcore, under build/."""

from pathlib import Path

from tests.support.processes import ROOT
from tests.tasks.support.celery.environments import Environment


class SiteEnvironment(Environment):
    @property
    def directory(self) -> Path:
        return ROOT / "build/pypi/sites" / self.name

    def activate(self) -> dict[str, str]:
        """Install the environment if necessary, and return the variables that activate it."""
        self.install()
        return {"PATH": f"{self.directory / 'bin'}:/usr/bin:/bin", "PYTHONPATH": ""}

    def _install_client(self) -> None:
        pass
