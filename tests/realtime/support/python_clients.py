"""Runs any release of centrifuge-python. Releases other than ours are installed under build/ on first use."""

import fcntl
import shutil
import subprocess
import sys
from importlib.metadata import version
from pathlib import Path

from tests.realtime.support.client_host import ClientHost
from tests.support.installation import build_environ
from tests.support.processes import ROOT

INSTALLED_RELEASE = version("centrifuge-python")
PROGRAM = str(Path(__file__).with_name("python_client_program.py"))


class PythonClients(ClientHost):
    """A Python process that hosts clients of one centrifuge-python release."""

    def __init__(self, release: str):
        if release == INSTALLED_RELEASE:
            super().__init__([sys.executable, PROGRAM], build_environ())
        else:  # -S hides the packages of our environment.
            super().__init__([sys.executable, "-S", PROGRAM], build_environ(PYTHONPATH=str(_installed(release))))


def _installed(release: str) -> Path:
    """Return a directory that holds the release and the dependencies that it declares."""
    target = ROOT / "build/pypi" / sys.implementation.cache_tag / f"centrifuge-python-{release}"
    target.parent.mkdir(parents=True, exist_ok=True)
    with (target.parent / "install.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Several pytest workers may need the release at the same time.
        if not target.exists():
            staging = target.with_name("staging")
            shutil.rmtree(staging, ignore_errors=True)
            pip = [sys.executable, "-m", "pip", "install", "-q", "--no-compile", "--target", str(staging)]
            subprocess.run([*pip, f"centrifuge-python=={release}"], env=build_environ(), check=True)
            staging.rename(target)
    return target
