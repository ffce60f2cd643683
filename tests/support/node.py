"""Runs the Node.js clients in npm/. Their dependencies are installed under build/ on first use."""

import fcntl
import hashlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.support.processes import ROOT

SOURCES = Path(__file__).with_name("npm")


def command(program: str, *arguments: str) -> list[str]:
    """Return the command line that runs a script from the npm/ directory."""
    return ["node", str(SOURCES / program), *arguments]


def environment() -> dict[str, str]:
    """Return the environment for the scripts, installing their packages if necessary."""
    return {**os.environ, "NODE_PATH": str(_installed() / "node_modules")}


def _installed() -> Path:
    files = [SOURCES / "package.json", SOURCES / "package-lock.json"]
    target = ROOT / "build/npm" / hashlib.sha256(b"".join(file.read_bytes() for file in files)).hexdigest()[:16]
    target.parent.mkdir(parents=True, exist_ok=True)
    with (target.parent / "install.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Several pytest workers may need the packages at the same time.
        if not target.exists():
            with tempfile.TemporaryDirectory(dir=target.parent) as directory:
                staging = Path(directory) / "packages"
                staging.mkdir()
                for file in files:
                    shutil.copy(file, staging)
                command = ["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"]
                result = subprocess.run(command, cwd=staging, capture_output=True, text=True)
                assert result.returncode == 0, result.stderr
                staging.rename(target)
    return target
