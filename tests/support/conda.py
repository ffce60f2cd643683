"""Finds programs that Debian does not package, and installs them from conda-forge under build/ on first use."""

import fcntl
import shutil
import subprocess

from tests.support.processes import ROOT


def program(name: str, version: str) -> str:
    """Return the path of the program `name`. Unless it is on PATH, install this version of its package."""
    return shutil.which(name) or install(name, version)


def install(name: str, version: str) -> str:
    """Return the path of the program `name` in this version of its package, whatever is on PATH."""
    prefix = ROOT / "build/conda" / f"{name}-{version}"
    prefix.parent.mkdir(parents=True, exist_ok=True)
    with (prefix.parent / "install.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / "bin" / name).exists():
            assert shutil.which("micromamba"), f"this test needs {name} or micromamba on PATH"
            command = ["micromamba", "create", "-qy", "-p", str(prefix), "-c", "conda-forge", f"{name}={version}"]
            result = subprocess.run(command, capture_output=True, text=True)
            assert result.returncode == 0, result.stderr
    return str(prefix / "bin" / name)
