"""Virtual environments with published packages and our client, which are installed under build/ on first use."""

import fcntl
import hashlib
import importlib.metadata
import shutil
import sys
from pathlib import Path
from typing import NamedTuple

from packaging.requirements import Requirement

from tests.support import conda
from tests.support.installation import build_environ, run_checked
from tests.support.processes import ROOT

CLIENT = ROOT / "src/client"


class Environment(NamedTuple):
    name: str
    requirements: tuple[str, ...]
    python: str | None = None
    """The version that it needs, unless ours will do."""
    without: tuple[str, ...] = ()
    """Dependencies of the first requirement that are left out, because they would have to be compiled."""

    @property
    def directory(self) -> Path:
        return ROOT / "build/pypi/celery" / self.name

    def install(self) -> str:
        """Install whatever is missing or out of date, and return the path of the environment's Python."""
        self.directory.parent.mkdir(parents=True, exist_ok=True)
        with (self.directory.parent / f"{self.name}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            for step, version in ((self._install_packages, repr(self)), (self._install_client, _client_digest())):
                stamp = self.directory / step.__name__
                if not stamp.exists() or stamp.read_text() != version:
                    step()
                    stamp.write_text(version)
        return str(self.directory / "bin/python")

    def _install_packages(self) -> None:
        shutil.rmtree(self.directory, ignore_errors=True)
        base = conda.install("python", self.python) if self.python else sys.executable
        run_checked(base, "-m", "venv", "--without-pip", self.directory)
        requirements = list(self.requirements)
        if self.without:
            first = requirements.pop(0)
            self._pip_install("--no-deps", first)
            dependencies = map(Requirement, self._distributions()[Requirement(first).name].requires or [])
            requirements += [str(each) for each in dependencies if each.name not in self.without]
        self._pip_install(*requirements)

    def _install_client(self) -> None:
        """Install the client as a user does, and check that it fits the versions that are there."""
        before = {name: each.version for name, each in self._distributions().items()}
        self._pip_install(str(CLIENT))
        after = {name: each.version for name, each in self._distributions().items()}
        changed = {name for name in after if after[name] != before.get(name)}
        assert changed <= {"fastcore-client", "cronsim", "msgspec"}

    def _pip_install(self, *arguments: str) -> None:
        pip = sys.executable, "-m", "pip", "--python", self.directory / "bin/python"
        run_checked(*pip, "install", "-q", "--no-compile", *arguments, env=build_environ())

    def _distributions(self) -> dict[str, importlib.metadata.Distribution]:
        path = [str(site) for site in self.directory.glob("lib/*/site-packages")]
        return {each.name: each for each in importlib.metadata.distributions(path=path)}


def _client_digest() -> str:
    files = [CLIENT / "pyproject.toml", *sorted(CLIENT.glob("fastcore_client/**/*.py"))]
    return hashlib.sha256(b"".join(file.read_bytes() for file in files)).hexdigest()


_PACKAGES = (
    "celery-once==3.0.1",
    "django-celery-beat==2.9.0",
    "django-celery-results==2.6.0",
    "opentelemetry-instrumentation-celery==0.66b3",
    "opentelemetry-sdk==1.45.3",
    "sentry-sdk==3.1.0",
    "six",  # celery-once imports it without declaring it.
)
# With redis-py 5.3, the finalizer of this Celery's AsyncResult can deadlock, whatever the broker.
OLDEST_CELERY = Environment("oldest", ("celery==5.3.6", "kombu==5.3.7", "redis==5.0.1", *_PACKAGES))
NEWEST_CELERY = Environment("newest", (f"celery[redis]=={importlib.metadata.version('celery')}", *_PACKAGES))
